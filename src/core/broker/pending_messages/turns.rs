//! Pending messages with `in_order`: which message of a key has the turn, and which wait in the
//! key's queue.

use super::PendingMessages;
use crate::in_flight::{PendingMessage, Turn};
use crate::key_queues::{KeyQueues, UNKNOWN_KEY};
use crate::pending_messages::Slot;

/// Forgets the key of a message that is in no key queue, so that it is read again when the message
/// enters one. Only the record tells whether the key is outdated by then.
pub(super) fn forget_key(pending: &mut PendingMessage) {
    if pending.turn == Turn::Waits && pending.body.is_none() {
        pending.key = UNKNOWN_KEY;
    }
}

impl PendingMessages {
    /// `None` without `in_order`.
    pub(crate) fn key_queues(&self) -> Option<&KeyQueues> {
        self.key_queues.as_deref()
    }

    /// The number of messages in key queues.
    pub(crate) fn behind_len(&self) -> usize {
        self.key_queues().map_or(0, KeyQueues::len)
    }

    /// Switches `in_order` on or off. Messages that consumers have had keep their keys busy.
    pub(crate) fn set_ordered(&mut self, is_ordered: bool) {
        if is_ordered && self.key_queues.is_none() {
            self.begin_order();
        }
        let Some(mut key_queues) = self.key_queues.take_if(|_| !is_ordered) else { return };
        let mut all = key_queues.take_all(|_| true);
        all.sort_by_key(|pending| pending.id);
        for pending in all {
            self.ready.push(pending);
        }
        self.changes.write_all();
    }

    fn begin_order(&mut self) {
        let mut key_queues = Box::<KeyQueues>::default();
        let mut begin = |pending: &mut PendingMessage| {
            pending.turn = if pending.has_run() { Turn::Has } else { Turn::Waits };
            mutant!(ForgetsBusyKeysOnRestart, pending.turn = Turn::Waits);
            if pending.turn == Turn::Has {
                key_queues.begin_turn(pending);
            }
        };
        self.in_flight.for_each_pending(&mut begin);
        for pending in self.deferred.iter_mut() {
            begin(pending);
            forget_key(pending);
        }
        let mut ready = Vec::from_iter(self.ready.take_all());
        ready.sort_by_key(|pending| pending.id);
        for pending in ready {
            key_queues.push(PendingMessage { turn: Turn::Waits, ..pending });
        }
        self.key_queues = Some(key_queues);
        self.changes.write_all();
    }

    /// Puts a message into the queue of its key.
    pub(crate) fn add_behind(&mut self, mut pending: PendingMessage) {
        if pending.turn == Turn::Has || pending.has_run() {
            pending.turn = Turn::Waits;
        }
        self.enter(&pending);
        self.updates.note_attempts(&pending, 0);
        let slot = Slot::Behind(pending.key, pending.id, pending.log_id);
        self.key_queues.get_or_insert_default().push(pending);
        self.note(slot);
    }

    /// Whether a message that is due, or is given back, must wait in its key queue.
    pub(super) fn must_queue(&self, pending: &PendingMessage) -> bool {
        mutant!(DeferredIgnoresKey && !pending.has_run(), return false);
        let Some(queues) = self.key_queues() else { return false };
        pending.turn != Turn::Has || pending.key == UNKNOWN_KEY || queues.turns(pending.key) != 1
    }

    /// Makes the first message of a free key ready. Returns whether there was one.
    pub(crate) fn give_turn(
        &mut self,
        oldest_unread: u64,
        is_due: impl FnMut(&PendingMessage) -> bool,
    ) -> bool {
        let Some(pending) =
            self.key_queues.as_mut().and_then(|it| it.take_free(oldest_unread, is_due))
        else {
            return false;
        };
        self.is_ready_again(pending);
        true
    }

    /// See [`KeyQueues::merge_until`].
    pub(crate) fn merge_queues_until(&mut self, id: u64) {
        if let Some(key_queues) = &mut self.key_queues {
            key_queues.merge_until(id);
        }
    }

    /// See [`KeyQueues::recheck`].
    pub(crate) fn recheck(&mut self, key: u32) {
        for key_queues in self.key_queues.iter_mut() {
            key_queues.recheck(key);
        }
    }

    /// Takes the first message out of the queue of a key, if `is_taken` says so.
    pub(crate) fn take_behind(
        &mut self,
        key: u32,
        is_taken: impl FnOnce(&PendingMessage) -> bool,
    ) -> Option<PendingMessage> {
        let pending = self.key_queues.as_mut()?.take_first(key, is_taken)?;
        Some(self.left(pending))
    }

    /// The slots of the messages that have the turn of an unknown key.
    pub(crate) fn unknown_turns(&self) -> Vec<Slot> {
        let unknown = self.iter().filter(|(_, it)| it.key == UNKNOWN_KEY && it.turn == Turn::Has);
        unknown.map(|(slot, _)| slot).collect()
    }

    /// Sets the key of a message from [`unknown_turns`](Self::unknown_turns).
    pub(crate) fn set_key(&mut self, slot: Slot, key: u32) {
        let is_unknown = |it: &&mut PendingMessage| it.key == UNKNOWN_KEY && it.turn == Turn::Has;
        let Some(pending) = self.get_mut(slot).filter(is_unknown) else { return };
        pending.key = key;
        let pending = pending.clone();
        if let Some(key_queues) = &mut self.key_queues {
            key_queues.end_turn(UNKNOWN_KEY);
            key_queues.begin_turn(&pending);
        }
    }
}
