//! What a queue has done in the last minutes, which its rates of ten seconds cannot show.

use std::collections::VecDeque;
use std::time::Duration;

use grapevine_broker::Gauge;
use grapevine_protocol::Moment;

/// One success makes up for so many failures. So "nearly all" means more than nine in ten.
const FAILURES_PER_SUCCESS: u64 = 9;

/// A channel fails from this surplus of failures on.
const SURPLUS_MIN: u64 = 10;

/// The surplus is limited, so that a few successes end the warning after a long outage.
const SURPLUS_MAX: u64 = 30;

/// A shorter outage is what retries are for.
const FAILING_TIME_MIN: Duration = Duration::from_secs(20);

/// With fewer unfinished messages, the messages are at fault and not the consumers.
const FAILING_MESSAGES_MIN: u64 = 3;

/// A throttled backlog is sampled at this interval, for five minutes.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
const SAMPLES_MAX: usize = 20;

/// A backlog keeps growing if it has risen in so many intervals. One bulk of jobs takes fewer.
const RISES_MIN: usize = 3;

/// Dead letters count as still coming for this time after the last one.
const ARRIVING_FOR: Duration = Duration::from_secs(120);

/// So many finished jobs make up for one rejection. So more than one job in five is too many.
const FINISHED_PER_REJECTION: u64 = 4;

/// Rejections are alarming once there are so many beyond that share. A channel that rejects one job
/// in 25 reaches this by chance about once in a billion jobs.
const EXCESS_REJECTIONS_MIN: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct Trends {
    /// The jobs that must be finished to make up for the rejections so far.
    rejection_debt: u64,
    /// When the channel last got a dead letter that is not among the usual few rejections.
    last_alarming_letter: Option<Moment>,
    failures: Option<Failures>,
    backlogs: VecDeque<(Moment, u64)>,
    /// When a publish has last made the backlog longer.
    last_arrival: Option<Moment>,
}

/// The attempts since failures have begun to outweigh successes. Time alone does not end that,
/// because jobs with a long backoff make no attempts.
#[derive(Clone, Copy, Debug, Default)]
struct Failures {
    since: Moment,
    surplus: u64,
    failed: u64,
    finished: u64,
}

