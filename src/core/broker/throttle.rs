//! The policies `max_rate` and `max_in_flight`: how many deliveries a channel may make now.
//!
//! Within any time *t*, a channel makes at most 1 + rate × (*t* + [`TIMER_SLACK`]) deliveries. An
//! idle channel saves nothing up. The state is not saved, so a restart may add one delivery. So may
//! a move of the home, or a change of the rate.
//!
//! After a timeout, a lost connection or a failover, a worker may still be at a job that no longer
//! counts as in flight. HTTP workers get only the deliveries that no TCP consumer is ready for.

use std::time::Duration;

use grapevine_protocol::Moment;

use crate::{Rate, Rules};

/// How late a delivery may be without delaying the following ones.
const TIMER_SLACK: Duration = Duration::from_millis(10);

/// The shortest wait for a renewal. Higher rates deliver several messages after each.
const WAIT_MIN: Duration = Duration::from_millis(5);

/// A channel counts as throttled for this long after a wait, which bridges the moments between a
/// renewal and its deliveries.
const THROTTLED_FOR: Duration = Duration::from_secs(1);

/// The limits of one channel.
#[derive(Debug)]
pub(crate) struct Throttle {
    rate: Option<Rate>,
    in_flight_max: u64,
    /// When the rate allows the next delivery.
    next_free: Moment,
    /// The deliveries that the rate allowed at the last renewal, and that were not made yet.
    allowed: u64,
    /// The last moment at which messages were known to wait for a limit, and whether they still do.
    waited_until: Option<Moment>,
    is_waiting: bool,
    waited: Duration,
}

impl Throttle {
    /// The throttle for `rules`, if they have a limit. It continues where `old` has stopped.
    pub(crate) fn of(rules: &Rules, old: Option<Box<Self>>) -> Option<Box<Self>> {
        if !rules.throttles() {
            return None;
        }
        let mut throttle = old.unwrap_or_else(|| Box::new(Self::unlimited()));
        throttle.in_flight_max = rules.max_in_flight.map_or(u64::MAX, u64::from);
        if throttle.rate != rules.max_rate {
            // The next free moment of the old rate may be an hour away.
            throttle.rate = rules.max_rate;
            throttle.next_free = Moment::default();
            throttle.allowed = if rules.max_rate.is_some() { 1 } else { u64::MAX };
        }
        Some(throttle)
    }

    fn unlimited() -> Self {
        Self {
            rate: None,
            in_flight_max: u64::MAX,
            next_free: Moment::default(),
            allowed: u64::MAX,
            waited_until: None,
            is_waiting: false,
            waited: Duration::ZERO,
        }
    }

    /// How many deliveries both limits allow, while consumers have `in_flight` messages.
    pub(crate) fn allowance(&self, in_flight: u64) -> u64 {
        self.allowed.min(self.in_flight_max.saturating_sub(in_flight))
    }

    /// Brings the allowance up to date. Returns whether a wait for the rate has ended.
    pub(crate) fn renew(&mut self, now: Moment) -> bool {
        let Some(rate) = self.rate.filter(|_| self.next_free <= now) else { return false };
        let unused = now.since(self.next_free);
        self.next_free = self.next_free + unused.saturating_sub(TIMER_SLACK);
        let more = unused.min(TIMER_SLACK).as_nanos() / rate.interval().as_nanos();
        let was_used_up = self.allowed == 0;
        self.allowed = 1 + more as u64;
        was_used_up
    }

    /// Counts the deliveries of a pull, which began with a renewal.
    pub(crate) fn count(&mut self, deliveries: u64) {
        let Some(rate) = self.rate else { return };
        debug_assert!(deliveries <= self.allowed, "a delivery beyond the rate");
        self.allowed = self.allowed.saturating_sub(deliveries);
        self.next_free = self.next_free + rate.interval() * deliveries as u32;
    }

    /// When [`renew`](Self::renew) is due.
    pub(crate) fn next_due(&self, now: Moment) -> Moment {
        if self.allowed == 0 { self.next_free.max(now + WAIT_MIN) } else { Moment::MAX }
    }

    /// Notes whether messages wait for a limit from now on.
    pub(crate) fn note_waiting(&mut self, is_waiting: bool, now: Moment) {
        if self.is_waiting {
            self.waited += now.since(self.waited_until.unwrap_or(now));
        }
        if self.is_waiting || is_waiting {
            self.waited_until = self.waited_until.max(Some(now));
        }
        self.is_waiting = is_waiting;
    }

    /// Whether messages wait for a limit, or have only just done so.
    pub(crate) fn has_waited_lately(&self, now: Moment) -> bool {
        self.waited_until.is_some_and(|until| now.since(until) < THROTTLED_FOR)
    }

    /// The total time in which messages have waited for a limit.
    pub(crate) const fn waited(&self) -> Duration {
        self.waited
    }
}
