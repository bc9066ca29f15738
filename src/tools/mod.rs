//! NSQ's tools, and Grapevine's own. Each is `grapevine <name>`; NSQ's can also be links.
//!
//! The table of all commands is in `cli`.

pub(crate) mod any_node;
mod backlog_warning;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod changes;
mod client_flags;
pub(crate) mod command_line;
pub(crate) mod create;
pub(crate) mod dead;
mod forward;
pub(crate) mod key;
pub(crate) mod lookup;
pub(crate) mod members;
pub(crate) mod nsq_stat;
pub(crate) mod nsq_tail;
pub(crate) mod nsq_to_file;
pub(crate) mod nsq_to_http;
pub(crate) mod nsq_to_nsq;
pub(crate) mod peek;
pub(crate) mod plan;
pub(crate) mod policy;
mod policy_matches;
mod printer;
pub(crate) mod publish;
mod queue;
mod replicated;
pub(crate) mod status;
pub(crate) mod subscribe;
mod table;
mod tls_probe;
pub(crate) mod to_nsq;
pub(crate) mod topics;
pub(crate) mod what_if;
