//! Which messages a queue drops, because it is too long or they are too old.

use grapevine_storage::{Position, Record};

use super::{Dropped, Waiting};
use crate::clock::{ClockSteps, Now, Stamp};
use crate::policy::{Overflow, Rules};
use crate::topic::returned::stamp_of_entry;

/// The first waiting message of a queue. It is cached because each publish and pull checks its age.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) seq: u64,
    pub(crate) stamp: Stamp,
    pub(crate) is_deferred: bool,
}

impl Head {
    pub(crate) const fn new(seq: u64, record: &Record<'_>) -> Self {
        Self { seq, stamp: Stamp::of(record), is_deferred: record.deliver_at != 0 }
    }
}

/// Decides which messages at the head of a queue are dropped.
pub(crate) struct Cut<'a> {
    /// Number of messages beyond the queue's maximum.
    excess: u64,
    /// Number of bytes beyond the queue's maximum.
    excess_bytes: u64,
    /// Messages above this id stay for now, because another log has older ones.
    until_id: u64,
    /// Messages that have entered the queue before this time are too old.
    expired_before: i64,
    pub(crate) now: Now,
    steps: &'a ClockSteps,
    pub(crate) dropped: Dropped,
}

impl<'a> Cut<'a> {
    /// `waiting` is the size of the queue, without the logs that are older than the one to cut.
    pub(crate) fn new(rules: Rules, waiting: Waiting, now: Now, steps: &'a ClockSteps) -> Self {
        let drops = rules.overflow == Some(Overflow::DropOldest);
        let (messages_max, bytes_max) =
            if drops { (rules.max_messages, rules.max_bytes) } else { (None, None) };
        let ttl = rules.message_ttl.map(|ttl| i64::try_from(ttl.as_nanos()).unwrap_or(i64::MAX));
        Self {
            excess: messages_max.map_or(0, |max| waiting.messages().saturating_sub(max)),
            excess_bytes: bytes_max.map_or(0, |max| waiting.bytes().saturating_sub(max)),
            until_id: u64::MAX,
            expired_before: ttl.map_or(i64::MIN, |ttl| now.wall.saturating_sub(ttl)),
            now,
            steps,
            dropped: Dropped::default(),
        }
    }

    /// Creates a cut that drops messages only for their age.
    pub(crate) fn by_age(rules: Rules, now: Now, steps: &'a ClockSteps) -> Self {
        Self::new(Rules { overflow: None, ..rules }, Waiting::default(), now, steps)
    }

    /// Spares the messages above an id, unless they are too old.
    pub(crate) const fn until(mut self, id: u64) -> Self {
        self.until_id = id;
        self
    }

    /// Whether the queue has more messages or bytes than its maximum.
    pub(crate) const fn is_too_long(&self) -> bool {
        self.excess > 0 || self.excess_bytes > 0
    }

    /// Whether messages of a queue that begins at `next` may be too old. Reads no message.
    pub(crate) fn may_expire(&self, next: Position, oldest: Option<Head>) -> bool {
        let is_young = |head: Head| head.seq == next.seq && !self.may_be_expired(head.stamp);
        self.expired_before > i64::MIN && !oldest.is_some_and(is_young)
    }

    /// Whether a message was published too long ago. Only its record tells if it has expired.
    pub(crate) fn may_be_expired(&self, stamp: Stamp) -> bool {
        self.expired_before > i64::MIN
            && self.steps.published(stamp, self.now) < self.expired_before
    }

    /// Whether the TTL has passed since a message entered its queue: since its publish, the end of
    /// its own delay, its death, or its return from the dead letters.
    #[inline] // for each delivery
    pub(crate) fn has_expired(&self, record: &Record<'_>) -> bool {
        mutant!(TtlSparesDelayedJobs && record.deliver_at != 0, return false);
        // Release 0.5.0 has marked a returned letter in this way, without the time of its return.
        if self.expired_before == i64::MIN || record.deliver_at == record.timestamp {
            return false;
        }
        let delay = record.deliver_at.saturating_sub(record.timestamp).max(0);
        let entered_at = self.steps.published(stamp_of_entry(record), self.now);
        entered_at.saturating_add(delay) < self.expired_before
    }

    pub(crate) fn is_due(&self, record: &Record<'_>) -> bool {
        mutant!(DropsAllWhenFull, return true);
        self.is_too_long() && record.id <= self.until_id || self.has_expired(record)
    }

    pub(crate) fn count(&mut self, record: &Record<'_>) {
        if self.has_expired(record) {
            self.dropped.expired += 1;
        } else {
            self.dropped.overflow += 1;
        }
        self.subtract(record.position, record.next);
    }

    /// Subtracts records from the excess. The queue also counts those that a crash has removed from
    /// the log.
    pub(crate) fn subtract(&mut self, from: Position, to: Position) {
        self.excess = self.excess.saturating_sub(to.seq.saturating_sub(from.seq));
        self.excess_bytes = self.excess_bytes.saturating_sub(to.offset.saturating_sub(from.offset));
    }

    /// Returns whether `record` must be dropped, and counts it if so.
    pub(crate) fn takes(&mut self, record: &Record<'_>) -> bool {
        let is_due = self.is_due(record);
        if is_due {
            self.count(record);
        }
        is_due
    }
}
