//! Waits for what a publisher's [`Durability`] asks for: a sync, and the replicas.

use std::io;
use std::sync::Arc;

use grapevine_broker::BatchEnd;
use grapevine_executor::{
    Durability, DurabilityHost, DurabilityStep, NotDurable, Originals, Replicated,
};
use grapevine_net::task;
use grapevine_protocol::Moment;
use grapevine_replication::{Chapter, ReplicaTarget};
use grapevine_storage::{ChapterName, LogId, Position};
use tokio::sync::oneshot;

use super::{ChapterWaiters, GroupSync, StoreError, Topic};

/// The `OK` for a batch that was stored. It may still be awaiting durability.
pub struct PendingAck {
    durability: Durability<ChapterWaiters>,
    /// The result of the batch's sync, if that was begun early.
    early_sync: Option<oneshot::Receiver<io::Result<()>>>,
}

impl Clone for PendingAck {
    fn clone(&self) -> Self {
        Self::new(self.durability.clone())
    }
}

impl PendingAck {
    pub(super) const fn new(durability: Durability<ChapterWaiters>) -> Self {
        Self { durability, early_sync: None }
    }

    /// Whether an acknowledgement must wait for [`durable`](Self::durable).
    pub(crate) fn must_wait(&self, topic: &Topic) -> bool {
        self.durability.must_wait(topic)
    }

    /// Whether [`wait`](Self::wait) would lose work if it were cancelled.
    pub(crate) const fn needs_steady_wait(&self) -> bool {
        self.durability.awaits_originals()
    }

    /// Begins the sync of the batch, if it needs one, for a publisher that first waits for
    /// something else.
    pub(crate) fn begin_sync(&mut self, topic: &Arc<Topic>) {
        let coming = self.durability.coming_sync(topic.as_ref());
        let Some((log_id, end)) = coming.filter(|_| self.early_sync.is_none()) else { return };
        let (reply, replied) = oneshot::channel();
        self.early_sync = Some(replied);
        let durability = self.durability.clone();
        let topic = Arc::clone(topic);
        task::spawn(async move {
            let synced = group_of(&durability, &topic).sync_through(&topic, log_id, end).await;
            drop(reply.send(synced)); // the publisher may be gone
        });
    }

    /// Waits until a publish to `topic` may be answered with `OK`. With `--durability=fsync` the
    /// batch must be synced, and with `-replicas` the replicas must have it.
    ///
    /// # Errors
    ///
    /// The sync fails, or there are fewer replicas than `-min-replicas`.
    pub async fn durable(mut self, topic: &Arc<Topic>) -> Result<(), StoreError> {
        self.wait(topic).await
    }

    async fn sync(&mut self, topic: &Arc<Topic>, log_id: LogId, end: Position) -> io::Result<()> {
        if let Some(replied) = &mut self.early_sync {
            let synced = replied.await;
            self.early_sync = None;
            return synced.map_err(io::Error::other).flatten();
        }
        if self.durability.waiters().is_some() {
            // The records go out first, because the replicas have the longer way.
            tokio::task::yield_now().await;
        }
        group_of(&self.durability, topic).sync_through(topic, log_id, end).await
    }

    /// As [`durable`](Self::durable), for a caller that may cancel the wait and resume it later.
    pub(crate) async fn wait(&mut self, topic: &Arc<Topic>) -> Result<(), StoreError> {
        let _waiting = crate::stalls::DiskWait::begin();
        let clock = topic.registry.clock();
        loop {
            match self.durability.step(topic.as_ref()) {
                DurabilityStep::Sync { log_id, end } => {
                    self.sync(topic, log_id, end).await.map_err(StoreError::NotSynced)?;
                    self.durability.synced();
                }
                DurabilityStep::SyncOriginals(place) => {
                    sync_alone(topic, place.log_id).await.map_err(StoreError::NotSynced)?;
                    self.durability.synced();
                }
                DurabilityStep::AwaitReplicas { waiters, end, until } => {
                    waiters.wait_for_replicas(end, clock.instant(until)).await;
                }
                DurabilityStep::AskAgainAt(at) => tokio::time::sleep_until(clock.instant(at)).await,
                DurabilityStep::Yield => tokio::task::yield_now().await,
                DurabilityStep::Acknowledge(replicated) => {
                    if let Some(replicated) = replicated {
                        topic.count_publish(replicated);
                    }
                    return Ok(());
                }
                DurabilityStep::Refuse(reason) => return Err(topic.refusal(reason)),
            }
        }
    }
}

/// The syncs of the log that has a batch.
fn group_of<'a>(durability: &'a Durability<ChapterWaiters>, topic: &'a Topic) -> &'a GroupSync {
    durability.waiters().map_or(&topic.group_sync, ChapterWaiters::group_sync)
}

/// Syncs a log outside of its group, which remembers an earlier failure for the same records.
async fn sync_alone(topic: &Arc<Topic>, log_id: LogId) -> io::Result<()> {
    let _permit = topic.registry.syncs().permit().await;
    let topic = Arc::clone(topic);
    let synced = task::blocking(move || topic.core.sync(log_id, &topic.owner())).await;
    synced.map_err(io::Error::other).flatten()
}

impl Topic {
    /// Counts a publish by its number of replicas, for the topic and for the node.
    pub(super) fn count_publish(&self, replicated: Replicated) {
        self.replication.count_publish(&self.name, self.registry.replication(), replicated);
    }

    /// Counts a publish that gets no `OK`, and returns its error.
    fn refusal(&self, reason: NotDurable) -> StoreError {
        match reason {
            NotDurable::TooFewReplicas(replicated) => {
                self.count_publish(replicated);
                StoreError::TooFewReplicas
            }
            NotDurable::OriginalLacksReplicas => StoreError::TooFewReplicas,
            NotDurable::Unreadable(error) => StoreError::NotSynced(error),
        }
    }
}

impl DurabilityHost for Topic {
    type Waiters = ChapterWaiters;

    fn moment(&self) -> Moment {
        self.registry.clock().moment()
    }

    fn is_fsync(&self) -> bool {
        self.registry.is_fsync()
    }

    fn replica_target(&self) -> ReplicaTarget {
        self.registry.replication().replica_target(self.replication.factor())
    }

    fn is_synced(&self, place: BatchEnd) -> bool {
        self.core.lock().is_synced(place.log_id, place.end)
    }

    fn waiters(&self, chapter: ChapterName) -> Option<Arc<ChapterWaiters>> {
        self.registry.replication().executor_state().waiters(&Chapter::of(&self.name, chapter))
    }

    fn originals(&self, place: BatchEnd, ids: &[u128]) -> io::Result<Originals> {
        self.registry.executor().originals(self, place, ids)
    }
}
