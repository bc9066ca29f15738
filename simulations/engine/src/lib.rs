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

mod broker;
pub mod coverage;
mod disk;
mod network;
mod oracle;
pub mod outcome;
pub mod plan;
pub mod results;
pub mod rng;
pub mod span;
pub mod testing;
pub mod trace;
pub mod world;

pub use network::BlockedLinks;
pub use oracle::rules_off;
pub use world::World;
