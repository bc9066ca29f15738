//! The publishers of one process that wait for replicas.

use std::sync::Arc;

use grapevine_broker::Stored;
use grapevine_executor::Waiters as _;

use super::process::Polled;

/// A publish without an answer.
#[derive(Debug)]
pub(crate) struct Publish {
    pub(crate) topic: u32,
    /// All its messages, also the repeats.
    pub(crate) numbers: Vec<u64>,
    /// The messages that were stored.
    pub(crate) stored: Vec<u64>,
    /// What they wait on, and where they end.
    pub(crate) replicas: Option<(Arc<Polled>, u64)>,
    /// The ids of its repeats, as the ledger knows them and as the topic does.
    pub(crate) repeats: Vec<u64>,
    pub(crate) repeated_ids: Vec<u128>,
    /// The logs that may have their originals, and are not known to be safe.
    pub(crate) originals: Vec<Stored>,
    /// When the publisher gives up (ns of the run).
    pub(crate) deadline: u64,
    /// With homes: the attempt that gets the answer.
    pub(crate) attempt: Option<u32>,
}

impl Publish {
    /// Number of nodes that have the stored messages. `None`: that is not known yet.
    pub(crate) fn replica_count(&self) -> Option<usize> {
        self.replicas.as_ref().map_or(Some(usize::MAX), |(waiters, end)| waiters.acknowledged(*end))
    }
}

/// All such publishes, oldest first.
pub(crate) type Publishers = Vec<Publish>;
