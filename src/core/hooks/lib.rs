//! The simulator's hooks in the cores. Outside of a simulation they change nothing.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! | macro | module | purpose |
//! |---|---|---|
//! | [`mutant!`] | [`mod@mutant`] | plants a bug that the simulator must find |
//! | [`sometimes!`] | [`coverage`] | marks a rare branch that some run must reach |
//! | [`buggify!`] | [`coverage`] | deviates in a way that other nodes must tolerate |
//! | [`decision!`] | [`decisions`] | logs a line at debug level, which a trace shows too |

pub mod coverage;
pub mod decisions;
pub mod mutant;
