//! The values of metrics while a page is open, for its rates and small curves.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use super::metric::{Metric, MetricSource};

/// Maximum number of samples. A sample is the metrics of a page at one moment.
const SAMPLES_MAX: usize = 60;

/// Maximum number of metrics that are kept; further ones have no rate or curve.
const SERIES_MAX: usize = 2_000;

/// A rate is the mean over this time, so that it is steady enough to read.
const RATE_OVER: Duration = Duration::from_secs(10);

/// A row's name and a metric. The name is empty for the head of the page.
pub type Key = (String, Metric);

/// The metrics at each sample.
#[derive(Clone, Debug, Default)]
pub struct Recent {
    samples: VecDeque<Sample>,
    /// For each metric, its value at each of the samples.
    series: HashMap<Key, VecDeque<Option<i64>>>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Duration,
    /// Equal in two samples if the same servers answered. Otherwise the sums are not comparable.
    answered: u64,
}

/// A value of a curve.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// Counts from any fixed moment.
    pub at: Duration,
    /// `None` if it is unknown.
    pub value: Option<f64>,
}

/// The metrics of a row.
pub fn row(name: &str, of: &impl MetricSource, metrics: &[Metric]) -> Vec<(Key, i64)> {
    metrics.iter().map(|metric| ((name.to_owned(), *metric), of.metric(*metric))).collect()
}

impl Recent {
    /// Adds a sample. `at` counts from any fixed moment; `answered` identifies the servers.
    pub fn add(&mut self, at: Duration, answered: u64, metrics: Vec<(Key, i64)>) {
        if self.samples.len() >= SAMPLES_MAX {
            self.samples.pop_front();
            for values in self.series.values_mut() {
                values.pop_front();
            }
        }
        for (key, value) in metrics {
            let is_full = self.series.len() >= SERIES_MAX;
            let values = match self.series.get_mut(&key) {
                Some(values) => values,
                None if is_full => continue,
                None => self.series.entry(key).or_default(),
            };
            values.resize(self.samples.len(), None);
            values.push_back(Some(value));
        }
        self.samples.push_back(Sample { at, answered });
        for values in self.series.values_mut() {
            values.resize(self.samples.len(), None);
        }
        self.series.retain(|_, values| values.iter().any(Option::is_some));
    }

    /// The growth of a metric per second over the last seconds; `None` if it is unknown.
    pub fn rate(&self, row: &str, metric: Metric) -> Option<f64> {
        let values = self.series.get(&(row.to_owned(), metric))?;
        let newest = self.samples.back()?;
        let last = (*values.back()?)?;
        let mut since = newest.at;
        let mut first = last;
        for (sample, value) in self.samples.iter().zip(values).rev().skip(1) {
            // A node that has restarted counts from 0.
            let is_same =
                sample.answered == newest.answered && value.is_some_and(|was| was <= first);
            let is_lately = newest.at.saturating_sub(sample.at) <= RATE_OVER || since == newest.at;
            if !is_same || !is_lately {
                break;
            }
            since = sample.at;
            first = value.unwrap_or(first);
        }
        let seconds = newest.at.saturating_sub(since).as_secs_f64();
        (seconds > 0.0).then(|| (last - first) as f64 / seconds)
    }

    /// A metric's curve: for a total the rate between samples, else its values.
    pub fn curve(&self, row: &str, metric: Metric) -> Vec<Point> {
        let Some(values) = self.series.get(&(row.to_owned(), metric)) else { return Vec::new() };
        let pairs = self.samples.iter().zip(values);
        if !metric.is_total() {
            let value = |value: &Option<i64>| value.map(|value| value as f64);
            return pairs.map(|(sample, it)| Point { at: sample.at, value: value(it) }).collect();
        }
        let between = pairs.clone().zip(pairs.skip(1)).map(|((before, was), (after, is))| {
            let seconds = after.at.saturating_sub(before.at).as_secs_f64();
            let grown = is.zip(*was).map(|(is, was)| (is - was) as f64 / seconds);
            let value = grown.filter(|grown| before.answered == after.answered && *grown >= 0.0);
            Point { at: after.at, value }
        });
        between.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One total with a sample each second. `samples` has its values and `answered`.
    fn recent(samples: &[(i64, u64)]) -> Recent {
        let mut recent = Recent::default();
        for (second, (value, answered)) in samples.iter().enumerate() {
            let metrics = vec![((String::new(), Metric::Messages), *value)];
            recent.add(Duration::from_secs(second as u64), *answered, metrics);
        }
        recent
    }

    #[test]
    fn a_rate_is_the_mean_of_the_last_seconds() {
        assert_eq!(recent(&[(5, 0)]).rate("", Metric::Messages), None);
        assert_eq!(recent(&[(5, 0), (9, 0)]).rate("", Metric::Messages), Some(4.0));
        let samples: Vec<_> = (0..30).map(|second| (i64::from(second >= 20) * 100, 0)).collect();
        assert_eq!(recent(&samples).rate("", Metric::Messages), Some(10.0));
        assert_eq!(recent(&samples).rate("", Metric::Requeued), None);
    }

    #[test]
    fn a_node_that_falls_silent_or_starts_again_makes_no_jump() {
        let samples = [(100, 0), (110, 0), (50, 1), (55, 1), (120, 0), (130, 0), (7, 0), (9, 0)];
        let recent = recent(&samples);
        assert_eq!(recent.rate("", Metric::Messages), Some(2.0));
        let curve = Vec::from_iter(recent.curve("", Metric::Messages).iter().map(|it| it.value));
        let known = [Some(10.0), None, Some(5.0), None, Some(10.0), None, Some(2.0)];
        assert_eq!(curve, known);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let mut recent = Recent::default();
        for sample in 0..3 * SAMPLES_MAX {
            let rows = (0..SERIES_MAX).map(|row| ((format!("{sample}.{row}"), Metric::Waiting), 1));
            recent.add(Duration::from_secs(sample as u64), 0, rows.collect());
            assert!(recent.series.len() <= SERIES_MAX && recent.samples.len() <= SAMPLES_MAX);
        }
        let lengths = recent.series.values().map(VecDeque::len);
        assert!(lengths.into_iter().all(|len| len == SAMPLES_MAX), "each value has its look");
    }
}
