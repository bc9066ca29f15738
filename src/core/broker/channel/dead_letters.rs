//! Sets a channel's messages aside until they are stored as dead letters.
//!
//! A message that the channel has not read yet stays in its place until then, and the cursor skips
//! it afterwards. So no checkpoint in between can lose it.

use grapevine_protocol::Moment;
use grapevine_storage::{LogId, Position, Record};

use super::Channel;
use crate::Wakes;
use crate::dead_cause::{DeadCause, DeadReason};
use crate::in_flight::{InFlightEntry, PendingMessage, Turn};
use crate::topic::dead_letters::{DEAD_LETTERS_MAX, NO_CONSUMER};

/// A message that was given up before the channel read it.
pub(super) struct UnreadLetter {
    message: PendingMessage,
    /// Where the record after it begins.
    next: Position,
    cause: DeadCause,
}

impl Channel {
    /// Sets aside the messages that have used up their attempts. Returns all that are to be stored
    /// as dead letters.
    pub(crate) fn exhausted(&mut self) -> impl Iterator<Item = (&PendingMessage, &DeadCause)> {
        while self.exhausted.len() < DEAD_LETTERS_MAX && self.sets_aside() {}
        let in_flight = self.pending.in_flight();
        let set_aside = self.exhausted.iter();
        let set_aside =
            set_aside.filter_map(|(&id, cause)| Some((&in_flight.get(id)?.pending, cause)));
        set_aside.chain(self.unread_letters.values().map(|it| (&it.message, &it.cause)))
    }

    pub(super) fn has_no_attempt_left(&self, pending: &PendingMessage) -> bool {
        self.rules.is_last_attempt(pending.attempts()) && !self.is_in_flight(pending.id)
    }

    /// Sets the first ready message aside if it has used up its attempts. Returns whether it did.
    pub(super) fn sets_aside(&mut self) -> bool {
        mutant!(ExceedsMaxAttempts, return false);
        let first = self.pending.first_ready().filter(|pending| self.has_no_attempt_left(pending));
        if first.is_none_or(|pending| self.is_elsewhere(pending)) {
            return false;
        }
        let Some(pending) = self.pending.take_ready() else { return false };
        self.set_aside(pending, DeadCause::default());
        true
    }

    /// Keeps a message until it is stored as a dead letter. Its key stays busy until then.
    pub(super) fn set_aside(&mut self, mut pending: PendingMessage, cause: DeadCause) {
        mutant!(FreesKeyBeforeDeadLetter, pending.turn = Turn::Waits);
        pending.is_held = false;
        self.exhausted.insert(pending.id, cause);
        self.pending.add_in_flight(InFlightEntry {
            pending,
            consumer: NO_CONSUMER,
            delivered_at: Moment::default(),
            deadline: Moment::MAX,
        });
        self.is_dirty = true;
    }

    /// See [`Topic::reject`](crate::Topic::reject).
    pub(crate) fn reject(&mut self, id: u64, cause: DeadCause) -> bool {
        // The worker repeats its request if the letter could not be stored.
        if self.exhausted.contains_key(&id) {
            return true;
        }
        let Some(&InFlightEntry { consumer, deadline, .. }) = self.pending.in_flight().get(id)
        else {
            let Some(pending) = self.pending.take_held(id) else { return false };
            self.set_aside(pending, cause);
            return true;
        };
        mutant!(RejectedStaysInFlight, return true);

        let Ok(pending) = self.pending.take(id, consumer) else { return false };
        self.consumers.note_rejected(consumer, id, deadline, self.pending.in_flight());
        self.set_aside(pending, cause);
        true
    }

    /// See [`Topic::give_up`](crate::Topic::give_up).
    pub(crate) fn give_up(&mut self, id: u64, cause: DeadCause, wakes: &mut Wakes) -> bool {
        if self.exhausted.contains_key(&id) {
            return true;
        }
        let pending = match self.pending.in_flight().get(id).map(|entry| entry.consumer) {
            Some(by) => {
                let taken = self.pending.take(id, by);
                self.consumers.withdrawn(by, self.pending.in_flight(), wakes);
                taken.ok()
            }
            None => {
                let first = self.pending.iter().find(|(_, it)| it.id == id);
                let Some(first) = first.map(|(_, it)| it.location()) else { return false };
                self.pending.take_waiting(|it| it.location() == first).pop()
            }
        };
        let Some(pending) = pending else { return false };
        self.set_aside(pending, cause);
        true
    }

    /// See [`Topic::give_up_unread`](crate::Topic::give_up_unread).
    pub(crate) fn give_up_unread(
        &mut self,
        log_id: LogId,
        record: &Record<'_>,
        cause: DeadCause,
    ) -> bool {
        let Some(cursor) = self.cursors.get(log_id) else { return false };
        if !cursor.is_unread(record) {
            return false;
        }

        let message = PendingMessage::new(log_id, record);
        self.unread_letters.insert(record.id, UnreadLetter { message, next: record.next, cause });
        true
    }

    /// Takes the cause with which a message was given up, if the channel has read it since.
    pub(super) fn take_cause_of_unread(&mut self, id: u64) -> Option<DeadCause> {
        if self.unread_letters.is_empty() || self.is_in_flight(id) {
            return None;
        }
        self.unread_letters.remove(&id).map(|letter| letter.cause)
    }

    /// Lets later messages pass one that stays set aside. Returns whether it had blocked its key.
    pub(crate) fn free_key_of_dead_letter(&mut self, pending: &PendingMessage) -> bool {
        if !self.is_ordered() || pending.turn != Turn::Has {
            return false;
        }
        let Ok(pending) = self.pending.take(pending.id, NO_CONSUMER) else { return false };
        let cause = self.exhausted.remove(&pending.id).unwrap_or_default();
        self.set_aside(PendingMessage { turn: Turn::Waits, ..pending }, cause);
        true
    }

    /// Finishes a message that is stored as a dead letter.
    pub(crate) fn finish_dead_letter(&mut self, id: u64) {
        let cause = self.exhausted.remove(&id).unwrap_or_default();
        if let Ok(pending) = self.pending.take(id, NO_CONSUMER) {
            self.count_dead_letter(&pending, &cause);
        } else if let Some(UnreadLetter { message, next, cause }) = self.unread_letters.remove(&id)
        {
            self.cursors.change(message.log_id, |cursor| cursor.skip_one(message.position, next));
            self.count_dead_letter(&message, &cause);
        }
    }

    fn count_dead_letter(&mut self, message: &PendingMessage, cause: &DeadCause) {
        self.pending.updates.finish_one(message);
        self.counters.dead += 1;
        self.counters.given_up += u64::from(cause.reason() == DeadReason::GivenUp);
        self.counters.rejected += u64::from(cause.reason() == DeadReason::Rejected);
        self.is_dirty = true;
    }
}
