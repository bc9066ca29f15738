//! The pending messages of a channel: those that it has read or deferred, and that are not
//! finished.

mod changes;
mod deferred;
mod held;
mod record_filter;
mod requeued;
mod turns;

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_storage::{LogId, Position};

pub(crate) use self::changes::{Changes, Slot};
use self::deferred::{Deferred, Key, key_of};
use self::requeued::Requeued;
use crate::clock::{Due, Now};
use crate::in_flight::{InFlight, InFlightEntry, PendingMessage, Turn};
use crate::job::{End, Job};
use crate::key_queues::{KeyQueues, UNKNOWN_KEY, UNREADABLE_KEY};
use crate::pending_positions::PendingPositions;

use crate::topic::dead_letters::NO_CONSUMER;
use crate::topic::replication::Updates;
use crate::topic_log::Location;
use crate::{ConsumerId, Rules, Unanswered};

/// The maximum number of delays that end in one call. The others stay due, so the next call follows
/// at once.
const ENDED_MAX: u64 = 16_384;

/// Attempts from which a message counts as failing. Client libraries give up after as many.
const FAILING_ATTEMPTS_MIN: u16 = 5;

/// The maximum number of failing messages that are noted. Further ones can be noted at a later
/// attempt.
const FAILING_MAX: usize = 16;

/// Unfinished messages, each in exactly one of three states: ready again, deferred, or in flight.
/// With `in_order` there is a fourth: in a key queue, behind another message with the same key.
///
/// Every step costs the same for any number of messages. That includes finding the part of the log
/// that is needed, and the changes for a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct PendingMessages {
    /// Ready to be delivered.
    ready: Requeued,
    deferred: Deferred,
    /// The keys of the deferred messages that are held for a lease, by id.
    held: BTreeMap<u64, Key>,
    in_flight: InFlight,
    key_queues: Option<Box<KeyQueues>>,
    /// The records that are needed.
    positions: PendingPositions,
    /// The attempts of some failing messages, by id.
    failing: BTreeMap<u64, u16>,
    attempts_max: Option<u16>,
    pub(crate) changes: Changes,
    pub(crate) updates: Updates,
}

impl PendingMessages {
    /// Adds a message that is ready.
    pub(crate) fn add_ready(&mut self, mut pending: PendingMessage) {
        if self.key_queues.is_some() {
            turns::forget_key(&mut pending);
            return self.add_behind(pending);
        }
        self.enter(&pending);
        self.updates.note_attempts(&pending, 0);
        let number = self.ready.push(pending);
        self.note(Slot::Ready(number));
    }

    /// Adds a message that is deferred until `due`.
    pub(crate) fn add_deferred(&mut self, mut pending: PendingMessage, due: Due) {
        if self.key_queues.is_some() {
            turns::forget_key(&mut pending);
        }
        self.enter(&pending);
        self.updates.note_attempts(&pending, due.wall());
        let entry = (pending, due);
        let (moment, log_id, seq) = key_of(&entry);
        if entry.0.is_held {
            self.held.insert(entry.0.id, (moment, log_id, seq));
        }
        if let Some((duplicate, _)) = self.deferred.insert(entry) {
            self.left(duplicate);
        }
        self.note(Slot::Deferred(moment, log_id, seq));
    }

    /// The end of the delay of the message in `slot`, if it is deferred.
    pub(crate) fn due_at(&self, slot: Slot) -> Option<Due> {
        let Slot::Deferred(moment, log_id, seq) = slot else { return None };
        self.deferred.get((moment, log_id, seq)).map(|(_, due)| *due)
    }

    /// Sorts the deferred messages anew. Their slots change, so a whole checkpoint must follow.
    pub(crate) fn clock_was_set(&mut self, now: Now) {
        self.deferred.change_times(|due| due.after_step(now));
        let held = self.deferred.after(None).filter(|(pending, _)| pending.is_held);
        self.held = held.map(|entry| (entry.0.id, key_of(entry))).collect();
    }

