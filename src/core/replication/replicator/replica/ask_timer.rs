//! When a replica asks other nodes for their status: at once after a change, and ever more rarely
//! while nothing changes.

use std::time::Duration;

use grapevine_protocol::Moment;

use super::Replica;

/// Shortest and longest time between two questions about a chapter without changes.
const ASK_PERIOD_MIN: Duration = Duration::from_secs(1);
const ASK_PERIOD_MAX: Duration = Duration::from_secs(64);

/// The time of the next question, and the pause before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct AskTimer {
    at: Moment,
    period: Duration,
}

impl AskTimer {
    pub(super) const fn due_at(at: Moment) -> Self {
        Self { at, period: Duration::ZERO }
    }

    pub(super) fn is_due(&self, now: Moment) -> bool {
        self.at <= now
    }
}

impl Replica {
    /// Lets this node ask others at once, because something has changed.
    pub(crate) const fn ask_soon(&mut self, now: Moment) {
        self.ask_timer = AskTimer::due_at(now);
    }

    /// Lets an idle replica wait for the longest period before it asks again.
    pub(crate) fn ask_rarely(&mut self, now: Moment) {
        if self.ask_timer.period < ASK_PERIOD_MAX {
            self.ask_timer = AskTimer { at: now + ASK_PERIOD_MAX, period: ASK_PERIOD_MAX };
        }
    }

    /// Returns whether the caller must ask now. The next pause is then twice as long.
    pub(crate) fn begins_question(&mut self, now: Moment) -> bool {
        if !self.ask_timer.is_due(now) {
            return false;
        }
        let period = (self.ask_timer.period * 2).clamp(ASK_PERIOD_MIN, ASK_PERIOD_MAX);
        self.ask_timer = AskTimer { at: now + period, period };
        true
    }
}
