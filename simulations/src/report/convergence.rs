//! A table of the protocol's promises and the measured metrics.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::experiment::{self, Experiment};
use crate::execute::execute;
use crate::metric::{FALSE_DOWNS, Metric};
use crate::parse;
use crate::swarm::{self, Population, Run, Swarm};

/// Cluster sizes with targets. Other sizes use the targets of the next larger one, or of the last.
pub const SIZES: [usize; 3] = [10, 100, 1_000];

/// Seconds per day.
const DAY: f64 = 86_400.0;

/// One line of the table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Line {
    /// Name for `--only`.
    pub name: &'static str,
    /// Description.
    pub what: &'static str,
    /// The experiment that measures this line.
    pub experiment: Experiment,
    /// The measured metric, as in `[report]` of a scenario.
    metric: &'static str,
    /// Unit of the metric.
    pub unit: Unit,
    /// Upper limit for each of [`SIZES`].
    pub targets: [f64; 3],
}

/// Unit of a metric.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Seconds.
    Seconds,
    /// Bytes per node and second.
    Bytes,
    /// Events per day of one node.
    PerNodeDay,
}

/// Declares the table: name for `--only`, description, experiment, metric, unit, and targets for
/// [`SIZES`].
macro_rules! lines {
    ($(
        $name:literal $what:literal: $experiment:ident $metric:literal $unit:ident $targets:expr;
    )*) => {
        /// All lines of the table.
        pub const LINES: &[Line] = &[$(Line {
            name: $name,
            what: $what,
            experiment: experiment::$experiment,
            metric: $metric,
            unit: Unit::$unit,
            targets: $targets,
        }),*];
    };
}

lines! {
    "change" "a change reaches all nodes, p50": CHANGE "staleness.p50" Seconds [0.05, 0.15, 0.25];
    "change" "... p99": CHANGE "staleness.p99" Seconds [0.5, 0.6, 1.0];
    "loss5" "... with 5 % loss, dup and reorder, p99":
        LOSS5 "staleness.p99" Seconds [0.8, 1.0, 1.5];
    "loss20" "... with 20 % packet loss, p99": LOSS20 "staleness.p99" Seconds [2.5, 3.0, 5.0];
    "burst" "1000 topics created at once, p99": BURST "staleness.p99" Seconds [0.5, 0.6, 1.0];
    "cold-start" "convergence after a cold start, p99":
        COLD_START "converge.p99" Seconds [0.5, 1.0, 4.0];
    "join" "a new node has the full state, p99": JOIN "joined.p99" Seconds [0.1, 0.2, 3.0];
    "leave" "a node that leaves is removed, p99": LEAVE "gone.p99" Seconds [0.5, 0.7, 1.2];
    "kill" "a node is removed after kill -9, p50": KILL "gone.p50" Seconds [1.0, 1.2, 1.5];
    "kill" "... p99": KILL "gone.p99" Seconds [2.0, 4.0, 4.0];
    "hang" "a hung or partitioned node is removed, p99": HANG "gone.p99" Seconds [6.5, 7.0, 7.0];
    "false-down" "live nodes declared dead at 5 % loss":
        LOSS5 "false_downs" PerNodeDay [0.0, 0.0, 0.01];
    "heal" "convergence after a partition heals, p50":
        HEAL "converge.p50" Seconds [f64::INFINITY; 3];
    "heal" "... p99": HEAL "converge.p99" Seconds [3.0, 5.0, 8.0];
    "idle" "traffic per node when idle":
        COLD_START "idle.mean" Bytes [800.0, 1_000.0, 1_500.0];
    "busy" "traffic per node at 10 changes/s":
        CHANGE "bytes.p50" Bytes [6_000.0, 9_000.0, 12_000.0];
}

