//! A topic behaves the same with and without replication (rule T1), wherever its chapters end, are
//! compacted or are forgotten (rule T2). Each history runs on twins, of which one is replicated. In
//! the end that one fails over to another node, which must have the same messages.
//!
//! `GRAPEVINE_TWIN_HISTORIES` sets the number of histories of each kind in the long run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::ChannelName;
use grapevine_storage::Batch;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::edge_tests::{BY, MINUTE, NOW, Owner, consumer, later, policy_for_all};
use crate::{Now, Overflow, Policies, PullLimits, Rules, Seek, Target, Wakes};
use node::Node;

mod cases;
mod compacted;
mod damage;
mod jobs;
mod late_channels;
mod node;
mod replays;

const SHORT_RUN: u64 = 25;
const LONG_RUN: u64 = 250;

const CHANNELS: [&str; 3] = ["c", "d", "e#ephemeral"];

/// What a history has besides the usual steps.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Kind {
    /// Restarts. Messages come in the same order.
    Restarts,
    /// Restarts and compaction. Consumers take all that is ready, since compaction changes the
    /// order.
    Compaction,
    /// Restarts, a limit, and a time to live.
    Limits,
    /// Retention and replays. Only chapters are replayed, so the plain twin has one long chapter.
    Replays,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish { count: u64, delay_ms: u64 },
    Create(&'static str),
    Delete(&'static str),
    Pull { channel: &'static str, rdy: u64 },
    Finish { channel: &'static str, pick: usize, count: usize },
    Requeue { channel: &'static str, pick: usize, delay_ms: u64 },
    Leave(&'static str),
    Pass { ms: u64 },
    Pause(bool),
    PauseChannel(&'static str, bool),
    EmptyTopic,
    Empty(&'static str),
    Replay { channel: &'static str, ms: u64 },
    Restart,
    EndChapters,
    Forget,
    Round { is_thorough: bool },
    Nothing,
}

fn step(kind: Kind, rng: &mut SmallRng) -> Step {
    let channel = CHANNELS[rng.random_range(0..CHANNELS.len())];
    let delay_ms = if rng.random_bool(0.8) { 0 } else { rng.random_range(1..200_000) };
    let pick = rng.random_range(0..100);
    let rdy = if kind == Kind::Compaction { 100_000 } else { rng.random_range(1..20) };
    match rng.random_range(0..100) {
        0..18 => Step::Publish { count: rng.random_range(1..12), delay_ms },
        18..24 => Step::Create(channel),
        24..26 => Step::Delete(channel),
        26..42 => Step::Pull { channel, rdy },
        42..58 => Step::Finish { channel, pick, count: rng.random_range(1..40) },
        58..64 => Step::Requeue { channel, pick, delay_ms },
        64..66 => Step::Leave(channel),
        66..72 => Step::Pass { ms: rng.random_range(1..40_000) },
        72..77 => Step::Pause(rng.random_bool(0.4)),
        77 => Step::PauseChannel(channel, rng.random_bool(0.3)),
        78 => Step::EmptyTopic,
        79 => Step::Empty(channel),
        80..83 if kind == Kind::Replays => {
            Step::Replay { channel, ms: rng.random_range(0..90_000) }
        }
        80..83 => Step::Restart,
        83..87 => Step::EndChapters,
        87..93 => Step::Forget,
        _ if kind == Kind::Compaction => Step::Round { is_thorough: rng.random_bool(0.5) },
        _ => Step::Forget,
    }
}

fn policies(kind: Kind) -> Arc<Policies> {
    let rules = match kind {
        Kind::Restarts | Kind::Compaction => return Arc::default(),
        Kind::Limits => Rules {
            max_messages: Some(25),
            overflow: Some(Overflow::DropOldest),
            message_ttl: Some(2 * MINUTE),
            ..Rules::default()
        },
        Kind::Replays => Rules { retention: Some(600 * MINUTE), ..Rules::default() },
    };
    policy_for_all(rules)
}

/// A delivery: the message's number and its attempts.
type Got = (u64, u16);

/// A node and its consumers.
struct Twin {
    node: Node,
    now: Now,
    published: u64,
    /// For each channel with a consumer: the ids of its messages in flight, by their numbers.
    pending: BTreeMap<&'static str, BTreeMap<u64, u64>>,
}

impl Twin {
    fn new(node: Node, now: Now) -> Self {
        Self { node, now, published: 0, pending: BTreeMap::new() }
    }

    /// Takes a step. Returns the deliveries.
    fn take(&mut self, step: Step) -> Vec<Got> {
        // Each step has its own moment, so that no two delays end together.
        self.now = later(self.now, Duration::from_micros(1));
        let now = self.now;
        let wakes = &mut Wakes::default();
        let node = &mut self.node;
        match step {
            Step::Publish { count, delay_ms } => self.publish(count, delay_ms),
            Step::Create(channel) => {
                node.lock().create_channel(&ChannelName::new(channel).expect("valid"), now, wakes);
            }
            Step::Delete(channel) => {
                node.lock().delete_channel(channel);
                self.pending.remove(channel);
            }
            Step::Pull { channel, rdy } => return self.pull(channel, rdy),
            Step::Finish { channel, pick, count } => {
                for id in self.pick(channel, pick, count) {
                    self.node.lock().finish(channel, BY, id, now).ok();
                }
            }
            Step::Requeue { channel, pick, delay_ms } => {
                for id in self.pick(channel, pick, 1) {
                    let delay = Duration::from_millis(delay_ms);
                    self.node.lock().requeue(channel, BY, id, delay, now, wakes).ok();
                }
            }
            Step::Leave(channel) => {
                node.lock().unsubscribe(channel, BY, now, wakes);
                self.pending.remove(channel);
            }
            Step::Pass { ms } => {
                self.now = later(now, Duration::from_millis(ms));
                node.lock().expire(self.now, wakes);
                while node.lock().drop_excess(self.now).expect("reads") {}
            }
            Step::Pause(is_paused) => node.lock().set_paused(is_paused, now, wakes),
            Step::PauseChannel(channel, is) => {
                _ = node.lock().set_channel_paused(channel, is, wakes)
            }
            Step::EmptyTopic => node.lock().empty(),
            Step::Empty(channel) => _ = node.lock().empty_channel(channel, wakes),
            Step::Replay { channel, ms } => {
                let mut seek =
                    Seek::new(Target::Time(now.wall - ms.cast_signed() * 1_000_000), true);
                while !node.lock().search(&mut seek, now).expect("reads") {}
                node.lock().seek(channel, &seek, now, wakes);
            }
            Step::Restart => {
                node.restart(now);
                self.pending.clear();
            }
            Step::EndChapters => node.lock().end_chapters(crate::EndReason::FactorChanged),
            Step::Forget => {
                assert!(node.topic.save(now, &Owner));
                node.forget(now);
            }
            Step::Round { is_thorough } => node.round(is_thorough, now),
            Step::Nothing => {}
        }
        Vec::new()
    }

    fn publish(&mut self, count: u64, delay_ms: u64) {
        let mut batch = Batch::new();
        for index in 0..count {
            let delay = Duration::from_millis(delay_ms) + Duration::from_nanos(index);
            let due = if delay_ms == 0 { 0 } else { later(self.now, delay).wall };
            batch.push(&(self.published + index).to_be_bytes(), due);
        }
        self.published += count;
        assert!(self.node.publish(&mut batch, self.now));
    }

    fn pull(&mut self, channel: &'static str, rdy: u64) -> Vec<Got> {
        let mut topic = self.node.lock();
        let mut got = Vec::new();
        if !topic.has_channel(channel) {
            return got;
        }
        let pending = self.pending.entry(channel).or_insert_with(|| {
            consumer(&mut topic, channel, BY, 0);
            BTreeMap::new()
        });
        topic.set_ready(channel, BY, rdy);
        let limits = PullLimits { messages_max: 1_000, bytes_max: 1 << 20 };
        let mut deliver = |message: crate::Delivery<'_>| {
            let number = u64::from_be_bytes(message.body.try_into().expect("eight bytes"));
            pending.insert(number, message.id);
            got.push((number, message.attempts));
        };
        let wakes = &mut Wakes::default();
        while topic
            .pull(channel, BY, limits, self.now, wakes, &mut deliver)
            .expect("reads")
            .has_more
        {}
        got
    }

    /// Takes the ids of some messages in flight.
    fn pick(&mut self, channel: &str, pick: usize, count: usize) -> Vec<u64> {
        let Some(pending) = self.pending.get_mut(channel) else { return Vec::new() };
        let picked = pending.keys().copied().skip(pick % pending.len().clamp(1, 4)).take(count);
        Vec::from_iter(picked).iter().filter_map(|number| pending.remove(number)).collect()
    }

    /// The statistics of `/stats` that do not say where messages are stored.
    fn stats(&self) -> String {
        let stats = self.node.lock().stats(self.now, &|_| true);
        let channels = stats.channels.iter().map(|it| {
            let queues = (it.depth, it.in_flight_count, it.deferred_count);
            let counts = (it.message_count, it.requeue_count, it.timeout_count);
            format!("{} {queues:?} {counts:?} {}", it.name, it.is_paused)
        });
        let topic = (stats.depth, stats.message_count, stats.message_bytes, stats.is_paused);
        format!("{topic:?} {:?}", Vec::from_iter(channels))
    }

    /// Takes all that is left for these channels, under the policies of the history.
    fn drain(&mut self, channels: &[&'static str]) -> Vec<BTreeSet<u64>> {
        for &channel in channels {
            self.take(Step::Create(channel));
            self.take(Step::Leave(channel));
            self.take(Step::PauseChannel(channel, false));
        }
        self.take(Step::Pause(false));
        let mut left = vec![BTreeSet::new(); channels.len()];
        // First at once: unread messages would expire while the deferred ones become due.
        for ms in [0, 1_000_000] {
            self.take(Step::Pass { ms });
            for (channel, left) in channels.iter().zip(&mut left) {
                left.extend(self.pull(channel, 100_000).into_iter().map(|(number, _)| number));
            }
        }
        left
    }
}

/// Runs a history. Returns the first difference.
fn difference(kind: Kind, steps: &[Step]) -> Option<String> {
    let twin = |has_replicas| Twin::new(Node::new(has_replicas, &policies(kind)), NOW);
    let mut plain = twin(kind == Kind::Replays);
    let mut replicated = twin(true);
    for &step in steps {
        let is_for_chapters =
            kind == Kind::Replays && matches!(step, Step::EndChapters | Step::Forget);
        let plain_step = if is_for_chapters { Step::Nothing } else { step };
        let [a, b] = [(&mut plain, plain_step), (&mut replicated, step)].map(|(twin, step)| {
            let mut got = twin.take(step);
            if kind == Kind::Compaction {
                got.sort_unstable();
            }
            (got, twin.stats())
        });
        if a != b {
            return Some(format!("{step:?}\nwithout replicas {a:?}\nwith replicas    {b:?}"));
        }
    }
    let mut channels = CHANNELS[..2].to_vec();
    channels.retain(|name| plain.node.lock().has_channel(name));
    if channels.is_empty() {
        channels.push(CHANNELS[0]);
    }
    if kind == Kind::Limits {
        // A first delivery is not reported to replicas, so the successor's limits would count it as
        // unread. The consumers hand their messages back, as at a clean stop.
        for &channel in &channels {
            plain.take(Step::Leave(channel));
            replicated.take(Step::Leave(channel));
        }
    }
    let is_there = |name: &&str| plain.node.lock().has_channel(name);
    let mut successor = Twin::new(replicated.node.successor(replicated.now), replicated.now);
    // Backlog goes to a channel that was deleted during the pause.
    let has_more = successor.node.lock().channel_names().any(|name| !is_there(&&**name));
    let [a, b, c] = [&mut plain, &mut replicated, &mut successor].map(|twin| twin.drain(&channels));
    let is_same = a == b && (a == c || has_more);
    (!is_same).then(|| {
        format!("left without replicas {a:?}\nwith replicas {b:?}\nat the successor {c:?}")
    })
}

/// Fails with the shortest history that still shows a difference.
fn compare(kind: Kind, histories: u64) {
    for seed in 0..histories {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut steps = Vec::from_iter((0..rng.random_range(20..200)).map(|_| step(kind, rng)));
        let Some(mut found) = difference(kind, &steps) else { continue };
        for index in (0..steps.len()).rev().cycle().take(3 * steps.len()) {
            let shorter = [steps.get(..index), steps.get(index + 1..)];
            let shorter = shorter.map(Option::unwrap_or_default).concat();
            if let Some(text) = difference(kind, &shorter) {
                steps = shorter;
                found = text;
            }
        }
        panic!("{kind:?}, seed {seed}: {steps:?}\n{found}");
    }
}

#[test]
fn replication_changes_nothing_that_clients_see() {
    compare(Kind::Restarts, SHORT_RUN);
}

#[test]
fn compaction_changes_nothing_but_the_order() {
    compare(Kind::Compaction, SHORT_RUN);
}

#[test]
fn limits_drop_the_same_messages() {
    compare(Kind::Limits, SHORT_RUN);
}

#[test]
fn replays_bring_the_same_messages() {
    compare(Kind::Replays, SHORT_RUN);
}

#[test]
#[ignore = "a long run; .ci/run runs it"]
#[expect(clippy::disallowed_methods, reason = "a test may be told how long to run")]
fn long_run_of_each_kind() {
    let histories = std::env::var("GRAPEVINE_TWIN_HISTORIES").ok().and_then(|it| it.parse().ok());
    for kind in [Kind::Restarts, Kind::Compaction, Kind::Limits, Kind::Replays] {
        compare(kind, histories.unwrap_or(LONG_RUN));
    }
}

#[cfg(feature = "mutants")]
#[test]
fn each_planted_bug_is_found() {
    use grapevine_hooks::mutant::{Mutant, Set, plant};

    let tests: [fn(); 6] = [
        cases::all_durable_channels_get_a_chapter_whose_state_is_lost,
        cases::a_deletion_spares_records_that_this_node_never_had,
        cases::two_messages_with_one_id_come_one_after_the_other,
        cases::a_compacted_message_is_finished_only_when_it_has_its_replicas,
        || compare(Kind::Restarts, LONG_RUN),
        || compare(Kind::Compaction, LONG_RUN),
    ];
    let is_missed = |&mutant: &Mutant| {
        tests.iter().all(|test| std::panic::catch_unwind(|| plant(Some(mutant), test)).is_ok())
    };
    assert_eq!(Vec::from_iter(Mutant::on(Set::Parts).filter(is_missed)), []);
}
