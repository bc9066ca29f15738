//! Backoff: how long a consumer takes no messages after a failure.
//!
//! Source: `startStopContinueBackoff`, consumer.go (go-nsq v1.1.0).

use std::time::Duration;

use grapevine_protocol::Moment;

use crate::options::{BackoffStrategy, Options};

/// The level above which pauses no longer double.
const LEVEL_MAX: u32 = 31;

/// Result of handling a message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Outcome {
    /// Finished.
    Handled,
    /// Requeued, because it could not be handled.
    Failed,
    /// Requeued on purpose. This does not change the backoff level.
    Postponed,
}

/// How many messages the consumer wants.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Demand {
    /// As many as allowed.
    Full,
    /// One, to test whether it can be handled.
    One,
    /// None.
    Nothing,
}

/// Grows with each failure that follows a pause, and shrinks with each success.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    strategy: BackoffStrategy,
    unit: Duration,
    pause_max: Duration,
    level: u32,
    /// End of the pause.
    until: Option<Moment>,
}

impl Backoff {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            strategy: options.backoff_strategy,
            unit: options.backoff_multiplier,
            pause_max: options.max_backoff_duration,
            level: 0,
            until: None,
        }
    }

    pub(crate) const fn demand(&self) -> Demand {
        match (self.until, self.level) {
            (Some(_), _) => Demand::Nothing,
            (None, 0) => Demand::Full,
            (None, _) => Demand::One,
        }
    }

    pub(crate) const fn until(&self) -> Option<Moment> {
        self.until
    }

    /// Records an outcome. During a pause outcomes do not count: their messages came before it, so
    /// that many failures at once count as one. `random`: 0 to 1, for jitter.
    pub(crate) fn note(&mut self, outcome: Outcome, now: Moment, random: f64) {
        if self.until.is_some() || self.pause_max.is_zero() || self.unit.is_zero() {
            return;
        }
        match outcome {
            Outcome::Handled if self.level > 0 => self.level -= 1,
            Outcome::Failed if self.pause(self.level) < self.pause_max => self.level += 1,
            Outcome::Handled | Outcome::Failed | Outcome::Postponed => {}
        }
        if self.level > 0 {
            let random = match self.strategy {
                BackoffStrategy::Exponential => 1.0,
                BackoffStrategy::FullJitter => random,
            };
            self.until = Some(now + self.pause(self.level).mul_f64(random));
        }
    }

    /// Ends a pause whose time is over.
    pub(crate) fn tick(&mut self, now: Moment) {
        if self.until.is_some_and(|until| until <= now) {
            self.until = None;
        }
    }

    fn pause(&self, level: u32) -> Duration {
        if level == 0 {
            return Duration::ZERO;
        }
        self.unit.saturating_mul(1 << level.min(LEVEL_MAX)).min(self.pause_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Moment {
        Moment::default() + Duration::from_secs(secs)
    }

    /// Ends the pause. Returns its end, and its length in seconds.
    fn sit_out(backoff: &mut Backoff, now: Moment) -> (Moment, u64) {
        assert_eq!(backoff.demand(), Demand::Nothing);
        let until = backoff.until().unwrap();
        backoff.tick(until);
        (until, until.since(now).as_secs())
    }

    #[test]
    fn pauses_double_up_to_the_longest_and_shrink_again() {
        let mut backoff = Backoff::new(&Options::default());
        assert_eq!(backoff.demand(), Demand::Full);
        let mut now = at(5);
        let mut pauses = Vec::new();
        for outcome in [[Outcome::Failed; 8], [Outcome::Handled; 8]].concat() {
            backoff.note(outcome, now, 0.0);
            if backoff.demand() == Demand::Full {
                break;
            }
            let pause;
            (now, pause) = sit_out(&mut backoff, now);
            assert_eq!(backoff.demand(), Demand::One);
            pauses.push(pause);
        }
        assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 120, 120, 64, 32, 16, 8, 4, 2]);
    }

    #[test]
    fn many_failures_at_once_are_one() {
        let mut backoff = Backoff::new(&Options::default());
        for outcome in [Outcome::Failed, Outcome::Failed, Outcome::Handled, Outcome::Handled] {
            backoff.note(outcome, at(0), 0.0);
        }
        assert_eq!(sit_out(&mut backoff, at(0)).1, 2);
    }

    #[test]
    fn a_postponed_message_neither_starts_nor_ends_it() {
        let mut backoff = Backoff::new(&Options::default());
        backoff.note(Outcome::Postponed, at(0), 0.0);
        assert_eq!(backoff.demand(), Demand::Full);
        backoff.note(Outcome::Failed, at(0), 0.0);
        let (now, _) = sit_out(&mut backoff, at(0));
        backoff.note(Outcome::Postponed, now, 0.0);
        assert_eq!(sit_out(&mut backoff, now).1, 2);
    }

    #[test]
    fn without_a_longest_pause_there_is_none() {
        let options = Options { max_backoff_duration: Duration::ZERO, ..Options::default() };
        let mut backoff = Backoff::new(&options);
        backoff.note(Outcome::Failed, at(0), 0.0);
        assert_eq!(backoff.demand(), Demand::Full);
    }

    #[test]
    fn with_full_jitter_a_pause_is_a_part_of_its_length() {
        let strategy = BackoffStrategy::FullJitter;
        let mut backoff =
            Backoff::new(&Options { backoff_strategy: strategy, ..Options::default() });
        backoff.note(Outcome::Failed, at(0), 0.5);
        assert_eq!(sit_out(&mut backoff, at(0)).1, 1);
    }
}
