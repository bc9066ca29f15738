//! The channels of a topic and their consumers.

use std::sync::Arc;

use grapevine_broker::{
    ConsumerId, ConsumerSettings, Deleted, SubscribeError, Unsubscribed, WorkerState,
};
use grapevine_net::task;
use grapevine_protocol::ChannelName;
use grapevine_replication::{PauseScope, Queue};
use tracing::info;

use super::{Topic, close_all};

/// Changes the channels of a topic, saves them, and announces them to the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Channels<'a> {
    topic: &'a Arc<Topic>,
}

impl<'a> Channels<'a> {
    pub(super) const fn new(topic: &'a Arc<Topic>) -> Self {
        Self { topic }
    }

    /// Whether the channel exists.
    pub(crate) fn contains(self, channel: &str) -> bool {
        self.topic.core.lock().has_channel(channel)
    }

    /// The channels' names, sorted.
    pub(crate) fn names(self) -> Vec<ChannelName> {
        self.topic.core.lock().channel_names().cloned().collect()
    }

    /// The channels that take messages out of the topic, sorted. That leaves out `nsq_tail`, and
    /// the ephemeral channels of dead letters.
    pub(crate) fn consuming(self) -> Vec<ChannelName> {
        self.topic.core.lock().consuming_channels().cloned().collect()
    }

    /// Messages of a channel that wait, are in flight or deferred. `None`: there is no such
    /// channel.
    pub(crate) fn unfinished(self, channel: &ChannelName) -> Option<u64> {
        self.topic.stats(&|name| name == channel).channels.first().map(|it| it.unfinished())
    }

    /// Creates the channel if it does not exist, and announces it to the cluster.
    pub(crate) fn create(self, channel: &ChannelName) {
        self.create_together(vec![channel.clone()]);
    }

    /// Creates the missing ones of some channels, and announces them to the cluster.
    pub(crate) fn create_together(self, wanted: Vec<ChannelName>) {
        self.announce_created(&self.add_with_lost(wanted));
    }

    /// As [`create`](Self::create), for a subscription. The channel also comes to the nodes that
    /// are away, because its consumer cannot find these.
    fn create_subscribed(self, channel: &ChannelName) {
        let created = self.add_with_lost(vec![channel.clone()]);
        if created.contains(channel) && !channel.is_ephemeral() {
            let gossip = self.topic.registry.cluster().handle();
            gossip.write(|own| own.expect_subscribed_channel(&self.topic.name, channel));
        }
        self.announce_created(&created);
    }

    /// Creates the durable channels that the cluster knows for this topic.
    pub(crate) fn create_known(self) {
        self.announce_created(&self.add_all(&self.known()));
    }

    /// As [`create`](Self::create), for a client's task, which stays free to send heartbeats while
    /// files are written.
    pub(crate) async fn create_for_client(self, channel: &ChannelName) {
        self.create_on_thread(channel, |channels, channel| channels.create(channel)).await;
    }

    /// The same for a client that subscribes.
    pub(crate) async fn create_for_consumer(self, channel: &ChannelName) {
        self.create_on_thread(channel, |channels, channel| channels.create_subscribed(channel))
            .await;
    }

