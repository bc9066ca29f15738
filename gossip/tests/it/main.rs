//! Tests of gossip from outside. They are one program, which is compiled and linked once.

#![expect(clippy::unwrap_used, reason = "a test may")]

mod agents;
mod audit;
mod clusters;
mod encryption;
mod forget;
mod join;
mod limits;
mod model;
mod names;
mod net;
mod network;
mod registrations;
mod rules;
mod seeds;
mod shell;
mod versions;
mod wait;
mod wire;
