//! Searches for planted bugs, to measure how well the simulator finds real ones.
//!
//! A bug counts as found only if the *same* seed passes without the bug. Seeds are tried from 0 on,
//! so metrics can be compared between commits.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use grapevine_hooks::mutant::Mutant;
use serde::Serialize;

use crate::outcome::Outcome;
use crate::parse;
use crate::plan::Plan;
use crate::swarm::{Population, baseline, in_threads};

/// The rule that two runs of one plan must be equal.
pub const TWICE_RULE: &str = "D1";

/// Settings of a search.
#[derive(Clone, Debug, clap::Args)]
pub struct Search {
    /// Bugs to look for.
    #[arg(skip)]
    pub mutants: Vec<Mutant>,
    /// Time limit for all bugs together
    #[arg(long, value_name = "TIME", value_parser = parse::time, default_value = "30s")]
    pub budget: Duration,
    /// Number of seeds to try for each bug
    #[arg(long, default_value = "2000")]
    pub seeds: u64,
    /// Number of threads (default: one for each core)
    #[arg(long, value_parser = parse::jobs)]
    pub jobs: Option<usize>,
    /// Continue after a bug is found, and show which rules detect which bugs
    #[arg(long)]
    pub matrix: bool,
    /// Number of further seeds to run for --matrix
    #[arg(long, default_value = "100")]
    pub more: u64,
    /// If no single run finds a bug, compare the metrics of this many seeds with and without it;
    /// 0 turns this off
    #[arg(long, default_value = "1000")]
    pub population: u64,
    /// Number of seeds that are run twice, to find bugs that only cause nondeterminism
    #[arg(long, default_value = "5")]
    pub twice: u64,
}

/// A bug that was found.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Found {
    /// The rule that noticed the bug.
    pub rule: String,
    /// Its name.
    pub name: String,
    /// The first seed that finds the bug. With [`Self::is_of_many`]: the number of compared seeds.
    pub seed: u64,
    /// Found only by comparing the metrics of many runs (rules P1 to P4).
    pub is_of_many: bool,
    /// Seconds of the search, including the run without the bug.
    pub took_s: f64,
}

/// Result of the search for one bug.
#[derive(Clone, Debug)]
pub struct Bug {
    /// The bug.
    pub mutant: Mutant,
    /// `None`: not found.
    pub found: Option<Found>,
    /// Number of seeds tried.
    pub seeds: u64,
    /// Rules that noticed the bug, and in how many seeds.
    pub rules: BTreeMap<String, u64>,
    /// Seeds that also fail without the bug, so they prove nothing.
    pub unclean: Vec<u64>,
    /// Time ran out before all seeds were tried.
    pub is_cut_short: bool,
    /// Total time of this search.
    pub took: Duration,
}

/// Runs a plan, with a bug or without.
pub type Run<'a> = dyn Fn(Option<Mutant>, &Plan) -> Outcome + Sync + 'a;

impl Search {
    /// Searches for all bugs. `plan` makes the plan of a seed; `done` is called after each bug.
    pub fn start(
        &self,
        plan: &(dyn Fn(u64) -> Plan + Sync),
        run: &Run<'_>,
        done: &(dyn Fn(&Bug) + Sync),
    ) -> Vec<Bug> {
        let deadline = Instant::now().checked_add(self.budget);
        let clean = Mutex::default();
        let metrics = OnceLock::new();
        let searcher = Searcher { search: self, plan, run, deadline, clean, metrics };
        let next = AtomicUsize::new(0);
        let results = Mutex::new(Vec::new());
        in_threads(self.jobs, &|| {
            while let Some(&mutant) = self.mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                let bug = searcher.one(mutant);
                done(&bug);
                results.lock().unwrap_or_else(PoisonError::into_inner).push(bug);
            }
        });
        let mut results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
        results.sort_by_key(|bug| bug.mutant);
        results
    }
}

struct Searcher<'a> {
    search: &'a Search,
    plan: &'a (dyn Fn(u64) -> Plan + Sync),
    run: &'a Run<'a>,
    /// `None`: beyond the range of the clock.
    deadline: Option<Instant>,
    /// Whether each seed passes without a bug.
    clean: Mutex<BTreeMap<u64, bool>>,
    /// Metrics of the first [`Search::population`] seeds without a bug. Computed when first needed.
    metrics: OnceLock<Option<BTreeMap<String, f64>>>,
}

