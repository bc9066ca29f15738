//! Which pending messages of a channel have changed since its last checkpoint.

use grapevine_protocol::Moment;
use grapevine_storage::LogId;

use crate::in_flight::PendingMessage;

/// Where a pending message is stored within its channel.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Slot {
    /// With a consumer. Holds the message id.
    InFlight(u64),
    /// Ready again. Holds the message's number in `Requeued`.
    Ready(u64),
    /// Deferred. Holds the due time, the log and the seq.
    Deferred(Moment, LogId, u64),
    /// In a key queue. Holds the key, the message id and the log.
    Behind(u32, u64, LogId),
}

impl Slot {
    pub(crate) const fn is_in_flight(self) -> bool {
        matches!(self, Self::InFlight(_))
    }
}

/// How many slots are recorded before the next sweep, beyond twice those that the last sweep kept.
const STALE_SLOTS_MAX: usize = 1_024;

/// Changes since the last checkpoint.
///
/// Nothing is recorded for a channel that has few pending messages, or most of whose messages have
/// changed. Such a channel is written whole.
#[derive(Debug)]
pub(crate) struct Changes {
    /// Whether changes are recorded. Otherwise the next checkpoint is a whole one.
    is_noting: bool,
    /// The slots of messages that were added or changed. Some have left since.
    slots: Vec<Slot>,
    /// The logs and seqs of saved messages that left or changed.
    left: Vec<(LogId, u64)>,
    /// Length of `slots` that triggers a sweep.
    sweep_at: usize,
    /// The jumps of the channel at its last checkpoint, which a whole one writes too.
    jumps: usize,
}

impl Default for Changes {
    fn default() -> Self {
        Self {
            is_noting: false,
            slots: Vec::new(),
            left: Vec::new(),
            sweep_at: STALE_SLOTS_MAX,
            jumps: 0,
        }
    }
}

impl Changes {
    /// Whether changes are recorded.
    pub(crate) const fn is_noting(&self) -> bool {
        self.is_noting
    }

    /// Makes the next checkpoint a whole one.
    pub(crate) fn write_all(&mut self) {
        *self = Self { jumps: self.jumps, ..Self::default() };
    }

    pub(crate) const fn set_jumps(&mut self, jumps: usize) {
        self.jumps = jumps;
    }

    pub(crate) const fn jumps(&self) -> usize {
        self.jumps
    }

    /// Starts recording, after a whole checkpoint.
    pub(crate) fn begin(&mut self) {
        self.write_all();
        self.is_noting = true;
    }

    /// Records a change at `slot`. Returns `true` when a sweep is due.
    pub(crate) fn note(&mut self, slot: Slot) -> bool {
        if !self.is_noting {
            return false;
        }
        self.slots.push(slot);
        self.slots.len() >= self.sweep_at
    }

    /// Records that a message leaves its slot or changes, if the journal has it.
    pub(crate) fn leave(&mut self, pending: &mut PendingMessage) {
        if std::mem::take(&mut pending.is_saved) && self.is_noting {
            self.left.push((pending.log_id, pending.position.seq));
        }
    }

    /// Takes out the recorded slots.
    pub(crate) fn take_slots(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.slots)
    }

    /// Puts back the slots that still have changes.
    pub(crate) fn put_slots(&mut self, slots: Vec<Slot>) {
        self.sweep_at = 2 * slots.len() + STALE_SLOTS_MAX;
        self.slots = slots;
    }

    /// Takes out the logs and seqs of messages that left or changed.
    pub(crate) fn take_left(&mut self) -> Vec<(LogId, u64)> {
        std::mem::take(&mut self.left)
    }
}
