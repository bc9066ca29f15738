//! Cases with jobs that have run or were cancelled: at their node, after its restart, and at the
//! next primary.

use grapevine_storage::{Ranges, Reader, SavedCursor};

use super::*;
use crate::edge_tests::{channel, drain, seek};
use crate::{JobAction, JobChange, JobFilter, LateChannel, Moving, PublishError};

const SECOND: Duration = Duration::from_secs(1);

fn node_with(rules: Rules, has_replicas: bool) -> Node {
    let node = Node::new(has_replicas, &policy_for_all(rules));
    channel(&mut node.lock(), "c");
    node
}

fn publish(node: &mut Node, body: &str, count: usize, deliver_at: i64) -> bool {
    let mut batch = Batch::new();
    for _ in 0..count {
        batch.push(body.as_bytes(), deliver_at);
    }
    node.publish(&mut batch, NOW)
}

fn with_body(start: &'static str) -> JobFilter {
    JobFilter::new(BTreeSet::new(), Some(Box::new(|body| body.starts_with(start.as_bytes()))))
}

/// Returns the finished change, and the number of its steps.
fn cancel(node: &Node, filter: JobFilter) -> (JobChange, usize) {
    let mut change =
        JobChange::new(ChannelName::new("c").unwrap(), JobAction::Cancel, filter, false);
    let mut steps = 0;
    while !change.is_over() {
        change.step(&mut node.lock(), NOW, &mut Wakes::default()).unwrap();
        steps += 1;
    }
    node.topic.touch();
    (change, steps)
}

/// Delivers one job, and returns its id.
fn begin_job(node: &Node) -> u64 {
    let mut topic = node.lock();
    consumer(&mut topic, "c", BY, 1);
    let mut ids = Vec::new();
    let limits = PullLimits { messages_max: 1, bytes_max: 1 << 20 };
    topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut |it| ids.push(it.id)).unwrap();
    ids[0]
}

fn rest_at(node: &Node, now: Now) -> Vec<String> {
    let mut topic = node.lock();
    consumer(&mut topic, "c", BY, 10);
    topic.expire(now, &mut Wakes::default());
    drain(&mut topic, "c", now)
}

fn with_ttl() -> Rules {
    Rules { message_ttl: Some(MINUTE), ..Rules::default() }
}

#[test]
fn the_jobs_before_a_cancelled_one_still_expire_at_the_next_primary() {
    let mut node = node_with(with_ttl(), true);
    publish(&mut node, "job", 20, 0);
    publish(&mut node, "unwanted", 1, 0);
    assert_eq!(cancel(&node, with_body("unwanted")).0.changed(), 1);
    assert_eq!(rest_at(&node.successor(NOW), NOW).len(), 20);
    assert_eq!(rest_at(&node.successor(NOW), later(NOW, 2 * MINUTE)), [""; 0]);
}

#[test]
fn an_expired_job_that_has_run_becomes_a_dead_letter_at_the_next_primary() {
    let mut node = node_with(with_ttl(), true);
    publish(&mut node, "has run", 1, 0);
    publish(&mut node, "is new", 1, 0);
    let id = begin_job(&node);
    node.lock().requeue("c", BY, id, MINUTE / 2, NOW, &mut Wakes::default()).unwrap();

    let successor = node.successor(NOW);
    assert_eq!(rest_at(&successor, later(NOW, 30 * MINUTE)), [""; 0]);
    let letters = successor.lock().dead_letters().unwrap();
    let letters = Vec::from_iter(letters.iter().map(|it| (&it.message.body[..], it.reason)));
    assert_eq!(letters, [(&b"has run"[..], crate::DeadReason::Expired)]);
}

#[test]
fn a_fin_that_arrives_by_its_lease_and_by_its_chapter_leaves_the_depth_right() {
    let mut node = node_with(Rules::default(), true);
    // The next primary begins to read at this one, so the job that has run is ahead of it.
    publish(&mut node, "later", 1, later(NOW, MINUTE).wall);
    publish(&mut node, "job", 5, 0);
    let id = begin_job(&node);
    node.lock().lease_in_flight(Moving::All, NOW, &mut Wakes::default());
    let (channel, running) = node.lock().take_lease_reports().remove(0);
    let successor = node.successor(NOW);
    node.lock().finish("c", BY, id, NOW).unwrap();
    let (_, finished) = node.lock().take_lease_reports().remove(0);
    let chapter = *node.replication.as_ref().unwrap().chapters.keys().next().unwrap();
    let done = [(Reader::decode("c").unwrap(), Ranges::from_iter([(1, 2)]))].into();

    let mut topic = successor.lock();
    topic.hold(&channel, &running, NOW);
    topic.apply_leases(&channel, &finished, NOW, &mut Wakes::default());
    let depth = topic.stats(NOW, &|_| true).channels[0].depth;
    for _ in 0..2 {
        topic.apply_remote_progress(chapter, &done, NOW, &mut Wakes::default());
        assert_eq!(topic.stats(NOW, &|_| true).channels[0].depth, depth);
    }
}

