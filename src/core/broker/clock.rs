//! Time for a broker, also when the wall clock is set.
//!
//! Files have wall times. A step of the clock makes them wrong, and nothing tells which side of the
//! step was right. So a delay ends as soon as either clock says so, and a step adds nothing to the
//! age of a message.

use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::Moment;
use grapevine_storage::Record;
use parking_lot::Mutex;

/// The maximum number of steps that are remembered. The oldest one is dropped first.
const STEPS_MAX: usize = 64;

/// Most that the clocks of two nodes differ if they are synchronised, in nanoseconds.
const SKEW_MAX: i64 = 2_000_000_000;

/// One instant on both clocks a broker needs.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// For timeouts and deferral.
    pub mono: Moment,
    /// Unix nanoseconds, for timestamps and what must survive a restart.
    pub wall: i64,
}

impl Now {
    /// The wall time at `moment`, unless the clock is set.
    pub(crate) fn wall_of(self, moment: Moment) -> i64 {
        let ahead = i64::try_from(moment.since(self.mono).as_nanos()).unwrap_or(i64::MAX);
        self.wall.saturating_add(ahead)
    }

    /// The end of a delay that begins now.
    pub(crate) fn after(self, delay: Duration) -> Due {
        let moment = self.mono + delay;
        Due { moment, wall: self.wall_of(moment), is_cut: false }
    }

    /// The end of a stored delay. It lasts no longer than from `published` to `deliver_at`, even if
    /// the clock is behind both.
    pub(crate) fn due(self, deliver_at: i64, published: i64) -> Due {
        let left = u64::try_from(deliver_at.saturating_sub(self.wall.max(published))).unwrap_or(0);
        let moment = self.mono + Duration::from_nanos(left);
        Due { moment, wall: deliver_at, is_cut: published > self.wall }
    }
}

/// The end of a delay, on both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Due {
    moment: Moment,
    wall: i64,
    /// Whether the clock was behind the publish. Then `moment` is only an upper bound.
    is_cut: bool,
}

impl Due {
    pub(crate) const fn moment(self) -> Moment {
        self.moment
    }

    pub(crate) const fn wall(self) -> i64 {
        self.wall
    }

    /// The same end after a step of the clock. It never becomes later.
    pub(crate) fn after_step(self, now: Now) -> Self {
        Self { moment: self.moment.min(now.due(self.wall, i64::MIN).moment), ..self }
    }

    /// The times of publish and delivery for a checkpoint. [`Now::due`] makes the same end of them.
    pub(crate) fn stored(self, published: i64, now: Now) -> (i64, i64) {
        if self.is_cut {
            (published, self.wall)
        } else {
            (published.min(now.wall), now.wall_of(self.moment))
        }
    }
}

/// One step of the wall clock. Times are Unix nanoseconds.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ClockStep {
    /// When the step was noticed; 0 for a step of an earlier process.
    pub at: Moment,
    /// Messages from before the step have smaller ids.
    pub below_id: u64,
    /// The start of the process, by the clock before the step.
    pub started: i64,
    /// What the clock would show without the step.
    pub from: i64,
    /// What the clock shows.
    pub to: i64,
}

impl ClockStep {
    /// How far the clock has moved. It is negative for a step back.
    const fn size(&self) -> i64 {
        self.to.saturating_sub(self.from)
    }

    /// A time of publish by the clock after this step.
    fn correct(&self, id: u64, published: i64) -> i64 {
        // An earlier process may have had the right time. Its messages never become older.
        let is_safe = self.to > self.from || published >= self.started;
        if id < self.below_id && published <= self.from && is_safe {
            published.saturating_add(self.size())
        } else {
            published
        }
    }
}

/// The steps of a node's clock, oldest first. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ClockSteps(Arc<Mutex<Vec<ClockStep>>>);

impl ClockSteps {
    /// Adds the newest step.
    pub fn add(&self, step: ClockStep) {
        let mut steps = self.0.lock();
        if steps.len() == STEPS_MAX {
            steps.remove(0);
        }
        steps.push(step);
    }

    /// All steps.
    pub fn all(&self) -> Vec<ClockStep> {
        self.0.lock().clone()
    }

    /// When a message was published, by the clock of `now`.
    pub(crate) fn published(&self, stamp: Stamp, now: Now) -> i64 {
        let steps = self.0.lock();
        let past = steps.iter().filter(|step| step.at <= now.mono);
        past.fold(stamp.timestamp, |published, step| step.correct(stamp.id, published))
    }

    /// When a message was published, by the clock of `now`, if it may be from a node whose clock
    /// has not made the last step.
    pub(crate) fn published_at_any_node(&self, stamp: Stamp, now: Now) -> i64 {
        let published = self.published(stamp, now);
        let Some(step) = self.0.lock().last().copied() else { return published };
        let is_skipped_time = (step.from..step.to).contains(&stamp.timestamp);
        let corrected = stamp.timestamp.saturating_add(step.size());
        // A result in the future shows that the step has only caught up with the writer's clock.
        if is_skipped_time && corrected <= now.wall.saturating_add(SKEW_MAX) {
            published.max(corrected)
        } else {
            published
        }
    }

