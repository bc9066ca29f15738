//! The messages that consumers of topics with a home work on.

use std::collections::BTreeSet;

use crate::broker::Subscription;
use crate::broker::order::key_of;

/// A message that a consumer works on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flight {
    pub(super) to: Subscription,
    pub(super) number: u64,
    /// When it was delivered (ns of the run).
    pub(super) since: u64,
    /// It surely has not timed out before this (ns of the run).
    until: u64,
}

/// The messages in flight, at all nodes.
#[derive(Debug, Default)]
pub(crate) struct Flights {
    flights: Vec<Flight>,
    /// Each FIN, by its node, channel and message.
    finishes: BTreeSet<(usize, u32, u64)>,
}

impl Flights {
    /// Notes a delivery. Returns the other messages of its key in flight.
    pub(super) fn begin(
        &mut self,
        to: Subscription,
        number: u64,
        now: u64,
        until: u64,
    ) -> Vec<Flight> {
        self.flights.retain(|flight| flight.until > now);
        let of_key = self.flights.iter().filter(|it| {
            (it.to.topic, it.to.channel) == (to.topic, to.channel)
                && key_of(it.number) == key_of(number)
        });
        // This node may have crashed before it told the others of a FIN. It cannot wait for a
        // duplicate that it knows to be finished.
        let is_duplicate = |it: &&Flight| {
            it.to.node != to.node && self.finishes.contains(&(to.node, to.channel, it.number))
        };
        let others = of_key.filter(|it| !is_duplicate(it)).copied().collect();
        self.flights.push(Flight { to, number, since: now, until });
        others
    }

    /// Notes that a consumer has finished a message.
    pub(crate) fn finished(&mut self, from: Subscription, number: u64) {
        self.finishes.insert((from.node, from.channel, number));
    }

    /// Notes that a consumer has touched a message, or with `None` that it is done with it.
    pub(crate) fn answered(&mut self, to: Subscription, number: u64, until: Option<u64>) {
        for flight in &mut self.flights {
            if (flight.to.node, flight.to.conn, flight.number) == (to.node, to.conn, number) {
                flight.until = until.unwrap_or(0);
            }
        }
    }

    /// Forgets the messages that `is_taken_back` selects by consumer, number and time of delivery.
    pub(crate) fn end_taken_back(
        &mut self,
        is_taken_back: impl Fn(Subscription, u64, u64) -> bool,
    ) {
        self.flights.retain(|flight| !is_taken_back(flight.to, flight.number, flight.since));
    }

    /// Forgets the messages of these subscriptions.
    pub(crate) fn end_where(&mut self, is_over: impl Fn(&Subscription) -> bool) {
        self.flights.retain(|flight| !is_over(&flight.to));
    }
}
