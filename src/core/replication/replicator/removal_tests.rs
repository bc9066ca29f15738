//! The removal of a node leaves the cluster as safe as it was: afterwards, any one machine may be
//! lost.

use std::time::Duration;

use grapevine_gossip::NodeId;

use super::disk_tests::nodes::Nodes;
use crate::{AbsentNode, Chapter, Config, Role, Shortage, TooFewNodes};

const COUNT: u64 = 20;

/// Long against all timers but `repair_after`.
const A_WHILE: Duration = Duration::from_secs(20);

/// Drains a node, and stops it as soon as it delivers nothing and has nothing to hand over.
fn remove(nodes: &mut Nodes, index: usize) {
    nodes.drain(index);
    let end = nodes.now() + A_WHILE;
    while !nodes.is_drained(index) {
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
        let warning = nodes.core(leaving).too_few_nodes(1, nodes.now());
        assert_eq!(warning, Some(TooFewNodes { factor: 3, remaining: 2 }));
        remove(&mut nodes, leaving);
        assert_eq!(complete_replicas(&nodes, &chapter).len(), 2);
        nodes.run(Duration::from_secs(2));
        assert_eq!(nodes.consume().len() as u64, COUNT, "it has handed the chapter over");
    }
}

#[test]
fn a_drain_among_too_few_nodes_warns_although_no_message_is_unfinished() {
    let nodes = Nodes::new(2, Config::default());
    let warning = |configured| nodes.core(0).too_few_nodes(configured, nodes.now());
    assert_eq!(warning(1), None);
    assert_eq!(warning(2), Some(TooFewNodes { factor: 2, remaining: 1 }));
}

#[test]
fn a_drain_waits_for_a_node_that_is_away_until_it_is_back_or_forgotten() {
    for is_forgotten in [false, true] {
        let mut nodes = Nodes::new(3, Config::default());
        let (chapter, replica) = nodes.publish(COUNT, 10);
        let away = 3 - replica;
        nodes.kill(away);
        // The absence is known after a restart too.
        nodes.kill(replica);
        nodes.start(replica);
        nodes.drain(replica);
        nodes.run(A_WHILE);
        assert!(!nodes.is_drained(replica));
        let awaited = nodes.core(replica).nodes_awaited_by_drain(nodes.now());
        assert_eq!(
            awaited,
            [AbsentNode { node: NodeId(away as u64), address: Some(format!("n{away}")) }]
        );

        if is_forgotten {
            nodes.forget(NodeId(away as u64));
        } else {
            nodes.start(away);
        }
        remove(&mut nodes, replica);
        assert_eq!(complete_replicas(&nodes, &chapter), nodes.running());
    }
}

#[test]
fn a_node_that_was_away_learns_that_another_one_was_drained() {
    let mut nodes = Nodes::new(3, Config::default());
    nodes.run(Duration::from_secs(1));
    nodes.kill(2);
    remove(&mut nodes, 1);
    nodes.start(2);
    assert_eq!(nodes.core(2).absent_nodes(nodes.now()).len(), 1);
    nodes.run(Duration::from_secs(1));
    assert_eq!(nodes.core(2).absent_nodes(nodes.now()), []);
}

#[test]
fn a_node_is_missed_until_its_forget_after_is_over() {
    let mut nodes = Nodes::new(3, Config { forget_after: A_WHILE, ..Config::default() });
    nodes.run(Duration::from_secs(1));
    nodes.kill(2);
    for is_missed in [true, false] {
        nodes.run(A_WHILE * 2 / 3);
        nodes.tell_members();
        assert_eq!(nodes.core(0).misses_expected_node(nodes.now()), is_missed);
    }
}

#[test]
fn an_absence_outlasts_the_processes_and_the_machines_that_have_seen_it_begin() {
    let mut nodes = Nodes::new(2, Config { forget_after: A_WHILE, ..Config::default() });
    let run = |nodes: &mut Nodes, seconds| {
        for _ in 0..seconds {
            nodes.run(Duration::from_secs(1));
            nodes.tell_members();
        }
    };
    run(&mut nodes, 1);
    nodes.kill(1);
    run(&mut nodes, 8);
    nodes.kill(0);
    nodes.start(0);
    run(&mut nodes, 8);
    let new = nodes.add_at(2);
    for is_forgotten in [false, true] {
        run(&mut nodes, 3);
        for index in [0, new] {
            assert_eq!(nodes.core(index).is_forgotten(nodes.now(), NodeId(1)), is_forgotten);
        }
    }
}

