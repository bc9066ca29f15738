//! Tells the replicas of the first attempts that take long.
//!
//! Most messages finish soon at their first attempt, and cost the replicas nothing until then. But
//! after a crash, a limit could drop a job of which the next primary does not know that it has run.

use std::time::Duration;

use grapevine_protocol::Moment;

use super::Channel;
use crate::Now;
use crate::pending_messages::Slot;

/// The replicas learn of a first attempt after once to twice this time.
const SHORT_JOB_MAX: Duration = Duration::from_secs(1);

impl Channel {
    /// Notes that a message of a chapter is delivered.
    #[inline] // for each delivery
    pub(super) fn watch_for_long_job(&mut self, now: Now) {
        if self.unreported_since.is_none() {
            self.unreported_since = Some(now.mono);
            self.next_due = self.next_due.min(now.mono + 2 * SHORT_JOB_MAX);
        }
    }

    /// Reports the jobs that have become long. Returns when to call this again.
    pub(super) fn report_long_jobs(&mut self, now: Now) -> Moment {
        let Some(since) = self.unreported_since else { return Moment::MAX };
        let age = now.mono.since(since);
        if age < 2 * SHORT_JOB_MAX {
            return since + 2 * SHORT_JOB_MAX;
        }

        let until = since + age.saturating_sub(SHORT_JOB_MAX);
        for id in self.pending.in_flight().delivered_in(&(since..until)) {
            self.pending.report_attempts(Slot::InFlight(id));
        }

        let has_younger = !self.pending.in_flight().delivered_in(&(until..Moment::MAX)).is_empty();
        self.unreported_since = has_younger.then_some(until);
        if has_younger { until + 2 * SHORT_JOB_MAX } else { Moment::MAX }
    }
}
