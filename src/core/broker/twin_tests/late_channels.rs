//! Cases in which a channel comes late to the messages of chapters.

use grapevine_storage::ChapterName;

use super::*;
use crate::edge_tests::{Owner, channel, drain};
use crate::{EndReason, HoldReview, LateChannel, Overflow};

fn try_publish(node: &mut Node, body: &str, now: Now) -> bool {
    let mut batch = Batch::new();
    batch.push(body.as_bytes(), 0);
    node.publish(&mut batch, now)
}

fn publish(node: &mut Node, body: &str, now: Now) {
    assert!(try_publish(node, body, now));
}

#[test]
fn a_channel_gets_what_it_has_lacked_at_the_writer_and_nothing_that_it_has_finished() {
    let mut node = Node::new(true, &Arc::default());
    // This channel keeps the chapter.
    channel(&mut node.lock(), "slow");
    channel(&mut node.lock(), "first");
    publish(&mut node, "before", NOW);
    channel(&mut node.lock(), "second");
    publish(&mut node, "after", later(NOW, MINUTE));
    let now = later(NOW, 3 * MINUTE);
    for name in ["first", "second"] {
        consumer(&mut node.lock(), name, BY, 10);
        drain(&mut node.lock(), name, now);
    }
    node.report_updates();

    let successor = node.successor(now);
    for (name, expected) in [("first", vec![]), ("second", vec!["before"])] {
        // The channel has come to this node only after both messages.
        channel(&mut successor.lock(), name);
        let late = LateChannel::new(ChannelName::new(name).unwrap(), NOW.wall);
        let late = late.lacking_before(Some(later(NOW, 2 * MINUTE).wall));
        successor.lock().add_late_channels(&[late], now, &mut Wakes::default());
        consumer(&mut successor.lock(), name, BY, 10);
        assert_eq!(drain(&mut successor.lock(), name, now), expected, "{name}");
    }
}

fn add_late_channel(node: &Node, now: Now) {
    let late = LateChannel::new(ChannelName::new("late").unwrap(), NOW.wall);
    node.lock().add_late_channels(&[late], now, &mut Wakes::default());
}

fn take(node: &Node, name: &str, now: Now) -> Vec<String> {
    consumer(&mut node.lock(), name, BY, 10);
    drain(&mut node.lock(), name, now)
}

#[test]
fn the_next_primary_delivers_what_a_late_channel_has_missed() {
    let mut node = Node::new(true, &Arc::default());
    channel(&mut node.lock(), "slow");
    publish(&mut node, "missed", NOW);
    let now = later(NOW, MINUTE);
    add_late_channel(&node, now);
    node.report_updates();
    publish(&mut node, "new", now);

    assert_eq!(take(&node.successor(now), "late", now), ["missed", "new"]);
}

#[test]
fn the_hold_keeps_a_finished_chapter_until_it_ends() {
    let mut node = Node::new(true, &Arc::default());
    let hold = node.lock().settings().hold.clone();
    let review = |silence| HoldReview { silence, held_bytes: 0, free_bytes: u64::MAX };
    hold.review(NOW.mono, review(Some(MINUTE)));
    channel(&mut node.lock(), "old");
    publish(&mut node, "missed", NOW);
    take(&node, "old", NOW);
    node.lock().end_chapters(EndReason::Stall);
    node.forget(NOW);
    node.round(false, NOW);
    assert!(node.lock().held_bytes() > 0);

    let now = later(NOW, MINUTE);
    add_late_channel(&node, now);
    assert_eq!(take(&node, "late", now), ["missed"]);
    hold.review(now.mono, review(None));
    node.round(false, now);
    node.forget(now);
    assert_eq!(node.lock().chapter_names(), []);
}

/// A primary that holds a finished chapter, whose messages a late channel has just been given.
fn catching_up_in_a_finished_chapter(messages: usize) -> (Node, ChapterName, Now) {
    let mut node = Node::new(true, &Arc::default());
    let review = HoldReview { silence: Some(MINUTE), held_bytes: 0, free_bytes: u64::MAX };
    node.lock().settings().hold.review(NOW.mono, review);
    channel(&mut node.lock(), "old");
    for _ in 0..messages {
        publish(&mut node, "missed", NOW);
    }
    take(&node, "old", NOW);
    node.forget(NOW);
    node.lock().end_chapters(EndReason::Stall);

    let now = later(NOW, MINUTE);
    add_late_channel(&node, now);
    let name = node.lock().chapter_names()[0];
    (node, name, now)
}