#[test]
fn a_node_that_the_drained_one_does_not_reach_learns_of_the_drain_from_another() {
    let mut nodes = Nodes::new(3, Config::default());
    nodes.run(Duration::from_secs(1));
    nodes.cut(1, 2);
    remove(&mut nodes, 1);
    nodes.run(Duration::from_secs(1));
    assert_eq!(nodes.core(2).absent_nodes(nodes.now()), []);
}

#[test]
fn a_node_with_an_empty_disk_replaces_the_one_that_had_its_address_at_once() {
    for lost in 0..2 {
        let config = Config { takeover_after: Duration::from_secs(3600), ..Config::default() };
        let mut nodes = Nodes::new(2, config);
        let (chapter, _) = nodes.publish(COUNT, 10);
        nodes.kill(lost);
        assert_eq!(nodes.core(1 - lost).under_replicated_messages(), COUNT);
        let new = nodes.add_at(lost);
        nodes.run(A_WHILE);
        assert_eq!(complete_replicas(&nodes, &chapter), [1 - lost, new]);
    }
}

#[test]
fn nodes_that_share_an_address_replace_nobody() {
    let mut nodes = Nodes::new(1, Config::default());
    let second = nodes.add_at(0);
    nodes.kill(second);
    nodes.add_at(0);
    nodes.run(A_WHILE);
    assert_eq!(nodes.core(0).absent_nodes(nodes.now()).len(), 1);
}

#[test]
fn a_drain_hands_over_what_an_absent_replica_must_learn_to_be_finished() {
    let mut nodes = Nodes::new(3, Config::default());
    let (_, replica) = nodes.publish(COUNT, 10);
    nodes.kill(replica);
    assert_eq!(nodes.consume().len() as u64, COUNT);
    remove(&mut nodes, 0);
    nodes.kill(3 - replica);
    nodes.start(3 - replica);
    nodes.start(replica);
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume(), [0_u64; 0]);
}

#[test]
fn a_primary_that_restarts_goes_on_waiting_for_an_absent_replica() {
    let mut nodes = Nodes::new(3, Config::default());
    let (chapter, replica) = nodes.publish(COUNT, 10);
    nodes.kill(replica);
    nodes.kill(0);
    nodes.start(0);
    nodes.run(A_WHILE);
    assert_eq!(nodes.core(0).replica_count_with_absent(nodes.now(), &chapter, COUNT), Some(2));
    assert_eq!(complete_replicas(&nodes, &chapter), [0]);
}

#[test]
fn a_node_in_a_crash_loop_loses_its_chapters() {
    let mut nodes = Nodes::new(2, Config::default());
    let (chapter, replica) = nodes.publish(COUNT, 10);
    let mut roles = Vec::new();
    for _ in 0..4 {
        nodes.kill(0);
        nodes.run(Duration::from_secs(2));
        nodes.start(0);
        nodes.run(Duration::from_secs(1));
        roles.push(nodes.core(replica).state(&chapter).unwrap().1);
    }
    assert_eq!(roles, [Role::Secondary, Role::Secondary, Role::Primary, Role::Primary]);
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

#[test]
fn a_node_through_which_unreplicated_messages_have_moved_waits_for_their_last_primary() {
    let mut nodes = Nodes::new(2, Config::default());
    let chapter = nodes.write_chapter(COUNT, 10, 1);
    remove(&mut nodes, 0);
    let last = nodes.add_at(2);
    // The node in the middle stops before it is told to drop its copy.
    nodes.keep_files(1);
    remove(&mut nodes, 1);
    assert!(nodes.disk(1, &chapter).is_some());
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume().len() as u64, COUNT);

    nodes.kill(last);
    nodes.start(1);
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume().len(), 0, "these messages are finished");
    assert!(nodes.core(1).has_stale_replicas(), "the operator is told of them");
}
