//! Tests of the simulator from outside. They are one program, which is compiled and linked once.

mod brokers;
mod expectations;
mod fleet;
mod gossip;
mod operators;
mod page;
mod plans;
mod replays;
mod scenarios;
mod users;
mod world;
