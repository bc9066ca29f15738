//! A topic of this node: the broker's topic behind a lock, with its files and deadlines.
//!
//! A publish enters the [`PublishQueue`]. A [`Publisher`] appends its batch under the lock, and
//! returns a [`PendingAck`]. The client gets `OK` when the batch is durable.
//!
//! Each of these types owns some of the topic's state:
//!
//! | type | what it has |
//! |---|---|
//! | [`PublishQueue`] | the batches that wait for a group commit |
//! | [`LockQueue`] | the tasks that wait for the topic's lock |
//! | [`GroupSync`] | the publishers that wait for a sync |
//! | [`ReplicationState`] | the replication factor, and how well publishes were replicated |
//! | [`KeyPolicy`] | the extractor of ordering keys and dedup ids |
//! | [`MetricsCache`], [`Gauges`] | the last statistics, for readers that must not wait |
//!
//! [`Publisher`], [`Channels`], [`Storage`], [`DeadLetters`] and [`Replay`] borrow a topic for one
//! kind of work.
//!
//! Clients wait as tasks: publishers in the queue of batches, consumers and `/stats` in
//! [`Topic::unlocked`]. So a topic whose disk hangs costs a few threads, however many clients it
//! has.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use grapevine_broker::{Deleted, DiskReads, Now, Policies, StoredTopic, TopicStats, Wakes};
use grapevine_executor::{HostedTopic, TopicFlags};
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::Queue;
use grapevine_storage::{Batch, DataDisk, LockGuard, TopicDir};
use tracing::{error, info};

use self::channels::Channels;
use self::dead_letters::DeadLetters;
use self::gauges::Gauges;
use self::group_commit::PublishQueue;
use self::keys::KeyPolicy;
use self::lock_queue::LockQueue;
use self::metrics::MetricsCache;
use self::publisher::Publisher;
use self::replay::Replay;
use self::replication_state::ReplicationState;
use self::storage::Storage;
use super::registry::Registry;
use super::stalls;

mod channels;
mod dead_letters;
mod durability;
mod gauges;
mod group_commit;
mod group_sync;
mod home;
pub(crate) mod job_changes;
mod keys;
mod lock_queue;
mod meter;
mod metrics;
mod outcomes;
mod owner;
mod publisher;
mod rates;
mod replay;
mod replication_state;
mod round;
mod storage;
mod store_error;
#[cfg(test)]
mod tests;
mod trends;
mod waiters;

pub use self::durability::PendingAck;
pub(crate) use self::group_sync::{GroupSync, Syncs};
pub(crate) use self::keys::push_with_keys;
pub(crate) use self::meter::{Meter, Reading};
pub(crate) use self::metrics::TopicMetrics;
pub(crate) use self::outcomes::OutcomeCounters;
pub(crate) use self::owner::Owner;
pub(crate) use self::publisher::Source;
pub(crate) use self::replay::{SeekError, SeekRequest};
pub use self::store_error::StoreError;
pub(crate) use self::waiters::ChapterWaiters;

/// Longest wait of the replication driver for a topic's lock, for work that can be done later.
const DRIVER_TIMEOUT: Duration = Duration::from_millis(10);

/// The broker's topic, under its lock.
pub(crate) type Core = grapevine_broker::Topic<DataDisk>;

/// The broker's topic behind a short lock. No method awaits while it holds the lock.
pub struct Topic {
    name: TopicName,
    number: u64,
    core: StoredTopic<DataDisk>,
    /// `None` for an ephemeral topic, which has no files.
    dir: Option<TopicDir>,
    /// The earliest deadline that the timer task knows, in nanoseconds; `u64::MAX` for none.
    scheduled: AtomicU64,
    /// As the broker's topic has it, for publishers that do not take the lock to ask.
    is_exiting: AtomicBool,
    publishes: PublishQueue,
    lock_queue: LockQueue,
    /// For the topic's own log. Each chapter has another one.
    group_sync: GroupSync,
    /// Held while a consumer reads a block, so that the others of its channel do not read it too.
    reading: tokio::sync::Mutex<()>,
    replication: ReplicationState,
    keys: KeyPolicy,
    metrics: MetricsCache,
    gauges: Gauges,
    /// Held while a client's new channel is saved, so that other clients wait as tasks.
    new_channel: tokio::sync::Mutex<()>,
    /// Held while dead letters are taken out of this topic.
    taking_dead_letters: tokio::sync::Mutex<()>,
    registry: Arc<Registry>,
}

