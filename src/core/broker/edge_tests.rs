//! Tests of edge cases: damage, power failures, full queues, consumers that do not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{
    Batch, CacheBudget, Disk as _, Found, FoundChannel, Frame, Log, LogId, LogOptions, MemoryDisk,
    Mode,
};

use crate::{
    Checkpoint, ConsumerId, ConsumerSettings, Delivery, IdSource, Locality, Missing, Notice, Now,
    PullLimits, Settings, Signal, Topic, TopicOwner, Wakes,
};

pub(crate) const NOW: Now = Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 };
pub(crate) const BY: ConsumerId = ConsumerId(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Woken(pub(crate) AtomicU64);

impl Signal for Woken {
    fn wake(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
    fn close(&self) {}
}

/// Ignores all events.
pub(crate) struct Owner;

impl TopicOwner for Owner {
    fn tell(&self, _: Notice<'_>) {}
}

pub(crate) fn later(now: Now, by: Duration) -> Now {
    Now { mono: now.mono + by, wall: now.wall + i64::try_from(by.as_nanos()).expect("short") }
}

pub(crate) fn settings(mem_queue_size: u64) -> Arc<Settings> {
    Arc::new(Settings {
        mem_queue_size,
        msg_timeout_max: Duration::from_secs(900),
        channel_consumers_max: 0,
        latency_window: None,
        clock_steps: Default::default(),
        order: Default::default(),
        hold: Default::default(),
    })
}

/// One policy for all topics and their channels.
pub(crate) fn policy_for_all(rules: crate::Rules) -> Arc<crate::Policies> {
    let topic = crate::Pattern::new("*").expect("valid");
    let policy = crate::Policy { topic, channel: None, rules, fields: Default::default() };
    Arc::new(crate::Policies::new(vec![policy]))
}

/// Caches nothing, so that reads see the damage that a test has done.
fn log_options() -> LogOptions {
    let cache = Arc::new(CacheBudget::new(0));
    LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1_000, cache }
}

pub(crate) fn open(disk: &MemoryDisk) -> Log<MemoryDisk> {
    Log::open(disk.clone(), log_options()).expect("a memory disk opens").0
}

pub(crate) fn topic_named(name: &str, disk: &MemoryDisk, mem_queue_size: u64) -> Topic<MemoryDisk> {
    Topic::new(TopicName::new(name).expect("valid"), open(disk), settings(mem_queue_size))
}

pub(crate) fn channel(topic: &mut Topic<MemoryDisk>, name: &str) {
    let name = ChannelName::new(name).expect("valid");
    assert!(topic.create_channel(&name, NOW, &mut Wakes::default()));
}

/// The topic `t` with the channel `c`.
pub(crate) fn topic_with_channel(disk: &MemoryDisk) -> Topic<MemoryDisk> {
    let mut topic = topic_named("t", disk, 100);
    channel(&mut topic, "c");
    topic
}

/// A consumer without a sample rate or a zone.
pub(crate) fn plain(
    id: ConsumerId,
    signal: Arc<dyn Signal>,
    timeout: Duration,
) -> ConsumerSettings {
    ConsumerSettings {
        id,
        signal,
        msg_timeout: timeout,
        sample_rate: 0,
        locality: Locality::Global,
        is_topology_aware: false,
        seed: 1,
    }
}

pub(crate) fn consumer(
    topic: &mut Topic<MemoryDisk>,
    channel: &str,
    id: ConsumerId,
    rdy: u64,
) -> Arc<Woken> {
    let signal = Arc::new(Woken::default());
    let settings = plain(id, Arc::clone(&signal) as Arc<dyn Signal>, MINUTE);
    topic.subscribe(channel, settings).expect("subscribes");
    topic.set_ready(channel, id, rdy);
    signal
}

pub(crate) fn publish(
    topic: &mut Topic<MemoryDisk>,
    ids: &IdSource,
    bodies: &[&str],
    deliver_at: i64,
) {
    let mut batch = Batch::new();
    for body in bodies {
        batch.push(body.as_bytes(), deliver_at);
    }
    let mut wakes = Wakes::default();
    topic.publish(&mut batch, ids, NOW, &mut wakes).expect("the disk is fine");
    wakes.wake();
}

/// Publishes messages at the time `now`.
pub(crate) fn publish_at(topic: &mut Topic<MemoryDisk>, ids: &IdSource, bodies: &[&str], now: Now) {
    let mut batch = Batch::new();
    for body in bodies.iter() {
        batch.push(body.as_bytes(), 0);
    }
    topic.publish(&mut batch, ids, now, &mut Wakes::default()).expect("the disk is fine");
}

/// Searches for a position, and moves the channel `c` there.
pub(crate) fn seek(topic: &mut Topic<MemoryDisk>, mut seek: crate::Seek, now: Now) -> crate::Moved {
    while !topic.search(&mut seek, now).expect("reads") {}
    topic.seek("c", &seek, now, &mut Wakes::default()).expect("the channel is there")
}

/// Pulls and finishes messages as a connection does, until it would park.
pub(crate) fn drain(topic: &mut Topic<MemoryDisk>, channel: &str, now: Now) -> Vec<String> {
    let mut all = Vec::new();
    let limits = PullLimits { messages_max: 100, bytes_max: 1 << 20 };
    for _ in 0..10_000 {
        let mut got = Vec::new();
        let mut deliver = |message: Delivery<'_>| {
            got.push((message.id, String::from_utf8_lossy(message.body).into_owned()));
        };
        let mut wakes = Wakes::default();
        topic.pull(channel, BY, limits, now, &mut wakes, &mut deliver).expect("reads");
        if got.is_empty() && topic.park(channel, BY, now, &mut wakes) {
            return all;
        }
        for (id, body) in got {
            topic.finish(channel, BY, id, now).expect("in flight");
            all.push(body);
        }
    }
    panic!("the consumer neither gets anything nor may park");
}

/// What a start finds after a checkpoint, which must have whole channels.
fn found(checkpoint: &Checkpoint) -> Found {
    let Frame { topic, channels, .. } = checkpoint.frame.clone().expect("it has changes");
    let channels = channels.into_iter().map(|(name, entry)| {
        assert_eq!(entry.left, None);
        (name, FoundChannel { state: Some(entry.state), compacted_end: topic.compacted_end })
    });
    Found { topic: Some(topic), channels: channels.collect(), ..Found::default() }
}

/// Reports the result of a checkpoint, and removes the files that may go. Returns their number.
pub(crate) fn free(
    topic: &mut Topic<MemoryDisk>,
    checkpoint: &Checkpoint,
    is_written: bool,
) -> usize {
    let forgotten = topic.checkpointed(checkpoint, is_written);
    let files = forgotten.iter().flat_map(|it| it.segments.iter().map(|name| it.disk.remove(name)));
    files.map(|removed| removed.expect("removes")).count()
}

fn due_in_a_minute() -> i64 {
    later(NOW, MINUTE).wall
}

/// A topic with one unfinished message, "late", in the oldest of several files.
pub(crate) fn topic_with_a_late_message(disk: &MemoryDisk) -> Topic<MemoryDisk> {
    let mut topic = topic_with_channel(disk);
    let ids = IdSource::new(1, 0);
    consumer(&mut topic, "c", BY, 10);
    publish(&mut topic, &ids, &["late"], due_in_a_minute());
    for _ in 0..100 {
        publish(&mut topic, &ids, &["x".repeat(30).as_str()], 0);
    }
    assert_eq!(drain(&mut topic, "c", NOW).len(), 100);
    topic
}

pub(crate) fn recover(
    disk: &MemoryDisk,
    compacted: Option<&MemoryDisk>,
    checkpoint: &Checkpoint,
) -> Topic<MemoryDisk> {
    recover_from(disk, compacted, found(checkpoint))
}

fn recover_from(
    disk: &MemoryDisk,
    compacted: Option<&MemoryDisk>,
    found: Found,
) -> Topic<MemoryDisk> {
    let name = TopicName::new("t").expect("valid");
    Topic::recover(name, open(disk), compacted.map(open), found, settings(100), NOW)
        .expect("recovers")
}

#[test]
fn deferred_publishes_lost_to_damage_do_not_keep_others_waiting() {
    let disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    let ids = IdSource::new(1, 0);
    consumer(&mut topic, "c", BY, 10);
    publish(&mut topic, &ids, &["late-1", "late-2"], due_in_a_minute());
    publish(&mut topic, &ids, &["now"], 0);
    topic.rest();
    let segment = disk.list().expect("lists").pop().expect("one segment");
    disk.damage(&segment, |bytes| {
        for body in [b"late-1", b"late-2"] {
            let at = bytes.windows(6).position(|window| window == body).expect("it is there");
            bytes[at] ^= 1;
        }
    });

    assert_eq!(drain(&mut topic, "c", NOW), ["now"]);
    for body in ["next", "and the one after"] {
        publish(&mut topic, &ids, &[body], 0);
        assert_eq!(drain(&mut topic, "c", NOW), [body]);
    }
}

#[test]
fn deferred_publishes_lost_in_a_power_failure_do_not_keep_others_waiting() {
    let disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    let ids = IdSource::new(1, 0);
    publish(&mut topic, &ids, &["old"], 0);
    topic.sync(LogId::OWN).expect("syncs");
    publish(&mut topic, &ids, &["late-1", "late-2"], due_in_a_minute());
    let checkpoint = topic.checkpoint(NOW, true);
    drop(topic);
    disk.crash(&mut |_| 0);

    let mut topic = recover(&disk, None, &checkpoint);
    consumer(&mut topic, "c", BY, 10);
    assert_eq!(drain(&mut topic, "c", NOW), ["old"]);
    for body in ["next", "and the one after"] {
        publish(&mut topic, &ids, &[body], 0);
        assert_eq!(drain(&mut topic, "c", NOW), [body]);
    }
}

#[test]
fn a_compacted_message_survives_a_power_failure_once_the_checkpoint_is_written() {
    let disk = MemoryDisk::default();
    let compacted_disk = MemoryDisk::default();
    let mut topic = topic_with_a_late_message(&disk);
    topic.sync(LogId::OWN).expect("syncs");

    let moved = topic.compact(false, &mut || Ok(open(&compacted_disk))).expect("moves");
    assert!(moved, "one deferred message must not keep the oldest segment");
    let checkpoint = topic.checkpoint(NOW, true);
    assert!(checkpoint.has_compacted, "the owner must know that it has to sync");
    topic.sync(LogId::COMPACTED).expect("syncs");
    assert!(free(&mut topic, &checkpoint, true) > 0);
    drop(topic);
    disk.crash(&mut |_| 0);
    compacted_disk.crash(&mut |_| 0);

    let mut topic = recover(&disk, Some(&compacted_disk), &checkpoint);
    consumer(&mut topic, "c", BY, 10);
    assert_eq!(drain(&mut topic, "c", later(NOW, 2 * MINUTE)), ["late"]);
}

#[test]
fn more_deferred_messages_than_are_moved_at_once_do_not_keep_a_segment_for_ever() {
    let disk = MemoryDisk::default();
    let compacted_disk = MemoryDisk::default();
    let options = LogOptions { segment_bytes_max: 1_000_000, ..log_options() };
    let log = Log::open(disk.clone(), options).expect("opens").0;
    let mut topic = Topic::new(TopicName::new("t").expect("valid"), log, settings(100));
    let ids = IdSource::new(1, 0);
    channel(&mut topic, "c");
    consumer(&mut topic, "c", BY, 1_000);
    publish(&mut topic, &ids, &["l"; 2_000], due_in_a_minute());
    for _ in 0..100 {
        publish(&mut topic, &ids, &["n"; 1_000], 0);
    }
    assert_eq!(drain(&mut topic, "c", NOW).len(), 100_000);

    let before = disk.list().expect("lists").len();
    for _ in 0..4 {
        topic.compact(false, &mut || Ok(open(&compacted_disk))).expect("moves");
        let checkpoint = topic.checkpoint(NOW, true);
        free(&mut topic, &checkpoint, true);
    }
    assert!(before > 2, "{before}");
    assert_eq!(disk.list().expect("lists").len(), 1, "of {before} segments");
    let late = drain(&mut topic, "c", later(NOW, 2 * MINUTE));
    assert_eq!(late.len(), 2_000);
}

#[test]
fn a_file_full_of_deferred_messages_does_not_keep_all_that_came_after_it() {
    let disk = MemoryDisk::default();
    let compacted_disk = MemoryDisk::default();
    let options = LogOptions { segment_bytes_max: 400_000, ..log_options() };
    let log = Log::open(disk.clone(), options).expect("opens").0;
    let mut topic = Topic::new(TopicName::new("t").expect("valid"), log, settings(100));
    let ids = IdSource::new(1, 0);
    channel(&mut topic, "c");
    consumer(&mut topic, "c", BY, 1_000);
    let late = "late".repeat(15);
    publish(&mut topic, &ids, &vec![late.as_str(); 3_000], due_in_a_minute());
    let fill = |topic: &mut _, thousands: usize| {
        for _ in 0..thousands {
            publish(topic, &ids, &["n"; 1_000], 0);
        }
        assert_eq!(drain(topic, "c", NOW).len(), 1_000 * thousands);
    };
    let save = |topic: &mut Topic<MemoryDisk>| {
        let moved = topic.compact(false, &mut || Ok(open(&compacted_disk))).expect("moves");
        let checkpoint = topic.checkpoint(NOW, true);
        free(topic, &checkpoint, true);
        moved
    };
    fill(&mut topic, 30);
    assert!(!save(&mut topic), "this would copy most of a file to free little more");
    fill(&mut topic, 90);
    let before = disk.list().expect("lists").len();
    assert!(before > 10, "{before} files");
    while save(&mut topic) {}
    assert_eq!(disk.list().expect("lists").len(), 1, "of {before} files");
    assert_eq!(drain(&mut topic, "c", later(NOW, 2 * MINUTE)).len(), 3_000);
}

#[test]
fn ids_of_compacted_messages_are_known_although_the_log_is_lost() {
    let disk = MemoryDisk::default();
    let compacted_disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    let ids = IdSource::new(1, 0);
    consumer(&mut topic, "c", BY, 1_000);
    publish(&mut topic, &ids, &["late"], due_in_a_minute());
    let late = ids.high_water() - IdSource::STEP;
    for _ in 0..100 {
        publish(&mut topic, &ids, &["now"], 0);
        drain(&mut topic, "c", NOW);
    }
    assert!(topic.compact(false, &mut || Ok(open(&compacted_disk))).expect("moves"));
    let checkpoint = topic.checkpoint(NOW, true);

    let recovered = recover(&MemoryDisk::default(), Some(&compacted_disk), &checkpoint);
    assert_eq!(recovered.highest_pending_id(), late);
    let ids = IdSource::new(1, 0);
    ids.raise(recovered.highest_pending_id());
    assert!(ids.reserve(1, 0) > late, "also if the clock shows an earlier time");
}

#[test]
fn an_ephemeral_channel_nobody_reads_holds_no_segments() {
    let disk = MemoryDisk::default();
    let compacted_disk = MemoryDisk::default();
    let mut topic = topic_named("t", &disk, 20);
    let ids = IdSource::new(1, 0);
    channel(&mut topic, "c");
    channel(&mut topic, "e#ephemeral");
    consumer(&mut topic, "c", BY, 10);
    for i in 0..300 {
        publish(&mut topic, &ids, &[format!("{i}").as_str()], 0);
        drain(&mut topic, "c", NOW);
        topic.compact(false, &mut || Ok(open(&compacted_disk))).expect("moves");
        let checkpoint = topic.checkpoint(NOW, false);
        free(&mut topic, &checkpoint, true);
    }
    let segments = disk.list().expect("lists").len();
    assert!(segments <= 4, "{segments} segments of one kilobyte each");
    consumer(&mut topic, "e#ephemeral", BY, 1);
    let expected: Vec<String> = (0..20).map(|i| i.to_string()).collect();
    let mut got = drain(&mut topic, "e#ephemeral", NOW);
    got.sort_by_key(|body| body.parse::<u32>().expect("a number"));
    assert_eq!(got, expected, "the first that fit, as in nsqd");
}

#[test]
fn with_no_memory_queue_an_ephemeral_channel_hands_over_to_whoever_waits() {
    let disk = MemoryDisk::default();
    let mut topic = topic_named("t", &disk, 0);
    let ids = IdSource::new(1, 0);
    channel(&mut topic, "e#ephemeral");
    publish(&mut topic, &ids, &["nobody is there"], 0);
    consumer(&mut topic, "e#ephemeral", BY, 2);
    assert!(drain(&mut topic, "e#ephemeral", NOW).is_empty());

    publish(&mut topic, &ids, &["a", "b", "no room"], 0);
    assert_eq!(drain(&mut topic, "e#ephemeral", NOW), ["a", "b"]);
}

#[test]
fn touching_a_message_again_and_again_costs_no_memory() {
    let disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    consumer(&mut topic, "c", BY, 1);
    publish(&mut topic, &IdSource::new(1, 0), &["a"], 0);
    let mut id = 0;
    let limits = PullLimits { messages_max: 1, bytes_max: 1 };
    let mut deliver = |message: Delivery<'_>| id = message.id;
    topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut deliver).expect("reads");
    for i in 1..10_000 {
        topic.touch("c", BY, id, None, later(NOW, Duration::from_micros(i))).expect("in flight");
    }
    let noted = topic.channel_named("c").consumers().deadlines_noted(BY);
    assert!(noted < 100, "{noted} deadlines for one message");
    topic.finish("c", BY, id, NOW).expect("in flight");
}

