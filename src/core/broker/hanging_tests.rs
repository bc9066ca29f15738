//! A consumer that hangs, beside one whose credit is at another node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Batch, CacheBudget, Log, LogOptions, MemoryDisk, Mode};

use crate::edge_tests::settings;
use crate::{ConsumerId, IdSource, Now, PullLimits, Signal, Topic, Wakes};

const HANGING: usize = 0;
const IDLE: usize = 1;
const THIRD: usize = 2;
const TIMEOUT_MS: u64 = 1_000;

#[derive(Default)]
struct Flag(AtomicBool);

impl Signal for Flag {
    fn wake(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn close(&self) {}
}

fn at(ms: u64) -> Now {
    Now { mono: Moment(1) + Duration::from_millis(ms), wall: 1_800_000_000_000_000_000 }
}

fn id(consumer: usize) -> ConsumerId {
    ConsumerId(consumer as u64 + 1)
}

struct Bench {
    topic: Topic<MemoryDisk>,
    flags: [Arc<Flag>; 3],
    ids: IdSource,
}

impl Bench {
    /// The first consumer has one credit here, and has got a message. The others have none.
    fn new(is_second_listening: bool) -> Self {
        let options = LogOptions {
            mode: Mode::WriteThrough,
            segment_bytes_max: 1 << 20,
            cache: Arc::new(CacheBudget::new(1 << 20)),
        };
        let log = Log::open(MemoryDisk::default(), options).unwrap().0;
        let mut topic = Topic::new(TopicName::new("t").unwrap(), log, settings(100));
        topic.create_channel(&ChannelName::new("c").unwrap(), at(0), &mut Wakes::default());
        let flags = [Arc::<Flag>::default(), Arc::default(), Arc::default()];
        for (consumer, flag) in flags.iter().enumerate() {
            let settings = crate::edge_tests::plain(
                id(consumer),
                Arc::clone(flag) as Arc<dyn Signal>,
                Duration::from_millis(TIMEOUT_MS),
            );
            topic.subscribe("c", settings).unwrap();
        }
        topic.set_ready("c", id(HANGING), 1);
        let mut bench = Self { topic, flags, ids: IdSource::new(1, 0) };
        bench.publish(0);
        assert_eq!(bench.pull(HANGING, 0).len(), 1);
        if is_second_listening {
            assert!(!bench.topic.listen("c", id(IDLE)));
        }
        bench
    }

    fn publish(&mut self, ms: u64) {
        let mut batch = Batch::new();
        batch.push(b"job", 0);
        self.topic.publish(&mut batch, &self.ids, at(ms), &mut Wakes::default()).unwrap();
    }

    /// The id and the attempts of each message.
    fn pull(&mut self, consumer: usize, ms: u64) -> Vec<(u64, u16)> {
        let limits = PullLimits { messages_max: 100, bytes_max: 1 << 20 };
        let mut got = Vec::new();
        let mut wakes = Wakes::default();
        let pulled = self.topic.pull("c", id(consumer), limits, at(ms), &mut wakes, &mut |it| {
            got.push((it.id, it.attempts));
        });
        if pulled.unwrap().is_ready {
            self.topic.park("c", id(consumer), at(ms), &mut wakes);
        }
        wakes.wake();
        got
    }