/// Settings of a report.
#[derive(Clone, Debug, clap::Args)]
pub struct Settings {
    /// Cluster sizes; 1000 nodes take several minutes
    #[arg(long, value_name = "N,..", value_delimiter = ',', default_value = "10,100",
          value_parser = parse::nodes)]
    pub nodes: Vec<usize>,
    /// Measure only these results, such as change,kill
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Number of runs for each experiment, or for each value of a scenario's axis (default 50)
    #[arg(long, value_parser = parse::runs)]
    pub runs: Option<u64>,
    /// Time limit after which no run is started, such as 5m
    #[arg(long, value_name = "TIME", value_parser = parse::time)]
    pub budget: Option<Duration>,
    /// Number of threads (default: one for each core)
    #[arg(long, value_parser = parse::jobs)]
    pub jobs: Option<usize>,
}

/// One metric for one cluster size.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Cell {
    /// Size of the cluster.
    pub nodes: usize,
    /// The measured metric; `None`: nothing was measured.
    pub value: Option<f64>,
    /// Upper limit; `None`: no target.
    pub target: Option<f64>,
    /// Whether the target is met; `None` without a value or a target.
    pub is_met: Option<bool>,
    /// Number of readings. For false alarms, the node-days.
    pub count: f64,
    /// The 10th, 50th, 90th and 99th percentile, and the maximum.
    pub spread: Option<[f64; 5]>,
}

/// The measured table.
#[derive(Clone, Debug)]
pub struct Report {
    /// Lines, each with a cell for each size.
    pub lines: Vec<(Line, Vec<Cell>)>,
    /// Runs that broke a rule.
    pub broken: Vec<Run>,
    /// Number of finished runs.
    pub runs: u64,
    /// Number of requested runs.
    pub wanted: u64,
    /// Simulated time times number of nodes, in days.
    pub node_days: f64,
    /// Wall time.
    pub took: Duration,
}

impl Report {
    /// Runs all experiments. `progress` is called after each run.
    pub fn make(settings: &Settings, progress: &(dyn Fn() + Sync)) -> Self {
        let started = Instant::now();
        let mut report = Self {
            lines: settings.lines().map(|line| (line, Vec::new())).collect(),
            broken: Vec::new(),
            runs: 0,
            wanted: 0,
            node_days: 0.0,
            took: Duration::ZERO,
        };
        let parts = settings.parts();
        for (done, &(nodes, experiment, runs)) in parts.iter().enumerate() {
            // Each experiment gets a share of the remaining time, so that all are measured.
            let rest = (parts.len() - done) as u32;
            let budget = settings.budget.map(|all| all.saturating_sub(started.elapsed()) / rest);
            let settings = swarm::Settings::all_of(0..runs, settings.jobs, budget);
            let scenario = experiment.scenario(nodes);
            let swarm =
                Swarm::run(&settings, &|it| scenario.plan(it.seed), &execute, &|_| progress());
            report.add(nodes, experiment, swarm);
        }
        report.took = started.elapsed();
        report
    }

    fn add(&mut self, nodes: usize, experiment: Experiment, swarm: Swarm) {
        let node_days = swarm.population.simulated.as_secs_f64() * nodes as f64 / DAY;
        for (line, cells) in self.lines.iter_mut().filter(|(it, _)| it.experiment == experiment) {
            cells.push(Cell::of(line, nodes, &swarm.population, node_days));
        }
        self.node_days += node_days;
        self.runs += swarm.population.runs;
        self.wanted += swarm.wanted;
        self.broken.extend(swarm.failures);
    }

    /// Number of metrics that miss their targets.
    pub fn missed(&self) -> usize {
        self.cells().filter(|cell| cell.is_met == Some(false)).count()
    }

    /// Number of metrics without a measurement.
    pub fn unknown(&self) -> usize {
        self.cells().filter(|cell| cell.value.is_none()).count()
    }

    /// The sizes of clusters, in the order of the cells.
    pub fn sizes(&self) -> impl Iterator<Item = usize> {
        self.lines.iter().take(1).flat_map(|(_, cells)| cells).map(|cell| cell.nodes)
    }