#[test]
fn a_checkpoint_of_a_channel_newer_than_the_topics_defers_nothing_twice() {
    let disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    topic.set_paused(true, NOW, &mut Wakes::default());
    let paused = topic.checkpoint(NOW, true).frame.map(|frame| frame.topic);
    publish(&mut topic, &IdSource::new(1, 0), &["late"], due_in_a_minute());
    topic.set_paused(false, NOW, &mut Wakes::default());
    // Format 1 has a file for each. The process dies after the channel's, and before the topic's.
    let found = Found { topic: paused, ..found(&topic.checkpoint(NOW, true)) };
    drop(topic);

    let mut topic = recover_from(&disk, None, found);
    // The wall clock was set a little meanwhile.
    let now = Now { wall: NOW.wall + 1, ..NOW };
    topic.set_paused(false, now, &mut Wakes::default());
    consumer(&mut topic, "c", BY, 1);
    assert_eq!(drain(&mut topic, "c", later(NOW, 2 * MINUTE)), ["late"]);
}

#[test]
fn a_message_does_not_wait_for_a_consumer_whose_client_does_not_read() {
    let disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    let other = ConsumerId(2);
    let stuck = consumer(&mut topic, "c", BY, 1);
    let good = consumer(&mut topic, "c", other, 1);
    let mut wakes = Wakes::default();
    for id in [BY, other] {
        let limits = PullLimits { messages_max: 1, bytes_max: 1 };
        topic.pull("c", id, limits, NOW, &mut wakes, &mut |_| {}).expect("reads");
        assert!(topic.park("c", id, NOW, &mut wakes));
    }
    publish(&mut topic, &IdSource::new(1, 0), &["a"], 0);
    assert_eq!(stuck.0.load(Ordering::Relaxed), 1, "it has waited longest");
    assert_eq!(good.0.load(Ordering::Relaxed), 0);

    topic.unpark("c", BY, &mut wakes);
    wakes.wake();
    assert_eq!(good.0.load(Ordering::Relaxed), 1);
    topic.unpark("c", BY, &mut wakes);
}

