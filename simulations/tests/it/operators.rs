//! Scenarios in an operator's terms, and the results that runs report to them.

use grapevine_simulations::execute::execute;
use grapevine_simulations::plan::{DiskFate, Fault, Partition};
use grapevine_simulations::results::Results;
use grapevine_simulations::scenario::{Scenario, builtin};

const CLUSTER: &str = r#"schema = 2
[cluster]
names = ["n1", "n2", "n3", "n4", "n5"]
zones = { a = ["n1", "n2", "n3"], b = ["n4", "n5"] }
"#;

const ORDERS: &str = "[[broker.topic]]\nname = \"orders\"\nrate = 20\n";

fn scenario(rest: &str) -> Result<Scenario, String> {
    Scenario::parse(&format!("{CLUSTER}{rest}"), "test.toml").map_err(|error| error.to_string())
}

fn results(rest: &str) -> Results {
    let outcome = execute(&scenario(rest).expect("the scenario is valid").plan(0), None);
    assert_eq!(outcome.violation, None);
    outcome.stats.results.expect("it has brokers")
}

fn with_partition(shape: &str) -> Result<Scenario, String> {
    scenario(&format!("[[fault]]\nat = \"9s\"\npartition = {{ {shape} }}\n"))
}

#[test]
fn partitions_take_names_and_only_isolate_warns_that_it_splits_a_zone() {
    for (shape, groups, warnings) in [
        (r#"split = ["a", "b"]"#, vec![vec![0, 1, 2], vec![3, 4]], 0),
        (r#"split = [["b", "n1", 1]]"#, vec![vec![3, 4, 0, 1]], 0),
        (r#"cut_off = "b""#, vec![vec![3, 4]], 0),
        (r#"isolate = "b""#, vec![vec![3], vec![4]], 1),
        (r#"isolate = "n4""#, vec![vec![3]], 0),
    ] {
        let scenario = with_partition(shape).unwrap();
        assert_eq!(scenario.plan(0).faults[0].fault, Fault::Partition(Partition::Split(groups)));
        assert_eq!(scenario.warnings().len(), warnings, "{shape}");
    }
}

#[test]
fn a_name_is_accepted_wherever_a_node_is_meant() {
    let faults = |fault: &str| {
        scenario(&format!("[[fault]]\nat = \"9s\"\n{fault}\n")).unwrap().plan(0).faults
    };
    for (named, numbered) in [
        ("partition.links = [['n1', 'n3'], [1, 'n5']]", "partition.links = [[0, 2], [1, 4]]"),
        ("partition.bridge = 'n2'", "partition.bridge = 1"),
        ("partition = { bridge = 1, side = ['n1'] }", "partition = { bridge = 1, side = [0] }"),
        ("partition = { bridge = 1, side = 'b' }", "partition = { bridge = 1, side = [3, 4] }"),
        ("partition.star = 'n1'", "partition.star = 0"),
        ("crash = { node = 0, disk = 'clone(n2)' }", "crash = { node = 0, disk = 'clone(1)' }"),
    ] {
        assert_eq!(faults(named), faults(numbered), "{named}");
    }
}

#[test]
fn mistakes_in_names_and_topics_are_explained() {
    let broker = |keys: &str| scenario(&format!("[broker]\n{keys}\n{ORDERS}"));
    for (refused, expected) in [
        (with_partition(r#"cut_off = "c""#), "zones are [a, b]"),
        (with_partition(r#"split = ["a", "n1"]"#), "node n1 is named twice"),
        (with_partition("star = 'b'"), "one node belongs here"),
        (with_partition("links = [['n2', 1]]"), "node n2 has no link to itself"),
        (with_partition(r#"cut_off = "all""#), "none is cut off"),
        (broker("publish = 5"), "give each topic a rate"),
        (broker("zones = 2"), "cluster.zones has the zones"),
        (broker("policies = '[[policy]]'"), "topic"),
        (scenario("[broker]\npolicies = ''\n"), "add [[broker.topic]]"),
        (scenario(&format!("{ORDERS}{ORDERS}")), "orders is named twice"),
        (scenario(&format!("{ORDERS}backlog = {{ n9 = 1 }}")), "names of nodes are [n1,"),
        (scenario(&format!("{ORDERS}unreplicated = 5")), "a part of the backlog"),
        (scenario(&format!("{ORDERS}channels = []")), "at least one"),
        (scenario("[[broker.topic]]\nname = \"a b\""), "letters, digits"),
    ] {
        let error = refused.unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn replicas_return_to_the_other_zone_when_it_is_back() {
    let faults = r#"
[[fault]]
at = "10s"
for = "15s"
partition = { cut_off = "b" }
[[fault]]
at = "45s"
crash = { node = "a", disk = "destroyed" }
"#;
    for policies in ["", "[[policy]]\ntopic = '*'\nchannel = '*'\nin_order = true"] {
        let broker = format!("[broker]\nreplicas = 2\npolicies = \"\"\"{policies}\"\"\"\n");
        let home = if policies.is_empty() { "" } else { "home = \"n1\"" };
        let total = results(&format!("{broker}{ORDERS}{home}{faults}")).total;
        assert_eq!([total.lost, total.unfinished], [0, 0], "{policies}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_backlog_gets_its_replica_in_the_other_zone_back() {
    let faults = r#"
[[fault]]
at = "3s"
for = "12s"
partition = { cut_off = "b" }
[[fault]]
at = "40s"
crash = { node = "a", disk = "destroyed" }
"#;
    let broker = "[broker]\nreplicas = 2\nconsumer_lag = \"1m\"\n";
    let total = results(&format!("{broker}{ORDERS}{faults}")).total;
    assert_eq!([total.lost, total.unfinished], [0, 0]);
}

#[test]
fn the_timeline_adds_up_to_the_figures() {
    let fault = "[[fault]]\nat = \"10s\"\ncrash = { node = \"all\", restart = \"5s\" }\n";
    let Results { total, timeline, single_replica_s, .. } =
        results(&format!("{ORDERS}{fault}[run]\nheal = \"25s\""));
    assert_eq!([total.acknowledged, total.lost], [400, 0]);
    assert!((95..=105).contains(&total.refused), "{total:?}");
    assert_eq!(timeline.acknowledged.iter().sum::<f64>(), 400.0);
    assert_eq!(timeline.refused.iter().sum::<f64>(), total.refused as f64);
    assert_eq!(
        [timeline.backlog[12], timeline.backlog[timeline.backlog.len() - 1]].map(|it| it > 0.0),
        [true, false]
    );
    assert_eq!(single_replica_s, None);
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_random_load_shows_losses_only_where_a_fault_can_cause_them() {
    let mut runs_with_losses = 0;
    for name in ["broker", "policies", "order", "copies", "handovers", "homes", "procedures"] {
        for seed in 0..8 {
            let plan = builtin::find(name).unwrap().plan(seed);
            let stats = execute(&plan, None).stats;
            let lost = stats.results.unwrap().total.lost;
            let destroys = plan.faults.iter().any(
                |timed| matches!(timed.fault, Fault::Crash { disk, .. } if disk != DiskFate::Keep),
            );
            assert!(lost == 0 || destroys || stats.messages["lost_allowed"] > 0, "{name} {seed}");
            runs_with_losses += usize::from(lost > 0);
        }
    }
    assert!(runs_with_losses > 0);
}
