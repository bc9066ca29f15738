//! The unfinished messages of a channel that it has handed out or deferred.

use std::collections::BTreeMap;

use grapevine_protocol::Moment;
use grapevine_storage::Cursor;

use crate::changes::{Changes, Place};
use crate::clock::{Due, Now};
use crate::in_flight::{Held, InFlight, InFlightEntry};
use crate::places::Places;
use crate::requeued::Requeued;
use crate::{ConsumerId, Unanswered};

/// Most delays that end in one call. The others stay due, so the next call follows at once.
const ENDED_MAX: u64 = 16_384;

/// Unfinished messages, each in exactly one of three places: ready again, deferred, or in flight.
///
/// Every step costs the same for any number of messages. That includes finding the part of the log
/// that is needed, and the changes for a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// Ready to be delivered.
    ready: Requeued,
    /// By due time and id.
    deferred: BTreeMap<(Moment, u64), (Held, Due)>,
    in_flight: InFlight,
    /// Records needed in the topic's log.
    places: Places,
    /// Records needed in the side log.
    side_places: Places,
    pub(crate) changes: Changes,
}

impl Holdings {
    /// Adds a message that is ready.
    pub(crate) fn add_ready(&mut self, held: Held) {
        self.enter(&held);
        let number = self.ready.push(held);
        self.note(Place::Ready(number));
    }

    /// Adds a message that is deferred until `due`.
    pub(crate) fn add_deferred(&mut self, held: Held, due: Due) {
        self.enter(&held);
        let id = held.id;
        self.deferred.insert((due.moment(), id), (held, due));
        self.note(Place::Deferred(due.moment(), id));
    }

    /// The end of the delay of the message at `place`, if it is deferred.
    pub(crate) fn due_at(&self, place: Place) -> Option<Due> {
        let Place::Deferred(moment, id) = place else { return None };
        self.deferred.get(&(moment, id)).map(|(_, due)| *due)
    }

    /// Sorts the deferred messages anew. Their places change, so a whole checkpoint must follow.
    pub(crate) fn clock_was_set(&mut self, now: Now) {
        let all = std::mem::take(&mut self.deferred).into_values();
        let all = all.map(|(held, due)| (held, due.after_step(now)));
        self.deferred.extend(all.map(|(held, due)| ((due.moment(), held.id), (held, due))));
    }

    /// Adds a message that a consumer holds.
    #[inline] // for each delivery
    pub(crate) fn add_in_flight(&mut self, entry: InFlightEntry) {
        self.enter(&entry.held);
        let id = entry.held.id;
        self.in_flight.insert(entry);
        self.note(Place::InFlight(id));
    }

    /// The first message that is ready again.
    pub(crate) fn first_ready(&self) -> Option<&Held> {
        self.ready.first()
    }

    /// Takes out the first message that is ready again.
    pub(crate) fn take_ready(&mut self) -> Option<Held> {
        let held = self.ready.pop()?;
        Some(self.left(held))
    }

    /// Takes out a message that `consumer` has answered.
    pub(crate) fn take(&mut self, id: u64, consumer: ConsumerId) -> Result<Held, Unanswered> {
        let entry = self.in_flight.take(id, consumer)?;
        Ok(self.left(entry.held))
    }

    /// Makes a message that `consumer` holds ready again.
    pub(crate) fn give_back(&mut self, id: u64, consumer: ConsumerId) -> Result<(), Unanswered> {
        let entry = self.in_flight.take(id, consumer)?;
        self.is_ready_again(entry.held);
        Ok(())
    }

    /// As [`give_back`](Self::give_back), if its deadline is still `deadline`.
    pub(crate) fn time_out(&mut self, id: u64, consumer: ConsumerId, deadline: Moment) -> bool {
        let entry = self.in_flight.take_due(id, consumer, deadline);
        entry.map(|entry| self.is_ready_again(entry.held)).is_some()
    }

    /// Makes ready the messages deferred until `now` or before. Returns their number.
    pub(crate) fn end_delays(&mut self, now: Moment) -> u64 {
        let mut ready = 0;
        while ready < ENDED_MAX
            && let Some(first) = self.deferred.first_entry()
            && first.key().0 <= now
        {
            let (held, _) = first.remove();
            self.is_ready_again(held);
            ready += 1;
        }
        ready
    }

