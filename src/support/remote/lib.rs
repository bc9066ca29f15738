//! Requests to the nodes and lookups of a cluster, for the commands and the web admin.
//!
//! This package is internal to Grapevine: any release may change its items.

pub mod change;
pub mod down;
pub mod fan_out;
pub mod gateway;
pub mod jobs;
pub mod lookups;
mod members;
pub mod policy_effects;
pub mod replay;
pub mod search;
pub mod servers;
pub mod step;
pub mod survey;