impl Searcher<'_> {
    fn is_over(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    fn one(&self, mutant: Mutant) -> Bug {
        let started = Instant::now();
        let mut bug = Bug {
            mutant,
            found: None,
            seeds: 0,
            rules: BTreeMap::new(),
            unclean: Vec::new(),
            is_cut_short: false,
            took: Duration::ZERO,
        };
        let mut last = self.search.seeds;
        let mut population = Population::default();
        while bug.seeds < last {
            if self.is_over() {
                bug.is_cut_short = true;
                break;
            }
            let seed = bug.seeds;
            bug.seeds += 1;
            let plan = (self.plan)(seed);
            let outcome = (self.run)(Some(mutant), &plan);
            let Some((rule, name)) = self.noticed(mutant, &plan, &outcome) else {
                population.add(&plan, &outcome);
                let is_enough = bug.seeds == self.search.population && bug.found.is_none();
                if is_enough && let Some(found) = self.slower(&population, bug.seeds, started) {
                    *bug.rules.entry(found.rule.clone()).or_default() += 1;
                    bug.found = Some(found);
                    break;
                }
                continue;
            };
            if !self.is_clean(seed, &plan) {
                bug.unclean.push(seed);
                continue;
            }
            *bug.rules.entry(rule.clone()).or_default() += 1;
            if bug.found.is_none() {
                let took_s = started.elapsed().as_secs_f64();
                bug.found = Some(Found { rule, name, seed, is_of_many: false, took_s });
                last = last.min(seed + 1 + if self.search.matrix { self.search.more } else { 0 });
            }
        }
        bug.took = started.elapsed();
        bug
    }

    /// The rule that notices the bug in this run, if any.
    fn noticed(&self, mutant: Mutant, plan: &Plan, outcome: &Outcome) -> Option<(String, String)> {
        if let Some(violation) = &outcome.violation {
            return Some((violation.rule.clone(), violation.name.clone()));
        }
        let differs =
            plan.seed < self.search.twice && (self.run)(Some(mutant), plan).hash != outcome.hash;
        differs.then(|| (TWICE_RULE.to_owned(), "repeatable".to_owned()))
    }

    /// Compares the metrics of all runs so far with those of the same seeds without the bug.
    fn slower(&self, population: &Population, seeds: u64, started: Instant) -> Option<Found> {
        let metrics = self.metrics.get_or_init(|| {
            let mut clean = Population::default();
            for seed in 0..seeds {
                if self.is_over() {
                    return None;
                }
                let plan = (self.plan)(seed);
                let outcome = (self.run)(None, &plan);
                let is_clean = outcome.violation.is_none();
                let mut known = self.clean.lock().unwrap_or_else(PoisonError::into_inner);
                known.insert(seed, is_clean);
                if is_clean {
                    clean.add(&plan, &outcome);
                }
            }
            Some(baseline::metrics(&clean))
        });
        let now = baseline::metrics(population);
        let all = baseline::compare(metrics.as_ref()?, &now);
        let worst = all.into_iter().find(|comparison| !comparison.is_met)?;
        let rule = worst.rule.to_owned();
        let name = worst.name.to_owned();
        let took_s = started.elapsed().as_secs_f64();
        Some(Found { rule, name, seed: seeds, is_of_many: true, took_s })
    }

    /// Whether the seed passes without a bug. The result is cached.
    fn is_clean(&self, seed: u64, plan: &Plan) -> bool {
        let known = self.clean.lock().unwrap_or_else(PoisonError::into_inner).get(&seed).copied();
        known.unwrap_or_else(|| {
            let is_clean = (self.run)(None, plan).violation.is_none();
            self.clean.lock().unwrap_or_else(PoisonError::into_inner).insert(seed, is_clean);
            is_clean
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{failing_plan, outcome_of, violation};

    fn search(mutants: &[Mutant]) -> Search {
        Search {
            mutants: mutants.to_vec(),
            seeds: 50,
            budget: Duration::from_secs(60),
            jobs: Some(2),
            matrix: true,
            more: 0,
            twice: 5,
            population: 0,
        }
    }

    fn plan(seed: u64) -> Plan {
        Plan { seed, ..failing_plan() }
    }

    /// M01 is noticed from seed 7 on, M02 never. Seeds 7 and 8 also fail without a bug.
    fn run(mutant: Option<Mutant>, plan: &Plan) -> Outcome {
        let mut outcome = outcome_of(plan, 100);
        let fails = [7, 8].contains(&plan.seed)
            || (mutant == Some(Mutant::NeverRetriesDeadMembers) && plan.seed >= 7)
            || mutant == Some(Mutant::Canary);
        let rule = if plan.seed.is_multiple_of(2) { "L1" } else { "V9" };
        outcome.violation = fails.then(|| violation(rule, Duration::from_secs(1)));
        outcome
    }

    #[test]
    fn a_kill_counts_only_if_the_same_seed_passes_without_the_bug() {
        let all = search(&[
            Mutant::Canary,
            Mutant::StopsProbingAfterRenewal,
            Mutant::NeverRetriesDeadMembers,
        ])
        .start(&plan, &run, &|_| ());
        let ids: Vec<&str> = all.iter().map(|bug| bug.mutant.id()).collect();
        assert_eq!(ids, ["M01", "M02", "Canary"]);
        let found = all[0].found.as_ref().unwrap();
        assert_eq!((found.seed, found.rule.as_str()), (9, "V9"));
        assert_eq!(all[0].unclean, [7, 8]);
        assert_eq!((&all[1].found, all[1].seeds), (&None, 50));
        assert_eq!(all[2].found.as_ref().unwrap().seed, 0);
    }

    #[test]
    fn after_a_kill_other_rules_have_their_turn() {
        let search = Search { more: 10, ..search(&[Mutant::NeverRetriesDeadMembers]) };
        let all = search.start(&plan, &run, &|_| ());
        assert_eq!(all[0].rules, BTreeMap::from([("L1".to_owned(), 5), ("V9".to_owned(), 6)]));
    }

    #[test]
    fn a_bug_that_only_makes_runs_differ_is_found_too() {
        let calls = std::sync::atomic::AtomicU64::new(0);
        let nondeterministic = |mutant: Option<Mutant>, plan: &Plan| {
            let mut outcome = outcome_of(plan, 100);
            if mutant.is_some() && plan.seed == 3 {
                outcome.hash ^= calls.fetch_add(1, Ordering::Relaxed);
            }
            outcome
        };
        let all = search(&[Mutant::SeedsRngPerProcess]).start(&plan, &nondeterministic, &|_| ());
        let found = all[0].found.as_ref().unwrap();
        assert_eq!((found.rule.as_str(), found.seed), (TWICE_RULE, 3));
    }

    #[test]
    fn a_bug_that_only_delays_is_found_by_the_metrics_of_many_runs() {
        let slow = |mutant: Option<Mutant>, plan: &Plan| {
            let mut outcome = outcome_of(plan, 100);
            let seconds = if mutant == Some(Mutant::BroadcastsOnlyOnce) { 3 } else { 1 };
            outcome.stats.members_agreed = Some(Duration::from_secs(seconds));
            outcome
        };
        let search = Search {
            population: 30,
            ..search(&[Mutant::BroadcastsOnlyOnce, Mutant::DigestIgnoresVersion])
        };
        let all = search.start(&plan, &slow, &|_| ());
        let found = all[0].found.as_ref().unwrap();
        assert_eq!((found.rule.as_str(), found.seed, found.is_of_many), ("P1", 30, true));
        assert_eq!(all[1].found, None, "no slower than without it");
        assert_eq!(all[1].seeds, 50);
    }

    #[test]
    fn a_search_that_runs_out_of_time_reports_that() {
        let late = Search { budget: Duration::ZERO, ..search(&[Mutant::NeverRetriesDeadMembers]) };
        let all = late.start(&plan, &run, &|_| ());
        assert!(all[0].is_cut_short && all[0].found.is_none());
        let never = Search { budget: Duration::MAX, ..search(&[Mutant::NeverRetriesDeadMembers]) };
        assert!(never.start(&plan, &run, &|_| ())[0].found.is_some());
    }
}
