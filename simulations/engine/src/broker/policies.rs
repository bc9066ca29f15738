//! Policies of the simulated brokers, and the rules Q1 to Q4.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{
    Backoff, DeadLetter, Fields, MessageState, Now, Overflow, Pattern, PeekLimits, Pointer,
    Policies, Policy, Rules, Scope, Topic, Wakes,
};
use grapevine_storage::{Log, LogOptions, MemoryDisk, Mode};

use super::names;
use super::observer::Place;
use super::process::Process;
use super::shared_log::{SimulatedDisk, copy_of_topic};
use super::store::Store;
use crate::plan::{BrokerPlan, HomePolicy, QueuePolicy};

/// The rules of all queues of the random load.
pub(crate) fn of_plan(plan: &BrokerPlan) -> Rules {
    let rules = plan.homes.map_or_else(|| rules(plan.policy), of_homes);
    let jobs = plan.jobs;
    let throttles = jobs.max_rate > 0 || jobs.max_in_flight > 0;
    Rules {
        // Limits would give the topics homes, which only a scenario with `homes` runs and checks.
        scope: (throttles && plan.homes.is_none()).then_some(Scope::Node),
        retention: plan
            .has_weeks()
            .then(|| plan.week * super::year::RETENTION_WEEKS)
            .or(rules.retention),
        max_attempts: if jobs.poison > 0.0 { Some(3) } else { rules.max_attempts },
        backoff: Backoff::new(&[jobs.backoff, 2 * jobs.backoff])
            .filter(|_| !jobs.backoff.is_zero()),
        max_rate: format!("{}/s", jobs.max_rate).parse().ok(),
        max_in_flight: u32::try_from(jobs.max_in_flight).ok().filter(|max| *max > 0),
        ..rules
    }
}

/// The rules of all queues under `policy`. Limits are low and times short, so that
/// short runs reach them.
fn rules(policy: QueuePolicy) -> Rules {
    let none = Rules::default();
    match policy {
        QueuePolicy::Reject => Rules { max_messages: Some(4), ..none },
        QueuePolicy::DropOldest => {
            Rules { max_messages: Some(4), overflow: Some(Overflow::DropOldest), ..none }
        }
        QueuePolicy::MessageTtl => Rules { message_ttl: Some(Duration::from_millis(800)), ..none },
        QueuePolicy::Retention => Rules { retention: Some(Duration::from_secs(10)), ..none },
        QueuePolicy::MaxAttempts => Rules { max_attempts: Some(3), ..none },
        QueuePolicy::Order => Rules {
            in_order: Some(true),
            once: Some(super::order::WINDOW),
            max_attempts: Some(3),
            ..none
        },
        QueuePolicy::None => none,
    }
}

/// The rules of topics with a home. No id expires within a run.
fn of_homes(policy: HomePolicy) -> Rules {
    Rules {
        in_order: (policy != HomePolicy::Once).then_some(true),
        once: (policy != HomePolicy::InOrder).then_some(Duration::from_secs(24 * 3600)),
        ..Rules::default()
    }
}

/// One policy for all queues.
pub(crate) fn policies(rules: Rules, has_json_bodies: bool) -> Arc<Policies> {
    if rules == Rules::default() {
        return Arc::default();
    }
    let any = || Pattern::new("*").expect("a star is a pattern");
    Arc::new(Policies::new(vec![Policy {
        topic: any(),
        channel: None,
        rules,
        fields: match has_json_bodies {
            true => Fields { key: Pointer::new("/key"), id: Pointer::new("/id") },
            false => Fields::default(),
        },
    }]))
}

/// Messages that policies have dropped from one queue since the last check.
#[derive(Debug)]
pub(crate) struct Dropped {
    /// The channel; `None` for a topic without channels.
    pub(crate) channel: Option<u32>,
    /// Number of messages that the broker has counted as dropped.
    pub(crate) count: u64,
    /// Numbers of all messages that are still in the queue.
    pub(crate) left: BTreeSet<u64>,
}

/// Dropped messages that a process has counted, by topic and channel.
pub(crate) type Counted = BTreeMap<(u32, Option<u32>), u64>;