    /// Adds a message that a consumer holds.
    #[inline] // for each delivery
    pub(crate) fn add_in_flight(&mut self, entry: InFlightEntry) {
        self.enter(&entry.pending);
        let id = entry.pending.id;
        let attempts = entry.pending.attempts();
        self.in_flight.insert(entry);
        if attempts > 1 {
            // Most messages finish at their first attempt.
            self.report_attempts(Slot::InFlight(id));
        }
        self.note(Slot::InFlight(id));
    }

    /// The number of ready messages that must be delivered alone.
    pub(crate) fn suspects_len(&self) -> usize {
        self.ready.suspects_len()
    }

    pub(crate) fn first_suspect(&self) -> Option<&PendingMessage> {
        self.ready.first_suspect()
    }

    /// Makes that one the [first ready](Self::first_ready) message. Returns its id.
    pub(crate) fn advance_suspect(&mut self) -> Option<u64> {
        let number = self.ready.advance_suspect()?;
        self.note(Slot::Ready(number));
        self.first_ready().map(|pending| pending.id)
    }

    /// The first message that is ready again, of those that any consumer may get.
    pub(crate) fn first_ready(&self) -> Option<&PendingMessage> {
        self.ready.first()
    }

    /// Takes out the first message that is ready again.
    pub(crate) fn take_ready(&mut self) -> Option<PendingMessage> {
        let pending = self.ready.pop()?;
        Some(self.left(pending))
    }

    /// Takes out a message that `consumer` has answered.
    pub(crate) fn take(
        &mut self,
        id: u64,
        consumer: ConsumerId,
    ) -> Result<PendingMessage, Unanswered> {
        let entry = self.in_flight.take(id, consumer)?;
        Ok(self.left(entry.pending))
    }

    /// Takes back a message that `consumer` holds. Returns whether it is ready again at once.
    pub(crate) fn end_delivery(
        &mut self,
        (id, consumer): (u64, ConsumerId),
        end: End,
        rules: &Rules,
        now: Now,
    ) -> Result<bool, Unanswered> {
        let mut pending = self.in_flight.take(id, consumer)?.pending;
        debug_assert!(pending.has_run(), "a delivery gives its message a job");
        let running = pending.job.unwrap_or_default();
        let (job, delay) = running.settle(id, end, rules);
        pending.job = Some(job);

        if delay > Duration::ZERO {
            let mut pending = self.left(pending);
            if mutant!(FreesKeyOnDelayedRequeue) && matches!(end, End::Requeued(_)) {
                pending.turn = Turn::Waits;
            }
            self.add_deferred(pending, now.after(delay));
            return Ok(false);
        }

        // The journal has a running job as an interrupted one, which is often right already.
        if job.attempts() != running.interrupted(self.attempts_max).attempts() {
            self.changes.leave(&mut pending);
        }
        self.updates.note_attempts(&pending, 0);
        self.is_ready_again(pending);
        Ok(true)
    }

    /// Makes a message ready again that was set aside as a dead letter. Returns whether it was.
    pub(crate) fn end_setting_aside(&mut self, id: u64) -> bool {
        let Ok(entry) = self.in_flight.take(id, NO_CONSUMER) else { return false };
        self.updates.note_attempts(&entry.pending, 0);
        self.is_ready_again(entry.pending);
        true
    }

    /// Takes the channel's `max_attempts`.
    pub(crate) fn set_attempts_max(&mut self, attempts_max: Option<u16>) {
        let is_new = std::mem::replace(&mut self.attempts_max, attempts_max) != attempts_max;
        self.ready.set_attempts_max(attempts_max);
        if !is_new || self.ready.len() == 0 {
            return;
        }

        // Other messages are exhausted now, and only a channel with a limit isolates suspects.
        self.changes.write_all(); // they get new numbers
        for mut pending in self.ready.take_all() {
            if attempts_max.is_none() {
                pending.job = pending.job.map(Job::without_suspicion);
            }
            self.ready.push(pending);
        }
    }

