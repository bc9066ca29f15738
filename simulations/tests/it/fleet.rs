//! Machines that are replaced under new names, and nodes that are forgotten without an operator.

use grapevine_simulations::execute::execute;
use grapevine_simulations::outcome::Stats;
use grapevine_simulations::scenario::Scenario;

/// Runs three nodes without replicas whose messages wait, and replaces one of them.
fn with_replacement(is_graceful: bool) -> Stats {
    let text = format!(
        r#"
        schema = 2
        cluster.nodes = 3
        topics.count = 1
        run.heal = "20s"
        fault = [{{ at = "18s", replace = {{ node = 2, graceful = {is_graceful} }} }}]

        [broker]
        hands_over = true
        publish = 6.0
        deferred = 0.8
        defer_max = "15s"
        msg_timeout = "2s"
        repair_after = "8s"
        drain_on_stop = "10s"
        forget_after = "12s"
        "#
    );
    let scenario = Scenario::parse(&text, "replacement").expect("a valid scenario");
    let outcome = execute(&scenario.plan(1), None);
    assert_eq!(outcome.violation, None);
    outcome.stats
}

#[test]
fn a_machine_that_is_stopped_loses_no_message() {
    let stats = with_replacement(true);
    assert!(stats.coverage.contains("chapter_handed_over"), "{:?}", stats.coverage);
    assert_eq!(stats.results.expect("it has brokers").total.lost, 0);
}

#[test]
fn a_machine_that_vanishes_loses_its_messages_and_is_forgotten() {
    let stats = with_replacement(false);
    assert!(stats.coverage.contains("absence_outlasts_forget_after"), "{:?}", stats.coverage);
    assert!(!stats.coverage.contains("node_replaced"), "the new machine has another name");
    assert!(stats.results.expect("it has brokers").total.lost > 0);
}
