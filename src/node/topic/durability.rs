//! What a publisher waits for between the append and its `OK`: a sync, and the replicas.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::Stored as Place;
use grapevine_executor::Originals;
use grapevine_net::task;
use grapevine_replication::Chapter;
use grapevine_storage::{Batch, ChapterName, LogId, Position};

use super::publisher::NodeReplication;
use super::{Core, StoreError, Topic};
use crate::node::replication::{ChapterWaiters, PublishOutcome};

/// How often a repeat checks whether its original has replicas, in a chapter that has ended.
const ORIGINAL_CHECKS_MAX: u32 = 200;

/// Time between two such checks.
const ORIGINAL_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Where a batch was stored. It may still be awaiting durability.
#[derive(Clone)]
pub struct Stored {
    log_id: LogId,
    end: Position,
    /// `None`: the batch has no replicas.
    waiters: Option<Arc<ChapterWaiters>>,
    /// If the batch had repeats: where the first messages with their ids may be.
    originals: Vec<Place>,
    /// These ids.
    repeated_ids: Vec<u128>,
}

impl Stored {
    pub(super) const fn unreplicated(log_id: LogId, end: Position) -> Self {
        Self { log_id, end, waiters: None, originals: Vec::new(), repeated_ids: Vec::new() }
    }

    /// What to wait for after the last append of `handle`.
    pub(super) fn replicated(place: Place, handle: &NodeReplication<'_>) -> Self {
        Self { waiters: handle.waiters(), ..Self::unreplicated(place.log_id, place.end) }
    }

    /// The same for a batch that had repeats.
    pub(super) fn with_repeats(self, batch: &Batch, core: &Core) -> Self {
        // If all were repeats, nothing was stored. A place in the compacted log needs no wait.
        let own =
            if batch.is_empty() { Self::unreplicated(LogId::COMPACTED, self.end) } else { self };
        Self {
            originals: core.firsts_of_repeats(),
            repeated_ids: batch.repeated_ids().to_vec(),
            ..own
        }
    }

    /// Whether an acknowledgement must wait for [`durable`](Self::durable).
    pub(crate) fn must_wait(&self, topic: &Topic) -> bool {
        topic.registry.is_fsync
            || self.waiters.is_some()
            || self.originals.iter().any(|it| it.name.is_some())
    }

    /// Waits until a publish to `topic` may be answered with `OK`. With `--durability=fsync` the
    /// batch must be synced, and with `-replicas` the replicas must have it.
    ///
    /// # Errors
    ///
    /// The sync fails, or there are fewer replicas than `-min-replicas`.
    pub async fn durable(self, topic: &Arc<Topic>) -> Result<(), StoreError> {
        let Self { log_id, end, waiters, originals, repeated_ids } = self;
        for original in originals {
            Box::pin(wait_for_originals(topic, original, &repeated_ids)).await?;
        }
        let syncing = async {
            // The compacted log is synced when it is written.
            if !topic.registry.is_fsync || log_id == LogId::COMPACTED {
                return Ok(());
            }
            let group = waiters.as_ref().map_or(&topic.group_sync, |it| it.group_sync());
            group.sync_through(topic, log_id, end).await.map_err(StoreError::NotSynced)
        };
        let Some(waiters) = &waiters else { return syncing.await };
        let (synced, replicas) = tokio::join!(syncing, waiters.replica_count(end));
        synced?;
        match topic.replication.count_publish(&topic.name, &topic.registry.replication, replicas) {
            PublishOutcome::Replicated | PublishOutcome::Degraded => Ok(()),
            PublishOutcome::Refused => Err(StoreError::TooFewReplicas),
        }
    }
}

/// Waits until the first messages with the `ids` of repeats are as durable as an `OK` promises, as
/// far as the log of `place` has them.
async fn wait_for_originals(
    topic: &Arc<Topic>,
    mut place: Place,
    ids: &[u128],
) -> Result<(), StoreError> {
    if let Some(name) = place.name {
        place = wait_for_replicas(topic, name, place, ids).await?;
    }
    if !topic.registry.is_fsync || topic.core.lock().is_synced(place.log_id, place.end) {
        return Ok(());
    }
    let _permit = topic.registry.syncs.acquire().await;
    let topic = Arc::clone(topic);
    let synced = task::blocking(move || topic.core.sync(place.log_id, &topic.owner())).await;
    synced.map_err(io::Error::other).flatten().map_err(StoreError::NotSynced)
}

/// Waits until the messages of a chapter that have one of `ids` are replicated or finished. Returns
/// the place of the chapter in the topic.
async fn wait_for_replicas(
    topic: &Arc<Topic>,
    name: ChapterName,
    place: Place,
    ids: &[u128],
) -> Result<Place, StoreError> {
    let registry = &topic.registry;
    let waiters = registry.replication.executor_state().waiters(&Chapter::of(&topic.name, name));
    // The original may be on its way to the replicas right now.
    if let Some(waiters) = waiters {
        waiters.replica_count(place.end).await;
    }
    let mut checks = 0;
    while checks < ORIGINAL_CHECKS_MAX {
        match registry.executor().originals(topic, place, ids).map_err(StoreError::NotSynced)? {
            Originals::Durable(place) => return Ok(place),
            Originals::Searching => tokio::task::yield_now().await,
            Originals::AwaitingDurability => {
                checks += 1;
                tokio::time::sleep(ORIGINAL_CHECK_INTERVAL).await;
            }
        }
    }
    Err(StoreError::TooFewReplicas)
}