#[test]
fn publishing_deferred_messages_reads_nothing() {
    let disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    let reads = disk.reads();
    let late = "late".repeat(10_000); // more than is kept in memory here
    publish(&mut topic, &IdSource::new(1, 0), &[late.as_str(); 9], due_in_a_minute());
    assert_eq!(disk.reads(), reads, "what cannot be read must not fail what was stored");
    consumer(&mut topic, "c", BY, 10);
    assert_eq!(drain(&mut topic, "c", NOW).len(), 0);
    assert_eq!(drain(&mut topic, "c", later(NOW, 2 * MINUTE)).len(), 9);
}

#[test]
fn a_topic_that_is_deleted_hands_out_nothing_more() {
    let disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    consumer(&mut topic, "c", BY, 10);
    publish(&mut topic, &IdSource::new(1, 0), &["a"], 0);
    topic.exit();
    let limits = PullLimits { messages_max: 1, bytes_max: 1 };
    let pulled = topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut |_| {});
    assert_eq!(pulled.expect("reads").count, 0, "its files may be another topic's by now");
}

#[test]
fn what_did_not_change_since_a_clean_stop_is_not_written() {
    let disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    assert!(topic.checkpoint(NOW, false).frame.is_some(), "it is new");
    publish(&mut topic, &IdSource::new(1, 0), &["a"], 0);
    topic.touch_grown();
    let last = topic.checkpoint(NOW, false);
    let saved = &last.frame.as_ref().expect("it has grown").channels[0].1.state;
    let known_end = saved.cursors[&LogId::OWN].known_end;
    assert_eq!(known_end, topic.end_of(LogId::OWN), "the next start reads nothing again");

    let mut topic = recover(&disk, None, &last);
    topic.touch_grown();
    assert_eq!(topic.checkpoint(NOW, false).frame, None);
    consumer(&mut topic, "c", BY, 1);
    drain(&mut topic, "c", NOW);
    assert_eq!(found(&topic.checkpoint(NOW, false)).channels.len(), 1);
}