    fn cells(&self) -> impl Iterator<Item = &Cell> {
        self.lines.iter().flat_map(|(_, cells)| cells)
    }
}

impl Settings {
    fn lines(&self) -> impl Iterator<Item = Line> {
        let is_wanted =
            |line: &Line| self.only.is_empty() || self.only.iter().any(|it| it == line.name);
        LINES.iter().copied().filter(is_wanted)
    }

    /// Cluster size, experiment and number of runs of each part.
    fn parts(&self) -> Vec<(usize, Experiment, u64)> {
        let mut parts = Vec::new();
        for &nodes in BTreeSet::from_iter(&self.nodes) {
            let wanted = |it: &&Experiment| self.lines().any(|line| line.experiment == **it);
            for experiment in experiment::ALL.iter().filter(wanted) {
                parts.push((nodes, *experiment, self.runs.unwrap_or(experiment.runs(nodes))));
            }
        }
        parts
    }

    /// Total number of requested runs.
    pub fn total(&self) -> u64 {
        self.parts().iter().map(|(_, _, runs)| runs).sum()
    }
}

impl Cell {
    fn of(line: &Line, nodes: usize, population: &Population, node_days: f64) -> Self {
        let metric = Metric::parse(line.metric).expect("a test measures each line");
        let mut value = metric.of(population);
        let mut count = node_days;
        let mut spread = None;
        if line.unit != Unit::PerNodeDay {
            let quantiles = population.of(metric.measure);
            count = quantiles.count() as f64;
            spread =
                quantiles.at([0.1, 0.5, 0.9, 0.99, 1.0]).map(|all| all.map(|it| metric.scaled(it)));
        } else {
            let downs = population.sum(&FALSE_DOWNS) as f64;
            value = (node_days > 0.0).then(|| downs / node_days);
        }
        let size = SIZES.iter().position(|&size| nodes <= size).unwrap_or(SIZES.len() - 1);
        let target = Some(line.targets[size]).filter(|target| target.is_finite());
        let is_met = value.and_then(|value| Some(value <= target?));
        Self { nodes, value, target, is_met, count, spread }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(only: &[&str]) -> Settings {
        let only = only.iter().map(|&name| name.to_owned()).collect();
        Settings { nodes: vec![5], only, runs: Some(3), budget: None, jobs: Some(1) }
    }

    #[test]
    #[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
    fn every_metric_of_the_table_is_measured_and_plausible() {
        let report = Report::make(&settings(&[]), &|| ());
        assert_eq!(report.lines.len(), LINES.len());
        assert!(report.broken.is_empty(), "{:?}", report.broken[0].outcome.violation);
        for (line, cells) in &report.lines {
            let cell = &cells[0];
            let value = cell.value.unwrap_or_else(|| panic!("{}: nothing measured", line.what));
            let (least, most) = match line.unit {
                Unit::Seconds => (1e-4, 12.0),
                Unit::Bytes => (50.0, 20_000.0),
                Unit::PerNodeDay => (0.0, 0.0),
            };
            assert!((least..=most).contains(&value), "{}: {cell:?}", line.what);
            assert!(cell.count > 0.0, "{}", line.what);
        }
    }

    #[test]
    fn a_metric_above_its_target_is_missed() {
        let line = LINES.iter().find(|line| line.name == "kill").unwrap();
        let of = |ms: f32| {
            let mut population = Population::default();
            let mut outcome = crate::testing::outcome_of(&crate::testing::failing_plan(), 9);
            outcome.stats.gone_ms = vec![(crate::outcome::Departure::Crash, ms)];
            population.add(&crate::testing::failing_plan(), &outcome);
            Cell::of(line, 100, &population, 1.0)
        };
        assert_eq!((of(1_100.0).is_met, of(1_300.0).is_met), (Some(true), Some(false)));
        assert_eq!(of(1_100.0).target, Some(1.2), "that of 100 nodes");
        assert_eq!(Cell::of(line, 100, &Population::default(), 1.0).is_met, None);
    }
}