/// Runs `check` after the jobs `flood` were cancelled or deferred: at once, after a restart, and at
/// the next primary. Ten small jobs wait before them, and the channel has space for 5,000 bytes.
fn beside_a_flood(overflow: Overflow, check: impl Fn(&mut Node)) {
    let rules = Rules { max_bytes: Some(5_000), overflow: Some(overflow), ..Rules::default() };
    let flood = format!("flood{}", "x".repeat(95));
    for (has_replicas, is_deferred) in [(false, false), (false, true), (true, false), (true, true)]
    {
        for moves in 0..2 + usize::from(has_replicas) {
            let mut node = node_with(rules, has_replicas);
            publish(&mut node, "good", 10, 0);
            let due = if is_deferred { later(NOW, 10 * MINUTE).wall } else { 0 };
            assert!(publish(&mut node, &flood, 30, due));
            if !is_deferred {
                assert_eq!(cancel(&node, with_body("flood")).0.changed(), 30);
            }
            match moves {
                0 => {}
                1 => node.restart(NOW),
                _ => node = node.successor(NOW),
            }
            check(&mut node);
        }
    }
}

#[test]
fn cancelled_and_deferred_jobs_push_no_other_job_out() {
    beside_a_flood(Overflow::DropOldest, |node| {
        // With their headers, 103 of these fit beside the ten, and each further one replaces one.
        publish(node, "next", 105, 0);
        let rest = rest_at(node, NOW);
        assert_eq!((rest.iter().filter(|it| *it == "good").count(), rest.len()), (8, 113));
    });
}

#[test]
fn cancelled_and_deferred_jobs_keep_no_other_job_out() {
    beside_a_flood(Overflow::Reject, |node| {
        assert!(publish(node, "next", 103, 0));
        let mut batch = Batch::new();
        batch.push(b"next", 0);
        assert!(matches!(node.lock().accept(&mut batch, NOW), Err(PublishError::Full(_))));
    });
}

#[test]
fn a_checkpoint_after_a_large_cancellation_has_only_the_new_jumps() {
    let mut node = node_with(Rules::default(), false);
    for body in ["first", "good", "second", "good"].repeat(1_500) {
        publish(&mut node, body, 1, 0);
    }
    cancel(&node, with_body("first"));
    assert!(node.topic.save(NOW, &Owner));
    cancel(&node, with_body("second"));
    assert!(node.topic.save(NOW, &Owner));
    assert_eq!(rest_at(&node.after_crash(NOW), NOW), ["good"; 3_000]);

    begin_job(&node);
    let frame = node.lock().checkpoint(NOW, false).frame.unwrap();
    let cursors = frame.channels.iter().flat_map(|(_, it)| it.state.cursors.values());
    assert_eq!(cursors.map(|it: &SavedCursor| it.jumps.len()).sum::<usize>(), 0);
}

#[test]
fn a_job_is_cancelled_by_its_id_in_a_few_steps_wherever_it_waits() {
    let mut node = node_with(Rules::default(), true);
    let hay = "x".repeat(1_000);
    let mut ids = Vec::new();
    for deliver_at in [0, NOW.wall + 1, later(NOW, MINUTE).wall] {
        publish(&mut node, &hay, 1_000, deliver_at);
        publish(&mut node, "pin", 1, deliver_at);
        ids.push(node.ids.high_water() - crate::IdSource::STEP);
    }
    node.lock().expire(later(NOW, SECOND), &mut Wakes::default());
    let successor = node.successor(NOW);
    // The next primary must read the log once.
    cancel(&successor, JobFilter::new(BTreeSet::from([1]), None));

    for node in [node, successor] {
        for &id in &ids {
            let (change, steps) = cancel(&node, JobFilter::new(BTreeSet::from([id]), None));
            assert_eq!((change.changed(), change.search().searched()), (1, 1));
            assert!(steps <= 3, "{steps}");
        }
        assert_eq!(rest_at(&node, later(NOW, 2 * MINUTE)), vec![hay.clone(); 3_000]);
    }
}

#[test]
fn an_id_that_two_jobs_have_cancels_neither() {
    let node = node_with(Rules::default(), false);
    for (body, timestamp) in [("ours", NOW.wall), ("theirs", NOW.wall + 1)] {
        let body = body.as_bytes().into();
        let letter =
            grapevine_storage::StoredMessage { id: 7, timestamp, body, ..Default::default() };
        node.topic
            .return_to_channel("c", &[letter], None, NOW, &mut Wakes::default(), &Owner)
            .unwrap();
    }
    let (change, _) = cancel(&node, JobFilter::new(BTreeSet::from([7]), None));
    assert!(change.is_ambiguous() && change.changed() == 0);

    let body = Box::new(|body: &[u8]| body == b"theirs");
    assert_eq!(cancel(&node, JobFilter::new(BTreeSet::from([7]), Some(body))).0.changed(), 1);
    assert_eq!(rest_at(&node, NOW), ["ours"]);
}