#[test]
fn messages_too_large_to_be_moved_are_not_read_again_and_again() {
    let disk = MemoryDisk::default();
    let compacted_disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    let ids = IdSource::new(1, 0);
    consumer(&mut topic, "c", BY, 10);
    publish(&mut topic, &ids, &["large".repeat(100).as_str()], due_in_a_minute());
    for _ in 0..100 {
        publish(&mut topic, &ids, &["x".repeat(30).as_str()], 0);
        drain(&mut topic, "c", NOW);
    }
    let mut compact = || topic.compact(false, &mut || Ok(open(&compacted_disk))).expect("reads");
    assert!(!compact());
    let reads = disk.reads();
    assert!(!compact());
    assert_eq!(disk.reads(), reads);
}

#[test]
fn messages_whose_file_is_gone_are_counted_for_who_still_wants_them() {
    let disk = MemoryDisk::default();
    let mut topic = topic_named("t", &disk, 100);
    let ids = IdSource::new(1, 0);
    channel(&mut topic, "read");
    consumer(&mut topic, "read", BY, 10);
    channel(&mut topic, "unread");
    for _ in 0..100 {
        publish(&mut topic, &ids, &["x".repeat(30).as_str()], 0);
    }
    assert_eq!(drain(&mut topic, "read", NOW).len(), 100);
    let checkpoint = topic.checkpoint(NOW, true);
    drop(topic);
    let names = disk.list().expect("lists");
    disk.remove(&names[1]).expect("removes");
    let seq = |name: &String| name.trim_end_matches(".seg").parse::<u64>().expect("a number");
    let messages = seq(&names[2]) - seq(&names[1]);

    let missing_for = |wanted: &str| {
        let mut found = found(&checkpoint);
        found.channels.retain(|name, _| name == wanted);
        crate::topic::recovery::missing(&open(&disk), None, &found).expect("reads")
    };
    assert_eq!(missing_for("read"), []);
    assert_eq!(missing_for("unread"), [Missing { file: names[1].clone(), messages }]);
}