    async fn create_on_thread(self, channel: &ChannelName, create: fn(Channels<'_>, &ChannelName)) {
        self.topic.unlocked().await;
        if self.contains(channel) {
            return create(self, channel);
        }
        let _one_at_a_time = self.topic.new_channel.lock().await;
        let topic = Arc::clone(self.topic);
        let channel = channel.clone();
        // After a panic the client finds no channel.
        let _ = task::blocking(move || create(topic.channels(), &channel)).await;
        self.topic.unlocked().await;
    }

    /// Has all nodes of the topic create a channel, because a consumer of all nodes uses it.
    pub(crate) async fn share(self, channel: &ChannelName) {
        let queue = Queue::new(self.topic.name.clone(), Some(channel.clone()));
        if !self.topic.registry.executor().is_unshared(&queue) {
            return;
        }
        let _one_at_a_time = self.topic.new_channel.lock().await;
        let topic = Arc::clone(self.topic);
        let channel = channel.clone();
        // After a panic the next subscription tries again.
        let _ =
            task::blocking(move || topic.registry.executor().share_channel(&topic, &channel)).await;
        self.topic.unlocked().await;
    }

    /// As [`add_all`](Self::add_all). A topic that has lost its channels gets those of the cluster
    /// in the same step.
    fn add_with_lost(self, mut wanted: Vec<ChannelName>) -> Vec<ChannelName> {
        if self.topic.core.takes_lack_of_channels() {
            wanted.extend(self.known());
        }
        self.add_all(&wanted)
    }

    /// Adds channels together, so that each gets the topic's backlog. Those that the cluster has
    /// paused begin paused. Returns the new ones, which must be announced.
    fn add_all(self, channels: &[ChannelName]) -> Vec<ChannelName> {
        let topic = self.topic;
        topic.change(|core, now, wakes| {
            let created = core.create_channels(channels, now, wakes);
            let executor = topic.registry.executor();
            executor.begin_channels(&topic.name, core, &created, PauseScope::Cluster, wakes);
            created
        })
    }

    fn known(self) -> Vec<ChannelName> {
        self.topic.registry.known_channels(&self.topic.name)
    }

    /// Saves new channels, and announces them.
    pub(crate) fn announce_created(self, channels: &[ChannelName]) {
        let topic = self.topic;
        for channel in channels {
            topic.core.save_channel(channel, topic.now(), &topic.owner());
            info!(topic = %topic.name, channel = %channel, "channel created");
            // Under the lock of the files, as in `announce_deleted`. So the last announcement is
            // true, even if the channel is created and deleted at the same time.
            topic.core.unless_gone(|| {
                if self.contains(channel) {
                    let lacks_before = topic.core.lock().lacks_before(channel, topic.now());
                    topic.registry.cluster().channel_created(&topic.name, channel, lacks_before);
                }
            });
        }
        if channels.iter().any(|channel| !channel.is_ephemeral()) {
            topic.metrics.update(&mut topic.core.lock(), topic.now());
        }
    }

    /// Deletes the channel and closes its consumers' connections; `false` if there is none.
    pub(crate) fn delete(self, channel: &str) -> bool {
        let topic = self.topic;
        let Ok(channel) = ChannelName::new(channel) else { return false };
        let Some(deleted) = topic.change(|core, _, _| core.delete_channel(&channel)) else {
            return false;
        };
        self.complete_deletion(&channel, deleted);
        if topic.name.is_ephemeral() && topic.core.lock().channel_names().next().is_none() {
            topic.registry.ended(topic);
        }
        true
    }

    /// Saves and announces that the core has deleted a channel, and closes its consumers.
    pub(crate) fn complete_deletion(self, channel: &ChannelName, deleted: Deleted) {
        self.announce_deleted(channel);
        let queue = Queue::new(self.topic.name.clone(), Some(channel.clone()));
        self.topic.registry.executor().queue_deleted(&queue);
        close_all(deleted);
    }

    fn announce_deleted(self, channel: &ChannelName) {
        let topic = self.topic;
        info!(topic = %topic.name, %channel, "channel deleted");
        topic.core.save_channel(channel, topic.now(), &topic.owner());
        topic.core.unless_gone(|| {
            if !self.contains(channel) {
                topic.registry.cluster().channel_deleted(&topic.name, channel);
            }
        });
    }

    /// Stops or resumes a channel; `false` if there is none.
    pub(crate) fn set_paused(self, channel: &str, is_paused: bool) -> bool {
        let Ok(channel) = ChannelName::new(channel) else { return false };
        self.topic.registry.executor().pause_here(self.topic, Some(&channel), is_paused)
    }

    /// Deletes all messages of a channel; `false` if there is no such channel.
    pub(crate) fn empty(self, channel: &str) -> bool {
        let found = self.topic.change(|core, _, wakes| core.empty_channel(channel, wakes));
        if found {
            self.topic.storage().save();
            let gossip = self.topic.registry.cluster().handle();
            gossip.write(|own| own.note_emptied(&self.topic.name, channel));
        }
        found
    }

    /// Adds a consumer to an existing channel.
    ///
    /// # Errors
    ///
    /// [`SubscribeError`].
    pub(crate) fn subscribe(
        self,
        channel: &str,
        consumer: ConsumerSettings,
    ) -> Result<(), SubscribeError> {
        self.topic.core.lock().subscribe(channel, consumer)
    }

    /// Removes a consumer. Ephemeral channels and topics end with their last one.
    pub(crate) fn unsubscribe(self, channel: &ChannelName, consumer: ConsumerId) {
        let ended = self.topic.with(|core, now, wakes| {
            // A stop closes the clients before the topics. Their jobs have not failed.
            if self.topic.registry.is_exiting() {
                core.set_worker_state(channel, consumer, WorkerState::Dismissed);
            }
            core.unsubscribe(channel, consumer, now, wakes)
        });
        match ended {
            Unsubscribed::Stays => {}
            Unsubscribed::ChannelEnded => self.announce_deleted(channel),
            Unsubscribed::TopicEnded => {
                self.announce_deleted(channel);
                self.topic.registry.ended(self.topic);
            }
        }
    }

    /// Lets the next message wake the consumer. Returns `false` if there is a message already.
    pub(crate) fn park(self, channel: &str, consumer: ConsumerId) -> bool {
        self.topic.with(|core, now, wakes| core.park(channel, consumer, now, wakes))
    }

    /// Wakes other consumers in place of this one, whose client does not read.
    pub(crate) fn unpark(self, channel: &str, consumer: ConsumerId) {
        self.topic.with(|core, _, wakes| core.unpark(channel, consumer, wakes));
    }
}
