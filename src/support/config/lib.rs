//! The options of nsqd and nsqlookupd: NSQ's flags, Grapevine's own, and the TOML files.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! [`ServerOptions::parse_like_go`] reads and checks [`Options`] and [`LookupdOptions`] once, at
//! the start. Syntax, names, defaults and exit codes are those of NSQ 1.3.0, including those of
//! Go's `flag` package.

mod address;
pub mod file;
mod file_stamp;
pub mod flag_groups;
mod gateway;
pub mod go_flags;
mod go_pattern;
mod gossip;
mod key_file;
mod kinds;
mod lints;
mod live;
mod lookupd;
mod options;
mod parse;
mod pattern;
mod replicas;
mod safety;
mod secret_flag;
mod seek_target;
mod text_file;
mod validate;

#[cfg(test)]
mod tests;

pub use address::Address;
pub use address::is_host_port;
pub use file_stamp::FileStamp;
pub use gateway::GatewayOptions;
pub use go_flags::FlagError;
pub use gossip::{Advertised, GossipOptions};
pub use grapevine_syntax::{
    POLICY_BYTES_MAX, check_new_policies, did_you_mean, line, parse_policies, settings_of,
    toml_error, values,
};
pub use key_file::{KEY_FILE_BYTES_MAX, key_entry, parse_keys};
pub use kinds::{Durability, LogFormat, LogLevel, LogStyle, TlsRequired, TlsVersion};
pub use lints::of_file as lints_of_file;
pub use live::{ConfigValue, Live, SetError};
pub use lookupd::LookupdOptions;
pub use options::Options;
pub use parse::{Basics, GivenFlags, Invocation, OptionsError, ServerOptions};
pub use pattern::{BadPattern, pattern};
pub use replicas::ReplicasRule;
pub use safety::Safety;
pub use secret_flag::{SecretFlag, flag_or_variable, variable};
pub use seek_target::seek_target;
pub use text_file::read_text;
pub use validate::{auth_file_without_effect, one_kind, validate_http_auth};