#[test]
fn without_a_checkpoint_only_what_was_moved_keeps_its_files() {
    let disk = MemoryDisk::default();
    let compacted_disk = MemoryDisk::default();
    let mut topic = topic_with_channel(&disk);
    let ids = IdSource::new(1, 0);
    consumer(&mut topic, "c", BY, 10);
    let fill = |topic: &mut _| {
        for _ in 0..100 {
            publish(topic, &ids, &["x".repeat(30).as_str()], 0);
        }
        assert_eq!(drain(topic, "c", NOW).len(), 100);
    };
    fill(&mut topic);
    publish(&mut topic, &ids, &["late"], due_in_a_minute());
    fill(&mut topic);
    let count = disk.list().expect("lists").len();
    assert!(topic.compact(false, &mut || Ok(open(&compacted_disk))).expect("moves"));
    let checkpoint = topic.checkpoint(NOW, false);
    let left = count - free(&mut topic, &checkpoint, false);
    assert!(left < count, "what was finished before it goes");
    assert!(left > 3, "{left} files: the old place stays as well");
    let checkpoint = topic.checkpoint(NOW, false);
    assert!(free(&mut topic, &checkpoint, true) >= left - 2);
}

#[test]
fn a_channel_without_its_checkpoint_gets_compacted_messages_too() {
    for is_removed in [false, true] {
        let disk = MemoryDisk::default();
        let compacted_disk = MemoryDisk::default();
        let mut topic = topic_with_a_late_message(&disk);
        assert!(topic.compact(false, &mut || Ok(open(&compacted_disk))).expect("moves"));
        let checkpoint = topic.checkpoint(NOW, true);
        if is_removed {
            free(&mut topic, &checkpoint, true);
        }
        drop(topic);

        let channels = [("c".to_owned(), FoundChannel::default())].into();
        let found = Found { channels, ..found(&checkpoint) };
        let mut topic = recover_from(&disk, Some(&compacted_disk), found);
        consumer(&mut topic, "c", BY, 10);
        assert!(!drain(&mut topic, "c", NOW).contains(&"late".to_owned()));
        assert_eq!(drain(&mut topic, "c", later(NOW, 2 * MINUTE)), ["late"]);
    }
}

