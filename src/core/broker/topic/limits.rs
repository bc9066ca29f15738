//! The limits of queues, which refuse publishes or drop old messages.
//!
//! A queue is a channel or the backlog of a topic. Its size counts only the messages that no
//! consumer has had and no channel has deferred. Replayed messages do not count either, and no
//! limit drops them.
//! `gathered` has the exception for a backlog that a home has received.
//!
//! While its node is out of touch, a topic with chapters drops nothing for its age or size. Only a
//! publish still replaces the oldest message of a full queue.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Batch, Disk, LogId, Record};

use super::gathered::{has_gathered, size_in_channel};
use crate::id_index::IdIndex;
use crate::limits::{Cut, Dropped, Head, Waiting};
use crate::policy::Policies;
use crate::{KeyExtractor, Now, PublishError, Topic};

/// The most message bytes that one call drops. This limits how long the topic's lock is held.
const DROPPED_BYTES_MAX: usize = 4 << 20;

/// Messages that policies have kept out of a topic's queues, since the start of the process.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LimitStats {
    /// Messages whose publishers were refused.
    pub rejected: u64,
    /// Messages dropped before a channel had them.
    pub topic: Dropped,
    /// Dropped messages of each channel that has limits, or has dropped any.
    pub channels: Vec<(ChannelName, Dropped)>,
    /// Number of dead letters of each channel that has `max_attempts`, or has had any.
    pub dead: Vec<(ChannelName, u64)>,
    /// How long messages have waited for `max_rate` or `max_in_flight`, in each channel with these.
    pub throttled: Vec<(ChannelName, Duration)>,
}

impl<D: Disk> Topic<D> {
    /// Sets the policies of the topic and its channels.
    pub fn set_policies(&mut self, policies: &Arc<Policies>) {
        self.note_lower_limits(policies);
        self.limits.set_policies(policies);
        self.apply_policies();
    }

    /// Gives every queue its rules.
    pub(crate) fn apply_policies(&mut self) {
        self.limits.apply_to_topic(&self.name);
        let change = self.keys.change(self.limits.policies().key_extractor(&self.name));
        let must_wait = self.chapters.is_any_awaited();
        for (name, channel) in &mut self.channels {
            let was_ordered = channel.is_ordered();
            let has_waited_for_answers = channel.waits_for_answers();
            let rules = self.limits.apply_to_channel(&self.name, name);
            channel.set_rules(rules, &self.settings, must_wait || self.replays.is_waiting(name));
            if channel.is_ordered() && (change.has_new_key || !was_ordered) {
                channel.check_pending_keys(self.keys.check());
            }
            if has_waited_for_answers
                || channel.waits_for_answers()
                || channel.has_outdated_canaries()
            {
                self.freed.push(name.clone());
            }
        }
        if change.has_new_id {
            // The ids of earlier builds have no domain, so under the new pointer order 7 would be
            // mistaken for a repeat of event 7.
            self.forget_ids();
        }
        if change.has_new_id || self.limits.rules().once.is_some() && !self.has_once() {
            // Older records have no ids, but their bodies may.
            for (_, log) in self.logs.iter_mut() {
                log.index = IdIndex::default();
            }
        }
        self.set_once(self.limits.rules().once);
    }

    /// The extractor of ordering keys and dedup ids, if a policy asks for them.
    pub fn key_extractor(&self) -> Option<Arc<KeyExtractor>> {
        self.keys.extractor().cloned()
    }

    /// Whether any of the topic's queues has limits.
    pub const fn has_limits(&self) -> bool {
        self.limits.are_used()
    }

    /// Whether messages or files of the topic may become too old.
    pub const fn ages(&self) -> bool {
        self.limits.are_used() || self.limits.rules().retention.is_some() || self.dedup.is_some()
    }

