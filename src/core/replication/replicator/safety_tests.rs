//! Under `-safety`, the replicas that a publish needs follow the intended size of the cluster.

use std::time::Duration;

use grapevine_gossip::NodeId;

use super::disk_tests::nodes::{Nodes, channel};
use crate::Config;

const SECOND: Duration = Duration::from_secs(1);

fn config() -> Config {
    Config { min_replicas: 2, has_safety: true, forget_after: 20 * SECOND, ..Config::default() }
}

fn cluster(count: usize) -> Nodes {
    let mut nodes = Nodes::new(count, config());
    nodes.find_cluster(0);
    nodes
}

#[test]
fn a_node_is_alone_only_once_gossip_knows_that_there_is_no_cluster() {
    let mut nodes = Nodes::new(1, config());
    assert_eq!(nodes.try_to_begin("t", 2), None);
    nodes.find_cluster(0);
    assert!(nodes.try_to_begin("t", 2).is_some());
}

#[test]
fn the_backlog_of_a_single_node_lacks_nothing_and_gets_replicas_when_another_one_joins() {
    let mut nodes = cluster(1);
    let chapter = nodes.try_to_begin("t", 2).unwrap();
    nodes.append(&chapter);
    assert_eq!(nodes.acknowledgements(), [2]);
    assert_eq!(nodes.core(0).under_replicated_messages(), 0);

    let other = nodes.add_at(1);
    nodes.run(3 * SECOND);
    assert_eq!(nodes.core(0).open_chapters().count(), 0, "new messages need both nodes");
    assert!(nodes.disk(other, &chapter).is_some());
}

#[test]
fn no_crash_and_no_restart_lets_a_node_acknowledge_alone_but_forgetting_the_others_does() {
    let mut nodes = cluster(3);
    nodes.run(SECOND);
    nodes.kill(1);
    nodes.kill(2);
    nodes.run(2 * config().forget_after);
    assert_eq!(nodes.try_to_begin("t", 2), None);
    nodes.kill(0);
    nodes.start(0);
    nodes.find_cluster(0);
    assert_eq!(nodes.try_to_begin("t", 2), None);
    nodes.forget(NodeId(1));
    assert_eq!(nodes.try_to_begin("t", 2), None);
    nodes.forget(NodeId(2));
    assert!(nodes.try_to_begin("t", 2).is_some());
}

#[test]
fn a_node_that_drains_still_counts_so_the_other_one_does_not_acknowledge_alone() {
    let mut nodes = cluster(2);
    nodes.drain(1);
    assert_eq!(nodes.try_to_begin("t", 2), None);
}

#[test]
fn the_crash_of_a_drained_node_does_not_let_the_last_one_acknowledge_alone() {
    for count in [2, 3] {
        let mut nodes = cluster(count);
        nodes.run(SECOND);
        for index in 1..count {
            nodes.drain(index);
            assert!(nodes.is_drained(index));
        }
        for index in 1..count {
            assert!(nodes.is_drained(index));
            nodes.kill(index);
        }
        nodes.run(SECOND);
        assert_eq!(nodes.try_to_begin("t", 2), None);
        assert_eq!(nodes.core(0).absent_nodes(nodes.now()).len(), count - 1);
    }
}

#[test]
fn the_messages_of_a_lost_primary_count_as_being_on_one_disk() {
    let mut nodes = cluster(2);
    let chapter = nodes.try_to_begin("t", 2).unwrap();
    nodes.append(&chapter);
    assert_eq!(nodes.core(1).messages_awaiting_failover_only_here(), 0);
    nodes.kill(0);
    assert_ne!(nodes.core(1).messages_awaiting_failover_only_here(), 0);
}

#[test]
fn a_publish_whose_replica_is_lost_gets_another_one_if_a_node_is_left() {
    for (count, replicas) in [(3, 2), (2, 1)] {
        let mut nodes = cluster(count);
        let chapter = nodes.try_to_begin("t", 2).unwrap();
        nodes.append(&chapter);
        let lost = (1..count).find(|it| nodes.disk(*it, &chapter).is_some()).unwrap();
        nodes.hold_frames(lost, |nodes| nodes.append(&chapter));
        nodes.kill(lost);
        nodes.run(SECOND);
        assert_eq!(nodes.acknowledgements(), [2, replicas]);
    }
}

#[test]
fn a_publish_gets_another_replica_if_finished_messages_fill_the_stream_to_a_frozen_node() {
    let mut nodes = cluster(3);
    let [quick, slow] = [(); 2].map(|()| nodes.try_to_begin("t", 2).unwrap());
    nodes.append(&slow);
    let frozen = (1..3).find(|it| nodes.disk(*it, &slow).is_some()).unwrap();
    nodes.hold_frames(frozen, |nodes| {
        nodes.append(&quick);
        nodes.append(&quick);
        nodes.finish(0, &quick, channel().as_str(), 2);
        nodes.run(SECOND / 2);
        assert_eq!(nodes.acknowledgements(), [2, 2]);

        nodes.append(&slow);
        nodes.run(SECOND * 3 / 2);
        assert_eq!(nodes.acknowledgements(), [2, 2, 2]);
    });
}

#[test]
fn a_publish_waits_for_a_late_replica_also_while_its_home_is_about_to_move() {
    let mut nodes = cluster(2);
    nodes.set_home_policy(&[0]);
    nodes.set_home_policy(&[1]);
    let chapter = nodes.try_to_begin("t", 2).unwrap();
    nodes.append(&chapter);
    nodes.hold_messages(0);
    nodes.leave_homes(0);
    let late = nodes.hold_frames(1, |nodes| {
        nodes.append(&chapter);
        nodes.run(2 * SECOND);
    });
    nodes.release_frames(1, late);
    assert_eq!(nodes.acknowledgements(), [2, 2]);
}