impl Topic {
    /// Wraps a broker's topic; `dir` has its files.
    pub(crate) fn new(
        name: TopicName,
        core: StoredTopic<DataDisk>,
        dir: Option<TopicDir>,
        registry: Arc<Registry>,
    ) -> Arc<Self> {
        let policies = registry.policies();
        if !policies.is_empty() {
            core.lock().set_policies(&policies);
        }
        let factor = registry.replication_factor(&name);
        let keys = KeyPolicy::new(core.lock().key_extractor());
        let metrics = MetricsCache::new(&mut core.lock(), registry.now());
        let topic = Arc::new(Self {
            name,
            number: registry.next_number(),
            core,
            dir,
            scheduled: AtomicU64::new(u64::MAX),
            is_exiting: AtomicBool::new(false),
            publishes: PublishQueue::default(),
            lock_queue: LockQueue::default(),
            group_sync: GroupSync::default(),
            reading: tokio::sync::Mutex::default(),
            replication: ReplicationState::new(factor),
            keys,
            metrics,
            gauges: Gauges::default(),
            new_channel: Default::default(),
            taking_dead_letters: Default::default(),
            registry,
        });
        let weak = Arc::downgrade(&topic);
        topic.core.on_activity(move || {
            if let Some(topic) = weak.upgrade() {
                topic.registry.note_activity(&topic);
            }
        });
        topic
    }

    /// The topic's name.
    pub const fn name(&self) -> &TopicName {
        &self.name
    }

    /// Unique within the process.
    pub(crate) const fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn now(&self) -> Now {
        self.registry.now()
    }