#[test]
fn a_catch_up_goes_on_if_the_other_nodes_forget_its_chapter_before_they_hear_of_it() {
    let (node, name, _) = catching_up_in_a_finished_chapter(10);
    node.lock().forget_chapter(name, &mut Wakes::default());

    let known = node.lock().state_of_forgotten(name).unwrap();
    let firsts = Vec::from_iter(known.listed().map(|(_, finished)| finished.first_missing(0)));
    assert_eq!(firsts, [0, 10], "for the channels late and old");
}

#[test]
fn a_primary_that_loses_its_chapter_keeps_the_files_of_a_catch_up() {
    let (mut node, name, now) = catching_up_in_a_finished_chapter(10);
    node.report_updates();
    node.lock().demote_chapter(name);
    node.round(true, now);
    node.topic.close_chapter(name, true, &mut Wakes::default(), &Owner).unwrap();

    assert_eq!(take(&node.successor(now), "late", now), ["missed"; 10]);
}

#[test]
fn a_catch_up_that_loses_its_chapter_and_gets_it_back_takes_no_message_for_its_own_copy() {
    let (mut node, name, now) = catching_up_in_a_finished_chapter(1);
    node.report_updates();
    assert_eq!(take(&node, "late", now), ["missed"]);
    let chapter = node.replication.as_ref().unwrap().chapters[&name].clone();
    node.topic.close_chapter(name, true, &mut Wakes::default(), &Owner).unwrap();

    node.add(name, &chapter.disk, chapter.known, now);
    assert_eq!(drain(&mut node.lock(), "late", now), ["missed"]);
}

#[test]
fn a_late_channel_that_turns_out_to_be_older_gets_the_earlier_messages_once() {
    let mut node = Node::new(true, &Arc::default());
    channel(&mut node.lock(), "slow");
    publish(&mut node, "missed", NOW);
    let now = later(NOW, 2 * MINUTE);
    let late = LateChannel::new(ChannelName::new("late").unwrap(), later(NOW, MINUTE).wall);
    node.lock().add_late_channels(&[late], now, &mut Wakes::default());
    consumer(&mut node.lock(), "late", BY, 10);

    for expected in [vec!["missed"], vec![]] {
        add_late_channel(&node, now);
        assert_eq!(drain(&mut node.lock(), "late", now), expected);
    }
}

#[test]
fn what_a_late_channel_has_missed_expires_here_and_at_the_next_primary() {
    let rules = Rules { message_ttl: Some(10 * MINUTE), ..Rules::default() };
    let mut node = Node::new(true, &policy_for_all(rules));
    channel(&mut node.lock(), "slow");
    publish(&mut node, "old", NOW);
    publish(&mut node, "young", later(NOW, 5 * MINUTE));
    add_late_channel(&node, later(NOW, 6 * MINUTE));
    node.report_updates();

    let now = later(NOW, 11 * MINUTE);
    assert_eq!(take(&node.successor(now), "late", now), ["young"]);
    assert_eq!(take(&node, "late", now), ["young"]);
}

#[test]
fn what_a_late_channel_has_missed_counts_towards_its_limits() {
    for (overflow, kept) in [(Overflow::Reject, ["a", "b"]), (Overflow::DropOldest, ["b", "c"])] {
        let rules = Rules { max_messages: Some(2), overflow: Some(overflow), ..Rules::default() };
        let mut node = Node::new(true, &policy_for_all(rules));
        channel(&mut node.lock(), "old");
        publish(&mut node, "a", NOW);
        publish(&mut node, "b", NOW);
        take(&node, "old", NOW);
        let now = later(NOW, MINUTE);
        add_late_channel(&node, now);

        assert_eq!(try_publish(&mut node, "c", now), overflow == Overflow::DropOldest);
        assert_eq!(take(&node, "late", now), kept);
    }
}

#[test]
fn a_channel_that_turns_out_to_be_older_gets_the_rest_of_a_backlog() {
    let mut node = Node::new(true, &Arc::default());
    publish(&mut node, "first", NOW);
    publish(&mut node, "second", later(NOW, 2 * MINUTE));
    channel(&mut node.lock(), "prompt");

    // A second request to create the channel arrives before the news of its first subscription.
    let now = later(NOW, 3 * MINUTE);
    let late = LateChannel::new(ChannelName::new("late").unwrap(), later(NOW, MINUTE).wall);
    node.lock().add_late_channels(&[late], now, &mut Wakes::default());
    add_late_channel(&node, now);
    assert_eq!(take(&node, "late", now), ["first", "second"]);
}
