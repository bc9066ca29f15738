//! NSQ's tools, and Grapevine's own. Each is `grapevine <name>`; NSQ's can also be links.
//!
//! The table of all commands is in `src/cli`.

#![allow(missing_docs, reason = "clap would print the comment of a struct of flags as its help")]

pub mod any_node;
mod backlog_warning;
pub mod backup;
pub mod bench;
pub mod changes;
mod client_flags;
pub mod command_line;
pub mod create;
pub mod dead;
mod forward;
pub mod jobs;
pub mod key;
pub mod lookup;
pub mod lookup_table;
pub mod members;
pub mod nsq_stat;
pub mod nsq_tail;
pub mod nsq_to_file;
pub mod nsq_to_http;
pub mod nsq_to_nsq;
mod outsiders;
pub mod peek;
pub mod plan;
pub mod policy;
mod policy_matches;
mod printer;
pub mod publish;
mod queue;
pub mod rebalance;
mod replicated;
pub mod status;
pub mod subscribe;
pub mod table;
mod tls_probe;
pub mod to_nsq;
pub mod topics;
mod view;
pub mod what_if;
