//! Cases in which a home moves, or waits for a node. The simulator checks the messages.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant::{IS_AVAILABLE, Mutant, plant};

use super::disk_tests::nodes::Nodes;
use crate::{Config, HomeRole};

const SECOND: Duration = Duration::from_secs(1);

/// Nodes that all follow node 0.
pub(super) fn with_home(count: usize) -> Nodes {
    let mut nodes = Nodes::new(count, Config::default());
    nodes.set_home_policy(&[0]);
    nodes.set_home_policy(&Vec::from_iter(1..count));
    assert_eq!(nodes.role(0), HomeRole::Serves);
    nodes
}

#[test]
fn a_home_that_stops_moves_and_stays_there() {
    let mut nodes = with_home(2);
    nodes.stop(0);
    assert_eq!(nodes.role(1), HomeRole::Serves);
    nodes.start(0);
    nodes.run(SECOND);
    assert_eq!([nodes.role(0), nodes.role(1)], [HomeRole::Follows(NodeId(1)), HomeRole::Serves]);
    assert_eq!(nodes.warnings(1), []);
}

#[test]
fn a_home_that_stops_before_it_has_handed_over_is_awaited_as_after_a_crash() {
    let mut nodes = with_home(2);
    nodes.set_stuck_bytes(0, 100);
    nodes.stop(0);
    nodes.run(2 * SECOND);
    assert_eq!(nodes.role(1), HomeRole::Gathers);
    nodes.set_stuck_bytes(0, 0);
    nodes.start(0);
    nodes.run(SECOND);
    assert_eq!(nodes.role(1), HomeRole::Serves);
    assert_eq!(nodes.warnings(1), []);
}

#[test]
fn a_new_home_goes_on_without_the_last_one_in_the_end_and_says_so() {
    let mut nodes = with_home(2);
    nodes.set_stuck_bytes(0, 100);
    nodes.stop(0);
    nodes.run(Config::default().takeover_after + SECOND);
    assert_eq!(nodes.role(1), HomeRole::Serves);
    assert_eq!(nodes.warnings(1), [NodeId(0)]);
}

#[test]
fn a_node_that_has_left_during_a_restart_of_the_next_home_is_not_awaited() {
    let mut nodes = with_home(3);
    nodes.kill(1);
    nodes.stop(2);
    nodes.start(1);
    nodes.run(SECOND);
    nodes.stop(0);
    assert_eq!(nodes.role(1), HomeRole::Serves);
    assert_eq!(nodes.warnings(1), []);
}

#[test]
fn a_home_that_has_stood_still_alone_gives_the_others_time_to_be_found() {
    let mut nodes = with_home(2);
    nodes.kill(1);
    nodes.stall(0);
    assert_eq!(nodes.role(0), HomeRole::Gathers);
    nodes.run(3 * SECOND);
    assert_eq!(nodes.role(0), HomeRole::Serves);
}

#[test]
fn the_only_node_of_a_cluster_goes_on_at_once_after_a_stall() {
    let mut nodes = with_home(1);
    nodes.stall(0);
    assert_eq!(nodes.role(0), HomeRole::Serves);
}

#[test]
fn a_node_that_is_about_to_stop_gets_no_new_replica_although_gossip_still_offers_it() {
    let mut nodes = with_home(3);
    nodes.leave_homes(2);
    assert_eq!(nodes.available_nodes(0), [NodeId(1)]);
}

#[test]
fn a_home_that_gets_the_same_records_from_two_replicas_waits_for_no_round() {
    let mut nodes = Nodes::new(3, Config::default());
    nodes.kill(2);
    nodes.publish(10, 10);
    nodes.start(2);
    nodes.set_home_policy(&[2]);
    nodes.set_home_policy(&[0, 1]);
    assert_eq!(nodes.role(2), HomeRole::Serves);
    assert_eq!(nodes.consume(), Vec::from_iter(0..10));
}

#[test]
fn a_home_that_starts_again_does_not_wait_for_a_node_that_has_left_meanwhile() {
    let mut nodes = with_home(3);
    nodes.kill(0);
    nodes.stop(2);
    nodes.start(0);
    nodes.run(SECOND);
    assert_eq!(nodes.role(0), HomeRole::Serves);
    assert_eq!(nodes.warnings(0), []);
}

