//! Bounds of queues: publishes that are refused, and old messages that are dropped.
//!
//! A queue is a channel, or a topic that keeps messages back. Bounds count and drop only messages
//! that no consumer has had and no channel has deferred. A replay does not count either. It ends
//! early if new messages fill the queue, because the oldest messages go first.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Batch, Disk, Position, Record};

use crate::clock::{ClockSteps, Stamp};
use crate::policy::{Overflow, Policies, Rules};
use crate::topic::order::KeyCheck;
use crate::topic_log::TopicLog;
use crate::{KeyExtractor, Now, PublishError, Topic};

/// Most bytes of messages that one call drops. Bounds the time the topic's lock is held.
const DROPPED_BYTES_MAX: usize = 4 << 20;

/// Messages that policies have dropped, since the start of the process.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Dropped {
    /// Dropped because a queue was full.
    pub overflow: u64,
    /// Dropped because they were too old.
    pub expired: u64,
}

impl Dropped {
    pub(crate) const fn add(&mut self, more: Self) {
        self.overflow += more.overflow;
        self.expired += more.expired;
    }

    const fn is_some(self) -> bool {
        self.overflow > 0 || self.expired > 0
    }
}

/// Messages that policies have kept out of a topic's queues, since the start of the process.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LimitStats {
    /// Messages whose publishers were refused.
    pub rejected: u64,
    /// Messages dropped before a channel had them.
    pub topic: Dropped,
    /// Dropped messages of each channel that has bounds, or has dropped any.
    pub channels: Vec<(ChannelName, Dropped)>,
    /// Number of dead letters of each channel that has `max_attempts`, or has had any.
    pub dead: Vec<(ChannelName, u64)>,
}

/// The first waiting message of a queue. Each publish and pull compares its age, and need not read
/// it again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) seq: u64,
    pub(crate) stamp: Stamp,
}

/// The policies of a topic, and counters of their effects.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    pub(crate) policies: Arc<Policies>,
    pub(crate) rules: Rules,
    pub(crate) extractor: Option<Arc<KeyExtractor>>,
    pub(crate) key_check: KeyCheck,
    /// Messages that were stored without the key, and without the id, that a policy names.
    pub(crate) unmarked: [u64; 2],
    /// Whether any of the topic's queues has bounds.
    pub(crate) is_used: bool,
    rejected: u64,
    /// The size of the last publish, if it was refused.
    refused: Option<Waiting>,
    pub(crate) dropped: Dropped,
    /// Whether the log has a line about refused or dropped messages.
    is_told: bool,
}

impl Limits {
    /// Whether a queue refuses even a small message, or still has no room for the refused publish.
    pub(crate) fn refuses(&self, rules: &Rules, waiting: Waiting) -> bool {
        let next = self.refused.unwrap_or(Waiting { messages: 1, bytes: 1 });
        rules.rejects() && waiting.messages > 0 && waiting.and(next).exceeds(rules)
    }
}

impl<D: Disk> Topic<D> {
    /// Sets the policies of the topic and its channels.
    pub fn set_policies(&mut self, policies: &Arc<Policies>) {
        self.limits.policies = Arc::clone(policies);
        self.apply_policies();
    }

    /// Gives every queue its rules.
    pub(crate) fn apply_policies(&mut self) {
        let policies = &self.limits.policies;
        let rules = policies.rules(&self.name, None);
        let is_held_up = !self.awaited.is_empty();
        let mut is_used = rules.has_limits();
        let extractor = policies.key_extractor(&self.name);
        let has_new_key =
            self.limits.key_check.change(self.limits.extractor.as_ref(), extractor.as_ref());
        for (name, channel) in &mut self.channels {
            let was_ordered = channel.is_ordered();
            channel.set_rules(policies.rules(&self.name, Some(name)), &self.settings, is_held_up);
            if channel.is_ordered() && (has_new_key || !was_ordered) {
                channel.check_pending_keys(&self.limits.key_check);
            }
            is_used |= channel.rules().has_limits();
            self.freed.extend((was_ordered || channel.is_ordered()).then(|| name.clone()));
        }
        let old_id = self.limits.extractor.as_ref().map(|it| &it.fields.id);
        let new_id = extractor.as_ref().map(|it| &it.fields.id);
        if old_id.zip(new_id).is_some_and(|(old, new)| old != new) {
            // The ids of earlier builds have no domain, and order 7 is no repeat of event 7.
            self.forget_ids();
        }
        // An equal marker stays the same one, so that `KeyCheck` sees all publishers that have it.
        if self.limits.extractor.as_deref() != extractor.as_ref() {
            self.limits.extractor = extractor.map(Arc::new);
        }
        self.limits.rules = rules;
        self.limits.is_used = is_used;
        self.set_once(rules.once);
    }