    /// Checks that `batch` fits into every queue that refuses publishes when full. A divisible
    /// batch is truncated to the messages that fit.
    ///
    /// # Errors
    ///
    /// [`PublishError::Full`]
    pub(crate) fn check_limits(&mut self, batch: &mut Batch) -> Result<(), PublishError> {
        mutant!(AcceptsWhenFull, return Ok(()));
        let size = Waiting::of(batch.len(), batch.bytes());
        // If a log cannot be read, all its bytes count. The next pull reports the error.
        let mut bytes_left = DROPPED_BYTES_MAX;
        for channel in self.channels.values_mut() {
            drop(channel.measure_if_over(size, &mut self.logs, &mut bytes_left));
        }
        let full = self.full_with(size).filter(|_| !batch.is_exempt());
        self.limits.set_refused(full.is_some().then_some(size));
        let Some(full) = full else { return Ok(()) };
        let beginnings = batch.beginnings().map(|(messages, bytes)| Waiting::of(messages, bytes));
        let fitting = beginnings.take_while(|&size| self.full_with(size).is_none()).count();
        self.limits.count_rejected((batch.len() - fitting) as u64);
        if fitting == 0 {
            return Err(PublishError::Full(full));
        }
        batch.truncate(fitting);
        Ok(())
    }

    /// Names a queue that lacks the capacity for `new` more messages and bytes.
    fn full_with(&self, new: Waiting) -> Option<String> {
        if self.is_held_back() {
            let is_full = self.backlog().refuses(new, self.limits.rules());
            return is_full.then(|| format!("topic {}", self.name));
        }
        let mut channels = self.channels.iter();
        let (name, _) = channels.find(|(_, it)| it.limited().refuses(new, it.rules()))?;
        Some(format!("channel {name}"))
    }

    /// The size of the topic's backlog.
    pub(crate) fn backlog(&self) -> Waiting {
        self.logs.iter().map(|(_, log)| log.waiting()).fold(Waiting::default(), Waiting::and)
    }

    /// Counts messages that were refused because of a limit of the whole node.
    pub const fn count_rejected(&mut self, messages: u64) {
        self.limits.count_rejected(messages);
    }

