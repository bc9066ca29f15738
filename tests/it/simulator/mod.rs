//! The commands of the simulator.

mod simulate;
mod what_if;
