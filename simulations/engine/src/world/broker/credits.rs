//! The rules G2 and G3: credits find the jobs soon, and at a small cost.

use std::time::Duration;

use grapevine_broker::Rules;

use super::Result;
use crate::broker::clients::Consumer;
use crate::broker::{Brokers, Subscription};
use crate::oracle::violation;
use crate::world::{World, nanos};

/// Longest time that a job may wait beside a free credit.
const WAIT_MAX: Duration = Duration::from_millis(300);

/// Most ready notifications for each delivery. Each causes at most three further frames.
const NOTIFICATIONS_PER_JOB_MAX: u64 = 5;

/// The notifications that are allowed beyond that, because they come before their deliveries.
const NOTIFICATIONS_AHEAD_MAX: u64 = 100;

impl World<'_> {
    /// Whether the run has gateways and bursts, and only credits can have held a job up `since`
    /// then.
    fn judges_credits(&self, b: &Brokers, since: u64) -> bool {
        b.plan.gateway
            && b.plan.jobs.burst > 0
            && b.rules == Rules::default()
            && self.recovered_at() <= since
            && !b.plan.has_requests()
    }

    pub(super) fn note_ready_jobs(&self, b: &mut Brokers, numbers: &[u64]) {
        if self.judges_credits(b, self.now) {
            b.gateways.note_ready(numbers, self.now);
        }
    }

    /// G2: checks the first delivery of a job.
    pub(super) fn check_first_delivery(
        &self,
        b: &mut Brokers,
        to: Subscription,
        number: u64,
    ) -> Result {
        let since = b.gateways.take_ready_time(number);
        if since.is_none_or(|it| self.now - it <= nanos(WAIT_MAX) || !self.judges_credits(b, it)) {
            return Ok(());
        }
        for (key, session) in b.gateways.sessions() {
            let consumer = key.consumer;
            let Consumer { topic, channel, .. } = b.clients.consumers[consumer as usize];
            let free = session.free_time_at(to.node, self.broker_now(key.gateway).mono);
            if (topic, channel) == (to.topic, to.channel) && free > WAIT_MAX {
                let what = format!("message={number} consumer={consumer} free={free:?}");
                return Err(violation("G2", "uses-credits", to.node, what));
            }
        }
        Ok(())
    }

    /// G3: counts a ready notification.
    pub(super) fn check_notification(&self, b: &mut Brokers, node: usize) -> Result {
        if !self.judges_credits(b, self.now) {
            return Ok(());
        }
        let notifications = b.gateways.count_notification();
        let deliveries = b.counters.delivered;
        // A new leg hears of a waiting job before its first RDY arrives.
        let allowed = NOTIFICATIONS_PER_JOB_MAX * deliveries
            + b.counters.connections
            + NOTIFICATIONS_AHEAD_MAX;
        if notifications > allowed {
            let what = format!("notifications={notifications} deliveries={deliveries}");
            return Err(violation("G3", "wakes-few", node, what));
        }
        Ok(())
    }
}