#[test]
fn a_home_that_starts_again_waits_for_a_node_that_has_crashed_meanwhile() {
    let mut nodes = with_home(3);
    nodes.kill(0);
    nodes.kill(2);
    nodes.start(0);
    nodes.run(SECOND);
    assert_eq!(nodes.role(0), HomeRole::Unknown);
}

#[test]
fn no_node_names_a_member_to_the_home_that_has_announced_its_stop() {
    let mut nodes = with_home(3);
    nodes.lose_sight_of(0, 2);
    nodes.begin_stop(2);
    nodes.stall(0);
    assert_eq!(nodes.role(0), HomeRole::Serves);
}

#[test]
fn a_node_that_has_announced_its_stop_is_not_missing_although_it_began_another_answer() {
    let mut nodes = with_home(3);
    nodes.begin_stop(2);
    nodes.set_stuck_bytes(2, 100);
    nodes.stop(0);
    nodes.kill(2);
    nodes.run(SECOND);
    assert_eq!(nodes.role(1), HomeRole::Serves);
    assert_eq!(nodes.warnings(1), []);
}

/// Node 0 has moved the home to one of two others, and has crashed. Then that one crashes too.
/// Returns the warnings of the last node, and the node that it has replaced.
fn warnings_after_two_homes(stuck_bytes: u64) -> (Vec<NodeId>, NodeId) {
    let mut nodes = with_home(3);
    nodes.set_stuck_bytes(0, stuck_bytes);
    nodes.leave_homes(0);
    nodes.kill(0);
    let second = if nodes.role(1).is_home() { 1 } else { 2 };
    nodes.kill(second);
    nodes.run(2 * Config::default().takeover_after);
    let last = 3 - second;
    assert_eq!(nodes.role(last), HomeRole::Serves);
    (nodes.warnings(last).to_vec(), NodeId(second as u64))
}

#[test]
fn a_home_warns_of_an_earlier_one_that_has_not_handed_over_to_its_successor() {
    let (warnings, second) = warnings_after_two_homes(100);
    assert_eq!(warnings, [NodeId(0), second]);
}

#[test]
fn a_home_does_not_warn_of_an_earlier_one_that_has_handed_over() {
    let (warnings, second) = warnings_after_two_homes(0);
    assert_eq!(warnings, [second]);
}

#[test]
fn a_home_that_has_stood_still_gives_the_others_time_also_if_it_lists_one_that_has_left() {
    let mut nodes = with_home(3);
    nodes.kill(1);
    nodes.begin_stop(2);
    nodes.cut(0, 2);
    nodes.stall(0);
    assert_eq!(nodes.role(0), HomeRole::Gathers);
}

#[test]
fn a_home_that_stops_before_it_has_streams_waits_for_them() {
    let mut nodes = with_home(2);
    nodes.kill(0);
    nodes.start(0);
    nodes.cut(0, 1);
    nodes.leave_homes(0);
    assert!(!nodes.core(0).has_left_homes());
}

#[test]
fn a_home_that_drains_in_a_partition_is_needed_until_another_node_has_taken_over() {
    let mut nodes = with_home(2);
    nodes.use_home(0);
    nodes.cut(0, 1);
    nodes.lose_sight_of(0, 1);
    nodes.drain(0);
    nodes.run(SECOND);
    assert!(nodes.core(0).has_left_homes(), "a stop would not wait");
    assert!(nodes.core(0).has_something_for_staying_nodes(nodes.now()));
    nodes.tell_members();
    nodes.reconnect(0, 1);
    nodes.run(2 * SECOND);
    assert!(!nodes.core(0).has_something_for_staying_nodes(nodes.now()));
}

#[test]
fn a_node_drains_although_the_home_has_asked_it_before_it_had_the_policy() {
    let mut nodes = Nodes::new(3, Config::default());
    nodes.set_home_policy(&[0]);
    nodes.set_home_policy(&[1]);
    nodes.set_once(2);

    // Node 2 lacks the topic, so it does not ask. It hears of the claim on a new stream.
    nodes.cut(1, 2);
    nodes.reconnect(1, 2);
    nodes.run(SECOND);
    assert_eq!(nodes.role(2), HomeRole::Follows(NodeId(0)));

    nodes.drain(2);
    nodes.run(Config::default().home_timeout() + SECOND);
    assert!(nodes.core(2).has_left_homes());
}

