//! Counts publishes by how well they were replicated.

use std::sync::atomic::{AtomicU64, Ordering};

use grapevine_executor::PublishOutcome;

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
