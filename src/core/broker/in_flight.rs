//! Messages handed to a consumer and not yet answered.

use std::sync::Arc;

use grapevine_protocol::Moment;
use grapevine_storage::{LogId, Position, Record, SavedMessage};
use rustc_hash::FxHashMap;

use crate::ConsumerId;
use crate::clock::Stamp;
use crate::job::Job;
use crate::key_queues::{NO_KEY, UNKNOWN_KEY};
use crate::limits::Waiting;
use crate::topic_log::Location;

/// Why a FIN, REQ or TOUCH did nothing. `Display` is the end of the error frame's text.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Unanswered {
    /// Unknown, finished, requeued, deferred or timed out, or of another channel.
    #[error("ID not in flight")]
    NotInFlight,
    /// In flight on this channel, but with another connection.
    #[error("client does not own message")]
    NotOwner,
}

/// An unfinished message: its position in a log, and its deliveries.
#[derive(Clone, Debug)]
pub(crate) struct PendingMessage {
    /// The log that has its record.
    pub(crate) log_id: LogId,
    /// The position of the record in that log.
    pub(crate) position: Position,
    /// Message id.
    pub(crate) id: u64,
    /// `None` if no consumer has had it.
    pub(crate) job: Option<Job>,
    /// Wall time of publication in nanoseconds.
    pub(crate) timestamp: i64,
    /// Whether the journal has this state. Valid only while changes are recorded.
    pub(crate) is_saved: bool,
    /// Whether it is deferred only because a worker has its lease.
    pub(crate) is_held: bool,
    /// The body, only when the log cannot be read again (ephemeral topics). The box halves the
    /// size of this field, which millions of deferred messages have.
    pub(crate) body: Option<Arc<Box<[u8]>>>,
    /// For `in_order`: the hash of its key, whether it has that key's turn, and the size of its
    /// record.
    pub(crate) key: u32,
    pub(crate) turn: Turn,
    pub(crate) bytes: u32,
}

/// The state of a message among those with the same key. It means nothing without `in_order`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Turn {
    /// The message has the turn, and keeps its key busy.
    Has,
    /// The message does not have the turn.
    Waits,
    /// The message does not have the turn, and is pending only because the channel has read ahead
    /// past it.
    Passed,
    /// As `Passed`, but the message is not replayed. So it counts towards the limits of policies.
    Fresh,
}

impl PendingMessage {
    /// A message that no consumer has had.
    #[inline] // for each delivery
    pub(crate) fn new(log_id: LogId, record: &Record<'_>) -> Self {
        Self {
            position: record.position,
            log_id,
            id: record.id,
            job: None,
            timestamp: record.timestamp,
            is_saved: false,
            is_held: false,
            body: None,
            key: record.keys().key.unwrap_or(NO_KEY),
            turn: Turn::Waits,
            bytes: (record.next.offset - record.position.offset) as u32,
        }
    }

    /// A message as the journal has it.
    pub(crate) const fn saved(saved: &SavedMessage) -> Self {
        let SavedMessage { log_id, position, id, attempts, timestamp, .. } = *saved;
        let key = UNKNOWN_KEY;
        let turn = Turn::Waits;
        Self {
            log_id,
            position,
            id,
            job: if attempts > 0 { Some(Job::with_attempts(attempts)) } else { None },
            timestamp,
            is_saved: false,
            is_held: false,
            body: None,
            key,
            turn,
            bytes: 0,
        }
    }

    /// The same message with its body in memory.
    pub(crate) fn with_body(self, body: &[u8]) -> Self {
        Self { body: Some(Arc::new(body.into())), ..self }
    }

    /// Whether a consumer has had it, even if that has not counted as an attempt.
    pub(crate) const fn has_run(&self) -> bool {
        self.job.is_some()
    }

    pub(crate) fn attempts(&self) -> u16 {
        self.job.map_or(0, Job::attempts)
    }

    /// Whether it may have crashed a worker, and is therefore delivered alone.
    pub(crate) fn is_suspect(&self) -> bool {
        self.job.is_some_and(Job::is_suspect)
    }

    pub(crate) const fn location(&self) -> Location {
        Location { log_id: self.log_id, position: self.position }
    }

    pub(crate) const fn stamp(&self) -> Stamp {
        Stamp { id: self.id, timestamp: self.timestamp }
    }

    /// What the message counts towards limits while it is in a key queue.
    pub(crate) fn counted(&self) -> Waiting {
        if self.turn == Turn::Fresh { Waiting::one(self.bytes.into()) } else { Waiting::default() }
    }
}

/// One message in flight.
#[derive(Clone, Debug)]
pub(crate) struct InFlightEntry {
    pub(crate) pending: PendingMessage,
    pub(crate) consumer: ConsumerId,
    pub(crate) delivered_at: Moment,
    pub(crate) deadline: Moment,
}

/// The messages of one channel that consumers hold, by id.
///
/// Deadlines are kept per consumer, where they are in order (see `Consumer`).
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    entries: FxHashMap<u64, InFlightEntry>,
}

impl InFlight {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn insert(&mut self, entry: InFlightEntry) {
        let before = self.entries.insert(entry.pending.id, entry);
        debug_assert!(before.is_none(), "a message was in flight twice");
    }

    /// Takes the message out, if `consumer` holds it.
    pub(crate) fn take(
        &mut self,
        id: u64,
        consumer: ConsumerId,
    ) -> Result<InFlightEntry, Unanswered> {
        self.owned(id, consumer)?;
        self.entries.remove(&id).ok_or(Unanswered::NotInFlight)
    }

    /// The message, if `consumer` holds it.
    pub(crate) fn owned(
        &mut self,
        id: u64,
        consumer: ConsumerId,
    ) -> Result<&mut InFlightEntry, Unanswered> {
        match self.entries.get_mut(&id) {
            None => Err(Unanswered::NotInFlight),
            Some(entry) if entry.consumer != consumer => Err(Unanswered::NotOwner),
            Some(entry) => Ok(entry),
        }
    }

    /// The message, if it is in flight.
    pub(crate) fn get(&self, id: u64) -> Option<&InFlightEntry> {
        self.entries.get(&id)
    }

    pub(crate) fn holds(&self, id: u64, consumer: ConsumerId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.consumer == consumer)
    }

    /// Whether `consumer` has the message, and `deadline` is still its deadline. Otherwise it was
    /// answered or touched.
    pub(crate) fn is_due(&self, id: u64, consumer: ConsumerId, deadline: Moment) -> bool {
        self.entries.get(&id).is_some_and(|it| it.consumer == consumer && it.deadline == deadline)
    }

    /// Every entry, ordered by id, so that nothing depends on the hash.
    pub(crate) fn sorted(&self) -> Vec<&InFlightEntry> {
        let mut all: Vec<_> = self.entries.values().collect();
        all.sort_unstable_by_key(|entry| entry.pending.id);
        all
    }

    /// All entries, in no particular order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &InFlightEntry> {
        self.entries.values()
    }

    /// Applies `change` to every message.
    pub(crate) fn for_each_pending(&mut self, mut change: impl FnMut(&mut PendingMessage)) {
        for entry in self.entries.values_mut() {
            change(&mut entry.pending);
        }
    }

    pub(crate) fn pending_mut(&mut self, id: u64) -> Option<&mut PendingMessage> {
        self.entries.get_mut(&id).map(|entry| &mut entry.pending)
    }

    pub(crate) fn clear(&mut self) {
        self.entries = FxHashMap::default();
    }
}
