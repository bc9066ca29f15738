//! Gives the channels that were made for the whole cluster to each node of their topic.
//!
//! Such a channel comes from `grapevine create`, or from a consumer of all nodes. A node creates it
//! when it learns of it, or when it gets the topic. It does not do so again and again, so a channel
//! that is deleted at one node's own port stays deleted there.

use std::collections::BTreeMap;

use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Aspect, Queue, Subject, Value};

use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    /// Whether the settings have yet to say that all nodes of its topic need a channel.
    pub fn is_unshared(self, channel: &Queue) -> bool {
        let replicator = self.host().replicator();
        let settings = replicator.settings();
        !channel.is_ephemeral()
            && !settings.is_created(channel)
            && settings.has_room_for(&channel.subject(Aspect::Creation))
    }

    /// Records that a consumer of the whole cluster uses a channel of this node. So the nodes that
    /// are away get the channel too, even if the consumer has left when they return.
    pub fn share_channel(self, topic: &H::Topic, channel: &ChannelName) {
        mutant!(GatewayKeepsChannelsLocal, return);
        let queue = Queue::new(topic.name().clone(), Some(channel.clone()));
        if !self.is_unshared(&queue) {
            return;
        }
        self.save_topic(topic);

        // A deletion may have come during the save, and the entry would undo it at all nodes.
        let core = topic.stored().lock();
        let is_deleted = self.host().replicator().settings().is_deleted(&queue);
        if core.has_channel(channel) && !is_deleted && self.is_unshared(&queue) {
            self.record(&queue.subject(Aspect::Creation), Value::Created);
        }
    }

    /// Gives a channel, or all channels of a topic, to no further node. Each keeps what it has.
    pub fn end_creations(self, queue: &Queue) {
        let mut releases = self.host().replicator().settings().releases(queue);
        releases.retain(|(subject, _)| matches!(subject, Subject::Queue(_, Aspect::Creation)));
        self.insert_releases(releases);
    }

    /// Creates a channel, if this node has its topic. `others` are the channels of that topic whose
    /// creation this node has learned of at the same time.
    pub(super) fn follow_creation(self, queue: &Queue, others: &[ChannelName]) {
        let is_created = |channel: &&ChannelName| {
            self.host().replicator().settings().is_created(&queue.with_channel(channel))
        };
        let Some(channel) = queue.channel().filter(is_created) else { return };
        let Some(topic) = self.host().topic_after_creation(queue.topic()) else { return };

        let mut channels = vec![channel.clone()];
        if !topic.stored().lock().has_channel(channel) {
            // If they were created one by one, the first would get the topic's backlog alone.
            channels.extend(others.iter().filter(is_created).cloned());
        }
        self.host().create_channels(&topic, &channels);
        self.save_topic(&topic);
    }

    /// The channels that a new topic begins with, given those that gossip has made `known`.
    ///
    /// `is_recorded` says whether all who announce a channel would have recorded its new creation
    /// in the settings. A stock nsqd, a lookup port and a node of an earlier version do not.
    pub fn channels_of_cluster(
        self,
        topic: &TopicName,
        mut known: Vec<ChannelName>,
        is_recorded: impl Fn(&ChannelName) -> bool,
    ) -> Vec<ChannelName> {
        // A node that has missed a deletion announces the channel until it has caught up.
        known.retain(|channel| {
            let queue = Queue::new(topic.clone(), Some(channel.clone()));
            let is_deleted = self.host().replicator().settings().is_deleted(&queue);
            !is_deleted || !is_recorded(channel)
        });

        // The settings may be faster than gossip, and this node does not learn of an entry twice.
        known.extend(self.host().replicator().settings().created_channels(topic));
        known.sort_unstable();
        known.dedup();
        known
    }
}

/// The channels whose creation some subjects are about.
pub(super) fn channels_by_topic<'a>(
    subjects: impl Iterator<Item = &'a Subject>,
) -> BTreeMap<&'a TopicName, Vec<ChannelName>> {
    let mut channels = BTreeMap::<_, Vec<_>>::new();
    for subject in subjects {
        if let Subject::Queue(queue, Aspect::Creation) = subject {
            channels.entry(queue.topic()).or_default().extend(queue.channel().cloned());
        }
    }
    channels
}