    /// Drops messages that are too old or exceed a limit. Returns whether there are more to drop.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn drop_excess(&mut self, now: Now) -> io::Result<bool> {
        self.drop_after(None, now)
    }

    /// Takes one step of dropping the messages that are too old or exceed a limit. `published` has
    /// just been stored. Returns whether more must be dropped.
    pub(super) fn drop_after(&mut self, published: Option<&Batch>, now: Now) -> io::Result<bool> {
        let mut bytes_left = DROPPED_BYTES_MAX;
        if !self.limits.are_used() || self.is_exiting {
            return Ok(false);
        }
        let mut released = published;
        if self.is_held_back() {
            self.drop_unreleased(released.take(), now, &mut bytes_left)?;
        }
        let steps = &self.settings.clock_steps;
        let handling = self.handling(now);
        let may_drop = !handling.withholds_expired;
        for channel in self.channels.values_mut().filter(|channel| channel.rules().has_limits()) {
            mutant!(DeliversExpired, break);
            let mut rules = *channel.rules();
            rules.message_ttl.take_if(|_| !may_drop);
            if !channel.measure_if_over(Waiting::default(), &mut self.logs, &mut bytes_left)? {
                // Until the rest is read, the channel may only seem to have too many bytes.
                rules.max_bytes = None;
            }
            if !may_drop
                || self.limits.spares_gathered()
                    && has_gathered(channel, &self.logs, &self.chapters)
            {
                let raised = channel.limited().raise_limits(size_in_channel(released), &rules);
                channel.drop_merged(raised, &mut self.logs, now, steps, &mut bytes_left)?;
                rules.overflow = None;
            }
            channel.drop_excess(rules, &mut self.logs, now, steps, &mut bytes_left)?;
            channel.sweep_ready(&mut self.logs, handling, (now, steps), &mut bytes_left);
            self.next_due = self.next_due.min(channel.next_due());
        }
        if bytes_left > 0 && may_drop {
            self.limits.set_lowered(false);
        }
        Ok(bytes_left == 0)
    }

    /// Drops messages from the topic's backlog that are too old or exceed its limits.
    fn drop_unreleased(
        &mut self,
        published: Option<&Batch>,
        now: Now,
        bytes_left: &mut usize,
    ) -> io::Result<()> {
        let mut rules = *self.limits.rules();
        let settings = Arc::clone(&self.settings);
        let may_drop = self.may_drop(now);
        rules.message_ttl.take_if(|_| !may_drop);
        if !may_drop || self.limits.spares_gathered() && self.has_gathered_backlog() {
            let new = published.map(|batch| Waiting::of(batch.len(), batch.bytes()));
            let raised = self.backlog().raise_limits(new.unwrap_or_default(), &rules);
            while self.backlog().overflows(&raised)
                && let Some((id, until_id)) = self.oldest_backlog()
            {
                let cut = Cut::new(raised, self.backlog(), now, &settings.clock_steps);
                if !self.drop_unreleased_from(id, cut.until(until_id), bytes_left)? {
                    break;
                }
            }
            rules.overflow = None;
        }
        let mut newer = self.backlog();
        for id in self.logs.with_backlog() {
            let Some(log) = self.logs.get(id) else { continue };
            let cut = Cut::new(rules, newer, now, &settings.clock_steps);
            newer = newer.without(log.waiting());
            self.drop_unreleased_from(id, cut, bytes_left)?;
        }
        Ok(())
    }

    /// Drops the backlog of one log that `cut` selects. Returns whether there was any.
    fn drop_unreleased_from(
        &mut self,
        id: LogId,
        mut cut: Cut<'_>,
        bytes_left: &mut usize,
    ) -> io::Result<bool> {
        let Some(log) = self.logs.get_mut(id) else { return Ok(false) };
        let from = log.high_watermark;
        if !cut.is_too_long() && !cut.may_expire(from, log.oldest) {
            return Ok(false);
        }
        let mut to = from;
        log.records.read_gapless(from, log.records.end().seq, &mut |record: Record<'_>| {
            cut.subtract(to, record.position);
            if *bytes_left == 0 || !cut.takes(&record) {
                log.oldest = Some(Head::new(to.seq, &record));
                return ControlFlow::Break(());
            }
            *bytes_left = bytes_left.saturating_sub(record.body.len() + 1);
            to = record.next;
            ControlFlow::Continue(())
        })?;
        self.limits.count_dropped(cut.dropped);
        self.drop_backlog(id, to);
        Ok(to != from)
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
        let throttled = self.channels.iter();
        let throttled = throttled.filter_map(|(name, it)| Some((name, it.throttled_time()?)));
        LimitStats {
            throttled: throttled.map(|(name, time)| (name.clone(), time)).collect(),
            rejected: self.limits.rejected(),
            topic: self.limits.dropped(),
            channels: channels
                .map(|(name, channel)| (name.clone(), channel.counters().dropped))
                .collect(),
            dead: dead.map(|(name, channel)| (name.clone(), channel.counters().dead)).collect(),
        }
    }

    /// Returns `true` once, after the first message was refused or dropped.
    pub fn takes_first_loss(&mut self) -> bool {
        self.has_lost() && self.limits.is_first_report()
    }

    fn has_lost(&self) -> bool {
        self.limits.rejected() > 0
            || self.limits.dropped().is_some()
            || self.channels.values().any(|channel| channel.counters().dropped.is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use grapevine_storage::MemoryDisk;

    use super::*;

    use crate::edge_tests::{
        BY, MINUTE, NOW, channel, consumer, drain, later, publish, publish_at, topic_named,
    };
    use crate::{Delivery, IdSource, Overflow, Pattern, Policy, PullLimits, Rules, Wakes};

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
        assert!(topic.takes_first_loss() && !topic.takes_first_loss(), "reported once");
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
    fn a_delayed_message_expires_without_a_consumer() {
        let mut topic = topic_with(Rules { message_ttl: Some(10 * MINUTE), ..Rules::default() });
        publish(&mut topic, &IdSource::new(1, 0), &["delayed"], later(NOW, 5 * MINUTE).wall);
        for (minutes, left) in [(14, 1), (16, 0)] {
            let now = later(NOW, minutes * MINUTE);
            topic.expire(now, &mut Wakes::default());
            topic.drop_excess(now).expect("reads");
            assert_eq!(topic.channels["c"].unfinished(), left, "after {minutes} minutes");
        }
    }

    #[test]
    fn a_deferred_message_does_not_keep_those_after_it_from_expiring() {
        let rules = Rules { message_ttl: Some(10 * MINUTE), ..Rules::default() };
        let mut topic = topic_with(rules);
        let ids = IdSource::new(1, 0);
        publish(&mut topic, &ids, &["deferred"], later(NOW, 5 * MINUTE).wall);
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
