use std::sync::Arc;

use grapevine_storage::{Batch, MemoryDisk};

use super::*;
use crate::edge_tests::{
    BY, MINUTE, NOW, channel, consumer, drain, free, later, publish_at, recover, topic_named,
};
use crate::{Fields, HoldReview, IdSource, Pattern, Policies, Policy, PullLimits, Rules};

fn second(number: u64) -> Now {
    later(NOW, Duration::from_secs(number))
}

/// A topic that gets one message each second, whose body is that second.
struct Bench {
    disk: MemoryDisk,
    topic: Topic<MemoryDisk>,
    ids: IdSource,
    seconds: u64,
}

impl Bench {
    fn new() -> Self {
        let disk = MemoryDisk::default();
        let topic = topic_named("t", &disk, 100);
        Self { disk, topic, ids: IdSource::new(1, 0), seconds: 0 }
    }

    /// The same with a channel that finishes each message, while a member is silent.
    fn holding() -> Self {
        let mut bench = Self::new();
        channel(&mut bench.topic, "old");
        bench.set_silence(Some(Duration::ZERO));
        bench
    }

    fn set_silence(&self, silence: Option<Duration>) {
        let review = HoldReview { silence, held_bytes: 0, free_bytes: u64::MAX };
        self.topic.settings.hold.review(second(self.seconds).mono, review);
    }

    fn run_until(&mut self, seconds: u64) {
        while self.seconds < seconds {
            let now = second(self.seconds);
            publish_at(&mut self.topic, &self.ids, &[self.seconds.to_string().as_str()], now);
            if self.topic.has_channel("old") {
                self.take("old");
            }
            let checkpoint = self.topic.checkpoint(now, true);
            free(&mut self.topic, &checkpoint, true);
            self.seconds += 1;
        }
    }

    fn add(&mut self, channels: &[LateChannel]) {
        self.topic.add_late_channels(channels, second(self.seconds), &mut Wakes::default());
    }

    fn restart(&mut self) {
        let checkpoint = self.topic.checkpoint(second(self.seconds), true);
        self.topic = recover(&self.disk, None, &checkpoint);
    }

    /// Finishes all that a channel has, and returns it sorted.
    fn take(&mut self, name: &str) -> Vec<u64> {
        let now = second(self.seconds);
        consumer(&mut self.topic, name, BY, 10);
        self.topic.expire(now, &mut Wakes::default());
        let bodies = drain(&mut self.topic, name, now);
        self.topic.unsubscribe(name, BY, now, &mut Wakes::default());
        let mut numbers = Vec::from_iter(bodies.iter().map(|it| it.parse().unwrap()));
        numbers.sort_unstable();
        numbers
    }
}

fn late(name: &str, since: u64) -> LateChannel {
    LateChannel::new(ChannelName::new(name).unwrap(), second(since).wall)
}

#[test]
fn a_late_channel_gets_the_held_messages_since_its_creation_also_after_a_restart() {
    for restarts in [false, true] {
        let mut bench = Bench::holding();
        bench.run_until(100);
        assert!(bench.topic.held_bytes > 0);
        bench.add(&[late("new", 10)]);
        if restarts {
            bench.restart();
        }
        bench.run_until(110);
        assert_eq!(bench.take("new"), Vec::from_iter(10..110));
    }
}

#[test]
fn the_files_go_when_the_hold_ends() {
    let mut bench = Bench::holding();
    bench.run_until(100);
    bench.set_silence(None);
    bench.run_until(101);
    assert_eq!((bench.topic.held_bytes, bench.topic.logs.own.records.segments().len()), (0, 1));
}

#[test]
fn without_a_hold_it_gets_what_the_last_file_has() {
    let mut bench = Bench::new();
    channel(&mut bench.topic, "old");
    bench.run_until(5);
    bench.add(&[late("new", 2)]);
    assert_eq!(bench.take("new"), [2, 3, 4]);
}

#[test]
fn it_gets_nothing_from_before_the_limit_and_a_prompt_one_nothing_at_all() {
    let mut bench = Bench::holding();
    bench.run_until(10);
    bench.seconds = 9;
    bench.add(&[late("prompt", 9)]);
    bench.seconds = CATCH_UP_MAX.as_secs() + 7;
    bench.add(&[late("ancient", 0)]);
    assert_eq!((bench.take("prompt"), bench.take("ancient")), (vec![], vec![7, 8, 9]));
}

#[test]
fn channels_that_come_together_each_get_the_backlog_but_no_emptied_message() {
    for restarts in [false, true] {
        let mut bench = Bench::new();
        bench.run_until(3);
        bench.topic.empty();
        bench.run_until(6);
        if restarts {
            bench.restart();
        }
        bench.add(&[late("a", 0), late("b", 5)]);
        assert_eq!((bench.take("a"), bench.take("b")), (vec![3, 4, 5], vec![3, 4, 5]));
    }
}