    /// The job of the message in `slot`, as the journal and the replicas get it.
    pub(crate) fn job_to_store(&self, slot: Slot, job: Option<Job>) -> Option<Job> {
        match slot {
            Slot::InFlight(id) if !self.in_flight.holds(id, NO_CONSUMER) => {
                job.map(|job| job.interrupted(self.attempts_max))
            }
            _ => job,
        }
    }

    /// Reports the attempts of a message that is not deferred to the replicas.
    pub(crate) fn report_attempts(&mut self, slot: Slot) {
        let Some(mut pending) = self.get_mut(slot).cloned() else { return };
        pending.job = self.job_to_store(slot, pending.job);
        self.updates.note_attempts(&pending, 0);
    }

    /// Reports the attempts of a message for its copy at `position` in another chapter.
    pub(crate) fn report_copy(&mut self, slot: Slot, log_id: LogId, position: Position) {
        let due = self.due_at(slot).map_or(0, |due| due.wall());
        let Some(pending) = self.get_mut(slot).cloned() else { return };
        let job = self.job_to_store(slot, pending.job);
        self.updates.note_attempts(&PendingMessage { log_id, position, job, ..pending }, due);
    }

    /// Takes out the ready and the deferred messages that `is_taken` selects.
    pub(crate) fn take_waiting(
        &mut self,
        is_taken: impl Fn(&PendingMessage) -> bool,
    ) -> Vec<PendingMessage> {
        let mut taken = self.deferred.take_all(&is_taken);
        if self.ready.iter().any(|(_, pending)| is_taken(pending)) {
            self.changes.write_all(); // the others get new numbers
            for pending in self.ready.take_all() {
                if is_taken(&pending) {
                    taken.push(pending);
                } else {
                    self.ready.push(pending);
                }
            }
        }
        taken.extend(
            self.key_queues.iter_mut().flat_map(|key_queues| key_queues.take_all(&is_taken)),
        );
        taken.into_iter().map(|pending| self.left(pending)).collect()
    }

    /// Takes out the message in `slot`, unless a worker has it.
    pub(crate) fn take_at(&mut self, slot: Slot) -> Option<PendingMessage> {
        let pending = match slot {
            _ if self.get_mut(slot)?.is_held => return None,
            Slot::Deferred(due, log_id, seq) => self.deferred.remove((due, log_id, seq))?.0,
            Slot::Behind(key, id, log_id) => self.key_queues.as_mut()?.take(key, id, log_id)?,
            Slot::Ready(number) => self.ready.take(number)?,
            Slot::InFlight(_) => return None,
        };
        Some(self.left(pending))
    }

    /// Finds the pending message of a record. `wanted` is that record as a new message.
    pub(crate) fn find(&mut self, wanted: &PendingMessage) -> Option<(Slot, PendingMessage)> {
        let Location { log_id, position } = wanted.location();
        let is_it = |it: &PendingMessage| it.log_id == log_id && it.position.seq == position.seq;
        if !self.positions.may_have(log_id, position) {
            return None;
        }

        let deferred = self.deferred.find(log_id, position.seq);
        let deferred = deferred.map(|(due, log_id, seq)| Slot::Deferred(due, log_id, seq));
        let in_flight = Some(Slot::InFlight(wanted.id));
        let behind = [wanted.key, UNKNOWN_KEY, UNREADABLE_KEY];
        let behind = behind.map(|key| Slot::Behind(key, wanted.id, log_id));
        for slot in deferred.into_iter().chain(in_flight).chain(behind) {
            if let Some(pending) = self.get_mut(slot).filter(|it| is_it(it)) {
                return Some((slot, pending.clone()));
            }
        }

        // Consumers keep these few, as a rule.
        let (number, pending) = self.ready.iter().find(|(_, it)| is_it(it))?;
        Some((Slot::Ready(number), pending.clone()))
    }

