//! Runs many seeds in threads. Results are collected in order, so they do not depend on the number
//! of threads.

pub mod baseline;
mod messages;
mod population;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

pub use self::messages::Messages;
pub use self::population::{Population, Quantiles};
use crate::execute::Execute;
use crate::outcome::Outcome;
use crate::parse;
use crate::plan::Plan;

/// What to run, and when to stop.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Settings {
    /// Number of scenarios. Each seed is run with each of them.
    #[arg(skip)]
    pub scenarios: usize,
    /// Seeds.
    #[arg(skip)]
    pub seeds: Range<u64>,
    /// Number of threads (default: one for each core)
    #[arg(long, value_parser = parse::jobs)]
    pub jobs: Option<usize>,
    /// Time limit after which no run is started, such as 60s
    #[arg(long, value_name = "TIME", value_parser = parse::time)]
    pub budget: Option<Duration>,
    /// Stop after this many runs that reached no new coverage point
    #[arg(long, value_name = "RUNS", value_parser = parse::runs)]
    pub until_coverage_stable: Option<u64>,
    /// Fraction of the runs that are repeated and compared event by event, such as twice=1.0
    #[arg(long = "check", value_name = "twice=SHARE", value_parser = parse::twice)]
    #[arg(default_value = "twice=0")]
    pub twice: f64,
    /// Continue after a failure
    #[arg(long)]
    pub keep_going: bool,
}

impl Settings {
    /// Runs all these seeds of one scenario, also after failures.
    pub fn all_of(seeds: Range<u64>, jobs: Option<usize>, budget: Option<Duration>) -> Self {
        Self { scenarios: 1, seeds, jobs, budget, keep_going: true, ..Self::default() }
    }

    /// Number of requested runs.
    pub fn runs(&self) -> u64 {
        self.seeds.end.saturating_sub(self.seeds.start).saturating_mul(self.scenarios.max(1) as u64)
    }
}

/// Identifies a run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Item {
    /// Index of the scenario.
    pub scenario: usize,
    /// Seed.
    pub seed: u64,
}

/// A finished run.
#[derive(Clone, Debug)]
pub struct Run {
    /// Its scenario and seed.
    pub item: Item,
    /// The plan that was executed.
    pub plan: Plan,
    /// Its result.
    pub outcome: Outcome,
}

/// Why the swarm stopped.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Stopped {
    /// All runs are done.
    #[default]
    Done,
    /// Time ran out.
    Budget,
    /// No new coverage point for the requested number of runs.
    Stable,
    /// A rule was broken, or a repeated run differed.
    Failed,
}

/// Maximum number of failures that are kept. Further ones are only counted.
const FAILURES_MAX: usize = 100;

/// Results of all runs.
#[derive(Clone, Debug, Default)]
pub struct Swarm {
    /// Metrics over all runs, in the order of seeds.
    pub population: Population,
    /// Number of requested runs.
    pub wanted: u64,
    /// The first failures, lowest seed first.
    pub failures: Vec<Run>,
    /// Number of runs that broke a rule.
    pub failed: u64,
    /// Number of repeated runs.
    pub repeated: u64,
    /// Repeated runs that differed, each with its second result, lowest seed first.
    pub mismatches: Vec<(Run, Outcome)>,
    /// Why the swarm stopped.
    pub stopped: Stopped,
    /// Wall time.
    pub took: Duration,
}

