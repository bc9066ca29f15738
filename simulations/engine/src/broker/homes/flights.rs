//! The messages that consumers of topics with a home work on.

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
pub(crate) struct Flights(Vec<Flight>);

impl Flights {
    /// Notes a delivery. Returns the other messages of its key in flight.
    pub(super) fn begin(
        &mut self,
        to: Subscription,
        number: u64,
        now: u64,
        until: u64,
    ) -> Vec<Flight> {
        self.0.retain(|flight| flight.until > now);
        let of_key = self.0.iter().filter(|it| {
            (it.to.topic, it.to.channel) == (to.topic, to.channel)
                && key_of(it.number) == key_of(number)
        });
        let others = of_key.copied().collect();
        self.0.push(Flight { to, number, since: now, until });
        others
    }

    /// Notes that a consumer has touched a message, or with `None` that it is done with it.
    pub(crate) fn answered(&mut self, to: Subscription, number: u64, until: Option<u64>) {
        for flight in &mut self.0 {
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
        self.0.retain(|flight| !is_taken_back(flight.to, flight.number, flight.since));
    }

    /// Forgets the messages of these subscriptions.
    pub(crate) fn end_where(&mut self, is_over: impl Fn(&Subscription) -> bool) {
        self.0.retain(|flight| !is_over(&flight.to));
    }
}
