//! A cluster grows, and `grapevine rebalance` gives the new nodes their share of the homes.

use std::time::Duration;

use super::Homed;
use crate::support::{Frame, assert_says, eventually, repeat_during, tool};

const FLAGS: [&str; 1] = ["-replicas=2"];

/// The jobs of each topic that wait behind its running one.
const BACKLOG: usize = 5;

fn homes_at_each(homed: &Homed) -> Vec<usize> {
    let reports = homed.cluster.nodes.iter().map(|node| node.get("/health/report").json());
    reports.map(|report| report["home_of"].as_array().map_or(0, Vec::len)).collect()
}

#[test]
fn three_nodes_become_six_and_are_rebalanced_without_a_lost_repeated_or_reordered_job() {
    let mut homed = Homed::with(2, &FLAGS);
    homed.wait_for_replicas();
    let topics = ["t", "t1", "t2", "t3", "t4", "t5"];
    let mut publisher = homed.node(0).client();
    let mut publish =
        |topic, number: usize| publisher.publish(topic, number.to_string().as_bytes());
    let mut workers = topics.map(|topic| {
        homed.node(0).create_channel(topic, "c");
        (0..BACKLOG).for_each(|number| publish(topic, number));
        homed.node(1).consumer(topic, "c", 10)
    });
    for _ in 0..3 {
        homed.join_without_a_message(&FLAGS);
    }
    assert!(
        homed.node(0).get("/metrics").text().contains("grapevine_disk_low 0\n"),
        "nodes that are low on disk space get no homes; set TMPDIR to a disk that is a tenth free"
    );
    eventually("status advises it", || tool(homed.node(0), "status").1.contains("rebalance"));
    assert_says(homed.node(5), "rebalance -dry-run", 0, "(5 of 5)");
    assert_eq!(homes_at_each(&homed), [6, 0, 0, 0, 0, 0]);

    let mut done = 0;
    let load = || {
        for (topic, worker) in topics.into_iter().zip(&mut workers) {
            publish(topic, done + BACKLOG);
            assert_eq!(worker.take(), done.to_string(), "{topic}");
        }
        done += 1;
    };
    repeat_during(load, || assert_says(homed.node(5), "rebalance", 0, "(5 of 5)"));

    assert_eq!(homes_at_each(&homed), [1; 6]);
    for worker in &mut workers {
        for number in done..done + BACKLOG {
            assert_eq!(worker.take(), number.to_string());
        }
        assert_eq!(worker.frame_or_silence(Duration::from_millis(50)), Frame::Silence);
    }
    assert_says(homed.node(0), "rebalance", 0, "Nothing needs to move");
}

#[test]
fn a_home_stays_if_the_named_node_cannot_take_it() {
    let homed = Homed::with(1, &[]);
    for (node, code) in [(0, "NODE_TAKES_NO_HOME"), (1, "NOT_THE_HOME")] {
        let answer = homed.node(node).post("/topic/home?topic=t&node=17", b"");
        assert_eq!(answer.json()["message"], code);
    }
    assert_eq!(homes_at_each(&homed), [1, 0]);
}
