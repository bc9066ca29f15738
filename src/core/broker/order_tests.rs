//! The policies `in_order` and `once`, on a topic with its files. The simulator adds bad disks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{
    Batch, CacheBudget, ChapterName, Disk, Log, LogOptions, MemoryDisk, MessageKeys, Mode, Reader,
    TopicFiles,
};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::edge_tests::{Owner, Woken};
use crate::*;

const BY: ConsumerId = ConsumerId(1);
const SECOND: Duration = Duration::from_secs(1);
fn in_order() -> Rules {
    Rules { in_order: Some(true), ..Rules::default() }
}

/// A topic with the channel `c` and one consumer. A message is `key:text`, or a JSON array
/// whose publisher names no key.
struct Bench {
    topic: StoredTopic<MemoryDisk>,
    disks: [MemoryDisk; 2],
    ids: IdSource,
    rules: Rules,
    /// The pointer of the policy `key`.
    key: Option<Pointer>,
    limits: OrderLimits,
    now: Now,
    /// The ids of delivered messages, by body.
    got: BTreeMap<String, u64>,
}

impl Bench {
    fn new(rules: Rules) -> Self {
        Self::with(rules, OrderLimits::default())
    }

    fn with(rules: Rules, limits: OrderLimits) -> Self {
        let disks = Default::default();
        let now = Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 };
        let topic = load(&disks, &policies(rules, None), &limits, now);
        let ids = IdSource::new(1, 0);
        Self { topic, disks, ids, rules, key: None, limits, now, got: BTreeMap::new() }
    }

    fn crash(&mut self) {
        let policies = policies(self.rules, self.key.clone());
        self.topic = load(&self.disks, &policies, &self.limits, self.now);
    }

    fn set(&mut self, rules: Rules) {
        self.rules = rules;
        self.topic.lock().set_policies(&policies(rules, self.key.clone()));
    }

    /// An empty text removes the pointer.
    fn set_key(&mut self, pointer: &str) {
        self.key = Pointer::new(pointer);
        self.set(self.rules);
    }

    fn pass(&mut self, time: Duration) {
        self.now = Now { mono: self.now.mono + time, wall: self.now.wall + time.as_nanos() as i64 };
        self.topic.touch();
        self.topic.round(false, self.now, &Owner);
    }

    fn batch(&self, bodies: &str, deliver_at: i64) -> Batch {
        let mut batch = Batch::new();
        let extractor = self.topic.lock().key_extractor().unwrap_or_default();
        for body in bodies.split(' ') {
            let key = if body.starts_with('[') { "" } else { body.split(':').next().unwrap() };
            let named = Named { key: key.as_bytes(), ..Named::default() };
            batch.push_with_keys(
                body.as_bytes(),
                deliver_at,
                extractor.extract(body.as_bytes(), named),
            );
        }
        batch
    }

    /// Returns the number of repeats.
    fn try_publish(&self, bodies: &str, delay: Duration) -> Result<usize, PublishError> {
        let at = if delay.is_zero() { 0 } else { self.now.wall + delay.as_nanos() as i64 };
        let mut batch = self.batch(bodies, at);
        self.topic.lock().publish(&mut batch, &self.ids, self.now, &mut Wakes::default())?;
        Ok(batch.repeats().len())
    }

    fn publish(&self, bodies: &str) -> usize {
        self.try_publish(bodies, Duration::ZERO).unwrap()
    }

    /// Adds a chapter of another node, in which the channel has finished the records in `done`.
    fn add_chapter(&self, writer: u64, first_id: u64, bodies: &str, done: &[(u64, u64)]) {
        let options =
            LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 600, cache: Arc::default() };
        let (mut log, _) = Log::open(MemoryDisk::default(), options).unwrap();
        log.append(&mut self.batch(bodies, 0), first_id, 1, self.now.wall).unwrap();
        let channels = [(Reader::decode("c").unwrap(), done.iter().copied().collect())].into();
        let known = KnownChapter { channels, ..KnownChapter::default() };
        let name = ChapterName { epoch: 1, writer, number: 1 };
        self.topic.add_chapter(name, log, known, self.now, &mut Wakes::default()).unwrap();
    }

    /// All that the consumer can get.
    fn pull(&mut self) -> String {
        let mut bodies = Vec::new();
        let mut core = self.topic.lock();
        let limits = PullLimits { messages_max: 3, bytes_max: 200 };
        let mut deliver = |it: Delivery<'_>| {
            bodies.push(String::from_utf8_lossy(it.body).into_owned());
            self.got.insert(String::from_utf8_lossy(it.body).into_owned(), it.id);
        };
        let mut pulls = 0..100_000;
        while core
            .pull("c", BY, limits, self.now, &mut Wakes::default(), &mut deliver)
            .unwrap()
            .has_more
        {
            pulls.next().expect("pulls come to an end");
        }
        bodies.join(" ")
    }

    fn finish(&mut self, body: &str) -> String {
        self.topic.lock().finish("c", BY, self.got[body], self.now).unwrap();
        self.pull()
    }

    fn requeue(&mut self, body: &str, delay: Duration) -> String {
        self.topic
            .lock()
            .requeue("c", BY, self.got[body], delay, self.now, &mut Wakes::default())
            .unwrap();
        self.pull()
    }

    fn gauge(&self) -> Gauge {
        self.topic.lock().gauges(self.now).remove(1)
    }
}

