//! Random histories of a topic whose messages are exported, and then go to a second topic that
//! stands for another node. Each channel must end with exactly what it had not finished.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{
    Batch, CacheBudget, ChapterName, Disk as _, Log, LogOptions, MemoryDisk, Mode, Ranges, Reader,
    ReplayMark, TopicFiles,
};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::edge_tests::{Owner, Woken};
use crate::*;

const BY: ConsumerId = ConsumerId(1);
const CHANNELS: [&str; 2] = ["a", "b"];
const KEYS: u64 = 4;
const READ_AHEAD_MAX: u64 = 300;
const DELAY: Duration = Duration::from_secs(20);

fn log_options() -> LogOptions {
    let cache = Arc::new(CacheBudget::new(1 << 20));
    LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 400, cache }
}

fn file_options() -> FileOptions {
    FileOptions { log: log_options(), compacted: log_options(), is_fsync: false }
}

fn settings() -> Arc<Settings> {
    let order = OrderLimits { channel_max: READ_AHEAD_MAX, ..OrderLimits::default() };
    let usual = Arc::into_inner(crate::edge_tests::settings(100)).unwrap();
    Arc::new(Settings { msg_timeout_max: Duration::MAX, order, ..usual })
}

fn files(log: MemoryDisk) -> TopicFiles<MemoryDisk> {
    TopicFiles { log: log.clone(), compacted: MemoryDisk::default(), journal: log }
}

fn policies(is_ordered: bool, is_retained: bool) -> Arc<Policies> {
    let policy = |channel, rules| Policy {
        topic: Pattern::new("*").unwrap(),
        channel,
        rules,
        fields: Fields::default(),
    };
    let retention = is_retained.then_some(Duration::from_hours(24));
    Arc::new(Policies::new(vec![
        policy(
            Pattern::new("a").into_iter().next(),
            Rules { in_order: Some(is_ordered), ..Rules::default() },
        ),
        policy(None, Rules { retention, ..Rules::default() }),
    ]))
}

/// A topic whose channel `a` may have `in_order`. Each channel has one consumer.
fn topic(
    is_ordered: bool,
    is_retained: bool,
    settings: Arc<Settings>,
    now: Now,
) -> StoredTopic<MemoryDisk> {
    let name = TopicName::new("t").unwrap();
    let files = files(MemoryDisk::default());
    let topic = StoredTopic::create(name, files, file_options(), settings).unwrap();
    let mut core = topic.lock();
    core.set_policies(&policies(is_ordered, is_retained));
    for channel in CHANNELS {
        core.create_channel(&ChannelName::new(channel).unwrap(), now, &mut Wakes::default());
        let consumer =
            crate::edge_tests::plain(BY, Arc::new(Woken::default()), Duration::from_secs(1 << 20));
        core.subscribe(channel, consumer).unwrap();
        core.set_ready(channel, BY, 1000);
    }
    drop(core);
    topic
}

/// What a channel owes for one message.
#[derive(Clone, Copy, Debug)]
struct Owed {
    attempts: u16,
    not_before: i64,
    /// A deferred publish has no place in the order of its key.
    is_deferred: bool,
}

/// A chapter that an export has written.
struct Written {
    name: ChapterName,
    disk: MemoryDisk,
    known: KnownChapter,
}

