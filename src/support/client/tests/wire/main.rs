//! Tests of the client against nodes whose answers each test controls.

#![allow(clippy::unwrap_used, reason = "a panic is what a test is to do")]

mod consumer;
mod failover;
mod lookup;
mod peer;
mod producer;
