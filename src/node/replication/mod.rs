//! Runs replication in a real node: the streams, tasks and timers around [`grapevine_executor`].
//!
//! The decisions are made by the `Replicator`, here called the core. The driver carries out its
//! outputs, in order. In a cluster whose nodes all have `-replicas=1`, there is no stream, no timer
//! and no file for replication.

mod bookkeeping;
mod driver;
pub(crate) mod export;
mod homes;
mod jobs;
mod members;
mod streams;
pub(crate) mod supervisor;
pub(crate) mod upkeep;
mod writes;

pub(crate) use self::homes::{RENEWAL_PERIOD, renew_lease};
pub(crate) use self::streams::accept;

pub(crate) use self::members::poll as poll_members;
