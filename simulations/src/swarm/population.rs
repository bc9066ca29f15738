//! Metrics over many runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hdrhistogram::Histogram;

use super::Messages;
use crate::metric::{MEASURES, Measure};
use crate::outcome::Outcome;
use crate::plan::Plan;

/// Significant digits of quantiles: the error is at most 0.1 %.
const DIGITS: u8 = 3;

/// Runs per step of [`Population::new_points`].
const NEW_POINTS_STEP: u64 = 100;

/// Metrics of many runs. Runs must be added in the order of seeds.
#[derive(Clone, Debug, Default)]
pub struct Population {
    /// Number of runs.
    pub runs: u64,
    /// Events of all runs.
    pub events: u64,
    /// Simulated time of all runs.
    pub simulated: Duration,
    /// Number of runs with a healing but without agreement on topics.
    pub never_agreed: u64,
    /// The readings of each [`Measure`], and their sum.
    readings: [(Quantiles, f64); MEASURES.len()],
    /// What has become of the messages.
    pub messages: Messages,
    /// Coverage points, with the number of runs that reached each.
    pub coverage: BTreeMap<String, u64>,
    /// New coverage points in each hundred runs.
    pub new_points: Vec<u64>,
    /// Kinds of faults, with the number of runs that had them.
    pub faults: BTreeMap<&'static str, u64>,
    /// Rules that were off because of a bad network, with the number of runs.
    pub rules_off: BTreeMap<&'static str, u64>,
    /// Hash over the hashes of all runs. It does not depend on the number of threads.
    pub digest: u64,
    last_new_point: u64,
}

/// A distribution.
#[derive(Clone, Debug)]
pub struct Quantiles(Histogram<u64>);

impl Default for Quantiles {
    fn default() -> Self {
        Self(Histogram::new(DIGITS).expect("three digits are allowed"))
    }
}

impl Quantiles {
    /// Values are stored in thousandths, so that times below 1 ms do not become 0.
    const SCALE: f64 = 1_000.0;

    /// Adds values. Negative values and NaN count as 0.
    pub fn extend(&mut self, values: impl IntoIterator<Item = f64>) {
        for value in values {
            // `saturating_record` would limit values to the current size of the histogram. `record`
            // fails only for times of thousands of years.
            let _ = self.0.record((value * Self::SCALE) as u64);
        }
    }

    /// The mean; `None` without values.
    pub fn mean(&self) -> Option<f64> {
        (!self.0.is_empty()).then(|| self.0.mean() / Self::SCALE)
    }

    /// Number of values.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The values at these quantiles; `None` without values.
    pub fn at<const N: usize>(&self, shares: [f64; N]) -> Option<[f64; N]> {
        let at = |share| self.0.value_at_quantile(share) as f64 / Self::SCALE;
        (!self.0.is_empty()).then(|| shares.map(at))
    }
}

impl Population {
    /// Adds a run.
    pub fn add(&mut self, plan: &Plan, outcome: &Outcome) {
        let stats = &outcome.stats;
        if self.runs.is_multiple_of(NEW_POINTS_STEP) {
            self.new_points.push(0);
        }
        self.runs += 1;
        self.events += stats.events;
        self.simulated += outcome.end(plan);
        self.never_agreed += u64::from(plan.heal_at.is_some() && stats.lookups_agreed.is_none());
        for (measure, (quantiles, sum)) in MEASURES.iter().zip(&mut self.readings) {
            quantiles.extend((measure.readings)(stats).into_iter().inspect(|it| *sum += it));
        }
        if let Some(results) = &stats.results {
            self.messages.add(plan.seed, &results.total);
        }
        for point in &stats.coverage {
            if !self.coverage.contains_key(point) {
                self.last_new_point = self.runs;
                if let Some(new_points) = self.new_points.last_mut() {
                    *new_points += 1;
                }
            }
            *self.coverage.entry(point.clone()).or_default() += 1;
        }
        let classes: BTreeSet<_> = plan.faults.iter().map(|fault| fault.fault.name()).collect();
        for class in classes {
            *self.faults.entry(class).or_default() += 1;
        }
        for rule in grapevine_engine::rules_off(plan) {
            *self.rules_off.entry(rule).or_default() += 1;
        }
        let both = [self.digest, outcome.hash].map(u64::to_le_bytes);
        self.digest = xxhash_rust::xxh3::xxh3_64(both.as_flattened());
    }

    /// All readings of a measure.
    pub fn of(&self, measure: &Measure) -> &Quantiles {
        &self.readings[measure.index()].0
    }

    /// The exact sum of a measure that counts events.
    pub fn sum(&self, measure: &Measure) -> u64 {
        self.readings[measure.index()].1 as u64
    }

    /// Number of runs since the last one that reached a new coverage point.
    pub fn runs_without_new_points(&self) -> u64 {
        self.runs - self.last_new_point
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_the_values_within_one_in_a_thousand() {
        let mut quantiles = Quantiles::default();
        assert_eq!(quantiles.at([0.5]), None);
        quantiles.extend((1..=1_000).map(f64::from));
        assert_eq!(quantiles.count(), 1_000);
        let measured = quantiles.at([0.5, 0.95, 0.99, 1.0]).unwrap();
        for (measured, right) in measured.into_iter().zip([500.0, 950.0, 990.0, 1e3]) {
            assert!((measured / right - 1.0_f64).abs() < 2e-3, "{measured} is not {right}");
        }
    }
}