    /// The rules of a new channel.
    pub(crate) fn rules_for(&mut self, channel: &ChannelName) -> Rules {
        let rules = self.limits.policies.rules(&self.name, Some(channel));
        self.limits.is_used |= rules.has_limits();
        rules
    }

    /// What marks the topic's messages, if a policy does.
    pub fn key_extractor(&self) -> Option<Arc<KeyExtractor>> {
        self.limits.extractor.clone()
    }

    /// Whether any of the topic's queues has bounds.
    pub const fn has_limits(&self) -> bool {
        self.limits.is_used
    }

    /// Whether messages or files of the topic may become too old.
    pub const fn ages(&self) -> bool {
        self.limits.is_used || self.limits.rules.retention.is_some() || self.once.is_some()
    }

    /// Checks that `batch` fits into every queue that refuses publishes when full. A divisible
    /// batch is cut to the messages that fit.
    ///
    /// # Errors
    ///
    /// [`PublishError::Full`]
    pub(crate) fn check_limits(&mut self, batch: &mut Batch) -> Result<(), PublishError> {
        mutant!(AcceptsWhenFull, return Ok(()));
        let size = Waiting::of(batch.len(), batch.bytes());
        let full = self.full_with(size).filter(|_| !batch.is_exempt());
        self.limits.refused = full.as_ref().map(|_| size);
        let Some(full) = full else { return Ok(()) };
        let beginnings = batch.beginnings().map(|(messages, bytes)| Waiting::of(messages, bytes));
        let fitting = beginnings.take_while(|&size| self.full_with(size).is_none()).count();
        self.limits.rejected += (batch.len() - fitting) as u64;
        if fitting == 0 {
            return Err(PublishError::Full(full));
        }
        batch.truncate(fitting);
        Ok(())
    }

    /// Names a queue that has no room for so many more messages and bytes.
    fn full_with(&self, new: Waiting) -> Option<String> {
        let is_full =
            |rules: &Rules, waiting: Waiting| rules.rejects() && waiting.and(new).exceeds(rules);
        match self.is_held_back() {
            true => {
                let waiting = self.backlog();
                is_full(&self.limits.rules, waiting).then(|| format!("topic {}", self.name))
            }
            false => self.channels.iter().find_map(|(name, channel)| {
                let waiting = channel.limited();
                is_full(channel.rules(), waiting).then(|| format!("channel {name}"))
            }),
        }
    }

    /// The messages that the topic keeps back.
    pub(crate) fn backlog(&self) -> Waiting {
        self.logs.iter().map(|(_, log)| log.waiting()).fold(Waiting::default(), Waiting::and)
    }

    /// Counts messages that were refused because of the node's own bound.
    pub const fn count_rejected(&mut self, messages: u64) {
        self.limits.rejected += messages;
    }

