//! When to ask a lookup again, and whether it reports changes by itself.

use std::time::Duration;

use crate::options::Options;

/// The first pause after a lookup failed. It doubles with each failure.
const RETRY_MIN: Duration = Duration::from_millis(250);

/// The longest such pause, unless the interval is shorter.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Least time between two polls, even if the answer changes often.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// The next poll.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct NextPoll {
    /// Time to wait before it.
    pub(crate) after: Duration,
    /// Index of the last answer. The lookup then answers when it has another one, or at the end of
    /// the wait. `None`: it answers at once.
    pub(crate) index: Option<u64>,
}

/// The polls of one lookup.
#[derive(Debug)]
pub(crate) struct Polls {
    interval: Duration,
    jitter: f64,
    has_answered: bool,
    failures: u32,
    /// The index in the last poll.
    asked: Option<u64>,
}

impl Polls {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            interval: options.lookupd_poll_interval,
            jitter: options.lookupd_poll_jitter,
            has_answered: false,
            failures: 0,
            asked: None,
        }
    }

    /// Handles an answer after `took`. `index`: the lookup reports changes. `random`: 0 to 1.
    pub(crate) fn answered(&mut self, index: Option<u64>, took: Duration, random: f64) -> NextPoll {
        self.failures = 0;
        let is_first = !std::mem::replace(&mut self.has_answered, true);
        let has_waited = self.asked.is_none() || self.asked != index || took >= self.interval / 2;
        self.asked = index.filter(|_| has_waited);
        if self.asked.is_some() {
            return NextPoll { after: PAUSE_MIN, index };
        }
        // The lookup does not report changes, or did not wait for one. The jitter separates
        // consumers that were started together.
        let jitter =
            if is_first { self.interval.mul_f64(self.jitter * random) } else { Duration::ZERO };
        NextPoll { after: self.interval + jitter, index: None }
    }

    /// Handles a missing or invalid answer.
    pub(crate) fn failed(&mut self) -> NextPoll {
        let pause = RETRY_MIN.saturating_mul(1 << self.failures.min(31));
        self.failures += 1;
        self.asked = None;
        NextPoll { after: pause.min(RETRY_MAX).min(self.interval), index: None }
    }

    /// The longest wait after the loss of a node, which another may have replaced.
    pub(crate) const fn hurry() -> Duration {
        RETRY_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(60);

    fn polls() -> Polls {
        Polls::new(&Options::default())
    }

    #[test]
    fn a_lookup_without_watches_is_asked_once_an_interval() {
        let mut polls = polls();
        let first = polls.answered(None, Duration::ZERO, 0.5);
        assert_eq!(first, NextPoll { after: Duration::from_secs(69), index: None });
        let next = polls.answered(None, Duration::ZERO, 0.5);
        assert_eq!(next, NextPoll { after: INTERVAL, index: None });
    }

    #[test]
    fn a_lookup_that_tells_of_changes_is_always_being_asked() {
        let mut polls = polls();
        for (index, took) in [(0, Duration::ZERO), (7, Duration::from_secs(2)), (7, INTERVAL)] {
            let next = polls.answered(Some(index), took, 0.0);
            assert_eq!(next, NextPoll { after: PAUSE_MIN, index: Some(index) });
        }
        let unchanged = polls.answered(Some(7), Duration::ZERO, 0.0);
        assert_eq!(unchanged, NextPoll { after: INTERVAL, index: None }, "it does not wait");
        let later = polls.answered(Some(7), Duration::ZERO, 0.0);
        assert_eq!(later, NextPoll { after: PAUSE_MIN, index: Some(7) }, "perhaps it does now");
    }

    #[test]
    fn a_lookup_that_is_down_is_soon_asked_again() {
        let mut polls = polls();
        let pauses: Vec<_> = (0..10).map(|_| polls.failed().after.as_millis()).collect();
        assert_eq!(pauses[..4], [250, 500, 1_000, 2_000]);
        assert_eq!(pauses[8..], [10_000, 10_000]);
        polls.answered(None, Duration::ZERO, 0.0);
        assert_eq!(polls.failed().after.as_millis(), 250);
    }
}
