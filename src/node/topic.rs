//! A topic of this node: the broker's topic behind a lock, with its files and deadlines.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use grapevine_broker::{
    ConsumerId, ConsumerSettings, Deleted, Now, PublishError, StoredTopic, SubscribeError,
    TopicStats, Unsubscribed, Wakes,
};
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::TooFew;
use grapevine_storage::{Batch, Cursor, DirDisk, TopicDir};
use tracing::{error, info};

use super::drain::REFUSAL;
use super::health::Task;
use super::registry::Registry;

mod attach;
mod channels;
mod chapters;
mod device;
mod files;
mod inside;
mod leftovers;
mod letters;
mod owner;
mod served;

pub use chapters::Stored;
pub(crate) use inside::SeekError;
pub(crate) use owner::Owner;
pub(crate) use served::Served;

type Core = grapevine_broker::Topic<DirDisk>;

/// A consumer's turn.
pub(crate) type Answers<'a> = grapevine_broker::Turn<'a, DirDisk>;

/// Why a batch was not stored.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The node is draining.
    #[error("{REFUSAL}")]
    Draining,
    /// The topic is closing, or the disk fails.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// Too few nodes are in reach for the copies. Nothing was stored.
    #[error(transparent)]
    TooFew(#[from] TooFew),
    /// Too few nodes have stored a copy in time. The messages may still be delivered.
    #[error("not enough replicas")]
    TooFewCopies,
}

/// Where messages come from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Source {
    /// A client. A draining node refuses it.
    Publisher,
    /// Another topic of this node.
    Topic,
}

/// The broker's topic behind a short lock. No method awaits while it holds the lock.
pub struct Topic {
    name: TopicName,
    number: u64,
    core: StoredTopic<DirDisk>,
    /// `None` for an ephemeral topic, which has no files.
    dir: Option<TopicDir>,
    /// The earliest deadline that the timekeeper knows, in nanoseconds; `u64::MAX` for none.
    scheduled: AtomicU64,
    synced: device::Synced,
    chapters: chapters::Chapters,
    /// Number of nodes that should have each message.
    replicas: AtomicU8,
    registry: Arc<Registry>,
}

impl Topic {
    /// Wraps a broker's topic; `dir` has its files.
    pub(crate) fn new(
        name: TopicName,
        core: StoredTopic<DirDisk>,
        dir: Option<TopicDir>,
        registry: Arc<Registry>,
    ) -> Self {
        let policies = registry.policies.policies();
        if !policies.is_empty() {
            core.lock().set_policies(&policies);
        }
        let replicas =
            if name.is_ephemeral() { 1 } else { registry.replication.replicas_of(&name).0 };
        Self {
            name,
            replicas: AtomicU8::new(replicas),
            number: registry.next_number(),
            core,
            dir,
            scheduled: AtomicU64::new(u64::MAX),
            synced: Arc::default(),
            chapters: chapters::Chapters::default(),
            registry,
        }
    }

    /// The topic's name.
    pub const fn name(&self) -> &TopicName {
        &self.name
    }

    /// Unique within the process.
    pub(crate) const fn number(&self) -> u64 {
        self.number
    }

    fn now(&self) -> Now {
        self.registry.now()
    }

