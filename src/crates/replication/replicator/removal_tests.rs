//! The removal of a node leaves the cluster as safe as it was: afterwards, any one machine may be
//! lost.

use std::time::Duration;

use grapevine_gossip::NodeId;

use super::disk_tests::nodes::Nodes;
use crate::{Chapter, Config, Role, Shortage, TooFewNodes};

const COUNT: u64 = 20;

/// Long against all timers but `repair_after`.
const A_WHILE: Duration = Duration::from_secs(20);

/// Drains a node, and stops it as soon as it delivers nothing and has nothing to hand over.
fn remove(nodes: &mut Nodes, index: usize) {
    nodes.drain(index);
    let end = nodes.now() + A_WHILE;
    let is_primary = |nodes: &Nodes| {
        nodes.core(index).report().iter().any(|report| report.role == Role::Primary)
    };
    while nodes.left_to_hand_over(index) > 0 || is_primary(nodes) {
        assert!(nodes.now() < end, "the drain of node {index} does not end");
        nodes.run(Duration::from_millis(100));
    }
    nodes.kill(index);
}

/// The running nodes that have all records of a chapter.
fn complete_replicas(nodes: &Nodes, chapter: &Chapter) -> Vec<usize> {
    let has_all = |index: &usize| {
        let reports = nodes.core(*index).report();
        reports.iter().any(|report| report.chapter == *chapter && report.records == COUNT)
    };
    nodes.running().into_iter().filter(has_all).collect()
}

#[test]
fn each_removal_leaves_the_full_factor_on_the_nodes_that_stay() {
    for factor in [2, 3] {
        // Each choice of the node that goes next, among those with a replica.
        for choice in 0..usize::from(factor) {
            let mut nodes = Nodes::new(7, Config::default());
            let chapter = nodes.write_chapter(COUNT, 10, factor);
            for _ in 0..4 {
                let leaving = complete_replicas(&nodes, &chapter)[choice];
                remove(&mut nodes, leaving);
                let replicas = complete_replicas(&nodes, &chapter);
                assert!(replicas.len() >= factor.into(), "{replicas:?} after node {leaving}");
            }
        }
    }
}

#[test]
fn a_drain_among_too_few_nodes_warns_and_ends_when_each_of_them_has_everything() {
    for leaving in 0..3 {
        let mut nodes = Nodes::new(3, Config::default());
        let chapter = nodes.write_chapter(COUNT, 10, 3);
        let warning = nodes.core(leaving).too_few_nodes();
        assert_eq!(warning, Some(TooFewNodes { factor: 3, remaining: 2 }));
        remove(&mut nodes, leaving);
        assert_eq!(complete_replicas(&nodes, &chapter).len(), 2);
        nodes.run(Duration::from_secs(2));
        assert_eq!(nodes.consume().len() as u64, COUNT, "it has handed the chapter over");
    }
}

#[test]
fn a_stopped_node_holds_up_no_drain_but_causes_the_warning() {
    let mut nodes = Nodes::new(3, Config::default());
    let (_, replica) = nodes.publish(COUNT, 10);
    assert_eq!(nodes.core(replica).too_few_nodes(), None);
    nodes.kill(3 - replica);
    assert_eq!(nodes.core(replica).too_few_nodes(), Some(TooFewNodes { factor: 2, remaining: 1 }));
    remove(&mut nodes, replica);
    assert_eq!(nodes.consume().len() as u64, COUNT);
}

#[test]
fn a_lost_replica_is_awaited_unless_its_node_is_forgotten() {
    let mut nodes = Nodes::new(3, Config::default());
    let (chapter, replica) = nodes.publish(COUNT, 10);
    nodes.kill(replica);
    nodes.run(A_WHILE);
    assert_eq!(complete_replicas(&nodes, &chapter), [0]);
    let shortage = nodes.core(0).why_under_replicated(nodes.now());
    assert!(matches!(shortage, Some(Shortage::RepairIn(_))), "{shortage:?}");
    let for_compaction = nodes.core(0).replica_count_with_absent(nodes.now(), &chapter, COUNT);
    assert_eq!((nodes.core(0).replica_count(&chapter, COUNT), for_compaction), (Some(1), Some(2)));

    nodes.forget(NodeId(replica as u64));
    nodes.run(A_WHILE);
    assert_eq!(complete_replicas(&nodes, &chapter), [0, 3 - replica]);
}

#[test]
fn a_chapter_below_min_replicas_is_repaired_at_once_and_only_up_to_that() {
    let mut nodes = Nodes::new(5, Config { min_replicas: 2, ..Config::default() });
    let chapter = nodes.write_chapter(COUNT, 10, 3);
    for lost in &complete_replicas(&nodes, &chapter)[1..] {
        nodes.kill(*lost);
        nodes.run(A_WHILE);
        assert_eq!(complete_replicas(&nodes, &chapter).len(), 2);
    }
}
