//! Cases with real logs: damaged replicas, and nodes that leave with the only ones.

pub(super) mod nodes;

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_storage::{CHAPTER_STATE_FILE, Disk as _};

use self::nodes::Nodes;
use crate::{Chapter, Config};

const COUNT: u64 = 100;
const BODY_BYTES: usize = 60;
const SEGMENT: &str = "00000000000000000000.seg";

/// Enough for a failover, and for the wait before records are salvaged.
const A_WHILE: Duration = Duration::from_secs(30);

/// Two nodes that have all messages, and are down.
fn stopped_pair() -> (Nodes, Chapter) {
    let mut nodes = Nodes::new(2, Config::default());
    let (chapter, _) = nodes.publish(COUNT, BODY_BYTES);
    nodes.kill(0);
    nodes.kill(1);
    (nodes, chapter)
}

fn flip_bit(nodes: &Nodes, index: usize, chapter: &Chapter, record: usize) {
    let at = 80 + record * (40 + BODY_BYTES) + 50;
    nodes.disk(index, chapter).unwrap().damage(SEGMENT, |bytes| bytes[at] ^= 1);
}

fn all_but(lost: &[u64]) -> Vec<u64> {
    (0..COUNT).filter(|id| !lost.contains(id)).collect()
}

#[test]
fn a_wrong_bit_in_the_last_replica_costs_one_message_until_another_node_returns() {
    for (left, gone) in [(0, 1), (1, 0)] {
        let (mut nodes, chapter) = stopped_pair();
        flip_bit(&nodes, left, &chapter, 10);
        nodes.start(left);
        nodes.run(A_WHILE);
        assert_eq!(nodes.consume(), all_but(&[10]));

        nodes.start(gone);
        nodes.run(A_WHILE);
        assert!(nodes.consume().contains(&10));
        nodes.run(A_WHILE);
        assert!(nodes.are_empty());
    }
}

#[test]
fn wrong_bits_at_different_places_of_each_replica_cost_nothing() {
    for (at_writer, at_replica) in [(10, 20), (20, 10), (0, 1), (98, 0)] {
        let (mut nodes, chapter) = stopped_pair();
        flip_bit(&nodes, 0, &chapter, at_writer);
        flip_bit(&nodes, 1, &chapter, at_replica);
        nodes.start(0);
        nodes.start(1);
        nodes.run(A_WHILE);
        assert_eq!(nodes.consume(), all_but(&[]), "each message comes once");
        nodes.run(A_WHILE);
        assert!(nodes.are_empty());
    }
}

#[test]
fn the_same_wrong_bit_in_each_replica_costs_one_message() {
    let (mut nodes, chapter) = stopped_pair();
    for index in 0..2 {
        flip_bit(&nodes, index, &chapter, 10);
        nodes.start(index);
    }
    nodes.run(A_WHILE);
    let mut ids = nodes.consume();
    ids.dedup();
    assert_eq!(ids, all_but(&[10]));
}

#[test]
fn a_replica_without_its_first_block_gets_it_from_another() {
    let (mut nodes, chapter) = stopped_pair();
    nodes.disk(0, &chapter).unwrap().damage(SEGMENT, |bytes| bytes[..4096].fill(0));
    nodes.start(0);
    nodes.start(1);
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume(), all_but(&[]));
    assert_eq!(nodes.disk(0, &chapter).unwrap().list().unwrap(), [SEGMENT, CHAPTER_STATE_FILE]);
}

#[test]
fn an_ordered_topic_gets_a_chapter_only_when_its_gap_is_filled() {
    let (mut nodes, chapter) = stopped_pair();
    flip_bit(&nodes, 0, &chapter, 10);
    nodes.start(1);
    nodes.start(0);
    nodes.set_ordered(0);
    nodes.run(Duration::from_secs(5));
    assert_eq!(nodes.ends_at_delivery(), [COUNT], "or the next chapter would pass the rest");
}

#[test]
fn an_ordered_topic_does_not_wait_for_a_gap_that_no_node_can_fill() {
    let (mut nodes, chapter) = stopped_pair();
    flip_bit(&nodes, 0, &chapter, 10);
    nodes.start(0);
    nodes.set_ordered(0);
    nodes.run(Duration::from_secs(5));
    assert_eq!(nodes.ends_at_delivery(), [10]);
}

