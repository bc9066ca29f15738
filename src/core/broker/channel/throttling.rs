//! What `max_rate` and `max_in_flight` add to a channel. Its `Throttle` does the arithmetic.

use std::time::Duration;

use super::Channel;
use crate::{ConsumerId, Now, Wakes};

impl Channel {
    pub(crate) const fn has_throttle(&self) -> bool {
        self.throttle.is_some()
    }

    /// How many deliveries the limits allow now.
    #[inline] // for each publish
    pub(super) fn allowance(&self) -> u64 {
        let Some(throttle) = &self.throttle else { return u64::MAX };
        let delivered = self.running() - self.exhausted.len();
        // A worker that has rejected its job is still in the job's handler.
        throttle.allowance((delivered + self.consumers.rejected_len()) as u64)
    }

    /// Renews the allowance when its timer is due, and wakes consumers for it.
    pub(super) fn expire_throttle(&mut self, now: Now, wakes: &mut Wakes) {
        let Some(throttle) = &mut self.throttle else { return };
        let is_renewed = throttle.renew(now.mono);
        self.next_due = self.next_due.min(throttle.next_due(now.mono));
        if is_renewed {
            self.wake_for(self.waiting(), wakes);
        }
        self.note_throttling(now);
    }

    /// Renews the allowance, and offers it to the consumers that have waited longest. Otherwise one
    /// consumer would take each place that it frees, and the others would stay idle.
    #[inline] // for each pull
    pub(super) fn begin_throttled_pull(
        &mut self,
        consumer: ConsumerId,
        now: Now,
        wakes: &mut Wakes,
    ) {
        let Some(throttle) = &mut self.throttle else { return };
        throttle.renew(now.mono);
        mutant!(SkipsWakeOnFreePlace, return);
        // A consumer that polls is in no wait queue, and would never get its turn.
        let is_scarce = self.allowance() < self.deliverable() && !self.consumers.polls(consumer);
        if is_scarce && !self.consumers.has_woken() {
            self.wake_for(self.waiting(), wakes);
        }
    }

    /// Counts the deliveries of a pull.
    pub(super) fn count_for_throttle(&mut self, deliveries: u64, now: Now) {
        let Some(throttle) = &mut self.throttle else { return };
        throttle.count(deliveries);
        self.next_due = self.next_due.min(throttle.next_due(now.mono));
        self.note_throttling(now);
    }

    /// Brings the time that messages have waited for a limit up to date.
    pub(crate) fn note_throttling(&mut self, now: Now) {
        let is_waiting = self.allowance() == 0 && self.deliverable() > 0 && !self.is_stopped();
        if let Some(throttle) = &mut self.throttle {
            throttle.note_waiting(is_waiting, now.mono);
        }
    }

    /// Whether a limit is what keeps messages waiting.
    pub(crate) fn is_throttled(&self, now: Now) -> bool {
        self.throttle.as_ref().is_some_and(|throttle| throttle.has_waited_lately(now.mono))
    }

    /// The total time in which messages have waited for a limit; `None` without limits.
    pub(crate) fn throttled_time(&self) -> Option<Duration> {
        self.throttle.as_ref().map(|throttle| throttle.waited())
    }
}
