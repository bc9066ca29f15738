//! The rules W9 and W10, about the limits of channels, and what W4 lets these drop.

use std::time::Duration;

use grapevine_broker::{Dropped, Overflow, Rules, Seen};

use super::WorkerLedger;
use crate::broker::process::Delivered;
use crate::broker::requests::SKEW_NS_MAX;
use crate::oracle::Rule;
use crate::outcome::Violation;
use crate::world::nanos;

const LIMITS_HOLD: Rule = Rule::new("W9", "limits-hold");
const ONLY_WHEN_FULL: Rule = Rule::new("W10", "only-when-full");

/// What a record adds to its body: the header, and at most a key and a dedup id more.
const HEADER_BYTES: u64 = 40;
const KEYS_BYTES_MAX: u64 = 24;

/// A number of messages and their bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    messages: u64,
    bytes: u64,
}

impl Size {
    const fn with(self, bytes: u64) -> Self {
        Self { messages: self.messages + 1, bytes: self.bytes + bytes }
    }

    fn exceeds(self, rules: &Rules) -> bool {
        rules.max_messages.is_some_and(|max| self.messages > max)
            || rules.max_bytes.is_some_and(|max| self.bytes > max)
    }
}

/// The waiting messages of one channel at one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueSample {
    channel: u32,
    /// Those that surely count towards its limits.
    least: Size,
    /// Those that may. After a crash, a node does not know of the last deliveries.
    most: Size,
    dropped: Dropped,
}

/// A publish of one message at a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Publishing {
    node: usize,
    bytes: u64,
}

impl Publishing {
    pub(crate) const fn new(node: usize, bytes: u64) -> Self {
        Self { node, bytes }
    }
}

impl WorkerLedger {
    /// Whether all nodes have the same limit on the size of their channels.
    pub(crate) fn checks_sizes(&self) -> bool {
        matches!(&self.policies[..], [rules] if rules.max_messages.or(rules.max_bytes).is_some())
    }

    /// Measures a channel by its `waiting` messages, each with its number.
    pub(crate) fn sample(
        &self,
        channel: u32,
        waiting: impl Iterator<Item = (u64, Seen)>,
        dropped: Dropped,
    ) -> QueueSample {
        let mut sample =
            QueueSample { channel, least: Size::default(), most: Size::default(), dropped };
        for (number, seen) in waiting.filter(|(_, seen)| seen.attempts == 0) {
            sample.most = sample.most.with(seen.bytes + HEADER_BYTES + KEYS_BYTES_MAX);
            if self.is_new((number, seen.id), channel) {
                sample.least = sample.least.with(seen.bytes + HEADER_BYTES);
            }
        }
        sample
    }

    /// Whether limits must apply to a job: it has never left its channel, and had no delay.
    fn is_new(&self, (number, id): (u64, u64), channel: u32) -> bool {
        let Some(published) = self.messages.get(&number) else { return false };
        // A move may turn a message that has waited behind its key into a compacted one.
        let may_be_read_ahead = self.policies.iter().any(|rules| rules.in_order.is_some());
        // A message that was read waits while another one with its id is in flight.
        let has_shared_id = self.shared_ids.contains(&id)
            || self.numbers.get(&id).is_some_and(|first| *first != number);
        // After a crash, a channel may get the compacted copy that was made for another one.
        let job = self.jobs.get(&(number, channel));
        published.delay == Duration::ZERO
            && !may_be_read_ahead
            && !has_shared_id
            && !self.pulled.contains_key(&(number, channel))
            && job.is_none_or(|job| job.returned_at.is_none() && !job.is_touched_by(&self.faults))
            && self.count_replays(number, channel) == 0
    }

    /// Notes that a node has counted dropped messages in a channel, or in a topic without channels.
    pub(crate) fn counted_drops(&mut self, channel: Option<u32>, now: u64) {
        self.drops.push((now, channel));
    }

    /// Whether a message may have been older than some `message_ttl` at this time.
    pub(super) fn may_have_expired(&self, number: u64, at: u64) -> bool {
        let published = self.messages[&number];
        let age = (at + SKEW_NS_MAX).saturating_sub(published.sent_at);
        // An operator may have made a dead letter of a delayed job, which comes back at once.
        let mut jobs = (0..self.channels).filter_map(|channel| self.jobs.get(&(number, channel)));
        let is_returned = jobs.any(|job| job.returned_at.is_some());
        let delay = if is_returned { Duration::ZERO } else { published.delay };
        let mut ttls = self.policies.iter().filter_map(|rules| rules.message_ttl);
        ttls.any(|ttl| age > nanos(delay + ttl))
    }

