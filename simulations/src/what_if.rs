//! Plays the usual outages on a model of an operator's cluster.
//!
//! | file | holds |
//! |---|---|
//! | `cluster` | the description of a cluster, which the program reads from nodes or files |
//! | `reduce` | makes a large cluster small enough for quick runs |
//! | `outage` | the outages, and their faults |
//! | `scenario_file` | writes the scenario of a cluster in an outage |
//! | `seeds` | which runs are played, and which of them is shown |
//! | `advice` | finds what would help, by playing an outage again with other settings |
//!
//! Each outage is an ordinary scenario file, so `simulate run` repeats it with its seed.

mod advice;
mod cluster;
mod outage;
mod reduce;
mod scenario_file;
pub(crate) mod seeds;

pub(crate) use self::advice::advice;
pub use self::cluster::{Backlog, Cluster, Node, Safety, Settings, Topic};
pub(crate) use self::outage::{Outage, Selection};
pub(crate) use self::reduce::reduce;
pub(crate) use self::scenario_file::durability_name;
use crate::execute::execute;
use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::results::Results;
use crate::scenario::Scenario;

/// The scenario of a cluster in an outage.
pub(crate) struct Rehearsal {
    pub(crate) outage: Outage,
    /// The scenario file.
    pub(crate) text: String,
    scenario: Scenario,
    /// Its plan for the first seed.
    pub(crate) plan: Plan,
}

/// An outage with its outcome.
pub(crate) struct Played {
    pub(crate) outage: Outage,
    pub(crate) seed: u64,
    pub(crate) outcome: Outcome,
}

impl Rehearsal {
    /// Refuses a cluster with settings that are beyond the simulator's limits.
    pub(crate) fn new(cluster: &Cluster, outage: &Outage) -> Result<Self, String> {
        let text = scenario_file::text(cluster, outage);
        let scenario = Scenario::parse(&text, outage.name()).map_err(|error| {
            let line = text.lines().nth(error.line.saturating_sub(1)).unwrap_or_default();
            format!("this cluster cannot be simulated: {line}: {}", error.message)
        })?;
        Ok(Self { outage: outage.clone(), plan: scenario.plan(0), scenario, text })
    }

    pub(crate) fn plan_of(&self, seed: u64) -> Plan {
        if seed == 0 { self.plan.clone() } else { self.scenario.plan(seed) }
    }

    pub(crate) fn play(&self, seed: u64) -> Played {
        Played { outage: self.outage.clone(), seed, outcome: execute(&self.plan_of(seed), None) }
    }
}

impl Played {
    /// `None` if a broken rule has ended the run early.
    pub(crate) const fn results(&self) -> Option<&Results> {
        self.outcome.stats.results.as_ref()
    }

    pub(crate) fn lost(&self) -> u64 {
        self.results().map_or(0, |results| results.total.lost)
    }
}

#[cfg(test)]
mod tests;