#[test]
fn a_seek_brings_no_job_back_that_was_cancelled_before_its_target() {
    for has_replicas in [false, true] {
        let mut node = node_with(Rules::default(), has_replicas);
        publish(&mut node, "older", 1, 0);
        publish(&mut node, "unwanted", 1, 0);
        let now = later(NOW, SECOND);
        let mut batch = Batch::new();
        batch.push(b"newer", 0);
        node.publish(&mut batch, now);
        assert_eq!(cancel(&node, with_body("unwanted")).0.changed(), 1);

        seek(&mut node.lock(), Seek::new(Target::Time(now.wall), false), now);
        assert_eq!(rest_at(&node, now), ["older", "newer"]);
    }
}

#[test]
fn a_seek_does_not_count_a_job_that_was_cancelled_before_its_target() {
    let mut node = node_with(Rules::default(), false);
    publish(&mut node, "older", 1, 0);
    publish(&mut node, "unwanted", 1, 0);
    let now = later(NOW, SECOND);
    let mut batch = Batch::new();
    batch.push(b"deferred", later(now, MINUTE).wall);
    node.publish(&mut batch, now);
    assert_eq!(cancel(&node, with_body("unwanted")).0.changed(), 1);

    let moved = seek(&mut node.lock(), Seek::new(Target::Time(now.wall), false), now);
    assert_eq!(moved, crate::Moved { again: 0, dropped: 0, waiting: 2 });
}

#[test]
fn a_compacted_job_outlives_a_replay_of_its_original_and_a_move() {
    let mut node = node_with(Rules::default(), true);
    publish(&mut node, "failed", 1, 0);
    let id = begin_job(&node);
    node.lock().requeue("c", BY, id, 10 * MINUTE, NOW, &mut Wakes::default()).unwrap();
    for _ in 0..40 {
        publish(&mut node, "done", 1, 0);
    }
    assert_eq!(drain(&mut node.lock(), "c", NOW).len(), 40);
    node.lock().end_chapters(crate::EndReason::Exit);
    for _ in 0..2 {
        node.round(true, NOW);
    }
    assert_eq!(node.lock().chapter_names().len(), 2, "the job has a second record");

    seek(&mut node.lock(), Seek::new(Target::Time(0), false), NOW);
    let end = later(NOW, 30 * MINUTE);
    assert!(rest_at(&node.successor(NOW), end).contains(&"failed".to_owned()));
}

#[test]
fn a_late_channel_gets_the_messages_of_chapters_also_if_it_was_subscribed_here_meanwhile() {
    let retains = Rules { retention: Some(10 * MINUTE), ..Rules::default() };
    for rules in [Rules::default(), retains] {
        for (is_subscribed, is_consumed) in [(false, false), (true, false), (true, true)] {
            let mut node = node_with(rules, true);
            let second = |number: u32| later(NOW, number * SECOND);
            for number in 0..6 {
                if number == 4 && is_subscribed {
                    channel(&mut node.lock(), "new");
                }
                let mut batch = Batch::new();
                batch.push(number.to_string().as_bytes(), 0);
                node.publish(&mut batch, second(number));
                rest_at(&node, second(number));
                node.lock().unsubscribe("c", BY, second(number), &mut Wakes::default());
                node.round(false, second(number));
            }

            let late = LateChannel::new(ChannelName::new("new").unwrap(), second(1).wall);
            let late = late.lacking_before(is_subscribed.then(|| second(4).wall));
            let mut topic = node.lock();
            let mut expected = vec!["1", "2", "3", "4", "5"];
            if is_consumed {
                consumer(&mut topic, "new", BY, 10);
                assert_eq!(drain(&mut topic, "new", second(6)), expected.split_off(3));
                topic.unsubscribe("new", BY, second(6), &mut Wakes::default());
            }
            topic.add_late_channels(&[late], second(6), &mut Wakes::default());
            consumer(&mut topic, "new", BY, 10);
            assert_eq!(drain(&mut topic, "new", second(6)), expected);
        }
    }
}

#[test]
fn a_channel_that_comes_late_during_a_start_gets_the_chapters_when_they_are_back() {
    for (is_emptied, expected) in [(false, &["earlier"][..]), (true, &[])] {
        let mut node = node_with(Rules { retention: Some(10 * MINUTE), ..Rules::default() }, true);
        publish(&mut node, "earlier", 1, 0);
        let now = later(NOW, 5 * SECOND);
        node.stop_and_load(now);

        let late = LateChannel::new(ChannelName::new("new").unwrap(), NOW.wall);
        node.lock().add_late_channels(&[late], now, &mut Wakes::default());
        if is_emptied {
            node.lock().empty_channel("new", &mut Wakes::default());
        }
        node.add_chapters(now);
        consumer(&mut node.lock(), "new", BY, 10);
        assert_eq!(drain(&mut node.lock(), "new", now), expected);
    }
}