    /// Runs the topic's timer. Returns which consumers were woken since the last call.
    fn expire(&mut self, ms: u64) -> [bool; 3] {
        let mut wakes = Wakes::default();
        self.topic.expire(at(ms), &mut wakes);
        wakes.wake();
        self.flags.each_ref().map(|flag| flag.0.swap(false, Ordering::Relaxed))
    }
}

#[test]
fn a_consumer_that_has_found_a_message_whenever_it_asked_is_waited_for_too() {
    let mut bench = Bench::new(false);
    bench.publish(0);
    assert!(bench.topic.listen("c", id(IDLE)));
    bench.expire(TIMEOUT_MS);
    assert_eq!(bench.pull(HANGING, TIMEOUT_MS), []);
}

#[test]
fn a_message_that_has_timed_out_waits_for_the_credit_of_a_listener() {
    let mut bench = Bench::new(true);
    assert_eq!(bench.expire(TIMEOUT_MS), [false, true, false]);
    assert_eq!(bench.pull(HANGING, TIMEOUT_MS + 1), []);
    bench.publish(TIMEOUT_MS + 1);
    bench.topic.set_ready("c", id(IDLE), 2);
    assert!(bench.pull(IDLE, TIMEOUT_MS + 2).iter().any(|(_, attempts)| *attempts == 2));
    bench.publish(TIMEOUT_MS + 3);
    assert_eq!(bench.pull(HANGING, TIMEOUT_MS + 3).len(), 1, "the hold has ended");
}

#[test]
fn it_goes_back_to_the_hanging_consumer_if_no_listener_comes() {
    let mut bench = Bench::new(true);
    bench.expire(TIMEOUT_MS);
    assert!(!bench.expire(TIMEOUT_MS + 100)[HANGING]);
    assert_eq!(bench.topic.next_due(), Some(at(TIMEOUT_MS + 500).mono));
    assert!(bench.expire(TIMEOUT_MS + 500)[HANGING]);
    assert_eq!(bench.pull(HANGING, TIMEOUT_MS + 500)[0].1, 2);
}

#[test]
fn two_hanging_consumers_do_not_pass_a_message_between_them() {
    let mut bench = Bench::new(true);
    bench.expire(TIMEOUT_MS);
    bench.topic.set_ready("c", id(THIRD), 1);
    assert_eq!(bench.pull(THIRD, TIMEOUT_MS)[0].1, 2);
    assert!(!bench.topic.listen("c", id(IDLE)));
    assert_eq!(bench.expire(2 * TIMEOUT_MS), [false, true, false]);
    assert_eq!(bench.pull(HANGING, 2 * TIMEOUT_MS + 499), []);
}

#[test]
fn a_consumer_that_has_hung_on_another_message_comes_after_listeners_and_before_the_last() {
    let mut bench = Bench::new(true);
    bench.expire(TIMEOUT_MS);
    bench.topic.set_ready("c", id(THIRD), 1);
    let (first, _) = bench.pull(THIRD, TIMEOUT_MS)[0];
    bench.topic.finish("c", id(THIRD), first, at(TIMEOUT_MS)).unwrap();
    bench.pull(THIRD, TIMEOUT_MS);
    bench.topic.unpark("c", id(HANGING), &mut Wakes::default());
    bench.publish(2 * TIMEOUT_MS);
    assert_eq!(bench.pull(THIRD, 2 * TIMEOUT_MS).len(), 1);
    bench.pull(HANGING, 2 * TIMEOUT_MS);

    assert!(!bench.expire(3 * TIMEOUT_MS)[HANGING]);
    let woken = bench.expire(3 * TIMEOUT_MS + 250);
    assert!(woken[HANGING] && !woken[THIRD]);
}

#[test]
fn an_answer_ends_the_hold() {
    let mut bench = Bench::new(true);
    bench.topic.set_ready("c", id(HANGING), 2);
    bench.publish(500);
    let (other, _) = bench.pull(HANGING, 500)[0];
    bench.expire(TIMEOUT_MS);
    assert_eq!(bench.pull(HANGING, TIMEOUT_MS), []);
    bench.topic.finish("c", id(HANGING), other, at(TIMEOUT_MS + 1)).unwrap();
    assert_eq!(bench.pull(HANGING, TIMEOUT_MS + 1).len(), 1);
}

#[test]
fn nobody_is_held_without_a_listener() {
    let mut bench = Bench::new(false);
    assert_eq!(bench.expire(TIMEOUT_MS), [true, false, false]);
    assert_eq!(bench.pull(HANGING, TIMEOUT_MS)[0].1, 2);
}

#[test]
fn a_consumer_that_answers_other_messages_is_not_held() {
    let mut bench = Bench::new(true);
    bench.topic.set_ready("c", id(HANGING), 2);
    bench.publish(10);
    let (other, _) = bench.pull(HANGING, 10)[0];
    bench.topic.finish("c", id(HANGING), other, at(20)).unwrap();
    bench.expire(TIMEOUT_MS);
    assert_eq!(bench.pull(HANGING, TIMEOUT_MS)[0].1, 2);
}

#[test]
fn a_message_that_nobody_has_seen_has_had_no_attempt_and_no_requeue() {
    let mut bench = Bench::new(true);
    bench.publish(1);
    bench.topic.set_ready("c", id(IDLE), 1);
    let (message, _) = bench.pull(IDLE, 1)[0];
    bench.topic.requeue_unseen("c", id(IDLE), message, at(2), &mut Wakes::default()).unwrap();
    assert_eq!(bench.pull(IDLE, 2), [(message, 1)]);
    assert_eq!(bench.topic.stats(at(2), &|_| true).channels[0].requeue_count, 0);
}
