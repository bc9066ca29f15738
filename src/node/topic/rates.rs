//! The rates of one queue, from its counters of the last seconds.

use std::collections::VecDeque;
use std::time::Duration;

use grapevine_broker::Gauge;
use grapevine_protocol::Moment;

/// A rate is the mean over this time.
const RATE_OVER: Duration = Duration::from_secs(10);

/// Time between two rounds. A quiet queue has not changed until the round before.
const ROUND: Duration = Duration::from_secs(1);

/// A backlog has a trend when it has risen in so many rounds, or fallen in so many in a row.
const TREND_ROUNDS: usize = 3;

/// The counters of a queue at one moment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Counters {
    received: u64,
    finished: u64,
    waiting: u64,
    overflowed: u64,
    expired: u64,
}

impl Counters {
    const fn of(gauge: &Gauge) -> Self {
        let Gauge { received, finished, waiting, overflowed, expired, .. } = *gauge;
        Self { received, finished, waiting, overflowed, expired }
    }
}

/// Changes per second, rounded to hundredths.
#[derive(Debug, Default)]
pub(super) struct Rates {
    /// The counters of the last rounds; empty if they are all equal.
    past: VecDeque<(Moment, Counters)>,
    /// When the queue got its consumers, or was resumed. Growth before that was not their fault.
    consumed_since: Moment,
}

impl Rates {
    /// Adds a round, in which the queue has changed from `before` to `gauge`.
    pub(super) fn update(&mut self, before: &Gauge, gauge: &Gauge, now: Moment) {
        if self.past.is_empty() {
            let earlier = now.as_nanos().saturating_sub(ROUND.as_nanos() as u64);
            self.past.push_back((Moment(earlier), Counters::of(before)));
        }
        if gauge.consumers > 0 && !gauge.is_paused && (before.consumers == 0 || before.is_paused) {
            self.consumed_since = now;
        }
        let counters = Counters::of(gauge);
        self.past.push_back((now, counters));
        while self.past.len() > 2 && now.since(self.past[1].0) >= RATE_OVER {
            self.past.pop_front();
        }
        if self.past.iter().all(|(_, it)| *it == counters) {
            self.past = VecDeque::new();
        }
    }

    /// Whether all rates are 0.
    pub(super) fn is_still(&self) -> bool {
        self.past.is_empty()
    }

    pub(super) fn received(&self) -> f64 {
        self.since_round(0, |it| it.received)
    }

    pub(super) fn finished(&self) -> f64 {
        self.since_round(0, |it| it.finished)
    }

    /// The number of messages that were finished within [`RATE_OVER`].
    pub(super) fn finished_lately(&self) -> u64 {
        let ends = self.past.front().zip(self.past.back());
        ends.map_or(0, |((_, first), (_, last))| last.finished.saturating_sub(first.finished))
    }

    pub(super) fn overflowed(&self) -> f64 {
        self.since_round(0, |it| it.overflowed)
    }

    pub(super) fn expired(&self) -> f64 {
        self.since_round(0, |it| it.expired)
    }

    /// Of the waiting messages; below 0 if they get fewer.
    pub(super) fn growth(&self) -> f64 {
        self.since_round(self.first_consumed_round(), |it| it.waiting)
    }

    /// As [`growth`](Self::growth), but a burst does not count: it is one step, and no trend. The
    /// rate is then that of the time after it.
    pub(super) fn growth_without_bursts(&self) -> f64 {
        let waiting = |round: usize| self.past[round].1.waiting;
        let first = self.first_consumed_round();
        let rounds = first + 1..self.past.len();
        let mut rises = rounds.clone().filter(|&round| waiting(round) > waiting(round - 1));
        let last_falls = rounds.rev().take_while(|&round| waiting(round) < waiting(round - 1));
        let is_trend = rises.clone().count() >= TREND_ROUNDS && last_falls.count() < TREND_ROUNDS;
        let first = rises.next_back().filter(|_| !is_trend).unwrap_or(first);
        self.since_round(first, |it| it.waiting)
    }

    fn first_consumed_round(&self) -> usize {
        self.past.partition_point(|(at, _)| *at < self.consumed_since)
    }

    fn since_round(&self, round: usize, counter: fn(&Counters) -> u64) -> f64 {
        let Some(((since, first), (until, last))) = self.past.get(round).zip(self.past.back())
        else {
            return 0.0;
        };
        let seconds = until.since(*since).max(ROUND).as_secs_f64();
        let rate = (counter(last) as f64 - counter(first) as f64) / seconds;
        (rate * 100.0).round() / 100.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The growth after rounds with so many waiting messages.
    fn growth(rounds: &[u64]) -> f64 {
        let mut rates = Rates::default();
        let mut before = Gauge::default();
        for (second, &waiting) in (100..).zip(rounds) {
            let gauge = Gauge { waiting, ..Gauge::default() };
            rates.update(&before, &gauge, Moment(second * 1_000_000_000));
            before = gauge;
        }
        rates.growth_without_bursts()
    }

    #[test]
    fn a_burst_is_no_growth_and_a_steady_rise_is() {
        assert_eq!(growth(&[200]), 0.0);
        assert_eq!(growth(&[200, 200, 200, 200]), 0.0);
        assert_eq!(growth(&[120, 200, 180, 160]), -20.0);
        assert_eq!(growth(&[100, 200, 300, 280, 260, 240]), -20.0);
        assert_eq!(growth(&[40, 80, 120]), 40.0);
        assert_eq!(growth(&[50, 40, 90, 80, 130, 120]), 20.0, "batches that outrun the consumers");
    }

    #[test]
    fn what_has_come_before_the_consumers_is_no_growth() {
        let mut rates = Rates::default();
        let mut before = Gauge::default();
        for (second, (waiting, consumers)) in (1..).zip([(50, 0), (99, 0), (140, 1), (130, 1)]) {
            let gauge = Gauge { waiting, consumers, ..Gauge::default() };
            rates.update(&before, &gauge, Moment(second * 1_000_000_000));
            before = gauge;
        }
        assert_eq!(rates.growth(), -10.0);
    }
}