    /// Makes ready the messages deferred until `now` or before. Returns their number.
    pub(crate) fn end_delays(&mut self, now: Moment) -> u64 {
        let mut ready = 0;
        while ready < ENDED_MAX
            && let Some(first) = self.deferred.first_key().filter(|(due, ..)| *due <= now)
            && let Some((pending, _)) = self.deferred.remove(first)
        {
            self.is_ready_again(pending);
            ready += 1;
        }
        ready
    }

    /// The id of a message that has failed before, and whose delay is over.
    pub(crate) fn due_retry(&self, now: Moment) -> Option<u64> {
        let due = self.deferred.after(None).take_while(|(_, due)| due.moment() <= now);
        let mut due = due.take(ENDED_MAX as usize).map(|(pending, _)| pending);
        due.find(|pending| pending.attempts() > 0).map(|pending| pending.id)
    }

    /// When the first delay ends.
    pub(crate) fn next_due(&self) -> Option<Moment> {
        self.deferred.first_key().map(|(due, ..)| due)
    }

    /// Forgets everything.
    pub(crate) fn clear(&mut self) {
        drop(self.ready.take_all());
        self.deferred = Deferred::default();
        self.held.clear();
        self.in_flight.clear();
        for key_queues in self.key_queues.iter_mut() {
            **key_queues = KeyQueues::default();
        }
        self.positions.clear();
        self.failing.clear();
        self.changes.write_all();
    }

    /// The messages in flight.
    pub(crate) const fn in_flight(&self) -> &InFlight {
        &self.in_flight
    }

    /// The message, if `consumer` holds it.
    pub(crate) fn owned(
        &mut self,
        id: u64,
        consumer: ConsumerId,
    ) -> Result<&mut InFlightEntry, Unanswered> {
        self.in_flight.owned(id, consumer)
    }

    /// Messages that are ready again.
    pub(crate) fn ready_len(&self) -> usize {
        self.ready.len()
    }

    /// Messages that wait for their time, except for those that are held.
    pub(crate) fn deferred_len(&self) -> usize {
        self.deferred.len() - self.held.len()
    }

    /// All messages.
    pub(crate) fn len(&self) -> usize {
        self.ready.len() + self.deferred.len() + self.in_flight.len() + self.behind_len()
    }

    /// The id and the attempts of the message that has failed most often, among those noted.
    pub(crate) fn failing(&self) -> Option<(u64, u16)> {
        self.failing.iter().map(|(&id, &attempts)| (id, attempts)).max_by_key(|(_, it)| *it)
    }

    /// The positions that are needed in the logs.
    pub(crate) const fn places(&self) -> &PendingPositions {
        &self.positions
    }