fn policies(rules: Rules, key: Option<Pointer>) -> Arc<Policies> {
    let topic = Pattern::new("*").unwrap();
    Arc::new(Policies::new(vec![Policy {
        topic,
        channel: None,
        rules,
        fields: Fields { key, id: None },
    }]))
}

fn load(
    [log, compacted]: &[MemoryDisk; 2],
    policies: &Arc<Policies>,
    limits: &OrderLimits,
    now: Now,
) -> StoredTopic<MemoryDisk> {
    let options = LogOptions {
        mode: Mode::WriteThrough,
        segment_bytes_max: 600,
        cache: Arc::new(CacheBudget::new(1 << 20)),
    };
    let options = FileOptions { log: options.clone(), compacted: options, is_fsync: false };
    let settings = Arc::new(Settings {
        mem_queue_size: 100,
        msg_timeout_max: Duration::MAX,
        channel_consumers_max: 0,
        latency_window: None,
        clock_steps: ClockSteps::default(),
        order: limits.clone(),
        hold: Default::default(),
    });
    let files = TopicFiles { log: log.clone(), compacted: compacted.clone(), journal: log.clone() };
    let (topic, _) =
        StoredTopic::load(TopicName::new("t").unwrap(), files, options, settings, now, &Owner)
            .unwrap();
    topic.lock().set_policies(policies);
    topic.recall_ids(now).unwrap();
    topic.lock().create_channel(&ChannelName::new("c").unwrap(), now, &mut Wakes::default());
    topic.save(now, &Owner);
    let signal = Arc::new(Woken::default());
    let msg_timeout = Duration::from_secs(1 << 20);
    let consumer = crate::edge_tests::plain(BY, signal, msg_timeout);
    topic.lock().subscribe("c", consumer).unwrap();
    topic.lock().set_ready("c", BY, 100);
    topic
}

#[test]
fn a_message_that_fails_holds_back_its_key_only_also_after_a_crash() {
    let mut bench = Bench::new(in_order());
    bench.publish("7:created 7:paid 7:sent 8:created");
    assert_eq!(bench.pull(), "7:created 8:created");
    assert_eq!(bench.finish("7:created"), "7:paid");
    assert_eq!(bench.requeue("7:paid", 10 * SECOND), "");
    assert_eq!(bench.gauge().blocked[0].id, bench.got["7:paid"]);
    bench.pass(SECOND);
    bench.crash();
    bench.publish("7:lost 9:created");
    assert_eq!(bench.pull(), "8:created 9:created");
    bench.pass(10 * SECOND);
    assert_eq!(
        [bench.pull(), bench.finish("7:paid"), bench.finish("7:sent")],
        ["7:paid", "7:sent", "7:lost"]
    );
}