    /// Drops messages that are too old or too many. Returns whether there are more to drop.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn drop_excess(&mut self, now: Now) -> io::Result<bool> {
        let mut bytes_left = DROPPED_BYTES_MAX;
        if !self.limits.is_used || self.is_exiting {
            return Ok(false);
        }
        if self.is_held_back() {
            self.drop_unreleased(now, &mut bytes_left)?;
        }
        for channel in self.channels.values_mut().filter(|channel| channel.rules().has_limits()) {
            mutant!(DeliversExpired, break);
            channel.drop_excess(
                &mut self.logs,
                now,
                &self.settings.clock_steps,
                &mut bytes_left,
            )?;
            self.next_due = self.next_due.min(channel.next_due());
        }
        Ok(bytes_left == 0)
    }

    /// Drops messages that are too old or too many from those that the topic keeps back.
    fn drop_unreleased(&mut self, now: Now, bytes_left: &mut usize) -> io::Result<()> {
        let mut newer = self.backlog();
        for id in self.logs.with_backlog() {
            let Some(log) = self.logs.get_mut(id) else { continue };
            let from = log.high_watermark;
            let end = log.records.end();
            let waiting = log.waiting();
            newer = newer.without(waiting);
            let rules = self.limits.rules;
            let mut cut = Cut::new(rules, waiting, newer, end, now, &self.settings.clock_steps);
            if !cut.is_too_long(from) && !cut.may_expire(from, log.oldest) {
                continue;
            }
            let mut to = from;
            log.records.read_gapless(from, end.seq, &mut |record: Record<'_>| {
                cut.pass_lost(to, record.position);
                if *bytes_left == 0 || !cut.takes(&record) {
                    log.oldest = Some(Head { seq: to.seq, stamp: Stamp::of(&record) });
                    return ControlFlow::Break(());
                }
                *bytes_left = bytes_left.saturating_sub(record.body.len() + 1);
                to = record.next;
                ControlFlow::Continue(())
            })?;
            self.limits.dropped.add(cut.dropped);
            self.drop_backlog(id, to);
        }
        Ok(())
    }

    /// Counters of the messages that policies have refused, dropped or made dead letters.
    pub fn limit_stats(&self) -> LimitStats {
        let channels = self
            .channels
            .iter()
            .filter(|(_, it)| it.rules().has_limits() || it.counters().dropped.is_some());
        let dead = self
            .channels
            .iter()
            .filter(|(_, it)| it.rules().max_attempts.is_some() || it.counters().dead > 0);
        LimitStats {
            rejected: self.limits.rejected,
            topic: self.limits.dropped,
            channels: channels
                .map(|(name, channel)| (name.clone(), channel.counters().dropped))
                .collect(),
            dead: dead.map(|(name, channel)| (name.clone(), channel.counters().dead)).collect(),
        }
    }

    /// Returns `true` once, after the first message was refused or dropped.
    pub fn takes_first_loss(&mut self) -> bool {
        let has_lost = self.has_lost();
        has_lost && !std::mem::replace(&mut self.limits.is_told, has_lost)
    }

    fn has_lost(&self) -> bool {
        self.limits.rejected > 0
            || self.limits.dropped.is_some()
            || self.channels.values().any(|channel| channel.counters().dropped.is_some())
    }
}

impl<D: Disk> TopicLog<D> {
    fn waiting(&self) -> Waiting {
        match self.backlog() {
            0 => Waiting::default(),
            messages => Waiting::between(self.high_watermark, self.records.end(), messages),
        }
    }
}

/// Messages that wait in a queue, and their bytes in the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Waiting {
    messages: u64,
    bytes: u64,
}

impl Waiting {
    pub(crate) const fn between(from: Position, to: Position, messages: u64) -> Self {
        Self { messages, bytes: to.offset.saturating_sub(from.offset) }
    }

    pub(crate) const fn of(messages: usize, bytes: usize) -> Self {
        Self { messages: messages as u64, bytes: bytes as u64 }
    }

    pub(crate) const fn one(bytes: u64) -> Self {
        Self { messages: 1, bytes }
    }

    pub(crate) const fn and(self, more: Self) -> Self {
        Self { messages: self.messages + more.messages, bytes: self.bytes + more.bytes }
    }

    pub(crate) const fn without(self, less: Self) -> Self {
        Self { messages: self.messages - less.messages, bytes: self.bytes - less.bytes }
    }

    fn exceeds(self, rules: &Rules) -> bool {
        rules.max_messages.is_some_and(|max| self.messages > max)
            || rules.max_bytes.is_some_and(|max| self.bytes > max)
    }
}

/// Decides which messages at the head of a queue are dropped.
pub(crate) struct Cut<'a> {
    /// Number of messages beyond the queue's maximum.
    excess: u64,
    /// Offset below which messages are beyond the maximum of bytes.
    below: u64,
    /// Messages published before this time are too old.
    expired_before: i64,
    pub(crate) now: Now,
    steps: &'a ClockSteps,
    pub(crate) dropped: Dropped,
}

impl<'a> Cut<'a> {
    /// `waiting`: the messages in one part, which ends at `end`. `newer`: those in newer parts.
    pub(crate) fn new(
        rules: Rules,
        waiting: Waiting,
        newer: Waiting,
        end: Position,
        now: Now,
        steps: &'a ClockSteps,
    ) -> Self {
        let drops = rules.overflow == Some(Overflow::DropOldest);
        let (messages_max, bytes_max) =
            if drops { (rules.max_messages, rules.max_bytes) } else { (None, None) };
        let ttl = rules.message_ttl.map(|ttl| i64::try_from(ttl.as_nanos()).unwrap_or(i64::MAX));
        Self {
            excess: messages_max.map_or(0, |max| waiting.and(newer).messages.saturating_sub(max)),
            below: bytes_max.map_or(0, |max| (end.offset + newer.bytes).saturating_sub(max)),
            expired_before: ttl.map_or(i64::MIN, |ttl| now.wall.saturating_sub(ttl)),
            now,
            steps,
            dropped: Dropped::default(),
        }
    }

