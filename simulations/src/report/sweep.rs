//! Measures metrics of many runs for each value of one key.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::execute::execute;
use crate::metric::Metric;
use crate::scenario::Scenario;
use crate::scenario::axis::number_of;
use crate::swarm::{Settings, Swarm};
use crate::text;

/// Metrics for one value of the key.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Point {
    /// The value, as in the scenario.
    pub value: String,
    /// The value as a number; times in seconds.
    pub number: Option<f64>,
    /// The metrics, in the order of [`Sweep::y`]. `None`: nothing was measured.
    #[serde(rename = "figures")]
    pub metrics: Vec<Option<f64>>,
    /// Runs.
    pub runs: u64,
    /// Runs that broke a rule.
    pub failed: u64,
    /// Seed and violation of the first such run.
    pub failure: Option<(u64, String)>,
}

/// Metrics for all values of a key.
#[derive(Clone, Debug, Serialize)]
pub struct Sweep {
    /// Name of the scenario.
    pub scenario: String,
    /// The key that changes.
    pub x: String,
    /// The measured metrics.
    pub y: Vec<Metric>,
    /// Results for each value.
    pub points: Vec<Point>,
    /// Whether time ran out before all runs were done.
    pub is_cut_short: bool,
    /// Wall time.
    pub took: Duration,
}

impl Sweep {
    /// Runs `runs` seeds for each value of the axis in the scenario's `[report]`. `progress` is
    /// called after each run.
    pub fn make(
        scenario: &Scenario,
        runs: u64,
        jobs: Option<usize>,
        budget: Option<Duration>,
        progress: &(dyn Fn() + Sync),
    ) -> Result<Self, String> {
        let started = Instant::now();
        let missing = "the scenario defines no report; add [report] with x = \"fault.for\" and y = \
            [\"converge.p99\"]";
        let (x, y) = scenario.report().ok_or(missing)?;
        let axis = scenario.axis(x)?;
        let mut sweep = Self {
            scenario: scenario.name.clone(),
            x: axis.path.clone(),
            y,
            points: Vec::new(),
            is_cut_short: false,
            took: Duration::ZERO,
        };
        for value in axis.values {
            let at = scenario.set(&axis.path, &value).map_err(|error| error.to_string())?;
            let left = budget.map(|budget| budget.saturating_sub(started.elapsed()));
            let settings = Settings::all_of(0..runs, jobs, left);
            let swarm = Swarm::run(&settings, &|it| at.plan(it.seed), &execute, &|_| progress());
            sweep.is_cut_short |= swarm.population.runs < runs;
            sweep.points.push(Point::of(value, &swarm, &sweep.y));
        }
        sweep.took = started.elapsed();
        Ok(sweep)
    }
}

impl Point {
    fn of(value: String, swarm: &Swarm, metrics: &[Metric]) -> Self {
        Self {
            number: number_of(&value),
            value,
            metrics: metrics.iter().map(|metric| metric.of(&swarm.population)).collect(),
            runs: swarm.population.runs,
            failed: swarm.failed,
            failure: swarm
                .failures
                .first()
                .map(|run| (run.item.seed, text::fail(&run.plan, &run.outcome))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_is_swept_along_its_axis() {
        let text = "schema = 1\n[cluster]\nnodes = 4\n[[fault]]\nat = \"5s\"\n\
                    for = [\"1s\", \"12s\"]\npartition = \"halves\"\n\
                    [report]\nx = \"fault.for\"\ny = [\"bytes.mean\", \"renewals\"]\n";
        let scenario = Scenario::parse(text, "mine.toml").unwrap();
        let sweep = Sweep::make(&scenario, 3, Some(1), None, &|| ()).unwrap();
        assert_eq!(sweep.x, "fault.0.for");
        let values: Vec<_> = sweep.points.iter().map(|point| (point.number, point.runs)).collect();
        assert_eq!(values, [(Some(1.0), 3), (Some(12.0), 3)]);
        assert!(sweep.points.iter().all(|point| point.failed == 0), "{:?}", sweep.points);
        let bytes = |at: usize| sweep.points[at].metrics[0].unwrap();
        assert!(bytes(0) > 50.0 && bytes(1) > 50.0);
        assert_ne!(bytes(0), bytes(1), "the longer partition is another run");
    }

    #[test]
    fn a_metric_that_does_not_exist_is_refused_with_those_that_do() {
        assert!(Metric::parse("converge.p99").unwrap().is_time());
        assert!(!Metric::parse("bytes").unwrap().is_time());
        let refused = Metric::parse("convergence.p99").unwrap_err();
        assert!(["converge,", "members,", "p50, p95"].iter().all(|it| refused.contains(it)));
    }
}