#[test]
fn a_finished_delayed_job_in_a_chapter_does_not_count_as_waiting_after_a_crash() {
    let mut bench = Bench::new(Rules { max_messages: Some(10), ..Rules::default() });
    let options =
        LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 600, cache: Arc::default() };
    let disk = MemoryDisk::default();
    let open = || Log::open(disk.clone(), options.clone()).unwrap().0;
    let mut log = open();
    log.append(&mut bench.batch("a b c d", 0), 10, 1, bench.now.wall).unwrap();
    log.append(&mut bench.batch("late", bench.now.wall + 1), 20, 1, bench.now.wall).unwrap();
    // The replicated state knows only of `a`, also after the crash.
    let attach = |bench: &Bench, log| {
        let channels = [(Reader::decode("c").unwrap(), [(0, 1)].into_iter().collect())].into();
        let known = KnownChapter { channels, ..KnownChapter::default() };
        let name = ChapterName { epoch: 1, writer: 7, number: 1 };
        bench.topic.add_chapter(name, log, known, bench.now, &mut Wakes::default()).unwrap();
    };
    attach(&bench, log);
    bench.pass(SECOND);
    bench.topic.lock().set_ready("c", BY, 1);
    assert_eq!(bench.pull(), "b");
    assert_eq!(bench.finish("b"), "late");
    bench.topic.lock().finish("c", BY, bench.got["late"], bench.now).unwrap();
    bench.pass(10 * SECOND);

    bench.crash();
    attach(&bench, open());
    assert_eq!(bench.gauge().waiting, 2);
    assert_eq!(bench.pull(), "c d");
}

#[test]
fn a_queued_message_of_one_chapter_does_not_pass_an_unread_one_of_another() {
    for channel_max in [1, 100] {
        let limits = OrderLimits { channel_max, ..OrderLimits::default() };
        let mut bench = Bench::with(in_order(), limits);
        bench.add_chapter(1, 100, "8:created 7:created", &[(0, 1)]);
        bench.add_chapter(2, 200, "7:paid 8:paid", &[(1, 2)]);
        assert_eq!(bench.pull(), "7:created");
        assert_eq!(bench.finish("7:created"), "7:paid");
    }
}

#[test]
fn a_queued_message_comes_as_soon_as_all_older_ones_are_read() {
    let mut bench = Bench::new(in_order());
    bench.add_chapter(1, 100, "9:created", &[]);
    bench.add_chapter(2, 200, "7:paid 8:paid", &[(1, 2)]);
    assert_eq!(bench.pull(), "9:created 7:paid");
}

#[test]
fn a_deferred_publish_holds_nothing_back_and_passes_nothing() {
    let mut bench =
        Bench::with(in_order(), OrderLimits { channel_max: 1, ..OrderLimits::default() });
    bench.publish("a:1 a:2 b:1");
    bench.try_publish("b:late", SECOND).unwrap();
    assert_eq!(bench.pull(), "a:1");
    bench.pass(SECOND);
    assert_eq!(bench.pull(), "", "b:1 is not read yet");
    assert_eq!(bench.finish("a:1"), "a:2 b:1");
    assert_eq!(bench.finish("b:1"), "b:late");
}

#[test]
fn the_policy_comes_and_goes_while_messages_are_in_flight() {
    let mut bench = Bench::new(Rules::default());
    bench.publish("a:1 a:2");
    assert_eq!(bench.pull(), "a:1 a:2");
    bench.set(in_order());
    bench.publish("a:3 a:4");
    assert_eq!(bench.requeue("a:2", Duration::ZERO), "");
    assert_eq!(bench.finish("a:1"), "a:2");
    bench.set(Rules::default());
    assert_eq!(bench.pull(), "a:3 a:4");
}

