//! Replays keep their rules, and scenarios that the rules cannot follow are refused.

use grapevine_simulations::execute::execute;
use grapevine_simulations::scenario::{Scenario, builtin};

fn replays() -> Scenario {
    builtin::find("replays").expect("it is built in")
}

/// The plan has a power cut, and seeks that come while the failover is still to begin.
#[test]
fn a_replay_waits_for_the_messages_of_a_silent_machine() {
    let text = r#"
        schema = 2
        cluster.nodes = 3
        topics.count = 1
        run.heal = "10s"
        fault = [{ at = "6s", crash = { node = 2, disk = "power_loss" } }]

        [broker]
        replicas = 2
        publish = 6.0
        channels = 1
        msg_timeout = "1s"
        takeover_after = "4s"
        repair_after = "6s"
        retention = "1h"
        seeks = 1.0
        late_channels = 1
    "#;
    let scenario = Scenario::parse(text, "silent").expect("a valid scenario");
    let outcome = execute(&scenario.plan(1), None);
    assert_eq!(outcome.violation, None);

    let counts = outcome.stats.messages;
    assert!(counts["replays"] > 1, "{counts:?}");
    assert!(counts["finished"] > 2 * counts["acknowledged"], "two channels: {counts:?}");
}

#[test]
fn seeds_differ_in_homes_gateways_and_replicas() {
    let scenario = replays();
    let brokers = Vec::from_iter((0..40).filter_map(|seed| scenario.plan(seed).broker));
    for has_home in [false, true] {
        for has_gateway in [false, true] {
            let mut kinds = brokers.iter().map(|it| (it.homes.is_some(), it.gateway));
            assert!(kinds.any(|kind| kind == (has_home, has_gateway)));
        }
    }
    assert!(brokers.iter().any(|it| it.replicas == 1));
    assert!(brokers.iter().all(|it| it.min_replicas == it.replicas));
}

#[test]
fn replays_need_a_retention_and_no_other_policy() {
    for (broker, message) in [
        ("seeks = 1.0", "it needs broker.retention"),
        ("disk_size = 9000", "it needs broker.retention"),
        ("retention = '0s'", "it must be longer than 0"),
        ("retention = '1h', policy = 'order'", "the rules of replays do not know this"),
    ] {
        let text = format!("schema = 2\nbroker = {{ {broker} }}");
        let error = Scenario::parse(&text, "wrong").expect_err("it is refused").to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn the_planted_bug_of_replays_breaks_its_rule() {
    use grapevine_hooks::mutant::{Mutant, plant};

    let scenario = replays();
    let run = |seed| execute(&scenario.plan(seed), None).violation;
    let planted = Some(Mutant::AppliesReplayOnlyAtRequest);
    let mut found = (0..100).filter_map(|seed| plant(planted, || run(seed)));
    assert!(found.any(|it| it.rule == "R19"), "R01 breaks no R19");
}
