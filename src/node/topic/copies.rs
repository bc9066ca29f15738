//! Publishing with copies on other nodes: beginning parts, and waiting for their copies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use grapevine_broker::{Now, PublishError};
use grapevine_executor::{TopicCopier, TopicFlags};
use grapevine_protocol::documents::ReplicationStats;
use grapevine_replication::{ReplicaTarget, Summary};
use grapevine_storage::{Batch, LogId, Position};
use tracing::{info, warn};

use super::{Core, StoreError, Topic, files};
use crate::node::registry::Registry;
use crate::node::replication::ChapterWaiters;

/// The copier of a topic of this node.
pub(super) type NodeCopier<'a> = TopicCopier<'a, Registry>;

/// Where a batch was stored, for [`Topic::kept`].
#[derive(Clone)]
pub struct Stored {
    part: LogId,
    end: Position,
    /// `None`: the batch has no copies.
    awaited: Option<Arc<ChapterWaiters>>,
    /// If the batch had repeats: where the first messages with their ids may be.
    firsts: Vec<grapevine_broker::Stored>,
    /// These ids.
    repeated_ids: Vec<u128>,
}

impl Stored {
    pub(super) const fn without_copies(part: LogId, end: Position) -> Self {
        Self { part, end, awaited: None, firsts: Vec::new(), repeated_ids: Vec::new() }
    }

    /// What to wait for after the last append of `copier`.
    pub(super) fn with_copies(stored: grapevine_broker::Stored, copier: &NodeCopier<'_>) -> Self {
        Self { awaited: copier.waiters(), ..Self::without_copies(stored.log_id, stored.end) }
    }

    /// The same for a batch that had repeats.
    pub(super) fn with_repeats(self, batch: &Batch, core: &Core) -> Self {
        // The side log stands for nothing to wait for.
        let own =
            if batch.is_empty() { Self::without_copies(LogId::COMPACTED, self.end) } else { self };
        Self {
            firsts: core.firsts_of_repeats(),
            repeated_ids: batch.repeated_ids().to_vec(),
            ..own
        }
    }
}

/// The figures and flags of one topic's copies.
#[derive(Default)]
pub(super) struct Copies {
    /// Number of nodes that should have each message.
    replicas: AtomicU8,
    pub(super) flags: TopicFlags,
    /// Whether anything has happened since the last updates.
    pub(super) has_updates: AtomicBool,
    /// Number of publishes with all copies, with fewer, and with too few.
    outcomes: [AtomicU64; 3],
    /// Whether the last publish had fewer copies than wanted.
    is_degraded: AtomicBool,
}

impl Copies {
    pub(super) fn new(replicas: u8) -> Self {
        Self { replicas: AtomicU8::new(replicas), ..Self::default() }
    }

    /// Whether new messages get copies.
    pub(super) fn are_wanted(&self) -> bool {
        self.replicas.load(Ordering::Relaxed) > 1
    }
}

impl Topic {
    pub(super) fn copier<'a>(self: &'a Arc<Self>, now: Now) -> NodeCopier<'a> {
        self.registry.executor().copier(self, now)
    }

    /// The wanted and the smallest number of copies of a publish.
    pub(super) fn wanted(&self) -> ReplicaTarget {
        self.registry.replication.replica_target(self.copies.replicas.load(Ordering::Relaxed))
    }

    /// Figures of the topic's copies; `None` for a topic without copies. `summary`: the unfinished
    /// messages that this node serves.
    pub(crate) fn replication(&self, summary: Option<&Summary>) -> Option<ReplicationStats> {
        let replicas = self.copies.replicas.load(Ordering::Relaxed);
        let count = |outcome: usize| self.copies.outcomes[outcome].load(Ordering::Relaxed);
        (replicas > 1 || summary.is_some()).then(|| ReplicationStats {
            replicas: replicas.into(),
            copies_min: summary.map_or(replicas.into(), |summary| summary.replicas_min as u64),
            degraded: count(1),
            refused: count(2),
            behind: summary.map_or(0, |summary| summary.behind),
        })
    }

    /// Sets the number of nodes that should have each message, from the next one on.
    pub(crate) fn set_replicas(self: &Arc<Self>, replicas: u8) {
        let is_new = || self.copies.replicas.swap(replicas, Ordering::Relaxed) != replicas;
        if !self.name.is_ephemeral() && is_new() {
            let topic = &self.name;
            info!(%topic, replicas, "replication factor changed");
            self.registry.executor().end_chapters(self);
        }
    }

    /// Whether an acknowledgement must wait for [`kept`](Self::kept).
    pub(crate) fn must_wait(&self, stored: &Stored) -> bool {
        self.registry.is_fsync
            || stored.awaited.is_some()
            || stored.firsts.iter().any(|it| it.name.is_some())
    }

    /// Waits until a publish may be answered with `OK`. With `--durability=fsync` the batch must be
    /// synced, with `-replicas` the copies must be stored.
    ///
    /// # Errors
    ///
    /// The sync fails, or there are fewer copies than `-min-replicas`.
    pub async fn kept(self: &Arc<Self>, stored: Stored) -> Result<(), StoreError> {
        let Stored { part, end, awaited, firsts, repeated_ids } = stored;
        for first in firsts {
            Box::pin(self.first_is_kept(first, &repeated_ids)).await?;
        }
        let syncing = async {
            // The side log is synced when it is written.
            if !self.registry.is_fsync || part == LogId::COMPACTED {
                return Ok(());
            }
            let synced = awaited.as_ref().map_or(&self.synced, |awaited| awaited.synced());
            files::sync_through(self, synced, (part, end)).await.map_err(PublishError::Disk)
        };
        let Some(awaited) = &awaited else { return Ok(syncing.await?) };
        let (synced, copies) = tokio::join!(syncing, awaited.replica_count(end));
        synced?;
        if self.count_copies(copies) < 2 { Ok(()) } else { Err(StoreError::TooFewCopies) }
    }

    /// Counts a publish by its number of copies. Returns the index in [`Copies::outcomes`].
    pub(super) fn count_copies(&self, copies: usize) -> usize {
        let outcome = self.registry.replication.count(copies, self.wanted());
        self.copies.outcomes[outcome].fetch_add(1, Ordering::Relaxed);
        self.report_copies(copies, outcome > 0);
        outcome
    }

    /// Logs when new messages begin to have too few copies, and when that ends.
    fn report_copies(&self, copies: usize, is_degraded: bool) {
        let topic = &self.name;
        let was_degraded = &self.copies.is_degraded;
        if was_degraded.load(Ordering::Relaxed) == is_degraded
            || was_degraded.swap(is_degraded, Ordering::Relaxed) == is_degraded
        {
            return;
        }
        match is_degraded {
            true => warn!(%topic, copies, "new messages have fewer replicas than configured"),
            false => info!(%topic, copies, "new messages are fully replicated again"),
        }
    }
}