#[test]
fn one_key_with_many_messages_takes_bounded_memory() {
    let limits = OrderLimits { channel_max: 50, ..OrderLimits::default() };
    let mut bench = Bench::with(in_order(), limits.clone());
    for number in 0..1_000 {
        assert_eq!(bench.publish(&format!("a:{number}")), 0);
    }
    assert_eq!(bench.pull(), "a:0");
    let gauge = bench.gauge();
    assert_eq!((gauge.behind, gauge.waiting, gauge.reads_no_further), (50, 999, true));
    for number in 1..1_000 {
        assert_eq!(bench.finish(&format!("a:{}", number - 1)), format!("a:{number}"));
    }
    assert_eq!(limits.behind.load(std::sync::atomic::Ordering::Relaxed), 0);
}

#[test]
fn limits_count_and_expire_messages_behind_a_key() {
    let mut bench =
        Bench::new(Rules { max_messages: Some(2), message_ttl: Some(9 * SECOND), ..in_order() });
    bench.publish("a:1 a:2");
    assert_eq!(bench.pull(), "a:1");
    bench.pass(5 * SECOND);
    bench.publish("a:3");
    assert!(matches!(bench.try_publish("b:1", Duration::ZERO), Err(PublishError::Full(_))));
    bench.pass(5 * SECOND);
    assert_eq!(bench.finish("a:1"), "a:3");
}

#[test]
fn a_message_that_is_given_up_frees_its_key_when_it_is_stored_and_returns_with_it() {
    let mut bench = Bench::new(in_order());
    bench.publish("a:1 a:2");
    bench.pull();
    assert!(bench.topic.lock().give_up("c", bench.got["a:1"], "", &mut Wakes::default()));
    assert_eq!(bench.pull(), "");
    let mut letter = bench.topic.lock().dead_letters().unwrap().remove(0).message;
    bench.topic.lock().finish_dead_letter("c", letter.id);
    assert_eq!(bench.pull(), "a:2");
    letter.id = bench.ids.reserve(1, letter.timestamp);
    bench
        .topic
        .return_to_channel("c", &[letter], None, bench.now, &mut Wakes::default(), &Owner)
        .unwrap();
    assert_eq!([bench.pull(), bench.finish("a:2")], ["", "a:1"]);
}

#[test]
fn no_key_skips_a_message_or_has_two_in_flight() {
    check_order_of_keys(8);
}

#[test]
#[ignore = "a long run; .ci/run runs it"]
fn long_run_of_keys() {
    check_order_of_keys(60);
}

/// Compaction moves requeued messages out of their files here, and crashes go back to a checkpoint.
fn check_order_of_keys(seeds: u64) {
    for seed in 0..seeds {
        let mut rng = SmallRng::seed_from_u64(seed);
        let limits = OrderLimits { channel_max: rng.random_range(2..40), ..OrderLimits::default() };
        let mut bench = Bench::with(in_order(), limits);
        let mut in_flight = Vec::<String>::new();
        let mut published = [0; 5];
        let mut finished = [0; 5];
        let parse = |body: &str| {
            (usize::from(body.as_bytes()[0] - b'0'), body[2..].parse::<u32>().unwrap())
        };
        for step in 0..20_000 {
            let key = rng.random_range(0..5);
            let at = rng.random_range(0..in_flight.len().max(1));
            let got = match rng.random_range(0..100) {
                0..40 if step < 400 => {
                    bench.publish(&format!("{key}:{}", published[key]));
                    published[key] += 1;
                    bench.pull()
                }
                0..80 if !in_flight.is_empty() => {
                    let (key, number) = parse(&in_flight[at]);
                    finished[key] = finished[key].max(number + 1);
                    bench.finish(&in_flight.remove(at))
                }
                80..88 if !in_flight.is_empty() => {
                    bench.requeue(&in_flight.remove(at), rng.random_range(0..3) * 5 * SECOND)
                }
                99 if step < 400 => {
                    in_flight.clear();
                    bench.crash();
                    bench.pull()
                }
                _ => {
                    bench.pass(SECOND);
                    bench.pull()
                }
            };
            for body in got.split_whitespace() {
                let (key, number) = parse(body);
                assert!(number <= finished[key], "seed {seed}: {body} comes early");
                assert!(in_flight.iter().all(|it| parse(it).0 != key), "seed {seed}: {body}");
                in_flight.push(body.to_owned());
            }
            if step >= 400 && finished == published {
                break;
            }
        }
        assert_eq!(finished, published, "seed {seed}");
    }
}