    /// When the first delay ends.
    pub(crate) fn next_due(&self) -> Option<Moment> {
        self.deferred.first_key_value().map(|((due, _), _)| *due)
    }

    /// Forgets everything.
    pub(crate) fn clear(&mut self) {
        self.ready.clear();
        self.deferred.clear();
        self.in_flight.clear();
        self.places.clear();
        self.side_places.clear();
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

    /// Messages that wait for their time.
    pub(crate) fn deferred_len(&self) -> usize {
        self.deferred.len()
    }

    /// All messages.
    pub(crate) fn len(&self) -> usize {
        self.ready.len() + self.deferred.len() + self.in_flight.len()
    }

    /// The positions that are needed in the topic's log, or in the side log.
    pub(crate) const fn places(&self, is_side: bool) -> &Places {
        if is_side { &self.side_places } else { &self.places }
    }

    /// Every message: in flight by id, ready in order, deferred by time.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Place, &Held)> {
        let in_flight = self.in_flight.sorted().into_iter().map(|entry| &entry.held);
        let in_flight = in_flight.map(|held| (Place::InFlight(held.id), held));
        let ready = self.ready.iter().map(|(number, held)| (Place::Ready(number), held));
        let deferred =
            self.deferred.iter().map(|(&(due, id), (held, _))| (Place::Deferred(due, id), held));
        in_flight.chain(ready).chain(deferred)
    }

    /// Points the message at `place` to its new record, at `to` in the side log.
    pub(crate) fn move_record(&mut self, place: Place, to: Cursor) {
        let Some(held) = self.get_mut(place) else { return };
        let (before, was_side) = (held.cursor, held.is_side);
        held.cursor = to;
        held.is_side = true;
        let (id, was_saved) = (held.id, std::mem::take(&mut held.is_saved));
        self.changes.gone(id, was_saved);
        if was_side { &mut self.side_places } else { &mut self.places }.remove(before);
        self.side_places.add(to);
        self.note(place);
    }

    /// The message at `place`, if it is still there.
    pub(crate) fn get_mut(&mut self, place: Place) -> Option<&mut Held> {
        match place {
            Place::InFlight(id) => self.in_flight.held_mut(id),
            Place::Ready(number) => self.ready.get_mut(number),
            Place::Deferred(due, id) => self.deferred.get_mut(&(due, id)).map(|(held, _)| held),
        }
    }

    /// Makes a message ready that was in flight or deferred. A checkpoint need not record that.
    fn is_ready_again(&mut self, held: Held) {
        let is_saved = held.is_saved;
        let number = self.ready.push(held);
        if !is_saved {
            self.note(Place::Ready(number));
        }
    }

    fn enter(&mut self, held: &Held) {
        if held.body.is_none() {
            let places = if held.is_side { &mut self.side_places } else { &mut self.places };
            places.add(held.cursor);
        }
    }

    fn left(&mut self, mut held: Held) -> Held {
        if held.body.is_none() {
            let places = if held.is_side { &mut self.side_places } else { &mut self.places };
            places.remove(held.cursor);
        }
        self.changes.gone(held.id, std::mem::take(&mut held.is_saved));
        held
    }

    fn note(&mut self, place: Place) {
        if self.changes.note(place) {
            self.sweep_changes();
        }
    }

    /// Starts recording changes after a whole checkpoint. `is_durable`: it is synced to the device.
    pub(crate) fn all_saved(&mut self, is_durable: bool) {
        self.in_flight.for_each_held(|held| held.is_saved = true);
        self.ready.iter_mut().for_each(|held| held.is_saved = true);
        self.deferred.values_mut().for_each(|(held, _)| held.is_saved = true);
        self.changes.begin(is_durable);
    }

    /// Drops recorded places without changes. There are many, since most messages finish soon.
    pub(crate) fn sweep_changes(&mut self) {
        let mut places = self.changes.take_places();
        places.retain(|&place| self.get_mut(place).is_some_and(|held| !held.is_saved));
        if places.len() > self.len() / 2 {
            self.changes.write_all();
        } else {
            self.changes.put_places(places);
        }
    }
}
