//! A consumer's credits, of which it uses fewer after failures.

use grapevine_protocol::Moment;

use super::backoff::{Backoff, Demand};
use crate::options::Options;
use crate::{Credits, ReadyUpdate, VISIT};

/// The credits of a consumer, and its backoff.
#[derive(Debug)]
pub(crate) struct Throttle {
    pub(crate) in_flight_max: usize,
    pub(crate) backoff: Backoff,
    pub(crate) credits: Credits,
}

impl Throttle {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            in_flight_max: options.max_in_flight,
            backoff: Backoff::new(options),
            credits: Credits::new(options.rdy_redistribute_interval.min(VISIT)),
        }
    }

    /// Ends a pause that is over, and returns the new RDYs.
    pub(crate) fn take_updates(&mut self, now: Moment) -> Vec<ReadyUpdate> {
        self.backoff.tick(now);
        self.credits.allow(match self.backoff.demand() {
            Demand::Nothing => 0,
            Demand::One => self.in_flight_max.min(1),
            Demand::Full => self.in_flight_max,
        });
        self.credits.take_updates(now)
    }

    /// When [`take_updates`](Self::take_updates) is due.
    pub(crate) fn next_due(&self) -> Option<Moment> {
        self.credits.next_due().into_iter().chain(self.backoff.until()).min()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Terms;
    use crate::core::backoff::Outcome;

    #[test]
    fn after_a_failure_no_node_sends_then_one_and_after_a_success_all() {
        let mut throttle = Throttle::new(&Options { max_in_flight: 10, ..Options::default() });
        for id in 0..2 {
            throttle.credits.opened(id, Terms { ready_max: 99, rings: true });
        }
        let ready = |throttle: &mut Throttle, now| {
            Vec::from_iter(throttle.take_updates(now).iter().map(|update| update.ready))
        };
        assert_eq!(ready(&mut throttle, Moment(1)), [5, 5]);
        throttle.backoff.note(Outcome::Failed, Moment(1), 0.0);
        assert_eq!(ready(&mut throttle, Moment(1)), [0, 0]);
        let later = Moment(1) + Duration::from_secs(2);
        assert_eq!(throttle.next_due(), Some(later));
        assert_eq!(ready(&mut throttle, later), [1]);
        throttle.backoff.note(Outcome::Handled, later, 0.0);
        assert_eq!(ready(&mut throttle, later), [5, 5]);
    }
}