#[test]
fn no_new_message_passes_a_backlog_from_before_the_key_was_set() {
    for has_crash in [false, true] {
        let mut bench = Bench::new(in_order());
        bench.publish("[1,0] [2,0] []");
        bench.set_key("/0");
        bench.publish("[2,1] [3,1] [] [4,1]");
        if has_crash {
            bench.crash();
        }
        assert_eq!(bench.pull(), "[1,0]");
        assert_eq!(bench.requeue("[1,0]", SECOND), "");
        assert!(bench.gauge().reads_no_further && !bench.gauge().blocked.is_empty());
        bench.pass(SECOND);
        assert_eq!(bench.pull(), "[1,0]");
        assert_eq!(bench.finish("[1,0]"), "[2,0]");
        assert_eq!(bench.finish("[2,0]"), "[] [2,1] [3,1] [4,1]");
        assert_eq!(bench.finish("[]"), "[]");
    }
}

#[test]
fn a_message_without_a_key_holds_back_no_other_key_after_a_crash() {
    let mut bench = Bench::new(in_order());
    bench.set_key("/0");
    bench.publish("[]");
    assert_eq!(bench.pull(), "[]");
    bench.requeue("[]", 1_800 * SECOND);
    bench.pass(SECOND);
    bench.crash();
    bench.publish("[1] [2]");
    assert_eq!(bench.pull(), "[1] [2]");
}

#[test]
fn no_new_message_passes_one_in_flight_when_the_pointer_changes_or_goes() {
    for pointer in ["/1", ""] {
        let mut bench = Bench::new(in_order());
        bench.set_key("/0");
        bench.publish("[1,7] [2,8] [1,9]");
        assert_eq!(bench.pull(), "[1,7] [2,8]");
        bench.set_key(pointer);
        bench.publish("[3,8]");
        assert_eq!([bench.pull(), bench.finish("[1,7]")], ["", ""]);
        assert_eq!([bench.finish("[2,8]"), bench.finish("[1,9]")], ["[1,9]", "[3,8]"]);
    }
}

#[test]
fn a_deferred_publish_from_before_the_pointer_comes_beside_no_other_message() {
    let mut bench = Bench::new(in_order());
    bench.try_publish("[1,0]", SECOND).unwrap();
    bench.set_key("/0");
    bench.publish("[1,1] [2,1]");
    assert_eq!(bench.pull(), "[1,1] [2,1]");
    bench.pass(SECOND);
    assert_eq!([bench.pull(), bench.finish("[1,1]"), bench.finish("[2,1]")], ["", "", "[1,0]"]);
}

#[test]
fn a_batch_that_was_under_way_when_the_pointer_changed_is_not_passed() {
    let mut bench = Bench::new(in_order());
    bench.set_key("/0");
    let old_extractor = bench.topic.lock().key_extractor().unwrap();
    let mut batch = Batch::new();
    batch.push_with_keys(b"[1,7]", 0, old_extractor.extract(b"[1,7]", Named::default()));
    bench.set_key("/1");
    bench.topic.lock().publish(&mut batch, &bench.ids, bench.now, &mut Wakes::default()).unwrap();
    drop(old_extractor);
    bench.publish("[2,7]");
    assert_eq!([bench.pull(), bench.finish("[1,7]")], ["[1,7]", "[2,7]"]);
}