#[test]
fn a_message_that_timed_out_goes_to_a_consumer_that_waits() {
    for rdy in [1, 10] {
        let mut topic = topic_with_channel(&MemoryDisk::default());
        let hangs = ConsumerId(2);
        consumer(&mut topic, "c", hangs, rdy);
        let pull = |topic: &mut Topic<MemoryDisk>, now| {
            let limits = PullLimits { messages_max: 10, bytes_max: 100 };
            let wakes = &mut Wakes::default();
            let pulled = topic.pull("c", hangs, limits, now, wakes, &mut |_| {}).expect("reads");
            assert!(!pulled.is_ready || topic.park("c", hangs, now, wakes));
            pulled.count
        };
        let ids = IdSource::new(1, 0);
        let late = later(NOW, 20 * MINUTE);
        publish(&mut topic, &ids, &["x"], 0);
        assert_eq!(pull(&mut topic, NOW), 1);
        consumer(&mut topic, "c", BY, 1);
        assert!(topic.park("c", BY, NOW, &mut Wakes::default()));
        assert_eq!(pull(&mut topic, late), 0, "RDY {rdy}");
        assert_eq!(drain(&mut topic, "c", late), ["x"]);
        assert!(topic.park("c", BY, late, &mut Wakes::default()));
        publish(&mut topic, &ids, &["y"], 0);
        assert_eq!(pull(&mut topic, late), 1, "new messages are shared again");
    }
}

