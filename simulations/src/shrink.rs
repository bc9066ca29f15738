//! Makes a failing run smaller, until only the causes of the failure are left.
//!
//! This is delta debugging over a [`Plan`]. The search removes faults, first by cause and then one
//! by one. Nodes, traffic and topics follow, then time. A smaller plan counts only if it breaks the
//! *same* rule, not another one. Random choices have their own keys, so removing a part does not
//! change the others. `file` does the same for a user's scenario, whose words it keeps.

mod edit;
mod file;

use std::time::{Duration, Instant};

pub use self::file::shrink_file;
use crate::execute::Execute;
use crate::outcome::Outcome;
use crate::plan::{Knobs, Link, Plan};

/// Default time for a search. Most searches end within a second.
pub const BUDGET: Duration = Duration::from_secs(10);

/// Shortest duration of a fault. Shorter ones make no difference to the protocol's timers.
const FAULT_SHORTEST: Duration = Duration::from_millis(100);

/// Maximum number of rounds. The second one finds little, the third almost nothing.
const ROUNDS_MAX: u32 = 4;

/// Time after the last important moment, so that a picture shows it.
const TAIL: Duration = Duration::from_secs(1);

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest plan that still fails.
    pub plan: Plan,
    /// Result of its run.
    pub outcome: Outcome,
    /// The scenario file that makes this plan, if a file was shrunk and not only its plan.
    pub text: Option<String>,
    /// Number of runs that the search needed.
    pub runs: u32,
    /// Whether the search finished before its time ran out.
    pub is_complete: bool,
}

/// Searches for a smaller plan that breaks the same rule.
///
/// `None` if `plan` does not break `rule`, for example on another commit.
pub fn shrink(plan: &Plan, rule: &str, budget: Duration, execute: &Execute<'_>) -> Option<Shrunk> {
    let deadline = Instant::now().checked_add(budget);
    let outcome = execute(plan, None);
    if !breaks(&outcome, rule) {
        return None;
    }
    let best = Shrunk { plan: plan.clone(), outcome, text: None, runs: 1, is_complete: true };
    let mut search = Search { best, rule, execute, deadline };
    for _ in 0..ROUNDS_MAX {
        let before = search.best.plan.clone();
        search.drop_fault_groups();
        search.drop_faults();
        search.drop_nodes();
        search.drop_conditions();
        search.drop_topics();
        search.shorten_faults();
        search.shorten_run();
        if search.best.plan == before {
            break;
        }
    }
    Some(search.best)
}

fn breaks(outcome: &Outcome, rule: &str) -> bool {
    outcome.violation.as_ref().is_some_and(|violation| violation.rule == rule)
}

struct Search<'a> {
    best: Shrunk,
    rule: &'a str,
    execute: &'a Execute<'a>,
    /// `None`: beyond the range of the clock.
    deadline: Option<Instant>,
}