impl Process {
    /// Queues of a topic from which policies have dropped messages since the last call.
    pub(crate) fn dropped(&mut self, topic: u32, now: Now) -> io::Result<Vec<Dropped>> {
        let counts = self.count_dropped(topic);
        let Some(hosted) = self.topics.get(&topic) else { return Ok(Vec::new()) };
        let with_left = |(channel, count)| {
            Ok(Dropped { channel, count, left: left(&mut hosted.stored.lock(), channel, now)? })
        };
        counts.into_iter().map(with_left).collect()
    }

    /// The same queues by channel, with only the number of those messages.
    pub(crate) fn count_dropped(&mut self, topic: u32) -> Vec<(Option<u32>, u64)> {
        let Some(hosted) = self.topics.get(&topic) else { return Vec::new() };
        let core = hosted.stored.lock();
        let mut all = Vec::new();
        // A topic without limits is asked too, because an earlier policy may have dropped messages.
        let stats = core.limit_stats();
        let channels = stats.channels.iter().map(|(name, dropped)| {
            (names::channel_number(name), dropped.overflow + dropped.expired)
        });
        let of_topic = stats.topic.overflow + stats.topic.expired;
        for (channel, counted) in channels.chain([(None, of_topic)]) {
            let before = self.dropped.insert((topic, channel), counted).unwrap_or(0);
            if counted > before {
                all.push((channel, counted - before));
            }
        }
        all
    }

    /// The numbers of the readable messages in each of its queues.
    pub(crate) fn unfinished(&self, now: Now) -> Vec<(Place, BTreeSet<u64>)> {
        let mut all = Vec::new();
        for (&topic, hosted) in &self.topics {
            for channel in self.channels(topic).into_iter().map(Some).chain([None]) {
                let numbers = left(&mut hosted.stored.lock(), channel, now).unwrap_or_default();
                all.push((channel.map_or(Place::Topic, Place::Channel), numbers));
            }
        }
        all
    }

    /// The same for one channel.
    pub(crate) fn unfinished_in(
        &self,
        topic: u32,
        channel: u32,
        now: Now,
    ) -> io::Result<BTreeSet<u64>> {
        let topic = self.topic(topic).ok_or(io::ErrorKind::NotFound)?;
        left(&mut topic.lock(), Some(channel), now)
    }

    /// Drops messages that are too old or too many.
    pub(crate) fn drop_excess(&mut self, topic: u32, now: Now) {
        if let Some(hosted) = self.topics.get(&topic) {
            // The next pull meets the same error and reports it.
            let _ = hosted.stored.lock().drop_excess(now);
        }
    }

    /// Finishes the dead letters that the last call found. Returns these, and those that the next
    /// call will finish. A crash may come between two calls.
    pub(crate) fn finish_dead_letters(
        &mut self,
        topic: u32,
    ) -> io::Result<(Vec<DeadLetter>, Vec<DeadLetter>)> {
        let Some(hosted) = self.topics.get(&topic) else { return Ok(Default::default()) };
        let stored = self.dead_letters.remove(&topic).unwrap_or_default();
        if !stored.is_empty() {
            hosted.stored.touch();
        }
        let mut core = hosted.stored.lock();
        for letter in stored.iter() {
            core.finish_dead_letter(&letter.channel, letter.message.id);
        }
        let next = core.dead_letters()?;
        let mut wakes = Wakes::default();
        core.wake_for_free_keys(&mut wakes);
        wakes.wake();
        self.dead_letters.insert(topic, next.clone());
        Ok((stored, next))
    }

    /// Ends and returns the messages of a channel that wait to become dead letters.
    pub(crate) fn end_set_aside(&self, topic: u32, channel: u32) -> io::Result<Vec<u64>> {
        let Some(hosted) = self.topics.get(&topic) else { return Ok(Vec::new()) };
        let letters = hosted.stored.lock().dead_letters()?;
        let name = names::channel(channel);
        let of_channel = letters.iter().filter(|letter| letter.channel == name);
        for letter in of_channel.clone() {
            hosted.stored.lock().finish_dead_letter(&name, letter.message.id);
        }
        Ok(of_channel.filter_map(|letter| number(&letter.message.body)).collect())
    }
}

