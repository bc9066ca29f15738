//! The deliveries of a channel over HTTP that a receipt may still answer.
//!
//! A message's id and attempts do not name one delivery: both come again after a replay or a crash.
//! So each delivery has a serial number too.

use std::collections::HashMap;
use std::time::Duration;

use grapevine_protocol::Moment;

/// Entries that may pile up before a sweep, beyond twice those that the last sweep kept.
const STALE_MAX: usize = 1_024;

/// The latest delivery of one message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct OpenDelivery {
    serial: u32,
    delivered_at: Moment,
    timeout: Duration,
}

impl OpenDelivery {
    pub(super) const fn delivered_at(&self) -> Moment {
        self.delivered_at
    }

    /// The timeout that a touch restarts: the take's, or the last one that a touch has named.
    pub(super) const fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(super) const fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }
}

/// The latest delivery of each message, by its id. Some have timed out since.
#[derive(Debug)]
pub(super) struct Deliveries {
    by_id: HashMap<u64, OpenDelivery>,
    next_serial: u32,
    sweep_at: usize,
}

impl Deliveries {
    /// `first_serial` is random, so that receipts of an earlier consumer or process do not fit.
    pub(super) fn new(first_serial: u32) -> Self {
        Self { by_id: HashMap::new(), next_serial: first_serial, sweep_at: STALE_MAX }
    }

    /// Notes a delivery, which ends any earlier one of the message. Returns its serial number.
    pub(super) fn begin(&mut self, id: u64, delivered_at: Moment, timeout: Duration) -> u32 {
        let serial = self.next_serial;
        self.next_serial = serial.wrapping_add(1);
        self.by_id.insert(id, OpenDelivery { serial, delivered_at, timeout });
        serial
    }

    /// The delivery with this serial number, if it is the latest one of the message.
    pub(super) fn find(&mut self, id: u64, serial: u32) -> Option<&mut OpenDelivery> {
        self.by_id.get_mut(&id).filter(|delivery| delivery.serial == serial)
    }

    /// The serial number and the timeout of the latest delivery of a message.
    pub(super) fn latest(&self, id: u64) -> Option<(u32, Duration)> {
        self.by_id.get(&id).map(|delivery| (delivery.serial, delivery.timeout))
    }

    /// Forgets the delivery of a message that was answered.
    pub(super) fn end(&mut self, id: u64) {
        self.by_id.remove(&id);
    }

    /// Forgets deliveries that were never answered, once there are enough to pay for the search.
    pub(super) fn sweep(&mut self, is_in_flight: impl Fn(u64) -> bool) {
        if self.by_id.len() >= self.sweep_at {
            self.by_id.retain(|id, _| is_in_flight(*id));
            self.sweep_at = 2 * self.by_id.len() + STALE_MAX;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_delivery_of_a_message_is_found() {
        let mut deliveries = Deliveries::new(u32::MAX);
        let old = deliveries.begin(7, Moment(1), Duration::ZERO);
        let new = deliveries.begin(7, Moment(1), Duration::ZERO);
        assert!(deliveries.find(7, old).is_none() && deliveries.find(7, new).is_some());
        deliveries.end(7);
        assert!(deliveries.find(7, new).is_none());
    }

    #[test]
    fn deliveries_that_are_never_answered_do_not_pile_up() {
        let mut deliveries = Deliveries::new(0);
        for id in 0..10 * STALE_MAX as u64 {
            deliveries.begin(id, Moment(1), Duration::ZERO);
            deliveries.sweep(|id| id == 0);
            assert!(deliveries.by_id.len() <= STALE_MAX + 2);
        }
        assert!(deliveries.find(0, 0).is_some());
    }
}