    /// A stored wall time by the present clock. Without a message id, nothing tells on which side
    /// of a step back it was taken, so it never becomes earlier.
    pub(crate) fn corrected(&self, wall: i64) -> i64 {
        let mut corrected = wall;
        for step in self.0.lock().iter() {
            if corrected <= step.from {
                corrected = corrected.saturating_add(step.size()).max(wall);
            }
        }
        corrected
    }

    /// The earliest stored wall time that may mean `wall` or later by the present clock.
    pub(crate) fn uncorrected(&self, wall: i64) -> i64 {
        let mut shown = wall;
        for step in self.0.lock().iter().rev() {
            if shown >= step.to {
                break;
            }
            shown = shown.saturating_sub(step.size());
        }
        shown.min(wall)
    }

    /// The length of the last `span` in stored wall times, which includes what steps have skipped.
    pub fn with_skipped_time(&self, span: Duration, now: Now) -> Duration {
        let began = now.wall.saturating_sub(i64::try_from(span.as_nanos()).unwrap_or(i64::MAX));
        Duration::from_nanos(now.wall.abs_diff(self.uncorrected(began)))
    }
}

/// The id and the timestamp of a message.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Stamp {
    /// The message id, as a number.
    pub id: u64,
    /// When it was published, in Unix nanoseconds.
    pub timestamp: i64,
}

impl Stamp {
    pub(crate) const fn of(record: &Record<'_>) -> Self {
        Self { id: record.id, timestamp: record.timestamp }
    }
}

#[cfg(test)]
mod tests {

    use grapevine_storage::MemoryDisk;

    use super::*;
    use crate::edge_tests::{
        BY, MINUTE, NOW, consumer, drain, later, policy_for_all, publish, topic_with_channel,
    };
    use crate::{IdSource, Rules, Topic};

    const HOUR: i64 = 3_600_000_000_000;

    fn set(now: Now, by: i64) -> Now {
        Now { wall: now.wall + by, ..now }
    }

    fn topic_with(deliver_at: i64) -> Topic<MemoryDisk> {
        let mut topic = topic_with_channel(&MemoryDisk::default());
        consumer(&mut topic, "c", BY, 10);
        publish(&mut topic, &IdSource::new(1, 0), &["x"], deliver_at);
        topic
    }

    #[test]
    fn a_delay_ends_as_soon_as_either_clock_says_so() {
        for (steps, waited, count) in
            [([HOUR, HOUR], 0, 1), ([-HOUR, 0], 0, 0), ([-HOUR, -HOUR], 1, 1)]
        {
            let mut topic = topic_with(later(NOW, MINUTE).wall);
            for &by in steps.iter() {
                topic.clock_was_set(set(NOW, by));
            }
            let now = later(set(NOW, steps[1]), waited * MINUTE);
            assert_eq!(drain(&mut topic, "c", now).len(), count, "{steps:?}");
        }
    }

    #[test]
    fn a_stored_delay_is_no_longer_than_was_asked_and_keeps_its_time() {
        let behind = set(NOW, -HOUR);
        let end = later(NOW, MINUTE);
        let due = behind.due(end.wall, NOW.wall);
        assert_eq!(due.moment(), end.mono);
        assert_eq!(due.stored(NOW.wall, behind), (NOW.wall, end.wall));
        let (published, deliver_at) = NOW.after(MINUTE).stored(NOW.wall, behind);
        assert_eq!(behind.due(deliver_at, published).moment(), end.mono);
    }

    #[test]
    fn a_step_changes_no_age() {
        for (by, minutes, count) in [(HOUR, 0, 1), (HOUR, 2, 0), (-HOUR, 0, 1), (-HOUR, 2, 0)] {
            let mut topic = topic_with(0);
            let rules = Rules { message_ttl: Some(MINUTE), ..Rules::default() };
            topic.set_policies(&policy_for_all(rules));
            let at = NOW.mono;
            let from = NOW.wall;
            let to = NOW.wall + by;
            topic.settings().clock_steps.add(ClockStep {
                at,
                below_id: u64::MAX,
                started: from,
                from,
                to,
            });
            let now = later(set(NOW, by), minutes * MINUTE);
            assert_eq!(drain(&mut topic, "c", now).len(), count, "{by} {minutes}");
        }
    }

    #[test]
    fn a_stored_time_follows_a_step_and_its_undoing() {
        let steps = ClockSteps::default();
        let step = |from, to| ClockStep { at: NOW.mono, below_id: 0, started: 0, from, to };
        steps.add(step(100, 1100));
        assert_eq!([90, 1110].map(|wall| steps.corrected(wall)), [1090, 1110]);
        assert_eq!([1090, 1110].map(|wall| steps.uncorrected(wall)), [90, 1110]);
        steps.add(step(1120, 120));
        assert_eq!([90, 130].map(|wall| steps.corrected(wall)), [90, 130]);
        assert_eq!([90, 130].map(|wall| steps.uncorrected(wall)), [90, 130]);
    }
}
