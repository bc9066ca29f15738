//! Compares metrics of many runs with a baseline, to find changes that no single run shows.
//!
//! Convergence may become three times slower and still keep every limit in each run. The comparison
//! shows it.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Population;
use crate::metric::Metric;
use crate::rules;

/// Maximum increase over the baseline, as a share.
pub const WORSE_MAX: f64 = 0.2;

/// What is compared: the rule, the key in the file, the metric, and the largest difference that is
/// always ignored.
const WATCHED: [(&str, &str, &str, f64); 9] = [
    ("P1", "members_agreed_p50_ms", "members.p50", 100.0),
    ("P1", "members_agreed_p95_ms", "members.p95", 200.0),
    ("P1", "lookups_agreed_p50_ms", "converge.p50", 100.0),
    ("P1", "lookups_agreed_p95_ms", "converge.p95", 200.0),
    ("P1", "left_p50_ms", "left.p50", 2.0),
    ("P1", "left_p95_ms", "left.p95", 50.0),
    ("P2", "staleness_p99_ms", "staleness.p99", 20.0),
    ("P3", "bytes_per_node_s", "bytes.mean", 20.0),
    ("P4", "renewals_per_run", "renewals", 0.05),
];

/// Metrics of an earlier swarm.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Baseline {
    /// Scenarios with their `--set` flags, as on the command line.
    pub scenarios: Vec<String>,
    /// First seed, and the one after the last.
    pub seeds: (u64, u64),
    /// Commit of the program that ran the swarm.
    pub commit: String,
    /// Metrics by name. Those without measurements are missing.
    #[serde(rename = "figures")]
    pub metrics: BTreeMap<String, f64>,
}

/// A metric and its baseline.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Comparison {
    /// Id of the rule.
    pub rule: &'static str,
    /// Its name.
    pub name: &'static str,
    /// The metric.
    #[serde(rename = "figure")]
    pub metric: &'static str,
    /// Value in the baseline.
    pub before: f64,
    /// Current value.
    pub now: f64,
    /// Whether the increase is within the limit.
    #[serde(rename = "is_kept")]
    pub is_met: bool,
}

impl std::fmt::Display for Comparison {
    /// `P1 convergence members_agreed_p95_ms=7500 baseline=4000 (+88 %)`
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { rule, name, metric, before, now, .. } = self;
        let worse = 100.0 * (now / before.max(1e-9) - 1.0);
        write!(f, "{rule} {name} {metric}={now:.2} baseline={before:.2} ({worse:+.0} %)")
    }
}

/// The metrics to compare, by name.
pub fn metrics(population: &Population) -> BTreeMap<String, f64> {
    let value = |metric| Metric::parse(metric).ok()?.unscaled(population);
    WATCHED
        .iter()
        .filter_map(|(_, key, metric, _)| Some(((*key).to_owned(), value(metric)?)))
        .collect()
}

/// Compares metrics with a baseline. Metrics that either side lacks are skipped.
pub fn compare(before: &BTreeMap<String, f64>, now: &BTreeMap<String, f64>) -> Vec<Comparison> {
    let one = |(rule, metric, _, noise)| {
        let &before = before.get(metric)?;
        let &now = now.get(metric)?;
        let is_met = now <= before * (1.0 + WORSE_MAX) || now - before <= noise;
        Some(Comparison { rule, name: rules::name(rule), metric, before, now, is_met })
    };
    WATCHED.into_iter().filter_map(one).collect()
}

/// Largest file of a baseline. Real ones have a few KiB.
const BASELINE_MEBIBYTES_MAX: u64 = 4;

impl Baseline {
    /// Reads a baseline from a file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let bytes = crate::file::read(path, BASELINE_MEBIBYTES_MAX)?;
        serde_json::from_slice(&bytes).map_err(|error| wrong(&error))
    }

    /// Writes the baseline to a file.
    pub fn write(&self, path: &Path) -> Result<(), String> {
        let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let text = serde_json::to_string_pretty(self).map_err(|error| wrong(&error))?;
        std::fs::write(path, text + "\n").map_err(|error| wrong(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{failing_plan, outcome_of};

    fn population(agreed_ms: u64, bytes: u32, renewals: u64) -> Population {
        let mut population = Population::default();
        for run in 0..100 {
            let mut outcome = outcome_of(&failing_plan(), 9);
            let took = std::time::Duration::from_millis(agreed_ms + run);
            outcome.stats.members_agreed = Some(took);
            outcome.stats.lookups_agreed = Some(took);
            outcome.stats.bytes_by_second = vec![bytes; 3];
            outcome.stats.renewals = renewals;
            population.add(&failing_plan(), &outcome);
        }
        population
    }

    fn broken(before: &Population, now: &Population) -> Vec<&'static str> {
        let all = compare(&metrics(before), &metrics(now));
        let mut rules: Vec<_> = all.iter().filter(|it| !it.is_met).map(|it| it.rule).collect();
        rules.dedup();
        rules
    }

    #[test]
    fn each_metric_that_got_much_worse_breaks_its_rule() {
        let before = population(2_000, 1_000, 2);
        assert!(broken(&before, &before).is_empty());
        assert!(broken(&before, &population(2_300, 1_150, 2)).is_empty(), "less than 20 %");
        assert!(broken(&before, &population(500, 500, 0)).is_empty(), "better");
        assert_eq!(broken(&before, &population(2_700, 1_000, 2)), ["P1"]);
        assert_eq!(broken(&before, &population(2_000, 1_300, 2)), ["P3"]);
        assert_eq!(broken(&before, &population(2_000, 1_000, 3)), ["P4"]);
        let all = compare(&metrics(&before), &metrics(&before));
        assert_eq!(all.len(), 6, "no staleness was measured, so it is not compared");
    }

    #[test]
    fn a_baseline_is_read_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("baseline.json");
        let baseline = Baseline {
            scenarios: vec!["swarm".to_owned()],
            seeds: (0, 100),
            commit: "1a2b3c4".to_owned(),
            metrics: metrics(&population(2_000, 1_000, 2)),
        };
        baseline.write(&path).unwrap();
        assert_eq!(Baseline::read(&path), Ok(baseline));
        std::fs::write(&path, "{}").unwrap();
        assert!(Baseline::read(&path).unwrap_err().contains("baseline.json"));
    }
}
