//! Runs a [`plan::Plan`]: a whole cluster in one thread.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! The [`World`] has the same cores as the real program, but simulated network, disks and clocks.
//! The same plan gives the same run, bit for bit; [`outcome::Outcome::hash`] proves it. After every
//! event the oracle compares the nodes' views with the true state.
//!
//! This package runs millions of events, so tests build it optimised. Code that reads scenarios,
//! draws or prints belongs to `grapevine-simulations`. Tests of whole runs belong there too: here
//! they would compile the world a second time.
//!
//! ```text
//! scenario (TOML) + seed -> Plan (every value chosen) -> World -> Outcome
//!                                           |                 (hash, metrics, first broken rule)
//!   Queue --(time, event)--> node: Cluster and, with [broker], topics on a simulated disk
//!     ^                        | outputs                 after every event: hash chain, oracle
//!     +-- network, streams, disks, clocks, clients <--+      (node states, views, messages)
//! ```
//!
//! # What always holds
//!
//! - The same plan gives the same run, in any process: `grapevine simulate selftest` and
//!   `tests/it/simulator/simulate.rs`.
//! - The plan of each scenario file and seed stays the same: `simulations/tests/it/plans.rs`.
//! - The rules find every planted bug, and pass the same seed without it: `.ci/run bugs` and
//!   `.ci/nightly --parts mutants`.
//!
//! The rules S, L and V are in `oracle/`, and M, Q, R and H in `broker/`.

mod broker;
pub mod coverage;
mod disk;
pub mod evidence;
mod network;
mod oracle;
pub mod outcome;
pub mod plan;
pub mod real_clients;
pub mod results;
pub mod rng;
pub mod span;
pub mod testing;
pub mod trace;
pub mod world;

pub use network::BlockedLinks;
pub use oracle::rules_off;
pub use world::World;