#[test]
fn records_that_are_set_aside_outlast_a_restart_and_a_finished_log() {
    let (mut nodes, chapter) = stopped_pair();
    flip_bit(&nodes, 0, &chapter, 10);
    nodes.start(0);
    nodes.run(Duration::from_secs(3));
    assert_eq!(nodes.consume(), Vec::from_iter(0..10));
    nodes.run(Duration::from_secs(3));
    nodes.kill(0);
    nodes.start(0);
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume(), Vec::from_iter(11..COUNT));
}

#[test]
fn a_hole_that_another_node_has_without_knowing_strands_nothing() {
    let (mut nodes, chapter) = stopped_pair();
    flip_bit(&nodes, 0, &chapter, 10);
    nodes.start(0);
    nodes.start(1);
    flip_bit(&nodes, 1, &chapter, 10);
    nodes.run(3 * A_WHILE);
    assert_eq!(nodes.consume(), all_but(&[10]));
}

#[test]
fn records_that_are_set_aside_repair_the_damage_of_another_replica() {
    for (with_hole, other) in [(0, 1), (1, 0)] {
        let (mut nodes, chapter) = stopped_pair();
        flip_bit(&nodes, with_hole, &chapter, 10);
        nodes.start(0);
        nodes.start(1);
        flip_bit(&nodes, other, &chapter, 50);
        nodes.run(4 * A_WHILE);
        assert_eq!(nodes.lost_messages(), 0);
        assert_eq!(nodes.consume(), all_but(&[]), "each message comes once");
    }
}

/// Node `index` runs alone, with a hole at record 10 and other `damage`. It salvages the rest, and
/// consumers finish all that it has.
fn salvaged_alone(index: usize, damage: &[u64]) -> (Nodes, Chapter) {
    let (mut nodes, chapter) = stopped_pair();
    let unreadable = [&[10], damage].concat();
    for &record in &unreadable {
        flip_bit(&nodes, index, &chapter, record as usize);
    }
    nodes.start(index);
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume(), all_but(&unreadable));
    nodes.run(A_WHILE);
    (nodes, chapter)
}

#[test]
fn a_message_that_was_salvaged_is_not_reported_as_lost() {
    for (left, gone, restarts) in [(0, 1, false), (1, 0, false), (0, 1, true), (1, 0, true)] {
        let (mut nodes, chapter) = salvaged_alone(left, &[]);
        if restarts {
            nodes.kill(left);
            nodes.start(left);
            nodes.run(A_WHILE);
            assert!(nodes.consume().is_empty(), "nothing is salvaged again");
        }
        nodes.start(gone);
        flip_bit(&nodes, gone, &chapter, 50);
        nodes.run(A_WHILE);
        assert_eq!(nodes.lost_messages(), 0);
        assert!(nodes.consume().contains(&10));
        nodes.run(A_WHILE);
        assert!(nodes.are_empty());
    }
}

#[test]
fn a_node_repairs_its_own_log_with_the_records_that_it_has_salvaged() {
    for (left, gone) in [(0, 1), (1, 0)] {
        let (mut nodes, chapter) = salvaged_alone(left, &[]);
        nodes.start(gone);
        nodes.run(A_WHILE);
        nodes.kill(gone);
        nodes.forget(NodeId(gone as u64));
        nodes.run(A_WHILE);
        flip_bit(&nodes, left, &chapter, 50);
        nodes.scrub();
        nodes.run(A_WHILE);
        assert_eq!(nodes.lost_messages(), 0);
        assert_eq!(nodes.core(left).metrics().repaired_messages, 1);
    }
}

#[test]
fn a_message_that_could_not_be_salvaged_either_is_reported_as_lost() {
    for (left, gone) in [(0, 1), (1, 0)] {
        let (mut nodes, chapter) = salvaged_alone(left, &[50]);
        nodes.start(gone);
        for record in 49..=51 {
            flip_bit(&nodes, gone, &chapter, record);
        }
        nodes.run(A_WHILE);
        assert_eq!(nodes.lost_messages(), 1);
        assert!(!nodes.consume().contains(&50));
        nodes.run(A_WHILE);
        assert!(nodes.are_empty());
    }
}

#[test]
fn a_node_that_has_lost_a_state_learns_it_from_another_and_keeps_both_replicas() {
    for damaged in 0..2 {
        let (mut nodes, chapter) = stopped_pair();
        nodes.disk(damaged, &chapter).unwrap().damage(CHAPTER_STATE_FILE, Vec::clear);
        nodes.start(0);
        nodes.start(1);
        nodes.run(A_WHILE);
        assert!((0..2).all(|index| nodes.disk(index, &chapter).is_some()));
        assert_eq!(nodes.consume(), all_but(&[]));
    }
}