    /// Every message: in flight by id, ready in order, deferred by time.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &PendingMessage)> {
        let in_flight = self.in_flight.sorted().into_iter().map(|entry| &entry.pending);
        let in_flight = in_flight.map(|pending| (Slot::InFlight(pending.id), pending));
        let ready = self.ready.iter().map(|(number, pending)| (Slot::Ready(number), pending));
        let deferred = self.deferred_after(None);
        let behind = self.key_queues.iter().flat_map(|key_queues| key_queues.iter());
        let behind =
            behind.map(|pending| (Slot::Behind(pending.key, pending.id, pending.log_id), pending));
        in_flight.chain(ready).chain(behind).chain(deferred)
    }

    /// The deferred messages by time, after the one in the slot `last`.
    pub(crate) fn deferred_after(
        &self,
        last: Option<Slot>,
    ) -> impl Iterator<Item = (Slot, &PendingMessage)> {
        let last = match last {
            Some(Slot::Deferred(due, log_id, seq)) => Some((due, log_id, seq)),
            _ => None,
        };
        self.deferred.after(last).map(|entry| {
            let (due, log_id, seq) = key_of(entry);
            (Slot::Deferred(due, log_id, seq), &entry.0)
        })
    }

    /// Points the message in `slot` to its new record. It counts as finished at its old position.
    pub(crate) fn move_record(&mut self, slot: Slot, log_id: LogId, position: Position) {
        if let Slot::Deferred(moment, old, seq) = slot {
            let Some((pending, due)) = self.deferred.remove((moment, old, seq)) else { return };
            let pending = self.left(pending);
            self.updates.finish_one(&pending);
            return self.add_deferred(PendingMessage { log_id, position, ..pending }, due);
        }
        if let (Slot::Behind(key, id, old), Some(key_queues)) = (slot, &mut self.key_queues) {
            let Some(pending) = key_queues.take(key, id, old) else { return };
            let pending = self.left(pending);
            self.updates.finish_one(&pending);
            return self.add_behind(PendingMessage { log_id, position, ..pending });
        }
        let Some(pending) = self.get_mut(slot) else { return };
        let moved = PendingMessage { log_id, position, is_saved: false, ..pending.clone() };
        let old = std::mem::replace(pending, moved.clone());
        let old = self.left(old);
        self.updates.finish_one(&old);
        self.enter(&moved);
        self.report_attempts(slot);
        self.note(slot);
    }

    /// The message in `slot`, if it is still there.
    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut PendingMessage> {
        match slot {
            Slot::InFlight(id) => self.in_flight.pending_mut(id),
            Slot::Ready(number) => self.ready.get_mut(number),
            Slot::Deferred(due, log_id, seq) => self.deferred.get_mut((due, log_id, seq)),
            Slot::Behind(key, id, log_id) => self.key_queues.as_mut()?.get_mut(key, id, log_id),
        }
    }

    /// Makes a message ready that was in flight or deferred. A checkpoint need not record that.
    fn is_ready_again(&mut self, pending: PendingMessage) {
        if self.must_queue(&pending) {
            let pending = self.left(pending);
            return self.add_behind(pending);
        }
        let is_saved = pending.is_saved;
        let number = self.ready.push(pending);
        if !is_saved {
            self.note(Slot::Ready(number));
        }
    }

    fn enter(&mut self, pending: &PendingMessage) {
        if let Some(key_queues) = self.key_queues.as_mut().filter(|_| pending.turn == Turn::Has) {
            key_queues.begin_turn(pending);
        }
        if pending.body.is_none() {
            self.positions.add(pending.log_id, pending.position);
        }
        if pending.attempts() >= FAILING_ATTEMPTS_MIN && self.failing.len() < FAILING_MAX {
            self.failing.insert(pending.id, pending.attempts());
        }
    }

    fn left(&mut self, mut pending: PendingMessage) -> PendingMessage {
        if let Some(key_queues) = self.key_queues.as_mut().filter(|_| pending.turn == Turn::Has) {
            key_queues.end_turn(pending.key);
        }
        if pending.body.is_none() {
            self.positions.remove(pending.log_id, pending.position);
        }
        if !self.failing.is_empty() {
            self.failing.remove(&pending.id);
        }
        if pending.is_held {
            self.held.remove(&pending.id);
        }
        self.changes.leave(&mut pending);
        pending
    }

    fn note(&mut self, slot: Slot) {
        if self.changes.note(slot) {
            self.sweep_changes();
        }
    }

    /// Starts recording changes after a whole checkpoint.
    pub(crate) fn all_saved(&mut self) {
        self.in_flight.for_each_pending(|pending| pending.is_saved = true);
        for pending in self.ready.iter_mut() {
            pending.is_saved = true;
        }
        for pending in self.deferred.iter_mut() {
            pending.is_saved = true;
        }
        for pending in self.key_queues.iter_mut().flat_map(|it| it.iter_mut()) {
            pending.is_saved = true;
        }
        self.changes.begin();
    }

    /// Drops recorded slots without changes. There are many, since most messages finish soon.
    pub(crate) fn sweep_changes(&mut self) {
        let mut slots = self.changes.take_slots();
        slots.retain(|&slot| self.get_mut(slot).is_some_and(|pending| !pending.is_saved));
        if slots.len() > (self.len() + self.changes.jumps()) / 2 {
            self.changes.write_all();
        } else {
            self.changes.put_slots(slots);
        }
    }
}