impl Trends {
    /// Adds a round, in which the queue has changed from `before` to `gauge`.
    pub(super) fn update(&mut self, before: &Gauge, gauge: &Gauge, now: Moment) {
        self.count_attempts(before, gauge, now);
        self.count_dead_letters(before, gauge, now);
        if gauge.received > before.received && gauge.waiting > before.waiting {
            self.last_arrival = Some(now);
        }

        let is_due = self.backlogs.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL);
        if gauge.waiting == 0 {
            self.backlogs = VecDeque::new();
        } else if gauge.is_throttled && is_due {
            if self.backlogs.len() == SAMPLES_MAX {
                self.backlogs.pop_front();
            }
            self.backlogs.push_back((now, gauge.waiting));
        }
    }

    fn count_attempts(&mut self, before: &Gauge, gauge: &Gauge, now: Moment) {
        let failed = gauge.retries.saturating_sub(before.retries);
        let finished = gauge.finished.saturating_sub(before.finished);
        let mut all = self.failures.unwrap_or(Failures { since: now, ..Failures::default() });
        all.failed += failed;
        all.finished += finished;
        let surplus = (all.surplus + failed).saturating_sub(finished * FAILURES_PER_SUCCESS);
        all.surplus = surplus.min(SURPLUS_MAX);
        let unfinished = gauge.waiting + gauge.in_flight + gauge.deferred;
        self.failures = (all.surplus > 0 && unfinished >= FAILING_MESSAGES_MIN).then_some(all);
    }

    fn count_dead_letters(&mut self, before: &Gauge, gauge: &Gauge, now: Moment) {
        let rejected = gauge.rejected.saturating_sub(before.rejected);
        let finished = gauge.finished.saturating_sub(before.finished);
        let alarming_debt = EXCESS_REJECTIONS_MIN * FINISHED_PER_REJECTION;
        let debt = self.rejection_debt + rejected * FINISHED_PER_REJECTION;
        // The limit lets a few finished jobs end the warning after a long outage.
        self.rejection_debt = debt.saturating_sub(finished).min(2 * alarming_debt);

        let has_other_letters = gauge.dead.saturating_sub(before.dead) > rejected;
        if has_other_letters || rejected > 0 && self.rejection_debt >= alarming_debt {
            self.last_alarming_letter = Some(now);
        }
    }

    /// Whether jobs have lately used up their attempts, or too many of them were rejected.
    pub(super) fn has_alarming_letters(&self, now: Moment) -> bool {
        self.last_alarming_letter.is_some_and(|at| now.since(at) < ARRIVING_FOR)
    }

    /// The failed and the successful attempts, if nearly all have failed for a while.
    pub(super) fn failures(&self, now: Moment) -> Option<(u64, u64)> {
        let all = self.failures?;
        let is_failing = all.surplus >= SURPLUS_MIN && now.since(all.since) >= FAILING_TIME_MIN;
        is_failing.then_some((all.failed, all.finished))
    }

    /// Whether a throttled backlog keeps growing.
    pub(super) fn keeps_growing(&self) -> bool {
        let lengths = || self.backlogs.iter().map(|(_, waiting)| *waiting);
        let rises = lengths().zip(lengths().skip(1)).filter(|(before, after)| after > before);
        rises.count() >= RISES_MIN && lengths().next_back() > lengths().next()
    }

    /// Whether the backlog has got new messages lately.
    pub(super) fn has_arrivals(&self, now: Moment) -> bool {
        self.last_arrival.is_some_and(|at| now.since(at) < ARRIVING_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Moment {
        Moment(seconds * 1_000_000_000)
    }

    fn after(seconds: u64, gauge: impl Fn(u64) -> Gauge) -> Trends {
        let mut trends = Trends::default();
        for second in 1..=seconds {
            trends.update(&gauge(second - 1), &gauge(second), at(second));
        }
        trends
    }

    fn attempts(retries: u64, finished: u64) -> Gauge {
        Gauge { retries, finished, deferred: 100, ..Gauge::default() }
    }

    #[test]
    fn a_channel_fails_only_if_nearly_all_its_attempts_do() {
        let fails = |bad, good| after(60, |it| attempts(it * bad, it * good)).failures(at(60));
        assert_eq!([fails(1, 0), fails(98, 2)], [Some((60, 0)), Some((5_880, 120))]);
        assert_eq!([fails(5, 95), fails(80, 20)], [None, None]);
    }

    #[test]
    fn an_outage_lasts_through_the_backoff_and_ends_with_successes() {
        let mut trends = after(2, |second| attempts(second * 50_000, 0));
        assert!(trends.failures(at(3)).is_none() && trends.failures(at(3_000)).is_some());
        trends.update(&attempts(100_000, 0), &attempts(100_000, 3), at(3_001));
        assert_eq!(trends.failures(at(3_001)), None);
    }

    #[test]
    fn repeated_batches_are_growth_and_one_is_not() {
        let throttled = |waiting| Gauge { waiting, is_throttled: true, ..Gauge::default() };
        assert!(after(230, |it| throttled((it / 60 + 1) * 1_000 - it)).keeps_growing());
        assert!(!after(230, |it| throttled(it.min(10) * 1_000 - it)).keeps_growing());
    }

    #[test]
    fn rejections_are_alarming_only_above_a_fifth_of_the_jobs() {
        let is_alarming = |rejected: u64, finished: u64| {
            let gauge = |second| Gauge {
                dead: second * rejected,
                rejected: second * rejected,
                finished: second * finished,
                ..Gauge::default()
            };
            after(60, gauge).has_alarming_letters(at(60))
        };
        assert_eq!([is_alarming(4, 96), is_alarming(20, 80)], [false, false]);
        assert_eq!([is_alarming(25, 75), is_alarming(1, 0)], [true, true]);
    }

    #[test]
    fn one_job_that_has_used_up_its_attempts_is_alarming_for_two_minutes() {
        let trends = after(1, |it| Gauge { dead: it, finished: it * 1_000, ..Gauge::default() });
        assert!(trends.has_alarming_letters(at(100)) && !trends.has_alarming_letters(at(130)));
    }

    #[test]
    fn dead_letters_count_as_new_for_two_minutes() {
        let trends = after(1, |it| Gauge { received: it, waiting: it, ..Gauge::default() });
        assert!(trends.has_arrivals(at(100)) && !trends.has_arrivals(at(130)));
    }
}
