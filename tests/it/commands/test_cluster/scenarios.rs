//! One scenario gives the same lookups in the simulator and on real nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_simulations::World;
use grapevine_simulations::cli::plan_of;
use grapevine_simulations::plan::Plan;
use grapevine_simulations::trace::{ProcessChange, Record, Recorder, What};
use grapevine_simulations::world::Lookups;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::TestCluster;

/// The topic that the built-in scenarios name, and the first one of the simulator's gossip.
const REAL_TOPIC: &str = "orders";
const TOPIC: &str = "t000";

/// Real nodes all have one topic, so the simulated ones get one too, and keep it.
const ONE_TOPIC: [&str; 3] = ["topics.count=1", "workload.initial=1", "workload.churn=0.0"];

/// The latest answer of each simulated node that runs.
#[derive(Default)]
struct Answers(BTreeMap<usize, Vec<usize>>);

impl Recorder for Answers {
    fn record(&mut self, record: &Record) {
        if let (Some(node), What::Process { to: ProcessChange::Crashed, .. }) =
            (record.n, &record.what)
        {
            self.0.remove(&(node as usize));
        }
    }

    fn lookups(&mut self, _: u64, node: usize, lookups: &Lookups<'_>) {
        self.0.insert(node, lookups.answer(TOPIC).0.iter().map(|it| it.node).collect());
    }
}

/// Each node's answer just before `at_ms`.
fn simulated(plan: &Plan, at_ms: u64) -> Vec<Value> {
    let mut answers = Answers::default();
    World::new(plan).until(Duration::from_nanos((at_ms - 1) * 1_000_000)).run(Some(&mut answers));
    let names = |nodes: &Vec<usize>| Vec::from_iter(nodes.iter().map(|it| plan.name_of(*it)));
    (0..plan.nodes).map(|node| json!(answers.0.get(&node).map(names))).collect()
}

fn compare(scenario: &str, phase_count: usize) {
    let plan = plan_of(scenario, "0", &ONE_TOPIC.map(str::to_owned)).expect("it is built in");
    let mut cluster = TestCluster::start(&["-scenario", scenario]);
    let reports = Vec::from_iter(std::iter::from_fn(|| cluster.next_line()));
    assert!(cluster.end(Signal::TERM));

    // A phase lasts from one report's fault to the next one's.
    assert_eq!(reports.len(), phase_count + 1);
    for phase in reports.windows(2) {
        let answer_of = |node| phase[0]["nodes"][plan.name_of(node)]["lookup"][REAL_TOPIC].clone();
        let real = Vec::from_iter((0..plan.nodes).map(answer_of));
        let end_ms = phase[1]["at_ms"].as_u64().expect("a time");
        assert_eq!(real, simulated(&plan, end_ms), "{}", phase[0]["event"]);
    }
}

#[test]
#[ignore = "takes the scenario's time, more than a minute"]
fn split_brain_has_the_same_lookups_on_real_nodes() {
    compare("split-brain", 2);
}

#[test]
#[ignore = "takes the scenario's time, more than a minute"]
fn partition_5_has_the_same_lookups_on_real_nodes() {
    compare("partition-5", 2);
}

#[test]
#[ignore = "takes the scenario's time, more than a minute"]
fn asymmetric_minority_has_the_same_lookups_on_real_nodes() {
    compare("asymmetric-minority", 4);
}