#[test]
fn a_restarted_writer_sends_all_records_of_a_chapter_that_the_home_has_begun_to_take_over() {
    let mut nodes = Nodes::new(2, Config::default());
    let chapter = nodes.write_chapter(10, 10, 1);
    nodes.kill(0);
    nodes.set_home_policy(&[1]);
    nodes.start(0);
    nodes.tell_of_term(0, &chapter, 1);
    nodes.set_home_policy(&[0]);
    assert_eq!(nodes.role(1), HomeRole::Serves);
    assert_eq!(nodes.consume(), Vec::from_iter(0..10));
}

#[test]
fn a_home_takes_a_chapter_over_whose_primary_falls_silent_after_its_answer_and_says_so() {
    let mut nodes = Nodes::new(3, Config::default());
    let (chapter, home) = nodes.publish(10, 10);
    let silent = 3 - home;
    nodes.kill(0);
    nodes.tell_of_term(home, &chapter, silent);
    // Without the policy, a node answers at once. Nothing else that it sends arrives.
    nodes.drop_frames_about_chapters(silent);
    nodes.set_home_policy(&[home]);
    nodes.run(2 * Config::default().takeover_after);
    assert_eq!(nodes.role(home), HomeRole::Serves);
    assert_eq!(nodes.warnings(home), [NodeId(silent as u64)]);
    assert_eq!(nodes.consume(), Vec::from_iter(0..10));
}

#[test]
fn a_new_home_serves_only_after_it_has_begun_to_deliver_a_chapter_that_lacks_records() {
    let mut nodes = Nodes::new(3, Config::default());
    let (chapter, home) = nodes.publish(10, 10);
    nodes.set_ordered(home);
    nodes.withhold_records(0);
    nodes.append(&chapter);
    // The home waits a moment for this node before it becomes the primary.
    nodes.drop_frames_about_chapters(3 - home);
    // Without the policy, node 0 answers at once, and stays the primary.
    nodes.set_home_policy(&[home]);
    for _ in 0..600 {
        nodes.run(Duration::from_millis(100));
        if nodes.role(home) == HomeRole::Serves {
            return assert_eq!(nodes.ends_at_delivery(), [10]);
        }
    }
    panic!("the home does not serve");
}

/// Checks that a case ends with a home that waits, and that it does not with the bug.
fn assert_home_waits(case: fn() -> Nodes, bug: Mutant) {
    assert_eq!(case().role(0), HomeRole::Gathers);
    if IS_AVAILABLE {
        assert_eq!(plant(Some(bug), case).role(0), HomeRole::Serves, "{bug} is not found");
    }
}

#[test]
fn an_answer_from_before_a_stall_does_not_count_but_for_a_planted_bug() {
    let case = || {
        let mut nodes = with_home(2);
        let old_answer = nodes.hold_frames(1, |nodes| nodes.stall(0));
        nodes.hold_frames(1, |nodes| nodes.stall(0));
        nodes.release_frames(1, old_answer);
        nodes
    };
    assert_home_waits(case, Mutant::CountsOldAnswer);
}

#[test]
fn a_home_waits_for_a_node_that_only_another_one_knows_but_for_a_planted_bug() {
    let case = || {
        let mut nodes = with_home(3);
        nodes.lose_sight_of(0, 2);
        nodes.stall(0);
        nodes
    };
    assert_home_waits(case, Mutant::AwaitsOnlyOwnMembers);
}

#[test]
fn a_home_waits_for_the_consumers_of_another_node_but_for_a_planted_bug() {
    let case = || {
        let mut nodes = Nodes::new(2, Config::default());
        nodes.set_home_policy(&[0]);
        nodes.hold_messages(1);
        nodes.set_home_policy(&[1]);
        nodes
    };
    assert_home_waits(case, Mutant::AnswersWithInFlight);
}

#[test]
fn a_home_does_not_move_to_a_node_whose_disk_is_full() {
    for full in [1, 2] {
        let mut nodes = with_home(3);
        nodes.fill_disk(full);
        nodes.stop(0);
        assert_eq!(nodes.role(3 - full), HomeRole::Serves);
    }
}