    /// A cut that only knows which messages are too old.
    pub(crate) fn by_age(rules: Rules, now: Now, steps: &'a ClockSteps) -> Self {
        Self::new(
            Rules { overflow: None, ..rules },
            Waiting::default(),
            Waiting::default(),
            Position::default(),
            now,
            steps,
        )
    }

    /// Whether a queue that begins at `next` has more messages or bytes than its maximum.
    pub(crate) const fn is_too_long(&self, next: Position) -> bool {
        self.excess > 0 || next.offset < self.below
    }

    /// Whether messages of a queue that begins at `next` may be too old. Reads no message.
    pub(crate) fn may_expire(&self, next: Position, oldest: Option<Head>) -> bool {
        let is_young = |head: Head| head.seq == next.seq && !self.is_expired(head.stamp);
        self.expired_before > i64::MIN && !oldest.is_some_and(is_young)
    }

    pub(crate) fn is_expired(&self, stamp: Stamp) -> bool {
        self.expired_before > i64::MIN
            && self.steps.published(stamp, self.now) < self.expired_before
    }

    pub(crate) fn is_due(&self, record: &Record<'_>) -> bool {
        mutant!(DropsAllWhenFull, return true);
        self.excess > 0 || record.position.offset < self.below || self.is_expired(Stamp::of(record))
    }

    pub(crate) fn count(&mut self, record: &Record<'_>) {
        match self.is_expired(Stamp::of(record)) {
            true => self.dropped.expired += 1,
            false => self.dropped.overflow += 1,
        }
        self.excess = self.excess.saturating_sub(1);
    }

    /// Takes missing records off `excess`. The queue has counted them, but a crash has taken them
    /// from the log.
    pub(crate) fn pass_lost(&mut self, from: Position, to: Position) {
        self.excess = self.excess.saturating_sub(to.seq.saturating_sub(from.seq));
    }