#[test]
fn keys_that_are_still_right_stay_side_by_side_after_a_crash() {
    let mut bench = Bench::new(in_order());
    bench.set_key("/0");
    bench.publish("[1] a:named [2] b:named");
    bench.crash();
    assert_eq!(bench.pull(), "[1] a:named [2] b:named");
}

#[test]
fn no_message_passes_one_that_was_published_under_another_pointer() {
    check_order_with_changing_pointers(8);
}

#[test]
#[ignore = "a long run; .ci/run runs it"]
fn long_run_of_changing_pointers() {
    check_order_with_changing_pointers(60);
}

/// A message is `[a, b, number]`, and the pointer changes between its first two fields and none.
fn check_order_with_changing_pointers(seeds: u64) {
    let fields = |body: &str| serde_json::from_str::<[usize; 3]>(body).unwrap();
    for seed in 0..seeds {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut bench = Bench::new(in_order());
        let mut in_flight = Vec::<String>::new();
        let mut unfinished = BTreeMap::<usize, [usize; 3]>::new();
        // The field of the pointer, and the first number that is published under it.
        let mut field = None;
        let mut first_number = 0;
        let mut step = 0;
        while step < 300 || !unfinished.is_empty() {
            step += 1;
            assert!(step < 20_000, "seed {seed}: {unfinished:?} never come");
            let at = rng.random_range(0..in_flight.len().max(1));
            let got = match rng.random_range(0..100) {
                0..35 if step < 300 => {
                    let message = [rng.random_range(0..4), rng.random_range(10..14), step];
                    bench.publish(&serde_json::to_string(&message).unwrap());
                    unfinished.insert(step, message);
                    bench.pull()
                }
                0..80 if !in_flight.is_empty() => {
                    unfinished.remove(&fields(&in_flight[at])[2]);
                    bench.finish(&in_flight.remove(at))
                }
                80..88 if !in_flight.is_empty() => {
                    bench.requeue(&in_flight.remove(at), rng.random_range(0..2) * 3 * SECOND)
                }
                97..99 if step < 300 => {
                    let new = field.map_or(0, |old| 1 - old);
                    bench.set_key(&format!("/{new}"));
                    field = Some(new);
                    first_number = step;
                    bench.pull()
                }
                99 => {
                    in_flight.clear();
                    bench.pass(SECOND);
                    bench.crash();
                    bench.pull()
                }
                _ => {
                    bench.pass(SECOND);
                    bench.pull()
                }
            };
            for body in got.split_whitespace() {
                let message = fields(body);
                let is_same_key =
                    |older: &&[usize; 3]| field.is_none_or(|at| older[at] == message[at]);
                let passed = unfinished.range(..message[2]).map(|(_, it)| it).find(is_same_key);
                let is_new = message[2] >= first_number;
                assert!(!is_new || passed.is_none(), "seed {seed}: {body} passes {passed:?}");
                in_flight.push(body.to_owned());
            }
        }
    }
}

fn once() -> Rules {
    Rules { once: Some(100 * SECOND), ..Rules::default() }
}

#[test]
fn an_id_is_known_for_its_window_although_its_message_is_gone() {
    let mut bench = Bench::new(once());
    assert_eq!([bench.publish("a b a"), bench.publish("b c")], [1, 1]);
    bench.crash();
    assert_eq!((bench.publish("a"), &*bench.pull()), (1, "a b c"));
    for body in ["a", "b", "c"] {
        drop(bench.finish(body));
    }
    bench.topic.lock().give_up_last();
    bench.pass(99 * SECOND);
    assert_eq!(bench.topic.lock().own_log().start().seq, 3);
    bench.crash();
    assert_eq!(bench.publish("a b c"), 3);
    bench.pass(27 * SECOND);
    assert_eq!(bench.publish("a"), 0, "repeats do not extend the window");
}

