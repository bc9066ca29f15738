//! Counts publishes by how well they were replicated.

use std::sync::atomic::{AtomicU64, Ordering};

use grapevine_replication::ReplicaTarget;

/// How well a publish was replicated when it was answered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PublishOutcome {
    /// It has as many replicas as the replication factor.
    Replicated,
    /// It has fewer, but at least `-min-replicas`.
    Degraded,
    /// It has fewer than `-min-replicas`.
    Refused,
}

impl PublishOutcome {
    /// The outcome of a publish that has got this number of replicas.
    pub(crate) fn of(replicas: usize, target: ReplicaTarget) -> Self {
        if replicas >= usize::from(target.factor) {
            Self::Replicated
        } else if replicas >= usize::from(target.min) {
            Self::Degraded
        } else {
            Self::Refused
        }
    }
}

/// The number of publishes with each outcome.
#[derive(Default)]
pub(crate) struct OutcomeCounters {
    replicated: AtomicU64,
    degraded: AtomicU64,
    refused: AtomicU64,
}

impl OutcomeCounters {
    pub(crate) fn add(&self, outcome: PublishOutcome) {
        self.counter(outcome).fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self, outcome: PublishOutcome) -> u64 {
        self.counter(outcome).load(Ordering::Relaxed)
    }

    const fn counter(&self, outcome: PublishOutcome) -> &AtomicU64 {
        match outcome {
            PublishOutcome::Replicated => &self.replicated,
            PublishOutcome::Degraded => &self.degraded,
            PublishOutcome::Refused => &self.refused,
        }
    }
}