    /// Receives events of the topic's files.
    fn owner(&self) -> Owner<'_> {
        Owner { name: &self.name, registry: &self.registry }
    }

    /// Runs `work` under the lock. Then wakes consumers and schedules the next deadline.
    fn with<R>(self: &Arc<Self>, work: impl FnOnce(&mut Core, Now, &mut Wakes) -> R) -> R {
        self.with_at(self.now(), work)
    }

    fn with_at<R>(
        self: &Arc<Self>,
        now: Now,
        work: impl FnOnce(&mut Core, Now, &mut Wakes) -> R,
    ) -> R {
        self.with_core(&self.core, now, work)
    }

    /// The same for the topic's own log, or for one of its chapters.
    fn with_core<R>(
        self: &Arc<Self>,
        of: &StoredTopic<DirDisk>,
        now: Now,
        work: impl FnOnce(&mut Core, Now, &mut Wakes) -> R,
    ) -> R {
        of.touch();
        let mut wakes = Wakes::default();
        let (result, due) = {
            let mut core = of.lock();
            let result = work(&mut core, now, &mut wakes);
            (result, core.next_due())
        };
        wakes.wake();
        if let Some(due) = due {
            self.schedule(due);
        }
        result
    }

    fn schedule(self: &Arc<Self>, due: Moment) {
        let before = self.scheduled.fetch_min(due.as_nanos(), Ordering::AcqRel);
        if due.as_nanos() < before {
            self.registry.timekeeper.schedule(due, self);
        }
    }

    /// Handles timeouts and deferred messages that are due. The timekeeper calls this method.
    pub(crate) fn expire(self: &Arc<Self>) {
        self.scheduled.store(u64::MAX, Ordering::Release);
        self.with(|core, now, wakes| core.expire(now, wakes));
        self.on_all_chapters(|core, now, wakes| core.expire(now, wakes));
    }

    /// Compares all delays with a wall clock that was set.
    pub(crate) fn clock_was_set(self: &Arc<Self>) {
        self.with(|core, now, _| core.clock_was_set(now));
        self.on_all_chapters(|core, now, _| core.clock_was_set(now));
    }

    /// Stores a batch and wakes consumers. Wait for [`kept`](Self::kept) before acknowledging.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; nothing was stored. The node's health has disk errors too.
    pub fn publish(self: &Arc<Self>, batch: &mut Batch, now: Now) -> Result<Stored, StoreError> {
        if self.replicas.load(Ordering::Relaxed) > 1 {
            return self.publish_with_copies(batch, now);
        }
        let end = self.store(&self.core, batch, now)?;
        Ok(Stored { chapter: None, end })
    }

    /// Stores a publisher's batch in the topic's own log, or in one of its chapters.
    fn store(
        self: &Arc<Self>,
        of: &StoredTopic<DirDisk>,
        batch: &mut Batch,
        now: Now,
    ) -> Result<Cursor, StoreError> {
        self.store_from(Source::Publisher, of, batch, now)
    }

    fn store_from(
        self: &Arc<Self>,
        source: Source,
        of: &StoredTopic<DirDisk>,
        batch: &mut Batch,
        now: Now,
    ) -> Result<Cursor, StoreError> {
        let count = batch.len() as u64;
        let registry = &self.registry;
        let result = self.with_core(of, now, |core, now, wakes| {
            // Checked under the lock: once a draining node has found a topic empty, no publish that
            // was accepted earlier may fill it.
            if registry.drain.is_on() && source == Source::Publisher {
                return Err(StoreError::Draining);
            }
            // A move frees the place of what it stores.
            let is_over = source == Source::Publisher && registry.room.is_over();
            if is_over && core.needs_disk(batch) {
                core.count_rejected(count);
                return Err(PublishError::Full("-max-disk-bytes".to_owned()).into());
            }
            if registry.reserve.is_given_up() && core.needs_disk(batch) {
                return Err(PublishError::Disk(full()).into());
            }
            Ok(core.publish(batch, &registry.ids, now, wakes)?)
        });
        match &result {
            Ok(_) => {
                self.registry.health.succeeded(Task::Write, Some(&self.name));
                let unsynced = of.appended(count);
                if unsynced >= self.registry.sync_every
                    && unsynced - count < self.registry.sync_every
                {
                    self.registry.sync_wanted.notify_one();
                }
            }
            Err(StoreError::Publish(PublishError::Disk(error))) => {
                self.registry.health.failed(Task::Write, Some(&self.name), error);
            }
            Err(_) => {}
        }
        result
    }

    /// Publishes, and waits for all that an `OK` promises.
    ///
    /// # Errors
    ///
    /// Those of [`publish`](Self::publish) and [`kept`](Self::kept).
    pub async fn publish_durably(self: &Arc<Self>, batch: &mut Batch) -> Result<(), StoreError> {
        let stored = self.publish(batch, self.registry.now())?;
        self.kept(stored).await
    }

    /// Whether the channel exists.
    pub fn has_channel(&self, channel: &str) -> bool {
        self.core.lock().has_channel(channel)
    }

    /// The channels' names, sorted.
    pub fn channel_names(&self) -> Vec<ChannelName> {
        self.core.lock().channel_names().cloned().collect()
    }

    /// Creates the channel if it does not exist, and announces it to the cluster.
    pub fn create_channel(self: &Arc<Self>, channel: &ChannelName) {
        let is_new = self.with(|core, now, wakes| core.create_channel(channel, now, wakes));
        if is_new {
            self.channel_came(channel);
            self.core.channel_created(channel, self.now(), &self.owner());
            info!(topic = %self.name, channel = %channel, "channel created");
            // Under the lock of the files, as in `channel_deleted`. So the last announcement is
            // true, even if the channel is created and deleted at the same time.
            self.core.unless_gone(|| {
                if self.has_channel(channel) {
                    self.registry.cluster.channel_created(&self.name, channel);
                }
            });
        }
    }

    /// Deletes the channel and closes its consumers' connections; `false` if there is none.
    pub fn delete_channel(self: &Arc<Self>, channel: &str) -> bool {
        let Some(deleted) = self.core.lock().delete_channel(channel) else {
            return false;
        };
        self.channel_deleted(channel, ChannelName::new(channel).is_ok_and(|it| it.is_ephemeral()));
        close_all(deleted);
        if self.name.is_ephemeral() && self.core.lock().channel_names().next().is_none() {
            self.registry.ended(self);
        }
        true
    }

    fn channel_deleted(self: &Arc<Self>, channel: &str, is_ephemeral: bool) {
        info!(topic = %self.name, channel, "channel deleted");
        self.channel_went(channel, is_ephemeral);
        self.core.channel_deleted(channel, is_ephemeral, self.now(), &self.owner(), || {
            if let Some(dir) = &self.dir
                && let Err(error) = dir.remove_channel(channel)
            {
                error!(
                    topic = %self.name, channel, %error,
                    "cannot remove the channel's checkpoint"
                );
            }
            self.registry.older_builds.removed(&self.name, Some(channel));
            self.registry.cluster.channel_deleted(&self.name, channel);
        });
    }

    /// Refuses all operations from now on, and removes the topic's files and channels.
    pub(crate) fn delete(self: &Arc<Self>) {
        // First, or a publish could begin a chapter after all were deleted.
        drop(self.core.lock().exit());
        self.delete_chapters();
        let deleted = self.core.delete(|| {
            if let Some(dir) = &self.dir
                && let Err(error) = dir.remove_all()
            {
                error!(topic = %self.name, %error, "cannot remove the topic's files");
            }
            self.registry.older_builds.removed(&self.name, None);
        });
        self.registry.health.forget(&self.name);
        close_all(deleted);
    }

    /// Adds a consumer to an existing channel.
    ///
    /// # Errors
    ///
    /// [`SubscribeError`].
    pub fn subscribe(
        &self,
        channel: &str,
        consumer: ConsumerSettings,
    ) -> Result<(), SubscribeError> {
        let again = chapters::copy(&consumer);
        self.core.lock().subscribe(channel, consumer)?;
        self.subscribe_to_chapters(channel, again);
        Ok(())
    }

    /// Removes a consumer. Ephemeral channels and topics end with their last one.
    pub fn unsubscribe(self: &Arc<Self>, channel: &ChannelName, consumer: ConsumerId) {
        self.unsubscribe_from_chapters(channel, consumer);
        let ended = self.with(|core, _, wakes| core.unsubscribe(channel, consumer, wakes));
        match ended {
            Unsubscribed::Stays => {}
            Unsubscribed::ChannelEnded => self.channel_deleted(channel, true),
            Unsubscribed::TopicEnded => {
                self.channel_deleted(channel, true);
                self.registry.ended(self);
            }
        }
    }

    /// Runs one turn of a consumer under one lock: `answers` (FIN, REQ, TOUCH, RDY), then a pull.
    pub(crate) fn turn<R>(
        self: &Arc<Self>,
        now: Now,
        answers: impl FnOnce(&mut Answers<'_>) -> R,
    ) -> R {
        if self.chapters.is_used() {
            return self.turn_with_chapters(now, answers);
        }
        self.with_at(now, |core, now, wakes| {
            answers(&mut Answers { core, has_chapters: false, chapters: Vec::new(), now, wakes })
        })
    }

    /// Lets the next message wake the consumer. Returns `false` if there is a message already.
    pub(crate) fn park(self: &Arc<Self>, channel: &str, consumer: ConsumerId) -> bool {
        let mut is_parked = self.with(|core, now, wakes| core.park(channel, consumer, now, wakes));
        self.on_chapters(|core, now, wakes| is_parked &= core.park(channel, consumer, now, wakes));
        is_parked
    }

    /// Wakes other consumers in place of this one, whose client does not read.
    pub(crate) fn unpark(self: &Arc<Self>, channel: &str, consumer: ConsumerId) {
        self.with(|core, _, wakes| core.unpark(channel, consumer, wakes));
        self.on_chapters(|core, _, wakes| core.unpark(channel, consumer, wakes));
    }

    /// Pauses or resumes the flow of messages to the channels.
    pub fn set_paused(self: &Arc<Self>, is_paused: bool) {
        self.set_all_paused(is_paused);
        self.save();
    }

    /// Stops or resumes a channel; `false` if there is none.
    pub fn set_channel_paused(self: &Arc<Self>, channel: &str, is_paused: bool) -> bool {
        let found = self.with(|core, _, wakes| core.set_channel_paused(channel, is_paused, wakes));
        self.on_chapters(|core, _, wakes| {
            core.set_channel_paused(channel, is_paused, wakes);
        });
        if found {
            self.save();
        }
        found
    }

    /// Deletes the messages that the channels have not received yet.
    pub fn empty(self: &Arc<Self>) {
        self.with(|core, _, _| core.empty());
        self.on_chapters(|core, _, _| core.empty());
        if self.chapters.is_used() {
            // Other nodes must not deliver them either.
            self.end_chapter(None);
            self.forget_consumed(true);
        }
        self.save();
    }

    /// Deletes all messages of a channel; `false` if there is no such channel.
    pub fn empty_channel(self: &Arc<Self>, channel: &str) -> bool {
        let found = self.with(|core, _, wakes| core.empty_channel(channel, wakes));
        self.on_chapters(|core, _, wakes| {
            core.empty_channel(channel, wakes);
        });
        if found {
            self.save();
        }
        found
    }

    /// Figures of the topic and of the channels that `wants` selects.
    ///
    /// Reading the figures is no activity: a quiet topic stays quiet, however often it is read.
    pub fn stats(self: &Arc<Self>, wants: &dyn Fn(&ChannelName) -> bool) -> TopicStats {
        let now = self.registry.now();
        let is_due = self.core.lock().next_due().is_some_and(|due| due <= now.mono);
        if is_due {
            self.expire();
        }
        let mut stats = self.core.lock().stats(now, wants);
        if self.chapters.is_used() {
            self.add_chapters(&mut stats, wants);
        }
        stats
    }

    /// Size of the topic's segments in bytes.
    pub(crate) fn disk_bytes(&self) -> u64 {
        let mut bytes = self.core.lock().disk_bytes();
        self.for_each_chapter(|served| bytes += served.core.lock().disk_bytes());
        bytes
    }

    /// Refuses publishes and closes consumers; the node is stopping.
    pub(crate) fn exit(&self) {
        let deleted = self.core.lock().exit();
        close_all(deleted);
        self.end_chapter(None);
        self.for_each_chapter(|served| drop(served.core.lock().exit()));
    }

    /// Whether publishes are refused because the topic is being deleted or the node stops.
    pub(crate) fn is_exiting(&self) -> bool {
        self.core.lock().is_exiting()
    }
}

/// The system's error for a full disk.
pub(crate) fn full() -> std::io::Error {
    rustix::io::Errno::NOSPC.into()
}

fn close_all(deleted: Deleted) {
    for consumer in deleted.consumers {
        consumer.close();
    }
}
