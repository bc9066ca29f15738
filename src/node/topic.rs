//! A topic of this node: the broker's topic behind a lock, with its files and deadlines.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use grapevine_broker::{
    ConsumerId, ConsumerSettings, Deleted, Now, StoredTopic, SubscribeError, TopicStats,
    Unsubscribed, Wakes,
};
use grapevine_net::task;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_replication::Subject;
use grapevine_storage::{DirDisk, TopicDir};
use tracing::{error, info};

use super::registry::Registry;

mod copies;
mod figures;
mod files;
mod gauges;
mod group_commit;
mod letters;
mod lock_queue;
mod marks;
mod owner;
mod parts;
mod publish;
mod replay;

pub(crate) use self::replay::SeekError;
pub use copies::Stored;
pub(crate) use figures::TopicFigures;
pub(crate) use files::QuickSyncs;
pub(crate) use marks::push_marked;
pub(crate) use owner::Owner;
pub use publish::StoreError;

/// The broker's topic, under its lock.
pub(crate) type Core = grapevine_broker::Topic<DirDisk>;

/// The broker's topic behind a short lock. No method awaits while it holds the lock.
pub struct Topic {
    name: TopicName,
    number: u64,
    core: StoredTopic<DirDisk>,
    /// `None` for an ephemeral topic, which has no files.
    dir: Option<TopicDir>,
    /// The earliest deadline that the timer task knows, in nanoseconds; `u64::MAX` for none.
    scheduled: AtomicU64,
    /// As the broker's topic has it, for publishers that do not take the lock to ask.
    is_exiting: AtomicBool,
    publishes: group_commit::PublishQueue,
    lock_queue: lock_queue::LockQueue,
    /// Held while a client's new channel is saved, so that other clients wait as tasks.
    new_channel: tokio::sync::Mutex<()>,
    synced: files::Synced,
    figures: figures::LastFigures,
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
    ) -> Arc<Self> {
        let policies = registry.policies.policies();
        if !policies.is_empty() {
            core.lock().set_policies(&policies);
        }
        let (replicas, _) = registry.replicas_of(&name);
        let marks = marks::Marking::new(core.lock().key_extractor());
        let figures = figures::LastFigures::new(&mut core.lock(), registry.now());
        let topic = Arc::new(Self {
            name,
            number: registry.next_number(),
            core,
            dir,
            scheduled: AtomicU64::new(u64::MAX),
            is_exiting: AtomicBool::new(false),
            publishes: Default::default(),
            lock_queue: Default::default(),
            new_channel: Default::default(),
            synced: Arc::default(),
            figures,
            copies: copies::Copies::new(replicas),
            gauges: Default::default(),
            marks,
            letters: Default::default(),
            registry,
        });
        let weak = Arc::downgrade(&topic);
        topic.core.on_activity(move || {
            if let Some(topic) = weak.upgrade() {
                topic.registry.active.insert(&topic);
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

    fn schedule(self: &Arc<Self>, due: Moment) {
        let before = self.scheduled.fetch_min(due.as_nanos(), Ordering::AcqRel);
        if due.as_nanos() < before {
            self.registry.timer_task.schedule(due, self);
        }
    }

    /// Handles timeouts and deferred messages that are due. The timer task calls this method.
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
            wanted.extend(self.known_channels());
        }
        self.create_channels(&wanted);
    }

    /// Creates channels together, so that each gets the topic's backlog.
    pub(super) fn create_channels(self: &Arc<Self>, channels: &[ChannelName]) {
        let created = self.change(|core, now, wakes| core.create_channels(channels, now, wakes));
        self.channels_came(&created);
    }

    /// The durable channels that the cluster knows for this topic.
    pub(super) fn known_channels(&self) -> Vec<ChannelName> {
        let known = self.registry.cluster.channels_for_new_topic(&self.name);
        known.iter().flat_map(ChannelName::new).collect()
    }

    /// As [`create_channel`](Self::create_channel), for a client's task, which stays free to send
    /// heartbeats while files are written.
    pub(crate) async fn create_channel_for_client(self: &Arc<Self>, channel: &ChannelName) {
        self.unlocked().await;
        if self.has_channel(channel) {
            return self.create_channel(channel);
        }
        let _one_at_a_time = self.new_channel.lock().await;
        let topic = Arc::clone(self);
        let channel = channel.clone();
        // After a panic the client finds no channel.
        let _ = task::blocking(move || topic.create_channel(&channel)).await;
        self.unlocked().await;
    }

    /// Saves new channels, and announces them.
    pub(super) fn channels_came(&self, channels: &[ChannelName]) {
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
        if channels.iter().any(|channel| !channel.is_ephemeral()) {
            self.figures.update(&mut self.core.lock(), self.now());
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
            self.registry.change_setting(&self.subject(channel), is_paused);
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
        self.is_exiting.store(true, Ordering::Release);
        self.change(|core, _, _| drop(core.exit()));
        let deleted = self.core.delete(|| {
            if let Some(dir) = &self.dir
                && let Err(error) = dir.remove_all()
            {
                error!(topic = %self.name, %error, "cannot remove the topic's files");
            }
        });
        if self.registry.replication.is_active() {
            self.registry.executor().delete_chapters(self);
        }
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

/// The system's error for a full disk.
pub(crate) fn full() -> std::io::Error {
    rustix::io::Errno::NOSPC.into()
}

fn close_all(deleted: Deleted) {
    for consumer in deleted.consumers {
        consumer.close();
    }
}