    /// Receives events of the topic's files.
    pub(super) fn owner(&self) -> Owner<'_> {
        Owner { name: &self.name, registry: &self.registry }
    }

    pub(crate) const fn channels(self: &Arc<Self>) -> Channels<'_> {
        Channels::new(self)
    }

    pub(crate) fn storage(&self) -> Storage<'_> {
        Storage::new(&self.name, &self.core, &self.registry)
    }

    pub(crate) const fn dead_letters(self: &Arc<Self>) -> DeadLetters<'_> {
        DeadLetters::new(self)
    }

    pub(crate) const fn replay(self: &Arc<Self>) -> Replay<'_> {
        Replay::new(self)
    }

    pub(crate) const fn replication(&self) -> &ReplicationState {
        &self.replication
    }

    pub(crate) const fn keys(&self) -> &KeyPolicy {
        &self.keys
    }

    pub(crate) const fn gauges(&self) -> &Gauges {
        &self.gauges
    }

    /// Stores a batch and wakes consumers. The thread waits for the topic's lock, so clients use
    /// `commit`. Await [`PendingAck::durable`] before acknowledging.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; nothing was stored. The node's health has disk errors too.
    pub fn publish(
        self: &Arc<Self>,
        batch: &mut Batch,
        now: Now,
    ) -> Result<PendingAck, StoreError> {
        Publisher::new(self).publish(Source::Publisher, batch, now)
    }

    /// As [`publish`](Self::publish), but waits as a task. If the future is dropped, the batch may
    /// still be stored.
    pub(crate) fn commit(
        self: &Arc<Self>,
        batch: &mut Batch,
    ) -> impl Future<Output = Result<PendingAck, StoreError>> {
        self.commit_from(Source::Publisher, batch)
    }

    /// Publishes, and waits for all that an `OK` promises.
    ///
    /// # Errors
    ///
    /// Those of [`publish`](Self::publish) and [`PendingAck::durable`].
    pub async fn publish_durably(self: &Arc<Self>, batch: &mut Batch) -> Result<(), StoreError> {
        let stored = self.commit(batch).await?;
        stored.durable(self).await
    }

    /// Whether the lock can be had without waiting.
    pub(crate) fn is_unlocked(&self) -> bool {
        self.lock_queue.may_pass() && self.core.shared().is_free_soon()
    }

    /// Waits as a task until the lock is free. Clients call this before a method that takes the
    /// lock, so that a disk that hangs does not cost a thread for each of them.
    pub(crate) async fn unlocked(&self) {
        if !self.is_unlocked() {
            // Boxed: this is rare, and would be part of each connection's task.
            Box::pin(self.lock_queue.wait(self.core.shared())).await;
        }
    }

    /// Reads the block that a consumer needs next, while publishers go on.
    pub(crate) async fn read_block(&self, reads: &mut DiskReads) {
        let _one_at_a_time = self.reading.lock().await;
        self.unlocked().await;
        self.core.read_block(reads);
    }

    /// Takes the lock for regular work of the replication driver, unless the topic waits for its
    /// disk. The driver works for all topics, and comes again.
    pub(crate) fn lock_for_driver(&self) -> Option<LockGuard<'_, Core>> {
        let time_limit = if stalls::is_slow() { Duration::ZERO } else { DRIVER_TIMEOUT };
        self.core.shared().try_lock_for(time_limit)
    }

    /// Runs `work` under the lock. Then wakes consumers and schedules the next deadline.
    fn with<R>(self: &Arc<Self>, work: impl FnOnce(&mut Core, Now, &mut Wakes) -> R) -> R {
        self.with_at(self.now(), work)
    }

    /// The same at a given time. A consumer's turn is one call: its answers, then a pull.
    pub(crate) fn with_at<R>(
        self: &Arc<Self>,
        now: Now,
        work: impl FnOnce(&mut Core, Now, &mut Wakes) -> R,
    ) -> R {
        self.core.touch();
        let mut wakes = Wakes::default();
        let (result, due) = {
            let mut core = self.core.lock();
            let result = work(&mut core, now, &mut wakes);
            core.wake_for_free_keys(&mut wakes);
            (result, core.next_due())
        };
        self.note_updates();
        wakes.wake();
        if let Some(due) = due {
            self.schedule(due);
        }
        result
    }

    /// As [`with`](Self::with), and sends the updates to the replicas at once.
    fn change<R>(self: &Arc<Self>, work: impl FnOnce(&mut Core, Now, &mut Wakes) -> R) -> R {
        self.registry.executor().change(self, work)
    }

    /// Notes that the topic may have updates for its replicas, which get them within 100 ms.
    fn note_updates(self: &Arc<Self>) {
        if self.replication.mark_updated() {
            self.registry.replication().note_updates(self);
        }
    }

    /// Sends the updates to the replicas. That is no activity of the topic.
    pub(crate) fn send_updates(self: &Arc<Self>) {
        self.replication.clear_updated();
        match self.lock_for_driver() {
            Some(mut core) => self.registry.executor().pass_on_updates(self, &mut core),
            None => self.note_updates(),
        }
    }

    fn schedule(self: &Arc<Self>, due: Moment) {
        let before = self.scheduled.fetch_min(due.as_nanos(), Ordering::AcqRel);
        if due.as_nanos() < before {
            self.registry.schedule(due, self);
        }
    }

    /// Handles timeouts and deferred messages that are due. The timer task calls this method.
    pub(crate) fn expire(self: &Arc<Self>) {
        self.scheduled.store(u64::MAX, Ordering::Release);
        self.with(|core, now, wakes| core.expire(now, wakes));
    }

    /// The same for a reader, which must not make a quiet topic busy. Returns the time it checked.
    fn expire_if_due(self: &Arc<Self>) -> Now {
        let now = self.now();
        let is_due = self.core.lock().next_due().is_some_and(|due| due <= now.mono);
        if is_due {
            self.expire();
        }
        now
    }

    /// Compares all delays with a wall clock that was set.
    pub(crate) fn clock_was_set(self: &Arc<Self>) {
        self.with(|core, now, _| core.clock_was_set(now));
    }

    /// Sets the policies of the topic and its channels.
    pub(crate) fn set_policies(&self, policies: &Arc<Policies>) {
        let mut core = self.core.lock();
        let mut wakes = Wakes::default();
        core.set_policies(policies);
        core.wake_for_free_keys(&mut wakes);
        self.keys.set_extractor(core.key_extractor());
        drop(core);
        wakes.wake();
        self.core.touch();
    }

    /// Sets the replication factor, from the next message on.
    pub(crate) fn set_replicas(self: &Arc<Self>, replicas: u8) {
        if !self.name.is_ephemeral() && self.replication.set_factor(replicas) {
            info!(topic = %self.name, replicas, "replication factor changed");
            // The next round must count anew what is on one disk.
            self.core.touch();
            self.registry.executor().end_chapters(self);
        }
    }

    /// Pauses or resumes the flow of messages to the channels.
    pub fn set_paused(self: &Arc<Self>, is_paused: bool) {
        self.registry.executor().pause_here(self, None, is_paused);
    }

    /// Deletes the messages that the channels have not received yet.
    pub fn empty(self: &Arc<Self>) {
        self.change(|core, _, _| core.empty());
        self.registry.executor().topic_emptied(&self.name);
        self.storage().save();
    }

    /// Statistics of the topic and of the channels that `wants` selects.
    ///
    /// Reading them is no activity: a quiet topic stays quiet, however often it is read.
    pub fn stats(self: &Arc<Self>, wants: &dyn Fn(&ChannelName) -> bool) -> TopicStats {
        let now = self.expire_if_due();
        self.core.lock().stats(now, wants)
    }

    /// The current metrics, or the last ones if the lock stays taken for `time_limit`.
    pub(crate) fn metrics(&self, time_limit: Duration) -> Arc<TopicMetrics> {
        if let Some(mut core) = self.core.shared().try_lock_for(time_limit) {
            self.metrics.update(&mut core, self.now());
        }
        self.metrics.last()
    }

    /// Refuses all operations from now on, and removes the topic's files and channels.
    pub(crate) fn delete(self: &Arc<Self>) {
        // First, or a publish could begin a chapter after all were deleted.
        self.is_exiting.store(true, Ordering::Release);
        self.change(|core, _, _| drop(core.exit()));
        let deleted = self.core.delete(|is_durable| {
            if let Some(dir) = &self.dir
                && let Err(error) = dir.remove_all(is_durable)
            {
                error!(topic = %self.name, %error, "cannot remove the topic's files");
            }
        });
        if self.registry.replication().is_active() {
            self.registry.executor().delete_chapters(self);
        }
        self.registry.executor().queue_deleted(&Queue::new(self.name.clone(), None));
        self.registry.health().forget(&self.name);
        close_all(deleted);
    }

    /// Refuses publishes and closes consumers; the node is stopping.
    pub(crate) fn exit(self: &Arc<Self>) {
        self.is_exiting.store(true, Ordering::Release);
        let deleted = self.core.lock().exit();
        self.note_updates();
        close_all(deleted);
    }

    /// Whether publishes are refused because the topic is being deleted or the node stops.
    pub(crate) fn is_exiting(&self) -> bool {
        self.is_exiting.load(Ordering::Acquire)
    }
}

impl HostedTopic for Topic {
    type Disk = DataDisk;
    type Waiters = ChapterWaiters;

    fn name(&self) -> &TopicName {
        &self.name
    }

    fn stored(&self) -> &StoredTopic<DataDisk> {
        &self.core
    }

    fn flags(&self) -> &TopicFlags {
        self.replication.flags()
    }
}

fn close_all(deleted: Deleted) {
    for consumer in deleted.consumers {
        consumer.close();
    }
}
