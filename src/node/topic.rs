//! A topic of this node: the broker's topic behind a lock, with its files and deadlines.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use grapevine_broker::{
    ConsumerId, ConsumerSettings, Deleted, Now, PublishError, StoredTopic, SubscribeError,
    TopicStats, Unsubscribed, Wakes,
};
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::Subject;
use grapevine_storage::{Batch, DirDisk, PartId, TopicDir};
use tracing::{error, info};

use super::registry::Registry;
use super::upkeep::drain::REFUSAL;
use super::upkeep::health::Task;

mod copies;
mod files;
mod gauges;
mod letters;
mod marks;
mod owner;
mod parts;
mod replay;

pub(crate) use self::replay::SeekError;
pub use copies::Stored;
pub(crate) use marks::push_marked;
pub(crate) use owner::Owner;

/// The broker's topic, under its lock.
pub(crate) type Core = grapevine_broker::Topic<DirDisk>;

/// Why a batch was not stored.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The node is draining.
    #[error("{REFUSAL}")]
    Draining,
    /// The topic is closing or full, too few nodes are in reach, or the disk fails.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// Too few nodes have stored a copy in time. The messages may still be delivered.
    #[error("not enough replicas")]
    TooFewCopies,
    /// A member could not read the keys and ids in its replica, and a policy needs them.
    #[error("keys and ids need all nodes to be upgraded")]
    OlderMember,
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
    synced: files::Synced,
    copies: copies::Copies,
    gauges: gauges::Gauges,
    marks: marks::Marking,
    /// Held while dead letters are taken out of this topic.
    letters: tokio::sync::Mutex<()>,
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
        let (replicas, _) = registry.replicas_of(&name);
        let marks = marks::Marking::new(core.lock().marker());
        Self {
            name,
            number: registry.next_number(),
            core,
            dir,
            scheduled: AtomicU64::new(u64::MAX),
            synced: Arc::default(),
            copies: copies::Copies::new(replicas),
            gauges: Default::default(),
            marks,
            letters: Default::default(),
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

    pub(crate) fn now(&self) -> Now {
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
        self.copies.touch();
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
    }

    /// The same for a reader, which must not make a quiet topic busy. Returns the time of the look.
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

    /// Stores a batch and wakes consumers. Wait for [`kept`](Self::kept) before acknowledging.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; nothing was stored. The node's health has disk errors too.
    pub fn publish(self: &Arc<Self>, batch: &mut Batch, now: Now) -> Result<Stored, StoreError> {
        self.store(Source::Publisher, self.copies.are_wanted(), batch, now)
    }

    /// Stores a batch in the own log, or in a part with copies.
    fn store(
        self: &Arc<Self>,
        source: Source,
        with_copies: bool,
        batch: &mut Batch,
        now: Now,
    ) -> Result<Stored, StoreError> {
        let count = batch.len() as u64;
        let registry = &self.registry;
        if with_copies && batch.has_marks() && source == Source::Publisher {
            self.check_marks(batch)?;
        }
        let mut copier = with_copies.then(|| self.copier(now));
        let result = self.with_at(now, |core, now, wakes| {
            // Checked under the lock: once a draining node has found a topic empty, no publish that
            // was accepted earlier may fill it.
            if registry.drain.is_on() && source == Source::Publisher {
                return Err(StoreError::Draining);
            }
            // A move frees the place of what it stores.
            let is_over = source == Source::Publisher && registry.room.is_over();
            let needs_disk = |core: &Core| core.needs_disk(batch) && !core.has_only_repeats(batch);
            if is_over && needs_disk(core) {
                core.count_rejected(count);
                return Err(PublishError::Full("-max-disk-bytes".to_owned()).into());
            }
            if registry.reserve.is_given_up() && needs_disk(core) {
                return Err(PublishError::Disk(full()).into());
            }
            let stored = match &mut copier {
                Some(copier) => copier.publish(core, batch, wakes)?,
                None => Stored::without_copies(
                    PartId::OWN,
                    core.publish(batch, &registry.ids, now, wakes)?,
                ),
            };
            Ok(if batch.repeats().is_empty() { stored } else { stored.with_repeats(batch, core) })
        });
        drop(copier);
        match &result {
            Ok(_) => {
                self.registry.health.succeeded(Task::Write, Some(&self.name));
                let unsynced = self.core.appended(count);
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
        let mut wanted = vec![channel.clone()];
        if self.core.takes_lack_of_channels() {
            let known = self.registry.cluster.channels_for_new_topic(&self.name);
            wanted.extend(known.iter().flat_map(ChannelName::new));
        }
        let created = self.change(|core, now, wakes| core.create_channels(&wanted, now, wakes));
        self.channels_came(&created);
    }

    /// Saves new channels, and announces them.
    fn channels_came(&self, channels: &[ChannelName]) {
        for channel in channels {
            self.core.save_channel(channel, self.now(), &self.owner());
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
        let Ok(channel) = ChannelName::new(channel) else { return false };
        let Some(deleted) = self.change(|core, _, _| core.delete_channel(&channel)) else {
            return false;
        };
        self.channel_deleted(&channel);
        self.order(Some(&channel), false);
        close_all(deleted);
        if self.name.is_ephemeral() && self.core.lock().channel_names().next().is_none() {
            self.registry.ended(self);
        }
        true
    }

    fn channel_deleted(&self, channel: &ChannelName) {
        info!(topic = %self.name, %channel, "channel deleted");
        self.core.save_channel(channel, self.now(), &self.owner());
        self.core.unless_gone(|| {
            if !self.has_channel(channel) {
                self.registry.cluster.channel_deleted(&self.name, channel);
            }
        });
    }

    /// Tells the cluster that the topic or a channel is paused, or is not.
    fn order(&self, channel: Option<&ChannelName>, is_paused: bool) {
        if !self.name.is_ephemeral() && channel.is_none_or(|channel| !channel.is_ephemeral()) {
            self.registry.order(&self.subject(channel), is_paused);
        }
    }

    fn subject(&self, channel: Option<&ChannelName>) -> Subject {
        match channel {
            Some(channel) => Subject::Channel(self.name.clone(), channel.clone()),
            None => Subject::Topic(self.name.clone()),
        }
    }

    /// Refuses all operations from now on, and removes the topic's files and channels.
    pub(crate) fn delete(self: &Arc<Self>) {
        // First, or a publish could begin a part after all were deleted.
        self.change(|core, _, _| drop(core.exit()));
        let deleted = self.core.delete(|| {
            if let Some(dir) = &self.dir
                && let Err(error) = dir.remove_all()
            {
                error!(topic = %self.name, %error, "cannot remove the topic's files");
            }
        });
        self.delete_parts();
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
        self.core.lock().subscribe(channel, consumer)
    }

    /// Removes a consumer. Ephemeral channels and topics end with their last one.
    pub fn unsubscribe(self: &Arc<Self>, channel: &ChannelName, consumer: ConsumerId) {
        let ended = self.with(|core, _, wakes| core.unsubscribe(channel, consumer, wakes));
        match ended {
            Unsubscribed::Stays => {}
            Unsubscribed::ChannelEnded => self.channel_deleted(channel),
            Unsubscribed::TopicEnded => {
                self.channel_deleted(channel);
                self.registry.ended(self);
            }
        }
    }

    /// Lets the next message wake the consumer. Returns `false` if there is a message already.
    pub(crate) fn park(self: &Arc<Self>, channel: &str, consumer: ConsumerId) -> bool {
        self.with(|core, now, wakes| core.park(channel, consumer, now, wakes))
    }

    /// Wakes other consumers in place of this one, whose client does not read.
    pub(crate) fn unpark(self: &Arc<Self>, channel: &str, consumer: ConsumerId) {
        self.with(|core, _, wakes| core.unpark(channel, consumer, wakes));
    }

    /// Pauses or resumes the flow of messages to the channels.
    pub fn set_paused(self: &Arc<Self>, is_paused: bool) {
        self.change(|core, now, wakes| core.set_paused(is_paused, now, wakes));
        self.order(None, is_paused);
        self.save();
    }

    /// Stops or resumes a channel; `false` if there is none.
    pub fn set_channel_paused(self: &Arc<Self>, channel: &str, is_paused: bool) -> bool {
        let found = self.with(|core, _, wakes| core.set_channel_paused(channel, is_paused, wakes));
        if found {
            self.order(ChannelName::new(channel).ok().as_ref(), is_paused);
            self.save();
        }
        found
    }

    /// Deletes the messages that the channels have not received yet.
    pub fn empty(self: &Arc<Self>) {
        self.change(|core, _, _| core.empty());
        self.save();
    }

    /// Deletes all messages of a channel; `false` if there is no such channel.
    pub fn empty_channel(self: &Arc<Self>, channel: &str) -> bool {
        let found = self.change(|core, _, wakes| core.empty_channel(channel, wakes));
        if found {
            self.save();
        }
        found
    }

    /// Figures of the topic and of the channels that `wants` selects.
    ///
    /// Reading the figures is no activity: a quiet topic stays quiet, however often it is read.
    pub fn stats(self: &Arc<Self>, wants: &dyn Fn(&ChannelName) -> bool) -> TopicStats {
        let now = self.expire_if_due();
        self.core.lock().stats(now, wants)
    }

    /// Size of the topic's segments in bytes.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.core.lock().disk_bytes()
    }

    /// Refuses publishes and closes consumers; the node is stopping.
    pub(crate) fn exit(&self) {
        let deleted = self.core.lock().exit();
        self.copies.touch();
        close_all(deleted);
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