struct History {
    rng: SmallRng,
    now: Now,
    is_ordered: bool,
    is_retained: bool,
    size: ExportSize,
    topic: StoredTopic<MemoryDisk>,
    ids: IdSource,
    published: u64,
    /// By channel and the number of the message.
    owed: BTreeMap<(&'static str, u64), Owed>,
    /// The id of each message that a consumer has.
    in_flight: BTreeMap<(&'static str, u64), u64>,
    /// The messages that the paused topic holds back.
    backlog: BTreeSet<u64>,
    deferred: BTreeSet<u64>,
    chapters: Vec<Written>,
}

impl History {
    fn new(seed: u64) -> Self {
        let now = Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 };
        let is_ordered = seed.is_multiple_of(2);
        let is_retained = seed % 4 >= 2;
        Self {
            rng: SmallRng::seed_from_u64(seed),
            now,
            is_ordered,
            is_retained,
            size: ExportSize {
                bytes_max: 700,
                file_bytes_max: [u64::MAX, 300, 0][seed as usize % 3],
                large_file: if seed % 8 < 4 { LargeFile::Divide } else { LargeFile::Follow },
            },
            topic: topic(is_ordered, is_retained, settings(), now),
            ids: IdSource::new(1, 0),
            published: 0,
            owed: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            backlog: BTreeSet::new(),
            deferred: BTreeSet::new(),
            chapters: Vec::new(),
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now = Now { mono: self.now.mono + time, wall: self.now.wall + time.as_nanos() as i64 };
        self.topic.lock().expire(self.now, &mut Wakes::default());
        self.topic.touch();
        self.topic.round(false, self.now, &Owner);
    }

    fn publish(&mut self) {
        let number = self.published;
        self.published += 1;
        let is_deferred = self.rng.random_ratio(1, 8);
        let not_before = if is_deferred { self.now.wall + DELAY.as_nanos() as i64 } else { 0 };
        self.deferred.extend(is_deferred.then_some(number));
        let body = number.to_string();
        let key = [b'a' + (number % KEYS) as u8];
        let keys = KeyExtractor::default()
            .extract(body.as_bytes(), Named { key: &key, ..Named::default() });
        let mut batch = Batch::new();
        batch.push_with_keys(body.as_bytes(), not_before, keys);
        let mut core = self.topic.lock();
        core.publish(&mut batch, &self.ids, self.now, &mut Wakes::default()).unwrap();
        if core.is_paused() {
            self.backlog.insert(number);
        }
        for channel in CHANNELS {
            self.owed.insert((channel, number), Owed { attempts: 0, not_before, is_deferred });
        }
    }

    /// Takes messages of a channel, and checks each. Returns whether there may be more.
    fn pull(&mut self, channel: &'static str) -> bool {
        let mut got = Vec::new();
        let mut deliver = |it: Delivery<'_>| {
            got.push((
                str::from_utf8(it.body).unwrap().parse::<u64>().unwrap(),
                it.id,
                it.attempts,
            ));
        };
        let limits = PullLimits { messages_max: 3, bytes_max: 1000 };
        let mut core = self.topic.lock();
        let pulled = core.pull(channel, BY, limits, self.now, &mut Wakes::default(), &mut deliver);
        let may_go_on = !core.is_exporting() || self.is_ordered && channel == "b";
        assert!(got.is_empty() || may_go_on, "deliveries are suspended");
        for &(number, id, attempts) in &got {
            let owed = self.owed.get_mut(&(channel, number));
            let owed = owed.unwrap_or_else(|| panic!("{channel} had finished {number}"));
            owed.attempts += 1;
            let owed = *owed;
            assert_eq!(attempts, owed.attempts, "attempts of {number} in {channel}");
            assert!(owed.not_before <= self.now.wall, "{number} is early in {channel}");
            assert!(self.in_flight.insert((channel, number), id).is_none(), "{number} is doubled");
            if self.is_ordered && channel == "a" && !owed.is_deferred {
                let mut older = self.owed.range((channel, 0)..(channel, number));
                let passed =
                    older.find(|((_, it), owed)| it % KEYS == number % KEYS && !owed.is_deferred);
                assert!(passed.is_none(), "{number} has passed {passed:?}");
            }
        }
        pulled.unwrap().has_more || !got.is_empty()
    }

    /// Answers one message. It is finished, unless `may_requeue` and chance say otherwise.
    fn answer(&mut self, may_requeue: bool) {
        let chosen = self.rng.random_range(0..self.in_flight.len().max(1));
        let Some((&(channel, number), &id)) = self.in_flight.iter().nth(chosen) else { return };
        self.in_flight.remove(&(channel, number));
        let mut core = self.topic.lock();
        if may_requeue && self.rng.random_ratio(1, 3) {
            let delay = if self.rng.random() { DELAY } else { Duration::ZERO };
            core.requeue(channel, BY, id, delay, self.now, &mut Wakes::default()).unwrap();
            let owed = self.owed.get_mut(&(channel, number)).unwrap();
            owed.not_before = self.now.wall + delay.as_nanos() as i64;
        } else {
            core.finish(channel, BY, id, self.now).unwrap();
            self.owed.remove(&(channel, number));
        }
    }

    fn set_paused(&mut self, is_paused: bool) {
        self.topic.lock().set_paused(is_paused, self.now, &mut Wakes::default());
        if !is_paused {
            self.backlog.clear();
        }
    }

    /// One thing that consumers or the clock do.
    fn consume(&mut self) {
        match self.rng.random_range(0..10) {
            0..=2 => drop(self.pull("a")),
            3 => drop(self.pull("b")),
            4..=8 => self.answer(true),
            _ => self.pass(Duration::from_secs(1)),
        }
    }

    fn live(&mut self, steps: usize) {
        for _ in 0..steps {
            match self.rng.random_range(0..100) {
                0..=39 => self.publish(),
                40 => {
                    let is_paused = self.rng.random();
                    self.set_paused(is_paused);
                }
                _ => self.consume(),
            }
        }
    }

    /// Exports one chapter while consumers go on. Returns whether there was anything to export.
    fn export(&mut self) -> bool {
        self.topic.lock().set_exporting(true, self.now, &mut Wakes::default());
        self.write_chapter(Self::consume)
    }

    fn write_chapter(&mut self, meanwhile: fn(&mut Self)) -> bool {
        let Some(mut export) = self.topic.lock().plan_export(self.size, self.now) else {
            return false;
        };
        let disk = MemoryDisk::default();
        let (mut log, _) = Log::open(disk.clone(), log_options()).unwrap();
        let mut has_more = true;
        while has_more {
            let mut batch = Batch::new();
            has_more = self.topic.lock().read_export(&mut export, &mut batch).unwrap();
            log.append(&mut batch, 0, 0, 0).unwrap();
            meanwhile(self);
        }
        assert!(export.has_advanced());
        let mut core = self.topic.lock();
        let known = core.exported_chapter(&export).unwrap();
        let name = ChapterName { epoch: 1, writer: 1, number: self.chapters.len() as u32 };
        core.end_export(&export, (!export.is_empty()).then_some(name));
        if !export.is_empty() {
            self.chapters.push(Written { name, disk, known });
        }
        true
    }

    fn add_chapters(&self) {
        for Written { name, disk, known } in &self.chapters {
            let (log, _) = Log::open(disk.clone(), log_options()).unwrap();
            self.topic
                .add_chapter(*name, log, known.clone(), self.now, &mut Wakes::default())
                .unwrap();
        }
    }

    fn export_all(&mut self) {
        while self.export() || !self.in_flight.is_empty() {
            self.answer(true);
        }
    }

    /// Checks that the statistics show all that is owed, and that consumers get exactly that.
    fn finish_all(&mut self) {
        let stats = self.topic.lock().stats(self.now, &|_| true);
        assert_eq!(stats.depth, self.backlog.len() as u64, "the backlog");
        for channel in &stats.channels {
            let owed = self.owed.keys().filter(|(name, _)| **name == *channel.name).count();
            assert_eq!(channel.unfinished() + stats.depth, owed as u64, "in {}", channel.name);
        }
        self.deliver_all();
    }

    /// Replays all messages. The channel checks for repeats and for the order, except of deferred
    /// messages.
    fn replay(&mut self) {
        let mut core = self.topic.lock();
        let mut seek = Seek::new(Target::Oldest, false);
        while !core.search(&mut seek, self.now).unwrap() {}
        core.seek("a", &seek, self.now, &mut Wakes::default()).unwrap();
        drop(core);
        self.expect_again(0);
        self.deliver_all();
    }

    fn expect_again(&mut self, first: u64) {
        for number in first..self.published {
            let is_deferred = self.deferred.contains(&number);
            self.owed.insert(("a", number), Owed { attempts: 0, not_before: 0, is_deferred });
        }
    }

    fn deliver_all(&mut self) {
        self.set_paused(false);
        for _ in 0..=DELAY.as_secs() + 1 {
            while self.pull("a") | self.pull("b") || !self.in_flight.is_empty() {
                self.answer(false);
            }
            self.pass(Duration::from_secs(1));
        }
        assert!(self.owed.is_empty(), "never delivered: {:?}", self.owed);
    }
}

const SHORT_RUN: u64 = 24;
const LONG_RUN: u64 = 240;

/// Runs `history` with each seed, and names the one that fails.
fn with_seeds(seeds: u64, history: fn(&mut History)) {
    for seed in 0..seeds {
        let run = || history(&mut History::new(seed));
        assert!(std::panic::catch_unwind(run).is_ok(), "seed {seed}");
    }
}

#[test]
fn another_node_goes_on_where_each_channel_was() {
    with_seeds(SHORT_RUN, export_all);
}

fn export_all(history: &mut History) {
    history.live(600);
    history.export_all();
    assert_eq!(history.topic.lock().unexported(), 0);
    let is_paused = history.topic.lock().is_paused();
    history.topic = topic(history.is_ordered, history.is_retained, settings(), history.now);
    history.set_paused(is_paused);
    history.add_chapters();
    history.finish_all();
}

#[test]
fn a_replay_gets_each_retained_message_once_after_an_export() {
    with_seeds(SHORT_RUN, export_and_replay);
}

fn export_and_replay(history: &mut History) {
    if !history.is_retained {
        return;
    }
    // What stays in the own log for lack of space is replayed only after its export.
    history.size.file_bytes_max = u64::MAX;
    history.live(600);
    history.export_all();
    history.topic.lock().set_exporting(false, history.now, &mut Wakes::default());
    history.add_chapters();
    history.finish_all();
    history.replay();
}

#[test]
fn a_node_without_space_for_a_whole_file_leaves_no_original_of_what_it_exports() {
    for seed in [11, 19, 35, 43] {
        let mut history = History::new(seed);
        history.live(600);
        history.set_paused(false);
        while !history.in_flight.is_empty() {
            history.answer(true);
        }
        history.publish();
        history.topic.lock().set_exporting(true, history.now, &mut Wakes::default());
        while history.write_chapter(|_| {}) {}
        assert_eq!(history.topic.lock().retained_messages(), 0, "seed {seed}");
        history.topic = topic(false, true, settings(), history.now);
        history.add_chapters();
        history.finish_all();
        history.replay();
    }
}

#[test]
fn a_file_that_is_given_up_is_not_exported_after_its_unfinished_messages() {
    for seed in [11, 14, 23] {
        let mut history = History::new(seed);
        history.size.large_file = LargeFile::GiveUp;
        history.live(600);
        history.set_paused(false);
        history.export_all();
        history.size.file_bytes_max = u64::MAX;
        history.topic.lock().set_exporting(false, history.now, &mut Wakes::default());
        assert!(!history.write_chapter(|_| {}), "seed {seed}");
        history.add_chapters();
        history.finish_all();
    }
}

#[test]
fn finished_messages_follow_in_parts_and_a_replay_skips_those_that_went_ahead() {
    for seed in [14, 23] {
        let mut history = History::new(seed);
        history.live(600);
        history.set_paused(false);
        history.export_all();
        history.size.large_file = LargeFile::Divide;
        history.size.bytes_max = 100;
        history.topic.lock().set_exporting(false, history.now, &mut Wakes::default());
        while history.write_chapter(|_| {}) {}
        assert_eq!(history.topic.lock().retained_messages(), 0, "seed {seed}");
        history.topic = topic(history.is_ordered, true, settings(), history.now);
        history.add_chapters();
        history.finish_all();
        history.replay();
    }
}

#[test]
fn a_replay_gets_a_message_once_that_release_0_2_0_has_left_in_two_places() {
    for seed in [2, 3] {
        let mut history = History::new(seed);
        for _ in 0..50 {
            history.publish();
        }
        history.finish_all();
        let disk = history.topic.lock().own_log().disk().snapshot();
        let channels = CHANNELS.map(|name| (Reader::decode(name).unwrap(), Ranges::below(50)));
        let known = KnownChapter { channels: channels.into(), ..KnownChapter::default() };
        let name = ChapterName { epoch: 1, writer: 1, number: 1 };
        history.chapters.push(Written { name, disk, known });
        history.add_chapters();
        history.replay();
    }
}

#[test]
fn a_replay_that_goes_on_at_another_node_gets_such_a_message_once_too() {
    for seed in [2, 3] {
        let mut history = History::new(seed);
        for _ in 0..50 {
            history.publish();
        }
        history.finish_all();
        let mut channels =
            BTreeMap::from(CHANNELS.map(|name| (Reader::decode(name).unwrap(), Ranges::below(50))));
        channels.insert(Reader::Replay(ReplayMark::new("a", 1)), Ranges::below(10));
        for number in 1..=2 {
            let name = ChapterName { epoch: 1, writer: 1, number };
            let disk = history.topic.lock().own_log().disk().snapshot();
            let known = KnownChapter { channels: channels.clone(), ..KnownChapter::default() };
            history.chapters.push(Written { name, disk, known });
        }
        history.topic = topic(history.is_ordered, true, settings(), history.now);
        history.add_chapters();
        history.expect_again(10);
        history.deliver_all();
    }
}

#[test]
fn a_drain_that_ends_half_way_loses_and_reorders_nothing() {
    with_seeds(SHORT_RUN, export_some_and_go_on);
}

fn export_some_and_go_on(history: &mut History) {
    history.live(600);
    let chapters = history.rng.random_range(1..5);
    while history.chapters.len() < chapters && (history.export() || !history.in_flight.is_empty()) {
        history.answer(true);
    }
    history.topic.lock().set_exporting(false, history.now, &mut Wakes::default());
    history.consume();
    history.add_chapters();
    history.live(100);
    history.finish_all();
}

#[test]
fn a_consumer_of_an_ordered_channel_does_not_hold_up_other_channels() {
    let mut history = History::new(0);
    for _ in 0..10 {
        history.publish();
    }
    history.pull("a");
    assert!(!history.export(), "the export waits for the answers");
    history.pull("b");
    assert!(history.in_flight.keys().any(|(channel, _)| *channel == "b"));
}

#[test]
fn an_ordered_channel_gets_an_export_without_reading_all_newer_messages_first() {
    let mut history = History::new(0);
    for count in [20, 500] {
        for _ in 0..count {
            history.publish();
        }
        while history.export() {}
    }
    // The oldest messages were exported last.
    history.chapters[0].name.number = u32::MAX;
    let settings = settings();
    history.topic = topic(true, false, Arc::clone(&settings), history.now);
    history.add_chapters();
    while history.pull("a") {}
    let read_ahead = settings.order.behind.load(Ordering::Relaxed);
    assert!(read_ahead <= READ_AHEAD_MAX, "{read_ahead}");
    history.finish_all();
}

#[test]
fn a_file_is_exported_once_although_it_stays_for_a_consumer_over_a_restart() {
    for is_retained in [true, false] {
        let mut history = History::new(if is_retained { 3 } else { 1 });
        for _ in 0..5 {
            history.publish();
        }
        history.pull("a");
        while history.export() {}
        if !is_retained {
            // The originals of the other messages stay in the same file.
            history.topic.lock().keep_finished();
            while history.export() || !history.in_flight.is_empty() {
                history.answer(false);
            }
        }
        assert!(history.topic.save(history.now, &Owner));

        let disk = history.topic.lock().own_log().disk().snapshot();
        let name = TopicName::new("t").unwrap();
        let (topic, _) =
            StoredTopic::load(name, files(disk), file_options(), settings(), history.now, &Owner)
                .unwrap();
        topic.lock().set_policies(&policies(false, true));
        topic.lock().set_exporting(true, history.now, &mut Wakes::default());
        history.topic = topic;
        history.chapters.clear();
        while history.write_chapter(|_| {}) {}
        let records = |it: &Written| Log::open(it.disk.clone(), log_options()).unwrap().0.end().seq;
        let exported: u64 = history.chapters.iter().map(records).sum();
        assert_eq!(exported, history.in_flight.len() as u64, "only what the consumer had");
    }
}

#[test]
fn a_part_of_a_file_is_exported_once_whatever_is_saved_before_a_restart() {
    let mut history = History::new(11);
    history.size.bytes_max = 1;
    history.size.file_bytes_max = 0;
    for _ in 0..5 {
        history.publish();
    }
    history.finish_all();
    assert!(history.write_chapter(|_| {}));
    for is_paused in [true, false] {
        history.set_paused(is_paused);
        assert!(history.topic.save(history.now, &Owner));
    }

    let disk = history.topic.lock().own_log().disk().snapshot();
    let name = TopicName::new("t").unwrap();
    let (topic, _) =
        StoredTopic::load(name, files(disk), file_options(), settings(), history.now, &Owner)
            .unwrap();
    topic.lock().set_policies(&policies(false, true));
    history.topic = topic;
    while history.write_chapter(|_| {}) {}
    assert_eq!(history.chapters.len(), 5, "one for each message");
}

#[test]
fn an_export_is_void_if_deliveries_have_resumed_meanwhile() {
    let mut history = History::new(1);
    history.publish();
    let mut wakes = Wakes::default();
    history.topic.lock().set_exporting(true, history.now, &mut wakes);
    let export = history.topic.lock().plan_export(history.size, history.now).unwrap();
    history.topic.lock().set_exporting(false, history.now, &mut wakes);
    history.pass(Duration::from_secs(1));
    history.topic.lock().set_exporting(true, history.now, &mut wakes);
    assert!(history.topic.lock().exported_chapter(&export).is_none());
}

#[test]
fn a_channel_that_is_emptied_before_it_gets_its_chapter_stays_empty() {
    let mut history = History::new(1);
    for _ in 0..10 {
        history.publish();
    }
    while history.export() {}
    history.topic.lock().empty_channel("b", &mut Wakes::default());
    history.owed.retain(|(channel, _), _| *channel == "a");
    history.add_chapters();
    history.topic.lock().set_exporting(false, history.now, &mut Wakes::default());
    history.finish_all();
}

#[test]
fn a_replay_of_a_forgotten_chapter_goes_on_at_another_node_when_its_node_drains() {
    let mut history = History::new(1);
    let now = history.now;
    history.topic = topic(false, false, settings(), now);
    history.is_ordered = false;
    let mut batch = Batch::new();
    for body in ["finished", "requeued", "unread"] {
        batch.push(body.as_bytes(), 0);
    }
    let wakes = &mut Wakes::default();
    history.topic.lock().publish(&mut batch, &history.ids, now, wakes).unwrap();
    history.topic.lock().set_exporting(true, now, wakes);
    assert!(history.write_chapter(|_| {}));
    history.add_chapters();

    let name = history.chapters[0].name;
    let mut core = history.topic.lock();
    core.set_exporting(false, now, wakes);
    core.empty_channel("b", wakes);
    core.forget_chapter(name, wakes);
    let mut ids = Vec::new();
    let limits = PullLimits { messages_max: 2, bytes_max: 1 << 20 };
    core.pull("a", BY, limits, now, wakes, &mut |it| ids.push(it.id)).unwrap();
    assert_eq!(core.forgotten_to_replicate(now), [], "consumers answer first");
    core.finish("a", BY, ids[0], now).unwrap();
    core.requeue("a", BY, ids[1], DELAY, now, wakes).unwrap();
    assert_eq!(core.forgotten_to_replicate(now), [name]);

    let known = core.state_of_forgotten(name).unwrap();
    let firsts = Vec::from_iter(known.listed().map(|(_, finished)| finished.first_missing(0)));
    assert_eq!(firsts, [1, 3]);
    assert_eq!(known.prior_attempts["a"][&1].due, now.wall + DELAY.as_nanos() as i64);
}

#[test]
fn a_forgotten_chapter_retains_nothing_that_its_replicas_have_given_up() {
    for is_given_up in [false, true] {
        let mut history = History::new(1);
        let now = history.now;
        history.topic = topic(false, true, settings(), now);
        history.is_ordered = false;
        let wakes = &mut Wakes::default();
        let mut batch = Batch::new();
        batch.push(b"retained", 0);
        history.topic.lock().publish(&mut batch, &history.ids, now, wakes).unwrap();
        history.topic.lock().set_exporting(true, now, wakes);
        assert!(history.write_chapter(|_| {}));
        history.add_chapters();

        let name = history.chapters[0].name;
        let mut core = history.topic.lock();
        core.set_exporting(false, now, wakes);
        for channel in ["a", "b"] {
            core.empty_channel(channel, wakes);
        }
        // The deletion of the topic has reached the replica before the chapter was attached.
        if is_given_up {
            let finished = [(Reader::Retention, Ranges::below(1))].into();
            core.apply_remote_progress(name, &finished, now, wakes);
        }
        core.forget_chapter(name, wakes);
        assert_eq!(core.unneeded_chapters(now).len(), usize::from(is_given_up));
    }
}

/// Whether a start would discard the chapter of an export that it has interrupted, after `damage`
/// has got the topic's disk and the names of its segments.
fn discards_copy(is_paused: bool, damage: impl FnOnce(&MemoryDisk, &[String])) -> bool {
    let mut history = History::new(1);
    history.set_paused(is_paused);
    for _ in 0..40 {
        history.publish();
    }
    let chapter = ChapterName { epoch: 1, writer: 1, number: 1 };
    history.topic.lock().mark_copy(chapter);
    assert!(history.topic.save(history.now, &Owner));

    let disk = history.topic.lock().own_log().disk().snapshot();
    let mut segments = disk.list().unwrap();
    segments.retain(|name| name.ends_with(".seg"));
    segments.sort();
    damage(&disk, &segments);
    let name = TopicName::new("t").unwrap();
    let (topic, _) =
        StoredTopic::load(name, files(disk), file_options(), settings(), history.now, &Owner)
            .unwrap();
    topic.lock().take_copy() == Some(chapter)
}

#[test]
fn a_start_discards_the_copy_of_an_export_only_if_it_has_all_originals() {
    for is_paused in [false, true] {
        assert!(discards_copy(is_paused, |_, _| {}));
        assert!(!discards_copy(is_paused, |disk, all| disk.remove(&all[0]).unwrap()));
        assert!(!discards_copy(is_paused, |disk, all| disk.remove(&all[1]).unwrap()));
        assert!(!discards_copy(is_paused, |disk, all| disk.remove(all.last().unwrap()).unwrap()));
        assert!(!discards_copy(is_paused, |disk, _| disk.damage("journal", |it| it[40] ^= 1)));
    }
}

#[cfg(feature = "mutants")]
#[test]
fn the_planted_bug_of_exports_is_found() {
    use grapevine_hooks::mutant::{Mutant, plant};

    let test = a_consumer_of_an_ordered_channel_does_not_hold_up_other_channels;
    assert!(std::panic::catch_unwind(|| plant(Some(Mutant::ExportPassesInFlight), test)).is_err());
}

#[test]
#[ignore = "a long run; .ci/run runs it"]
fn long_run_of_each_history() {
    with_seeds(LONG_RUN, export_all);
    with_seeds(LONG_RUN, export_and_replay);
    with_seeds(LONG_RUN, export_some_and_go_on);
}