#[test]
fn an_emptied_topic_and_a_removed_policy_forget_all_ids() {
    let mut bench = Bench::new(once());
    bench.publish("a");
    bench.topic.lock().empty();
    bench.pass(SECOND);
    bench.crash();
    assert_eq!([bench.publish("a"), bench.publish("a")], [0, 1]);
    bench.set(Rules::default());
    bench.pass(SECOND);
    assert!(bench.disks[0].list().unwrap().iter().all(|file| !file.starts_with("once")));
}

#[test]
fn the_ids_of_another_pointer_are_forgotten() {
    let bench = Bench::new(once());
    let set_id = |pointer: &str| {
        let mut policy = policies(once(), None).iter().next().unwrap().clone();
        policy.fields.id = Pointer::new(pointer);
        bench.topic.lock().set_policies(&Arc::new(Policies::new(vec![policy])));
    };
    set_id("/0");
    bench.publish("[7,1]");
    set_id("/0");
    assert_eq!(bench.publish("[7,2]"), 1);
    set_id("/1");
    assert_eq!(bench.publish("[8,7]"), 0);
}

#[test]
fn the_ids_of_an_earlier_build_count_for_their_window() {
    let mut bench = Bench::new(once());
    let mut batch = Batch::new();
    let keys = MessageKeys { key: None, id: Some(xxhash_rust::xxh3::xxh3_128(b"[1]")) };
    batch.push_with_keys(b"[1]", 0, keys);
    bench.topic.lock().publish(&mut batch, &bench.ids, bench.now, &mut Wakes::default()).unwrap();
    bench.crash();
    assert_eq!(bench.publish("[1] [2]"), 1);
    bench.pass(SECOND);
    bench.crash();
    assert_eq!(bench.publish("[1] [2]"), 2);
    bench.pass(125 * SECOND);
    assert_eq!(bench.publish("[1]"), 0);
}

#[test]
fn a_refused_id_is_not_known_and_a_full_queue_takes_repeats() {
    let mut bench = Bench::new(Rules { max_messages: Some(1), ..once() });
    bench.publish("a");
    assert!(bench.try_publish("b", Duration::ZERO).is_err());
    assert_eq!((bench.publish("a"), &*bench.pull(), bench.publish("b")), (1, "a", 0));
}

#[test]
fn ids_that_never_repeat_take_bounded_memory() {
    let mut bench = Bench::with(once(), OrderLimits { ids_max: 100, ..OrderLimits::default() });
    for number in 0..1_000 {
        bench.publish(&number.to_string());
        bench.topic.sync_all(&Owner).unwrap();
        bench.pass(SECOND / 100);
    }
    let stats = bench.topic.lock().dedup_stats(bench.now).unwrap();
    assert!(
        (100..=140).contains(&stats.ids) && stats.is_cut && stats.window < 2 * SECOND,
        "{stats:?}"
    );
    bench.crash();
    assert_eq!([bench.publish("900"), bench.publish("800")], [1, 0]);
}

#[test]
fn a_message_whose_key_has_become_free_is_sent_at_once() {
    let mut bench = Bench::new(in_order());
    bench.publish("a:1 a:2");
    assert_eq!(bench.pull(), "a:1");
    let mut core = bench.topic.lock();
    core.finish("c", BY, bench.got["a:1"], bench.now).unwrap();
    let limits = PullLimits { messages_max: 3, bytes_max: 200 };
    let pulled = core.pull("c", BY, limits, bench.now, &mut Wakes::default(), &mut |_| {}).unwrap();
    assert_eq!((pulled.count, pulled.fresh), (1, 1));
}
