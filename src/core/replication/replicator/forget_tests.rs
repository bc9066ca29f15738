//! Nodes that are gone for good: when their replicas are rebuilt, and when they are forgotten.

use std::time::Duration;

use grapevine_gossip::NodeId;

use super::disk_tests::nodes::Nodes;
use crate::Config;

const SECOND: Duration = Duration::from_secs(1);

fn with_safety() -> Config {
    Config { min_replicas: 2, has_safety: true, repair_after: SECOND, ..Config::default() }
}

fn run(nodes: &mut Nodes, seconds: u32) {
    for _ in 0..seconds {
        nodes.run(SECOND);
        nodes.tell_members();
    }
}

fn absent_at(nodes: &Nodes, index: usize) -> Vec<u64> {
    nodes.core(index).absent_nodes(nodes.now()).iter().map(|it| it.node.0).collect()
}

/// Starts a node with its own `forget_after`, at an address of its own.
fn add(nodes: &mut Nodes, address: usize, forget_after: Duration) -> usize {
    let usual = nodes.set_config(Config::default());
    nodes.set_config(Config { forget_after, ..usual });
    let index = nodes.add_at(address);
    nodes.set_config(usual);
    index
}

#[test]
fn each_node_is_forgotten_after_its_own_time_also_by_nodes_that_restart_or_join() {
    let mut nodes = Nodes::new(1, Config { forget_after: 20 * SECOND, ..Config::default() });
    let short = add(&mut nodes, 1, 10 * SECOND);
    let long = add(&mut nodes, 2, 400 * SECOND);
    run(&mut nodes, 2);
    nodes.kill(short);
    nodes.kill(long);
    run(&mut nodes, 4);
    nodes.kill(0);
    nodes.start(0);
    let new = nodes.add_at(3);
    for (seconds, absent) in [(2, &[1, 2][..]), (6, &[2]), (380, &[2]), (10, &[])] {
        run(&mut nodes, seconds);
        assert_eq!([absent_at(&nodes, 0), absent_at(&nodes, new)], [absent, absent]);
    }
}

#[test]
fn a_node_that_has_long_run_does_not_tell_a_stranger_that_it_was_forgotten() {
    let mut nodes = Nodes::new(2, Config::default());
    nodes.write_chapter(5, 10, 2);
    nodes.kill(0);
    nodes.kill(1);
    add(&mut nodes, 2, 10 * SECOND);
    run(&mut nodes, 20);
    nodes.start(1);
    run(&mut nodes, 2);
    assert!(!nodes.core(1).has_stale_replicas());
}

#[test]
fn the_replicas_of_a_forgotten_node_are_replaced_without_waiting_for_repair_after() {
    let mut nodes = Nodes::new(3, Config { forget_after: 5 * SECOND, ..Config::default() });
    let chapter = nodes.write_chapter(20, 10, 2);
    let replica = (1..3).find(|index| nodes.disk(*index, &chapter).is_some()).unwrap();
    nodes.kill(replica);
    run(&mut nodes, 3);
    assert_ne!(nodes.core(0).under_replicated_messages(), 0);
    run(&mut nodes, 6);
    assert_eq!(nodes.core(0).under_replicated_messages(), 0);
}

#[test]
fn forgotten_nodes_shrink_the_cluster_but_never_to_one_node() {
    let mut nodes = Nodes::new(4, Config { forget_after: 5 * SECOND, ..with_safety() });
    nodes.find_cluster(0);
    for (index, size) in [(3, 3), (2, 2), (1, 2)] {
        nodes.kill(index);
        run(&mut nodes, 8);
        assert_eq!((absent_at(&nodes, 0), nodes.core(0).cluster_size()), (vec![], size));
    }
    assert_eq!(nodes.try_to_begin("t", 2), None);
    for forgotten in nodes.core(0).forgotten_nodes(nodes.now()) {
        nodes.forget(forgotten.node);
    }
    assert!(nodes.try_to_begin("t", 2).is_some());
}

#[test]
fn hundreds_of_replaced_machines_leave_a_small_table_and_nobody_absent() {
    let mut nodes = Nodes::new(2, Config { forget_after: SECOND, ..with_safety() });
    for address in 2..200 {
        let index = nodes.add_at(address);
        nodes.kill(index);
        run(&mut nodes, 1);
    }
    run(&mut nodes, 3);
    assert_eq!(nodes.core(0).nodes.iter().count(), 2 + super::forget::FORGOTTEN_NODES_MAX);
    assert!(absent_at(&nodes, 0).is_empty() && absent_at(&nodes, 1).is_empty());
}

#[test]
fn nodes_that_die_in_turn_are_rebuilt_until_they_return() {
    let mut nodes = Nodes::new(4, with_safety());
    nodes.write_chapter(20, 10, 2);
    run(&mut nodes, 2);
    for index in [0, 1] {
        nodes.kill(index);
        assert!(!nodes.core(3).is_rebuilt(NodeId(index as u64)));
        run(&mut nodes, 20);
    }
    let new = nodes.add_at(4);
    run(&mut nodes, 3);
    for index in [2, 3, new] {
        assert!([0, 1].into_iter().all(|node| nodes.core(index).is_rebuilt(NodeId(node))));
    }
    nodes.start(0);
    run(&mut nodes, 1);
    assert!(!nodes.core(3).is_rebuilt(NodeId(0)));
}

#[test]
fn nodes_that_die_together_or_may_acknowledge_alone_are_not_rebuilt() {
    let alone = Config { min_replicas: 1, has_safety: false, ..with_safety() };
    for (config, dying) in [(with_safety(), &[3, 4][..]), (alone, &[4])] {
        let mut nodes = Nodes::new(4, with_safety());
        nodes.set_config(config);
        nodes.add_at(4);
        run(&mut nodes, 2);
        for &index in dying {
            nodes.kill(index);
        }
        run(&mut nodes, 20);
        assert!(dying.iter().all(|index| !nodes.core(0).is_rebuilt(NodeId(*index as u64))));
    }
}

#[test]
fn deletions_are_kept_for_a_week_or_longer() {
    let week = 7 * 24 * 3600 * SECOND;
    let kept = |forget_after| Config { forget_after, ..Config::default() }.deletions_kept_for();
    assert_eq!([kept(SECOND), kept(2 * week)], [week, 2 * week]);
}