/// The numbers of all messages that a queue has.
fn left(
    core: &mut Topic<SimulatedDisk>,
    channel: Option<u32>,
    now: Now,
) -> io::Result<BTreeSet<u64>> {
    let mut left = BTreeSet::new();
    let limits = PeekLimits { messages_max: usize::MAX, body_bytes_max: NUMBER_BYTES_MAX };
    if let Some(channel) = channel.map(names::channel) {
        for state in [MessageState::Waiting, MessageState::InFlight, MessageState::Deferred] {
            let seen = core.peek(&channel, state, limits, now)?.unwrap_or_default();
            left.extend(seen.iter().filter_map(|seen| number(&seen.body)));
        }
        return Ok(left);
    }
    let mut from = None;
    loop {
        let (letters, end) = core.read_backlog(from, usize::MAX)?;
        if letters.is_empty() {
            return Ok(left);
        }
        left.extend(letters.iter().filter_map(|letter| number(&letter.body)));
        from = Some(end);
    }
}

/// The number of a message, from its body.
pub(crate) fn number(body: &[u8]) -> Option<u64> {
    match body.strip_prefix(JSON_BEGINS.as_bytes()) {
        Some(json) => str::from_utf8(json.split(|byte| *byte == b',').next()?).ok()?.parse().ok(),
        None => body.first_chunk().map(|number| u64::from_le_bytes(*number)),
    }
}

/// The numbers of the messages with JSON bodies among the bytes of some records.
pub(crate) fn numbers_in(records: &[u8]) -> impl Iterator<Item = u64> {
    let braces = (0..records.len()).filter(|at| records[*at] == b'{');
    let bodies = braces.map(|at| &records[at..]);
    bodies.filter(|body| body.starts_with(JSON_BEGINS.as_bytes())).filter_map(number)
}

/// A body has its number within so many bytes.
const NUMBER_BYTES_MAX: usize = 32;

const JSON_BEGINS: &str = r#"{"number":"#;

/// The body of a message whose key and id the broker must find itself.
pub(crate) fn json_body(number: u64, key: u32, id: u64, bytes: usize) -> Vec<u8> {
    let fields = format!(r#"{JSON_BEGINS}{number},"key":{key},"id":{id}"#);
    format!("{fields:<width$}}}", width = bytes.saturating_sub(1)).into_bytes()
}

/// Opens a log for the rules, which only read it.
pub(crate) fn open_to_read(disk: MemoryDisk) -> io::Result<Log<MemoryDisk>> {
    let mode = Mode::WriteThrough;
    let cache = Arc::default();
    Ok(Log::open(disk, LogOptions { mode, segment_bytes_max: u64::MAX, cache })?.0)
}

/// The numbers of all messages in a topic's own log, finished ones too.
pub(crate) fn on_disk(store: &Store, topic: u32) -> io::Result<BTreeSet<u64>> {
    copy_of_topic(store, topic).map_or(Ok(BTreeSet::new()), |dir| in_log(dir.main))
}

/// The same for its compacted log.
pub(crate) fn compacted(store: &Store, topic: u32) -> io::Result<BTreeSet<u64>> {
    copy_of_topic(store, topic).map_or(Ok(BTreeSet::new()), |dir| in_log(dir.compacted))
}

/// Opening a log repairs it, so `copy` must not be the node's own disk.
fn in_log(copy: MemoryDisk) -> io::Result<BTreeSet<u64>> {
    let mut all = BTreeSet::new();
    let mut log = open_to_read(copy)?;
    let mut from = log.start();
    loop {
        let next = log.read(from, u64::MAX, &mut |record| {
            all.extend(number(record.body));
            std::ops::ControlFlow::Continue(())
        })?;
        if next == from {
            return Ok(all);
        }
        from = next;
    }
}

/// The numbers of the messages in the file of a topic that begins with the message id `first`.
pub(crate) fn in_file_from(store: &Store, topic: u32, first: u64) -> Vec<u64> {
    let chapters = store.chapters().into_iter().filter(|it| it.topic == names::topic(topic));
    let dirs = chapters.filter_map(|chapter| store.chapter_dir(&chapter)).chain(store.dir(topic));
    let mut numbers = Vec::new();
    for mut log in dirs.filter_map(|dir| open_to_read(dir.main.snapshot()).ok()) {
        for file in log.segments() {
            drop(log.read(file.first, file.end.seq, &mut |record| {
                if record.position == file.first && record.id != first {
                    return std::ops::ControlFlow::Break(());
                }
                numbers.extend(number(record.body));
                std::ops::ControlFlow::Continue(())
            }));
        }
    }
    numbers
}