#[test]
fn a_message_is_for_the_consumer_that_was_woken_for_it() {
    let mut topic = topic_with_channel(&MemoryDisk::default());
    let busy = ConsumerId(2);
    consumer(&mut topic, "c", BY, 1);
    consumer(&mut topic, "c", busy, 1);
    let limits = PullLimits { messages_max: 1, bytes_max: 1 };
    let wakes = &mut Wakes::default();
    assert!(topic.park("c", BY, NOW, wakes));
    publish(&mut topic, &IdSource::new(1, 0), &["x"], 0);
    assert_eq!(topic.pull("c", busy, limits, NOW, wakes, &mut |_| {}).expect("reads").count, 0);
    assert!(topic.park("c", busy, NOW, wakes));
    assert_eq!(drain(&mut topic, "c", NOW), ["x"]);
}

#[test]
fn a_consumer_is_in_the_wait_queue_from_its_timeout_on() {
    let mut topic = topic_named("t", &MemoryDisk::default(), 100);
    let ids = IdSource::new(1, 0);
    let hangs = ConsumerId(2);
    let late = later(NOW, 2 * MINUTE);
    let wakes = &mut Wakes::default();
    channel(&mut topic, "c");
    let woken = consumer(&mut topic, "c", hangs, 1);
    publish(&mut topic, &ids, &["x"], 0);
    let limits = PullLimits { messages_max: 1, bytes_max: 1 };
    topic.pull("c", hangs, limits, NOW, wakes, &mut |_| {}).expect("reads");
    consumer(&mut topic, "c", BY, 1);
    assert!(topic.park("c", BY, NOW, wakes));
    topic.expire(late, wakes);
    assert_eq!(drain(&mut topic, "c", late), ["x"]);
    publish(&mut topic, &ids, &["y"], 0);
    assert_eq!(woken.0.load(Ordering::Relaxed), 1, "its connection has not run since");
}

#[test]
fn a_pull_skips_only_so_many_deferred_messages() {
    let mut topic = topic_with_channel(&MemoryDisk::default());
    let ids = IdSource::new(1, 0);
    publish(&mut topic, &ids, &["late"; 100], due_in_a_minute());
    publish(&mut topic, &ids, &["now"], 0);
    consumer(&mut topic, "c", BY, 1);
    let limits = PullLimits { messages_max: 10, bytes_max: 1000 };
    let pulled =
        topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut |_| {}).expect("reads");
    assert_eq!((pulled.count, pulled.has_more), (0, true));
    assert_eq!(drain(&mut topic, "c", NOW), ["now"]);
}