impl Search<'_> {
    /// Runs a candidate. If it breaks the same rule, it becomes the best plan.
    fn accepts(&mut self, candidate: Plan) -> bool {
        if candidate == self.best.plan {
            return false;
        }
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            self.best.is_complete = false;
            return false;
        }
        self.best.runs += 1;
        let outcome = (self.execute)(&candidate, None);
        let same = breaks(&outcome, self.rule);
        if same {
            self.best.plan = candidate;
            self.best.outcome = outcome;
        }
        same
    }

    /// Tries the best plan with a change.
    fn accepts_with(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut candidate = self.best.plan.clone();
        change(&mut candidate);
        self.accepts(candidate)
    }

    /// Removes parts: first all, then halves, quarters, and finally single ones.
    fn drop_parts(
        &mut self,
        count: impl Fn(&Plan) -> usize,
        remove: impl Fn(&mut Plan, std::ops::Range<usize>),
    ) {
        let mut size = count(&self.best.plan);
        while size > 0 {
            let mut start = 0;
            while start < count(&self.best.plan) {
                let end = (start + size).min(count(&self.best.plan));
                if !self.accepts_with(|plan| remove(plan, start..end)) {
                    start = end;
                }
            }
            size /= 2;
        }
    }

    fn drop_fault_groups(&mut self) {
        let groups = |plan: &Plan| {
            let mut groups: Vec<u32> = plan.faults.iter().map(|fault| fault.group).collect();
            groups.sort_unstable();
            groups.dedup();
            groups
        };
        self.drop_parts(
            |plan| groups(plan).len(),
            |plan, range| {
                let gone = groups(plan)[range].to_vec();
                plan.faults.retain(|fault| !gone.contains(&fault.group));
            },
        );
    }

    fn drop_faults(&mut self) {
        self.drop_parts(|plan| plan.faults.len(), |plan, range| drop(plan.faults.drain(range)));
    }

    /// Removes the last nodes, many at once while that works.
    fn drop_nodes(&mut self) {
        let mut step = self.best.plan.nodes / 2;
        while step > 0 {
            let nodes = self.best.plan.nodes;
            let fewer = nodes > step
                && self.accepts_with(|plan| *plan = edit::with_nodes(plan, nodes - step));
            if !fewer {
                step /= 2;
            }
        }
        // Removes single unused nodes. Higher numbers move down.
        for node in (0..self.best.plan.nodes.saturating_sub(1)).rev() {
            if self.best.plan.nodes > 1 && !edit::is_named(&self.best.plan, node) {
                self.accepts_with(|plan| *plan = edit::without_node(plan, node));
            }
        }
    }

    /// Resets other settings to their defaults.
    fn drop_conditions(&mut self) {
        const USUAL: [fn(&mut Plan); 15] = [
            |plan| plan.workload.lookups = 0.0,
            |plan| plan.workload.churn = 0.0,
            |plan| plan.workload.foreign = 0,
            |plan| plan.workload.bursts = 0.0,
            |plan| plan.workload.initial = plan.workload.initial.min(1),
            |plan| plan.workload.initial = 0,
            |plan| plan.workload.channels = plan.workload.channels.min(1),
            |plan| plan.link_rules.clear(),
            |plan| plan.link = Link::LAN,
            |plan| plan.knobs = Knobs::default(),
            |plan| plan.knobs.buggify = 0.0,
            |plan| plan.strangers.clear(),
            |plan| plan.change_key = None,
            |plan| plan.broker = None,
            |plan| plan.regions.clear(),
        ];
        let all = self.accepts_with(|plan| {
            for usual in USUAL {
                usual(plan);
            }
        });
        if !all {
            for usual in USUAL {
                self.accepts_with(usual);
            }
            self.drop_parts(
                |plan| plan.link_rules.len(),
                |plan, range| {
                    drop(plan.link_rules.drain(range));
                },
            );
        }
    }

    fn drop_topics(&mut self) {
        while self.best.plan.topics > 1 && self.accepts_with(|plan| plan.topics /= 2) {}
        self.accepts_with(|plan| plan.topics = plan.topics.saturating_sub(1));
    }

    fn shorten_faults(&mut self) {
        for index in 0..self.best.plan.faults.len() {
            let halve = |plan: &mut Plan| edit::halve(&mut plan.faults[index], FAULT_SHORTEST);
            while self.accepts_with(halve) {}
            // Whole tenths of a second are easier to read. This costs one run for each fault.
            self.accepts_with(|plan| edit::round(&mut plan.faults[index]));
        }
    }

    /// Moves the healing near the last fault, and the end near the failure.
    fn shorten_run(&mut self) {
        let last_fault = self.best.plan.faults.iter().map(|fault| {
            fault.at + fault.lasts.unwrap_or_default() + edit::restart_of(&fault.fault)
        });
        let last_fault = last_fault.max().unwrap_or_default();
        self.accepts_with(|plan| {
            plan.heal_at = plan.heal_at.map(|at| at.min(edit::ceil(last_fault + TAIL)));
        });
        let end = edit::ceil(self.best.outcome.end(&self.best.plan) + TAIL);
        self.accepts_with(|plan| edit::end_by(plan, end));
    }
}

#[cfg(test)]
mod tests;
