//! A user's own cluster: the settings of real nodes, clients with a place, and the story of a miss.

use std::time::Duration;

use grapevine_simulations::execute::execute;
use grapevine_simulations::outcome::Outcome;
use grapevine_simulations::plan::{Durability, Plan};
use grapevine_simulations::results::{Figures, Harm};
use grapevine_simulations::scenario::{Scenario, schema_for_users};
use grapevine_simulations::shrink::shrink_file;

fn text_of(broker: &str, rest: &str) -> String {
    format!(
        "schema = 2\ncluster.names = ['n1', 'n2', 'n3']\n{rest}\n\
         [broker]\ntopic = [{{ name = 'jobs', rate = 6 }}]\n{broker}\n"
    )
}

fn scenario(broker: &str, rest: &str) -> Scenario {
    Scenario::parse(&text_of(broker, rest), "test.toml").expect("it is valid")
}

fn refusal(broker: &str) -> String {
    Scenario::parse(&text_of(broker, ""), "test.toml").expect_err("it is invalid").to_string()
}

fn run(broker: &str, rest: &str) -> (Plan, Outcome, Figures) {
    let plan = scenario(broker, rest).plan(0);
    let outcome = execute(&plan, None);
    let total = outcome.stats.results.as_ref().expect("it has messages").total;
    (plan, outcome, total)
}

#[test]
fn a_scenario_takes_the_config_file_of_a_node_and_its_own_keys_win() {
    let config = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/production.toml");
    let plan = scenario(&format!("config = '{config}'\nstop_wait = '5s'"), "").plan(0);
    let broker = plan.broker.expect("it has brokers");
    assert_eq!(
        (broker.durability, broker.replicas, broker.min_replicas),
        (Durability::Fsync, 2, 2)
    );
    assert!(broker.gateway && broker.has_safety);
    assert_eq!(broker.stop_wait(), Duration::from_secs(5));
    assert!(broker.deployment.expect("it names a topic").ignored.contains(&"tls_cert".to_owned()));
}

#[test]
fn a_scenario_is_refused_where_a_node_would_be() {
    for (keys, why) in [
        ("min_replicas = 2", "test.toml:6:16: a node would not start"),
        ("safety = true", "none of process, machine, power"),
        ("safety = 'machine'\nreplicas = 1", "contradicts"),
        ("max_deflate_level = 10", "[1,9]"),
        ("config = 'missing.toml'", "missing.toml"),
    ] {
        assert!(refusal(keys).contains(why), "{keys}: {}", refusal(keys));
    }
}

#[test]
fn the_keys_of_developers_are_not_offered() {
    assert!(!refusal("nonsense = 1").contains("everything"));
    let schema = schema_for_users();
    assert!(schema["$defs"]["Broker"]["properties"]["consumers_at"].is_object());
    assert!(!schema.to_string().contains("probe_period"));
}

const CUT: &str = "fault = [{ at = '10s', for = '30s', partition = { cut_off = 'n3' } }]";

#[test]
fn a_partition_holds_up_the_messages_of_a_consumer_on_its_other_side() {
    assert!(run("", CUT).2.message_wait_s < 2.0);
    let (plan, outcome, total) =
        run("consumers_at = 'n1'", &format!("{CUT}\nexpect.message_wait = '10s'"));
    // TCP tries again after 25 s, and then after 51 s.
    assert!((50.0..52.0).contains(&total.message_wait_s) && total.lost == 0, "{total:?}");
    let miss = grapevine_simulations::expect::miss(&plan, &outcome).expect("messages are late");
    assert_eq!((miss.node(), miss.at().as_secs()), (Some(2), 20));
}

#[test]
fn a_publisher_that_is_cut_off_cannot_go_to_another_node() {
    assert!(run("safety = 'machine'", CUT).2.publisher_wait_s < 6.0);
    assert!(run("safety = 'machine'\npublishers_at = 'n3'", CUT).2.publisher_wait_s > 25.0);
}

#[test]
fn a_local_publisher_waits_for_its_node_and_goes_with_its_machine() {
    let restart = "fault = [{ at = '10s', kill = { node = 'n2', restart = '8s' } }]";
    assert!(run("local_publishers = true", restart).2.publisher_wait_s > 7.0);
    let loss = "fault = [{ at = '10.1s', kill = { node = 'n2', disk = 'destroyed' } }]";
    assert_eq!(run("local_publishers = true", loss).2.refused, 0);
}

#[test]
fn a_long_bridge_returns_messages_as_soon_as_a_short_one() {
    let text = "schema = 2\ncluster.nodes = 4\n\
        broker = { replicas = 2, gateway = true, topic = [{ name = 'jobs', rate = 12 }] }\n\
        fault = [{ at = '10s', for = '70s', partition = { bridge = 1, side = [0] } }]";
    let plan = Scenario::parse(text, "test.toml").expect("it is valid").plan(0);
    let results = execute(&plan, None).stats.results.expect("it has messages");
    assert!(results.total.message_wait_s < 15.0, "{:?}", results.total);
}

const STOP_AND_LOSS: &str = "expect.lost = 0\nrun = { heal = '12s', end = '14s' }\nfault = [\
    { at = '8s', stop = { node = 'n3' } },\
    { at = '11s', kill = { node = 'n3', disk = 'destroyed' } }]";

#[test]
fn a_loss_has_the_time_and_the_node_of_the_fault_that_took_the_last_disk() {
    let (_, outcome, total) = run("", STOP_AND_LOSS);
    let violation = outcome.violation.expect("messages are lost");
    assert_eq!((violation.node, violation.at), (Some(2), Duration::from_secs(11)));
    let incidents = outcome.stats.results.expect("it has messages").incidents;
    let [incident] = &incidents[..] else { panic!("{incidents:?}") };
    assert_eq!((incident.harm, incident.messages), (Harm::Lost, total.lost));
    assert!(incident.published_s.iter().all(|at| (6.0..8.0).contains(at)), "{incident:?}");
}

#[test]
fn the_setting_that_mends_a_scenario_mends_its_shrunk_case() {
    let scenario = scenario("", STOP_AND_LOSS);
    let shrunk = shrink_file(&scenario, 0, "E10", Duration::MAX, &execute).expect("it fails");
    let small = Scenario::parse(&shrunk.text.expect("it is a file"), "small.toml").expect("valid");
    let mended = small.set("broker.drain_on_stop", "1m").expect("it is a key");
    assert_eq!(execute(&mended.plan(0), None).violation, None);
}
