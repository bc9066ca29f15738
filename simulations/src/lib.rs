//! Simulates a whole cluster in one thread, repeatable from a seed.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! A scenario and a seed make a [`plan::Plan`]. `grapevine-engine` runs it. This package has all
//! that is around a run: scenario files, searches, cases, pages and the command line.
//!
//! A new metric is one entry in `src/metric.rs`, and the text of a rule is in `rules.md`.
//! `engine/src/plan/fault.rs` says how to add a kind of fault.

pub mod case;
// Code outside of runs may read the clock, to limit a search or to measure its time.
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a search has a budget")]
pub mod bugs;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "around runs, not in them")]
pub mod cli;
pub mod execute;
pub mod expect;
mod figures;
mod file;
pub mod metric;
mod packed;
mod page;
mod parse;
mod remedy;
pub mod render;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a report has a budget")]
pub mod report;
pub mod rules;
pub mod scenario;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a search has a budget")]
pub mod shrink;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a search has a budget")]
pub mod swarm;
mod text;
pub mod what_if;

pub use grapevine_engine::{
    BlockedLinks, World, coverage, evidence, outcome, plan, real_clients, results, rng, trace,
    world,
};

#[cfg(test)]
mod testing;