    /// Since when a job would become a dead letter instead of being dropped. Only a fault can make
    /// the nodes forget a failure.
    fn spared_since(&self, number: u64, channel: u32) -> Option<u64> {
        let job = self.jobs.get(&(number, channel))?;
        let requeues = job.requeues.iter().map(|(at, _)| *at);
        requeues.filter(|at| !self.faults.touch(*at)).chain(job.returned_at).min()
    }

    /// W4: whether a policy may have dropped a job for good.
    pub(super) fn may_be_dropped_by_policy(&self, number: u64, channel: u32) -> bool {
        self.spared_since(number, channel).is_none()
            && self.may_have_been_dropped(number, channel, u64::MAX)
    }

    /// Whether a policy may have dropped a job before `until`. Its record must have expired, or its
    /// queue must have been over its limit, which W10 checks.
    pub(super) fn may_have_been_dropped(&self, number: u64, channel: u32, until: u64) -> bool {
        let until = self.spared_since(number, channel).map_or(until, |since| since.min(until));
        let overflows = self.policies.iter().any(|it| it.overflow == Some(Overflow::DropOldest));
        let sent_at = self.messages[&number].sent_at;
        let is_meant = |(at, of): &(u64, Option<u32>)| {
            of.is_none_or(|of| of == channel)
                && (sent_at..until).contains(at)
                && (overflows || self.may_have_expired(number, *at))
        };
        self.drops.iter().rev().any(is_meant)
    }

    /// W9: checks the age of a message that `node` hands to a connection.
    pub(crate) fn pulled(
        &mut self,
        node: usize,
        channel: u32,
        message: Delivered,
        now: u64,
    ) -> Result<(), Violation> {
        let number = message.number;
        self.pulled.insert((number, channel), now);
        self.pulled_ids.insert(number, message.id);
        self.jobs.entry((number, channel)).and_modify(|job| job.retried_id = None);
        let ttls = Option::<Vec<_>>::from_iter(self.policies.iter().map(|rules| rules.message_ttl));
        let Some(ttl) = ttls.and_then(|all| all.into_iter().max()) else { return Ok(()) };
        let published = self.messages[&number];
        let stored_at = published.last_stored_at.max(published.last_record_at);
        let age = now.saturating_sub(stored_at.saturating_add(nanos(published.delay)));
        if age <= nanos(ttl) + SKEW_NS_MAX || self.count_replays(number, channel) > 0 {
            return Ok(());
        }
        let what = format!("channel=c{channel} message={number} age={}ms", age / 1_000_000);
        Err(LIMITS_HOLD.broken(node, what))
    }

    /// W10: checks that some channel had no space for a publish that was refused.
    pub(crate) fn was_full(
        &self,
        publish: Publishing,
        channels: &[QueueSample],
    ) -> Result<(), Violation> {
        let is_full = |it: &QueueSample| it.most.with(publish.bytes).exceeds(&self.policies[0]);
        if channels.iter().any(is_full) {
            return Ok(());
        }
        let sizes = Vec::from_iter(channels.iter().map(|it| (it.most.messages, it.most.bytes)));
        Err(ONLY_WHEN_FULL.broken(publish.node, format!("refused-at={sizes:?}")))
    }

    /// W9 and W10: checks what a stored publish has done to a channel.
    pub(crate) fn stored(
        &self,
        publish: Publishing,
        before: &QueueSample,
        after: &QueueSample,
    ) -> Result<(), Violation> {
        let rules = &self.policies[0];
        let broken = |rule: Rule, size: Size| {
            let Size { messages, bytes } = size;
            let what = format!("channel=c{} messages={messages} bytes={bytes}", after.channel);
            Err(rule.broken(publish.node, what))
        };
        // Messages of other nodes may have put it over its limit, but no publish may add to that.
        if after.least.exceeds(rules) && after.least.messages > before.most.messages {
            return broken(LIMITS_HOLD, after.least);
        }

        // The last message that was dropped must not have fitted. All have about the same size.
        let has_dropped = after.dropped.overflow > before.dropped.overflow;
        let has_expired = after.dropped.expired > before.dropped.expired;
        let size = if has_expired { before.most } else { after.most };
        let is_full = size.with(publish.bytes + KEYS_BYTES_MAX).exceeds(rules);
        if has_dropped && !is_full {
            return broken(ONLY_WHEN_FULL, size);
        }
        Ok(())
    }
}