#[test]
fn a_channel_that_was_subscribed_here_too_late_gets_the_gap_and_nothing_twice() {
    for restarts in [false, true] {
        let mut bench = Bench::holding();
        bench.run_until(60);
        channel(&mut bench.topic, "new");
        bench.run_until(70);
        assert_eq!(bench.take("new"), Vec::from_iter(60..70));
        bench.run_until(75);
        if restarts {
            bench.restart();
        }

        for _ in 0..2 {
            bench.add(&[late("new", 10)]);
            bench.restart();
        }
        assert_eq!(bench.take("new"), Vec::from_iter((10..60).chain(70..75)));
    }
}

#[test]
fn a_restart_brings_no_gap_again_that_a_channel_has_finished() {
    let mut bench = Bench::holding();
    bench.run_until(60);
    channel(&mut bench.topic, "new");
    for expected in [Vec::from_iter(10..60), Vec::new()] {
        // Gossip may store the end of the gap later than the topic has filled it.
        bench.add(&[late("new", 10).lacking_before(Some(second(60).wall))]);
        assert_eq!(bench.take("new"), expected);
        bench.restart();
    }
}

#[test]
fn a_channel_that_has_had_the_backlog_or_was_emptied_has_no_gap() {
    let mut bench = Bench::new();
    bench.run_until(5);
    channel(&mut bench.topic, "first");
    channel(&mut bench.topic, "emptied");
    assert_eq!(bench.take("first").len(), 5);
    bench.topic.empty_channel("emptied", &mut Wakes::default());
    bench.add(&[late("first", 0), late("emptied", 0)]);
    assert_eq!((bench.take("first"), bench.take("emptied")), (vec![], vec![]));
}

#[test]
fn a_channel_whose_policy_orders_or_drops_messages_gets_no_gap() {
    for rules in [
        Rules { in_order: Some(true), ..Rules::default() },
        Rules { message_ttl: Some(MINUTE), ..Rules::default() },
    ] {
        let mut bench = Bench::holding();
        bench.run_until(5);
        let policy =
            Policy { topic: Pattern::any(), channel: None, rules, fields: Fields::default() };
        bench.topic.set_policies(&Arc::new(Policies::new(vec![policy])));
        channel(&mut bench.topic, "new");
        bench.add(&[late("new", 0)]);
        assert!(bench.take("new").is_empty(), "{rules:?}");
    }
}

#[test]
fn a_deferred_publish_keeps_its_delay_in_a_late_channel() {
    for is_subscribed in [false, true] {
        let mut bench = Bench::holding();
        let mut batch = Batch::new();
        batch.push(b"999", later(NOW, MINUTE).wall);
        bench.topic.publish(&mut batch, &bench.ids, NOW, &mut Wakes::default()).unwrap();
        bench.run_until(3);
        if is_subscribed {
            channel(&mut bench.topic, "new");
        }
        bench.add(&[late("new", 0)]);
        assert_eq!(bench.take("new"), [0, 1, 2]);
        bench.seconds = 61;
        assert_eq!(bench.take("new"), [999]);
    }
}

#[test]
fn a_restart_repeats_no_deferred_publish_that_a_late_channel_has_finished_ahead_of_its_backlog() {
    let mut bench = Bench::holding();
    bench.run_until(3);
    bench.add(&[late("new", 0)]);
    let mut batch = Batch::new();
    batch.push(b"999", second(4).wall);
    bench.topic.publish(&mut batch, &bench.ids, second(3), &mut Wakes::default()).unwrap();

    bench.seconds = 5;
    consumer(&mut bench.topic, "new", BY, 2);
    bench.topic.expire(second(5), &mut Wakes::default());
    let mut deferred = None;
    let limits = PullLimits { messages_max: 2, bytes_max: 1 << 20 };
    let wakes = &mut Wakes::default();
    let pulled = bench.topic.pull("new", BY, limits, second(5), wakes, &mut |it| {
        deferred = deferred.or((it.body == b"999").then_some(it.id));
    });
    pulled.unwrap();
    bench.topic.finish("new", BY, deferred.unwrap(), second(5)).unwrap();
    bench.restart();
    assert_eq!(bench.take("new"), [0, 1, 2]);
}

#[test]
fn only_a_channel_that_comes_after_the_first_release_lacks_earlier_messages() {
    let mut bench = Bench::new();
    bench.run_until(3);
    bench.add(&[late("first", 1), late("with_first", 1)]);
    bench.add(&[late("later", 2)]);
    channel(&mut bench.topic, "subscribed");
    let names = ["first", "with_first", "later", "subscribed"];
    let times = names.map(|name| bench.topic.lacks_before(name, second(4)));
    assert_eq!(times, [None, None, Some(second(2).wall), Some(second(4).wall + 1)]);
}

#[test]
fn a_restart_during_the_search_for_deferred_publishes_counts_none_of_them_twice() {
    let mut bench = Bench::holding();
    for (body, due) in [(&b"1"[..], second(2).wall), (&[b'0'; 300 << 10], 0), (b"2", 0)] {
        let mut batch = Batch::new();
        batch.push(body, due);
        bench.topic.publish(&mut batch, &bench.ids, NOW, &mut Wakes::default()).unwrap();
    }
    bench.seconds = 1;
    bench.add(&[late("new", 0)]);
    bench.restart();
    let stats = bench.topic.stats(second(1), &|name| &**name == "new");
    assert_eq!(stats.channels[0].unfinished(), 3);
}