    /// Returns whether `record` must be dropped, and counts it if so.
    fn takes(&mut self, record: &Record<'_>) -> bool {
        let is_due = self.is_due(record);
        if is_due {
            self.count(record);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_storage::MemoryDisk;

    use super::*;
    use crate::Seek;
    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, drain, later, publish, publish_at, seek, topic_named,
    };
    use crate::{Delivery, IdSource, Pattern, Policy, PullLimits, Wakes};

    /// A topic with the channel `c`, all of whose queues have `rules`.
    fn topic_with(rules: Rules) -> Topic<MemoryDisk> {
        let mut topic = topic_named("t", &MemoryDisk::default(), 100);
        let policy = Policy {
            topic: Pattern::new("t").expect("valid"),
            channel: None,
            rules,
            fields: Default::default(),
        };
        topic.set_policies(&Arc::new(Policies::new(vec![policy])));
        channel(&mut topic, "c");
        topic
    }

    fn numbers(range: std::ops::Range<u64>) -> Vec<String> {
        range.map(|i| i.to_string()).collect()
    }

    fn publish_numbers(topic: &mut Topic<MemoryDisk>, ids: &IdSource, range: std::ops::Range<u64>) {
        for body in numbers(range) {
            publish(topic, ids, &[&body], 0);
        }
    }

    #[test]
    fn a_full_queue_refuses_until_a_consumer_takes_something() {
        let mut topic = topic_with(Rules { max_messages: Some(10), ..Rules::default() });
        let ids = IdSource::new(1, 0);
        publish_numbers(&mut topic, &ids, 0..10);
        let mut batch = Batch::new();
        batch.push(b"too many", 0);
        let refused = topic.publish(&mut batch, &ids, NOW, &mut Wakes::default()).unwrap_err();
        assert_eq!(refused.to_string(), "channel c is full");
        assert_eq!(topic.limit_stats().rejected, 1);
        consumer(&mut topic, "c", BY, 1);
        assert_eq!(drain(&mut topic, "c", NOW), numbers(0..10), "nothing was dropped");
        publish_numbers(&mut topic, &ids, 10..20);
        assert!(topic.takes_first_loss() && !topic.takes_first_loss(), "told once");
    }

    #[test]
    fn the_oldest_go_and_none_that_a_consumer_has_or_that_is_deferred() {
        for rules in [
            Rules { max_messages: Some(10), ..Rules::default() },
            Rules { max_bytes: Some(10 * 42), ..Rules::default() },
        ] {
            let rules = Rules { overflow: Some(Overflow::DropOldest), ..rules };
            let mut topic = topic_with(rules);
            let ids = IdSource::new(1, 0);
            consumer(&mut topic, "c", BY, 3);
            publish_numbers(&mut topic, &ids, 10..14);
            publish(&mut topic, &ids, &["99"], later(NOW, MINUTE).wall);
            let mut pending = Vec::new();
            let limits = PullLimits { messages_max: 3, bytes_max: 1_000 };
            let mut deliver = |message: Delivery<'_>| pending.push(message.id);
            topic.pull("c", BY, limits, NOW, &mut Wakes::default(), &mut deliver).expect("reads");
            publish_numbers(&mut topic, &ids, 20..50);
            for &id in &pending {
                topic
                    .requeue("c", BY, id, Duration::ZERO, NOW, &mut Wakes::default())
                    .expect("in flight");
            }
            let mut got = drain(&mut topic, "c", NOW);
            got.sort();
            assert_eq!(got, [numbers(10..13), numbers(40..50)].concat());
            let dropped = Dropped { overflow: 21, expired: 0 };
            assert_eq!(topic.limit_stats().channels[0].1, dropped);
            assert_eq!(drain(&mut topic, "c", later(NOW, 2 * MINUTE)), ["99"]);
        }
    }

    #[test]
    fn a_replay_fills_no_queue_and_ends_when_new_messages_fill_it() {
        for (overflow, max) in [(Overflow::Reject, 5), (Overflow::DropOldest, 5)] {
            let rules = Rules {
                max_messages: Some(max),
                overflow: Some(overflow),
                message_ttl: Some(10 * MINUTE),
                ..Rules::default()
            };
            let mut topic = topic_with(rules);
            let ids = IdSource::new(1, 0);
            topic.keep_finished();
            consumer(&mut topic, "c", BY, 5);
            for number in 0..20 {
                publish_numbers(&mut topic, &ids, number..number + 1);
                assert_eq!(drain(&mut topic, "c", NOW).len(), 1);
            }
            let replay = |topic: &mut Topic<MemoryDisk>| {
                let target = crate::Target::Oldest;
                seek(topic, Seek::new(target, true), NOW);
            };
            replay(&mut topic);
            publish_numbers(&mut topic, &ids, 20..25);
            assert_eq!(drain(&mut topic, "c", later(NOW, 20 * MINUTE)), numbers(0..20), "all old");

            replay(&mut topic);
            publish_numbers(&mut topic, &ids, 25..30);
            if overflow == Overflow::DropOldest {
                publish_numbers(&mut topic, &ids, 30..31);
                assert_eq!(drain(&mut topic, "c", NOW), numbers(26..31));
            }
        }
    }

    #[test]
    fn messages_that_nobody_takes_in_time_are_dropped() {
        let ttl = Some(10 * MINUTE);
        let mut topic = topic_with(Rules { message_ttl: ttl, ..Rules::default() });
        let ids = IdSource::new(1, 0);
        for (minute, body) in [(0, "old"), (1, "older than that"), (9, "young")] {
            publish_at(&mut topic, &ids, &[body], later(NOW, minute * MINUTE));
        }
        consumer(&mut topic, "c", BY, 5);
        assert_eq!(drain(&mut topic, "c", later(NOW, 12 * MINUTE)), ["young"]);
        assert_eq!(topic.limit_stats().channels[0].1, Dropped { overflow: 0, expired: 2 });
    }

    #[test]
    fn a_deferred_message_does_not_keep_those_after_it_from_expiring() {
        let rules = Rules { message_ttl: Some(10 * MINUTE), ..Rules::default() };
        let mut topic = topic_with(rules);
        let ids = IdSource::new(1, 0);
        publish(&mut topic, &ids, &["deferred"], later(NOW, MINUTE).wall);
        publish(&mut topic, &ids, &["old"], 0);
        consumer(&mut topic, "c", BY, 5);
        assert_eq!(drain(&mut topic, "c", later(NOW, 12 * MINUTE)), ["deferred"]);
    }

    #[test]
    fn a_topic_without_a_channel_keeps_the_newest() {
        let rules = Rules {
            max_messages: Some(5),
            overflow: Some(Overflow::DropOldest),
            ..Rules::default()
        };
        let mut topic = topic_with(rules);
        let ids = IdSource::new(1, 0);
        topic.delete_channel("c");
        publish_numbers(&mut topic, &ids, 0..20);
        channel(&mut topic, "late");
        consumer(&mut topic, "late", BY, 5);
        assert_eq!(drain(&mut topic, "late", NOW), numbers(15..20));
        assert_eq!(topic.limit_stats().topic, Dropped { overflow: 15, expired: 0 });
    }
}
