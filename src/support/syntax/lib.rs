//! Reads the text of policies and of values, and explains mistakes in TOML files.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! It stands apart from `grapevine-config` because the simulator reads the same policies as a node,
//! and must be built without tasks and sockets.

mod hints;
mod policy_file;
mod toml_errors;
pub mod values;

pub use hints::{did_you_mean, line};
pub use policy_file::{
    POLICY_BYTES_MAX, check_new_policies, parse_policies, policy_keys, settings_of,
};
pub use toml_errors::toml_error;
