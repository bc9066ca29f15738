//! Gives this node the channels that were made elsewhere, with the messages since then.
//!
//! A channel for the whole cluster comes from `grapevine create`, or from a consumer of all nodes.
//! Any other subscribed channel comes only if this node has missed it, which gossip decides. A node
//! creates a channel when it learns of it, or when it gets the topic. It does not do so again and
//! again, so a channel that is deleted at one node's own port stays deleted there.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_broker::LateChannel;
use grapevine_gossip::MissedChannel;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Aspect, PauseScope, Queue, Subject, Value};

use super::cutoff::end_of_millisecond;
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
        let created = |channel: &ChannelName| {
            let queue = queue.with_channel(channel);
            let at = self.host().replicator().settings().created_at(&queue)?;
            self.late_channel(&queue, end_of_millisecond(at))
        };
        let Some(name) = queue.channel() else { return };
        let Some(channel) = created(name) else { return };
        let Some(topic) = self.host().topic_after_creation(queue.topic()) else { return };

        let mut channels = vec![channel];
        if !topic.stored().lock().has_channel(name) {
            // If they were created one by one, the first would get the topic's backlog alone.
            channels.extend(others.iter().filter(|it| *it != name).filter_map(created));
        }
        self.add_late_channels(&topic, &channels);
    }

    /// Creates the channels that gossip says this node has missed, if it has their topics. Returns
    /// those that are dealt with. The others must be tried again.
    pub fn take_missed_channels(self, missed: &[MissedChannel]) -> Vec<MissedChannel> {
        // No emptying or deletion may be applied between a look at the table and the creation.
        let _changing = self.state().settings().changing.lock();
        let of_topics = missed.chunk_by(|one, next| one.topic() == next.topic());
        of_topics.filter(|missed| self.take_missed_of_topic(missed)).flatten().cloned().collect()
    }

    fn take_missed_of_topic(self, missed: &[MissedChannel]) -> bool {
        let name = TopicName::new(missed[0].topic()).ok();
        // A topic that this node gets later begins with all channels that the cluster knows.
        let Some(topic) = name.and_then(|name| self.host().topic_after_creation(&name)) else {
            return true;
        };
        let late = |channel: &MissedChannel| {
            let queue = Queue::parse(channel.topic(), Some(channel.channel()))?;
            let deleted_at = self.host().replicator().settings().standing_deletion(&queue);
            // A node that has missed a deletion announces the channel until it has caught up.
            if deleted_at.is_some_and(|at| channel.created_at() < end_of_millisecond(at)) {
                return None;
            }
            let late = self.late_channel(&queue, channel.created_at())?;
            Some(late.lacking_before(channel.lacks_before()))
        };
        let channels = Vec::from_iter(missed.iter().filter_map(late));
        channels.is_empty() || self.add_late_channels(&topic, &channels)
    }

    /// A channel that wants the messages since its creation, but none that the cluster has dropped.
    fn late_channel(self, queue: &Queue, created_at: i64) -> Option<LateChannel> {
        let cleared_at = self.host().replicator().settings().channel_cleared_at(queue);
        let since = created_at.max(end_of_millisecond(cleared_at));
        Some(LateChannel::new(queue.channel()?.clone(), since))
    }

    /// Returns whether the topic has the channels on its disk now.
    fn add_late_channels(self, topic: &Arc<H::Topic>, channels: &[LateChannel]) -> bool {
        // The first channel would take all messages of a topic that has lost its journal.
        if topic.stored().takes_lack_of_channels() {
            self.host().create_known_channels(topic);
        }
        let created = self.change(topic, |core, now, wakes| {
            let created = core.add_late_channels(channels, now, wakes);
            self.begin_channels(topic.name(), core, &created, PauseScope::Cluster, wakes);
            (!core.is_exiting()).then_some(created)
        });
        let Some(created) = created else { return false };
        self.host().channels_created(topic, &created);
        self.save_topic(topic)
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