impl Swarm {
    /// Runs all seeds. `plan` makes the plan of a run; `progress` is called after each run.
    pub fn run(
        settings: &Settings,
        plan: &(dyn Fn(Item) -> Plan + Sync),
        execute: &Execute<'_>,
        progress: &(dyn Fn(&Self) + Sync),
    ) -> Self {
        let started = Instant::now();
        let wanted = settings.runs();
        let scenarios = settings.scenarios.max(1) as u64;
        let item_of = |index: u64| Item {
            scenario: usize::try_from(index % scenarios).unwrap_or_default(),
            seed: settings.seeds.start + index / scenarios,
        };
        let swarm = Self { wanted, ..Self::default() };
        let collector = Mutex::new(Collector { swarm, ..Collector::default() });
        let gathering = || collector.lock().unwrap_or_else(PoisonError::into_inner);
        let is_over = || settings.budget.is_some_and(|budget| started.elapsed() >= budget);
        in_threads(settings.jobs, &|| {
            while !is_over() {
                let Some(index) = gathering().give_out() else { break };
                let item = item_of(index);
                let plan = plan(item);
                let outcome = execute(&plan, None);
                let second = is_repeated(item.seed, settings.twice).then(|| execute(&plan, None));
                let mut gathering = gathering();
                gathering.take(index, Run { item, plan, outcome }, second, settings);
                gathering.swarm.took = started.elapsed();
                progress(&gathering.swarm);
            }
        });
        let mut swarm = std::mem::take(&mut gathering().swarm);
        swarm.took = started.elapsed();
        if swarm.stopped == Stopped::Done && swarm.population.runs < wanted {
            swarm.stopped = Stopped::Budget;
        }
        swarm
    }
}

/// The number of threads for `--jobs`: by default one for each core.
pub(crate) fn threads(jobs: Option<usize>) -> usize {
    jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
}

/// Calls `work` in each of the [`threads`]. The current thread is one of them.
pub(crate) fn in_threads(jobs: Option<usize>, work: &(dyn Fn() + Sync)) {
    std::thread::scope(|scope| {
        for _ in 1..threads(jobs) {
            // If a thread cannot start, the others do its work.
            let _ = std::thread::Builder::new().spawn_scoped(scope, work);
        }
        work();
    });
}

/// Whether a seed is repeated. This depends only on the seed and the share.
fn is_repeated(seed: u64, share: f64) -> bool {
    let draw = xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()) >> 11;
    (draw as f64) < share * (1_u64 << 53) as f64
}

/// Puts finished runs in order.
#[derive(Default)]
struct Collector {
    swarm: Swarm,
    /// Number of runs that were given out.
    started: u64,
    /// Index of the next run to collect.
    next: u64,
    /// Runs that finished before one with a lower index. Their number is close to that of threads.
    out_of_order: BTreeMap<u64, (Run, Option<Outcome>)>,
}

impl Collector {
    /// The index of a run to do. Indices are given out in order, so all lower ones were before.
    fn give_out(&mut self) -> Option<u64> {
        let is_open = self.swarm.stopped == Stopped::Done && self.started < self.swarm.wanted;
        self.started += u64::from(is_open);
        is_open.then(|| self.started - 1)
    }

    /// Takes a run, with its second result if it was repeated.
    fn take(&mut self, index: u64, run: Run, second: Option<Outcome>, settings: &Settings) {
        self.out_of_order.insert(index, (run, second));
        while let Some((run, second)) = self.out_of_order.remove(&self.next) {
            self.next += 1;
            // Later runs are not counted, since their number depends on the threads.
            if self.swarm.stopped == Stopped::Done {
                self.swarm.count(run, second, settings);
            }
        }
    }
}

impl Swarm {
    fn count(&mut self, run: Run, second: Option<Outcome>, settings: &Settings) {
        self.population.add(&run.plan, &run.outcome);
        let stable = settings.until_coverage_stable;
        let has_run_each = self.population.runs >= settings.scenarios as u64;
        if has_run_each
            && stable.is_some_and(|runs| self.population.runs_without_new_points() >= runs)
        {
            self.stopped = Stopped::Stable;
        }
        let failed = run.outcome.violation.is_some();
        let mut differs = false;
        if let Some(second) = second {
            self.repeated += 1;
            differs = second != run.outcome;
            if differs && self.mismatches.len() < FAILURES_MAX {
                self.mismatches.push((run.clone(), second));
            }
        }
        if failed {
            self.failed += 1;
            if self.failures.len() < FAILURES_MAX {
                self.failures.push(run);
            }
        }
        if (failed || differs) && !settings.keep_going {
            self.stopped = Stopped::Failed;
        }
    }
}

#[cfg(test)]
mod tests;