#[test]
fn no_file_is_freed_while_the_list_of_channels_is_only_assumed() {
    let (mut nodes, chapter) = stopped_pair();
    nodes.disk(1, &chapter).unwrap().damage(CHAPTER_STATE_FILE, Vec::clear);
    nodes.start(1);
    nodes.run(A_WHILE);
    nodes.finish(1, &chapter, "other", COUNT);
    nodes.run(A_WHILE);
    assert_eq!(nodes.freed_below(), 0);

    nodes.start(0);
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume(), all_but(&[]));
    nodes.run(A_WHILE);
    assert!(nodes.are_empty());
}

#[test]
fn a_message_gets_its_replica_whatever_its_size() {
    let mut nodes = Nodes::new(2, Config::default());
    let (chapter, replica) = nodes.publish(1, 3 << 20);
    assert!(nodes.disk(replica, &chapter).unwrap().len(SEGMENT).unwrap() > 3 << 20);
}

#[test]
fn partners_that_leave_together_wait_until_a_node_that_stays_has_everything() {
    // At this rate a repair would take an hour.
    let mut nodes = Nodes::new(3, Config { repair_rate: 1_000, ..Config::default() });
    let (_, replica) = nodes.publish(COUNT, 40_000);
    nodes.drain(0);
    let awaiting = nodes.core(0).messages_awaiting_replicas(nodes.now());
    assert_eq!(awaiting, COUNT, "only one of two replicas stays");
    nodes.drain(replica);
    for index in [0, replica] {
        assert_eq!(nodes.left_to_hand_over(index), COUNT);
        assert!(nodes.core(index).may_hand_over(nodes.now()));
    }
    nodes.run(Duration::from_secs(3));
    for index in [0, replica] {
        assert_eq!(nodes.left_to_hand_over(index), 0);
        nodes.kill(index);
    }
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume(), all_but(&[]));
}

#[test]
fn a_node_that_leaves_with_the_last_replica_passes_it_on() {
    let mut nodes = Nodes::new(3, Config::default());
    let (chapter, replica) = nodes.publish(COUNT, BODY_BYTES);
    nodes.kill(0);
    nodes.drain(replica);
    assert_eq!(nodes.left_to_hand_over(replica), COUNT);
    assert_eq!(
        nodes.core(replica).undelivered_messages(nodes.now()),
        [(chapter.topic, COUNT)].into()
    );
    nodes.run(Duration::from_secs(4));
    assert_eq!(nodes.left_to_hand_over(replica), 0);
    nodes.kill(replica);
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume(), all_but(&[]));
}

#[test]
fn a_file_that_a_power_failure_has_taken_does_not_strand_the_later_ones() {
    let mut nodes = Nodes::new(2, Config::default());
    let chapter = nodes.write_files(&[10, 1, COUNT - 11], BODY_BYTES, 1);
    nodes.kill(0);
    nodes.disk(0, &chapter).unwrap().remove("00000000000000000010.seg").unwrap();
    nodes.start(0);
    nodes.drain(0);
    nodes.run(A_WHILE);
    assert_eq!(nodes.left_to_hand_over(0), 0);

    nodes.kill(0);
    nodes.run(A_WHILE);
    assert_eq!(nodes.consume(), all_but(&[10]));
}

#[test]
fn no_node_waits_when_all_leave() {
    let mut nodes = Nodes::new(2, Config::default());
    nodes.publish(COUNT, BODY_BYTES);
    nodes.drain(0);
    nodes.drain(1);
    assert!(!nodes.core(0).may_hand_over(nodes.now()) && !nodes.core(1).may_hand_over(nodes.now()));
}

#[test]
fn the_backlog_of_an_ordered_topic_is_on_one_replica_again_after_that_has_restarted() {
    for is_ordered in [true, false] {
        let mut nodes = Nodes::new(3, Config::default());
        if is_ordered {
            nodes.set_ordered(0);
        }
        let (_, replica) = nodes.publish(COUNT, BODY_BYTES);
        nodes.kill(replica);
        let (later, substitute) = nodes.publish(COUNT, BODY_BYTES);
        nodes.start(replica);
        nodes.run(A_WHILE);
        assert_eq!(nodes.disk(replica, &later).is_some(), is_ordered);
        assert_eq!(nodes.disk(substitute, &later).is_some(), !is_ordered);
    }
}
