//! A topic's replication factor, and how well its publishes were replicated.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use grapevine_executor::{PublishOutcome, Replicated, TopicFlags};
use grapevine_protocol::TopicName;
use grapevine_protocol::documents::ReplicationStats;
use grapevine_replication::{HomeRole, Summary};
use tokio::sync::watch;
use tracing::{info, warn};

use super::OutcomeCounters;
use crate::replicas::Replication;

/// The flags and counters of one topic's replication. None of them needs the topic's lock.
#[derive(Default)]
pub(crate) struct ReplicationState {
    /// Number of nodes that should have each message.
    factor: AtomicU8,
    flags: TopicFlags,
    /// Whether anything has happened since the last updates.
    has_updates: AtomicBool,
    outcomes: OutcomeCounters,
    /// Whether the last publish had fewer replicas than the factor.
    is_degraded: AtomicBool,
    home_role: watch::Sender<HomeRole>,
}

impl ReplicationState {
    pub(super) fn new(factor: u8) -> Self {
        Self { factor: AtomicU8::new(factor), ..Self::default() }
    }

    pub(crate) const fn flags(&self) -> &TopicFlags {
        &self.flags
    }

    pub(super) const fn home_role(&self) -> &watch::Sender<HomeRole> {
        &self.home_role
    }

    /// Number of nodes that should have each message.
    pub(super) fn factor(&self) -> u8 {
        self.factor.load(Ordering::Relaxed)
    }

    /// Whether new messages get replicas on other nodes.
    pub(super) fn wants_replicas(&self) -> bool {
        self.factor() > 1
    }

    /// Returns whether the factor has changed.
    pub(super) fn set_factor(&self, factor: u8) -> bool {
        self.factor.swap(factor, Ordering::Relaxed) != factor
    }

    /// Notes that the topic may have updates. Returns whether the driver must be told.
    pub(super) fn mark_updated(&self) -> bool {
        self.flags.is_replicated() && !self.has_updates.swap(true, Ordering::AcqRel)
    }

    /// Call this before the updates are taken.
    pub(super) fn clear_updated(&self) {
        self.has_updates.store(false, Ordering::SeqCst);
    }

    /// Counts a publish by its number of replicas, for the topic and for the `node`.
    pub(super) fn count_publish(
        &self,
        topic: &TopicName,
        node: &Replication,
        replicated: Replicated,
    ) {
        let Replicated { replicas, outcome } = replicated;
        node.outcomes().add(outcome);
        self.outcomes.add(outcome);
        self.log_change(topic, replicas, outcome != PublishOutcome::Replicated);
    }

    /// Logs when new messages begin to have too few replicas, and when that ends.
    fn log_change(&self, topic: &TopicName, replicas: usize, is_degraded: bool) {
        if self.is_degraded.load(Ordering::Relaxed) == is_degraded
            || self.is_degraded.swap(is_degraded, Ordering::Relaxed) == is_degraded
        {
            return;
        }
        if is_degraded {
            warn!(%topic, copies = replicas, "new messages have fewer replicas than configured");
        } else {
            info!(%topic, copies = replicas, "new messages are fully replicated again");
        }
    }

    /// The statistics for `/stats`; `None` for a topic without replicas. `summary`: the unfinished
    /// messages of which this node is the primary.
    pub(crate) fn stats(&self, summary: Option<&Summary>) -> Option<ReplicationStats> {
        let factor = self.factor.load(Ordering::Relaxed);
        (factor > 1 || summary.is_some()).then(|| ReplicationStats {
            replicas: factor.into(),
            copies_min: summary.map_or(factor.into(), |summary| summary.replicas_min as u64),
            degraded: self.outcomes.get(PublishOutcome::Degraded),
            refused: self.outcomes.get(PublishOutcome::Refused),
            behind: summary.map_or(0, |summary| summary.behind),
        })
    }
}
