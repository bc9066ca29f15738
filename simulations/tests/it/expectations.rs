//! Limits cover the time of a fault, and a missed one is explained.

use std::time::Duration;

use grapevine_simulations::execute::execute;
use grapevine_simulations::expect::{self, Miss};
use grapevine_simulations::plan::Plan;
use grapevine_simulations::render::{Recording, html};
use grapevine_simulations::scenario::Scenario;
use grapevine_simulations::trace::{Trace, What};

const SLOW: &str = "for = '10s'\nlink = { from = 'all', delay = '300ms' }";
const ISOLATED: &str = "for = '10s'\npartition.isolate = 'n3'";

/// Three nodes, with a fault at 5 s.
fn plan(fault: &str, expect: &str) -> Plan {
    let cluster = "schema = 2\ncluster.names = ['n1', 'n2', 'n3']\nrun.end = 'heal + 15s'";
    let text = format!("{cluster}\n[[fault]]\nat = '5s'\n{fault}\n[expect]\n{expect}");
    Scenario::parse(&text, "test").expect("the scenario is valid").plan(0)
}

#[track_caller]
fn miss(plan: &Plan, rule: &str) -> Miss {
    let outcome = execute(plan, None);
    let violation = outcome.violation.as_ref().expect("the run fails");
    let line = violation.line(&plan.names);
    assert!(line.starts_with(rule) && line.contains(" node=n"), "{line}");
    expect::miss(plan, &outcome).expect("it is explained")
}

#[test]
fn limits_on_staleness_cover_a_fault_unless_they_exclude_it() {
    for (key, rule) in [("p50", "E3"), ("p99", "E4"), ("max", "E5")] {
        let miss = miss(&plan(SLOW, &format!("staleness.{key} = '100ms'")), rule);
        assert!((5..=15).contains(&miss.at().as_secs()), "{miss:?}");
        assert!(miss.view().unwrap().topic.is_some(), "{miss:?}");
    }
    let calm = plan(SLOW, "staleness = { max = '100ms', when = 'fault_free' }");
    assert_eq!(execute(&calm, None).violation, None);
}

#[test]
fn a_change_need_not_reach_a_node_that_is_cut_off_or_frozen() {
    for fault in [ISOLATED, "for = '10s'\npause.node = 'n3'"] {
        let outcome = execute(&plan(fault, "staleness.max = '1s'"), None);
        assert_eq!(outcome.violation, None);
        assert!(outcome.stats.evidence.changes_during_faults.len() > 3, "{fault}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn a_producer_is_a_phantom_however_it_became_unreachable() {
    for fault in [
        ISOLATED,
        "for = '10s'\npause.node = 'n3'",
        "for = '2s'\npause.node = 'n3'",
        "for = '10s'\npartition = { isolate = 'n3', oneway = 'out' }",
        "for = '10s'\nlink = { from = 'n3', loss = 1.0 }",
        "crash = { node = 'n3', disk = 'destroyed' }",
    ] {
        assert_eq!(miss(&plan(fault, "phantom_max = '1s'"), "E9").at().as_millis(), 6_000);
        assert_eq!(execute(&plan(fault, "phantom_max = '8s'"), None).violation, None, "{fault}");
    }
}

#[test]
fn a_deleted_topic_is_a_phantom_and_a_node_behind_a_bridge_is_not() {
    let mut slow = plan(SLOW, "phantom_max = '200ms'");
    slow.workload.churn = 20.0;
    miss(&slow, "E9");
    let bridge = plan("for = '10s'\npartition.bridge = 'n2'", "phantom_max = '3s'");
    assert_eq!(execute(&bridge, None).violation, None);
}

#[test]
fn a_missed_deadline_names_the_packet_that_the_last_node_received() {
    for (key, rule) in [("membership_agree", "E1"), ("lookups_agree", "E2")] {
        let plan = plan(ISOLATED, &format!("{key} = 'heal + 1ms'"));
        let miss = miss(&plan, rule);
        assert_eq!(miss.at().as_millis(), 15_001);
        let (repair, at) = miss.repair().unwrap();
        let mut trace = Trace::default();
        execute(&plan, Some(&mut trace));
        let record = trace.records.iter().find(|record| record.i == repair.event).unwrap();
        let node = miss.node().map(|it| it as u32);
        assert_eq!((record.n, Duration::from_nanos(record.t)), (node, at));
        assert!(matches!(record.what, What::Recv { id, .. } if id == repair.packet.unwrap().id));
    }
}

#[test]
fn nodes_that_never_agree_are_named_too() {
    let mut plan = plan(ISOLATED, "lookups_agree = 'heal + 1ms'");
    plan.end = Duration::from_millis(15_002);
    assert_eq!(miss(&plan, "E2").repair(), None);
}

#[test]
fn limits_on_traffic_name_a_second_and_its_busiest_node() {
    for (key, rule) in [("idle", "E7"), ("p99", "E8")] {
        let plan = plan(ISOLATED, &format!("bytes_per_node_s.{key} = 10"));
        assert!(miss(&plan, rule).at() < plan.end);
    }
}

#[test]
fn the_page_opens_at_the_deadline_with_the_topic_that_was_wrong() {
    let plan = plan(ISOLATED, "lookups_agree = 'heal + 1ms'");
    let outcome = execute(&plan, None);
    let page = html(&Recording::new(&plan).focused(&plan, &outcome), &plan, &outcome);
    let topic = miss(&plan, "E2").view().unwrap().topic.clone().unwrap();
    let selected = format!("<option selected>{topic}<");
    for part in [&selected, r#""broken":{"t":15001"#, "repaired that", "What led to it"] {
        assert!(page.contains(part), "{part}");
    }
}

#[test]
fn a_lone_survivor_agrees_with_the_truth() {
    let mut trace = Trace::default();
    execute(&plan("crash = { node = [1, 2], disk = 'destroyed' }", ""), Some(&mut trace));
    assert_eq!(trace.samples.last().unwrap().agreement, 1.0);
}