#[test]
fn a_home_whose_disk_is_full_moves_only_with_a_small_backlog() {
    for (backlog, home) in [(0, 1), (1 << 30, 0)] {
        let mut nodes = with_home(2);
        nodes.set_stuck_bytes(0, backlog);
        nodes.fill_disk(0);
        nodes.run(SECOND);
        assert_eq!(nodes.role(home), HomeRole::Serves);
    }
}

#[test]
fn a_claim_goes_back_to_the_home_that_it_has_replaced_unless_it_was_used() {
    for (is_used, home) in [(false, 0), (true, 1)] {
        let mut nodes = with_home(2);
        nodes.lose_sight_of(1, 0);
        nodes.run(2 * Config::default().takeover_after);
        assert_eq!(nodes.role(1), HomeRole::Serves);
        if is_used {
            nodes.use_home(1);
        }
        nodes.reconnect(0, 1);
        nodes.run(SECOND);
        assert_eq!(nodes.role(home), HomeRole::Serves);
    }
}

#[test]
fn a_home_that_drains_takes_back_the_messages_that_have_no_leases() {
    let mut nodes = with_home(2);
    nodes.hold_messages(0);
    nodes.drain(0);
    nodes.run(SECOND);
    assert_eq!(nodes.role(0), HomeRole::StoresOnly);
    assert!(nodes.will_recall(0));
}

#[test]
fn a_home_waits_only_for_a_returning_node_that_has_something_of_its_topic() {
    for has_topic in [true, false] {
        let mut nodes = Nodes::new(2, Config::default());
        nodes.set_home_policy(&[0]);
        if has_topic {
            nodes.set_stuck_bytes(1, 100);
            nodes.set_home_policy(&[1]);
            nodes.run(2 * Config::default().takeover_after);
        }
        nodes.cut(0, 1);
        let changes = nodes.role_changes(0);
        nodes.reconnect(0, 1);
        nodes.run(Duration::from_millis(100));
        assert_eq!(nodes.role_changes(0) > changes, has_topic);
    }
}

/// Node 0 gives its home to node 1, and hands its backlog over for longer than `takeover_after`.
fn hand_over_slowly(nodes: &mut Nodes) {
    nodes.set_stuck_bytes(0, 100);
    nodes.leave_homes(0);
    for _ in 0..20 {
        nodes.run(SECOND);
        nodes.export_bytes(0, 1);
    }
}

#[test]
fn a_new_home_with_once_stores_nothing_while_the_backlog_of_the_last_one_is_arriving() {
    let mut nodes = with_home(2);
    nodes.set_once(1);
    hand_over_slowly(&mut nodes);
    assert_eq!(nodes.role(1), HomeRole::Gathers);
    nodes.export_bytes(0, 80);
    nodes.run(SECOND);
    assert_eq!(nodes.role(1), HomeRole::Serves);
    assert_eq!(nodes.warnings(1), []);
}

#[test]
fn a_new_home_with_once_goes_on_when_that_backlog_stops_arriving() {
    let mut nodes = with_home(2);
    nodes.set_once(1);
    hand_over_slowly(&mut nodes);
    nodes.run(Config::default().takeover_after + 2 * SECOND);
    assert_eq!(nodes.role(1), HomeRole::Serves);
    assert_eq!(nodes.warnings(1), [NodeId(0)]);
}

#[test]
fn a_new_home_without_once_stores_while_that_backlog_is_arriving() {
    let mut nodes = with_home(2);
    hand_over_slowly(&mut nodes);
    assert_eq!(nodes.role(1), HomeRole::StoresOnly);
}

#[test]
fn a_node_that_drains_replaces_a_lost_home_with_one_that_stays() {
    for (draining, staying) in [(1, 2), (2, 1)] {
        let mut nodes = with_home(3);
        nodes.drain(draining);
        nodes.kill(0);
        let changes = nodes.role_changes(draining);
        nodes.run(3 * Config::default().takeover_after);
        assert_eq!(nodes.role(staying), HomeRole::Serves);
        assert_eq!(nodes.role_changes(draining) - changes, 2, "it waits, and then follows");
    }
}
