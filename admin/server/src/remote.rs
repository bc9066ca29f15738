//! Requests to nodes and lookups, which the web admin shares with the command-line tools.

pub mod down;
mod members;
pub mod patience;
pub mod pause;
pub mod policy_effects;
pub mod replay;
pub mod servers;
pub mod step;
pub mod survey;
