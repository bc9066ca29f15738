//! The outputs that wait for the caller. Those of a [blocked](super::blocked) topic wait apart.

use std::collections::{BTreeMap, VecDeque};

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

use crate::cluster_settings::Queue;
use crate::events::Output;

/// The outputs of a replicator, in order.
#[derive(Debug, Default)]
pub(super) struct OutputQueue {
    ready: VecDeque<Output>,
    blocked: BTreeMap<TopicName, VecDeque<Output>>,
}

impl Output {
    /// The topic whose files or lock this output may wait for. A frame waits for neither.
    pub fn topic(&self) -> Option<&TopicName> {
        match self {
            Self::HomeChanged { topic, .. }
            | Self::AddIds { topic, .. }
            | Self::AddRetries { topic, .. }
            | Self::LeasesChanged { topic, .. }
            | Self::ReadIds(topic)
            | Self::SaveIds(topic)
            | Self::ForgetIds(topic) => Some(topic),
            Self::SettingChanged(subject) => subject.queue().map(Queue::topic),
            other => other.chapter().map(|chapter| &chapter.topic),
        }
    }
}

impl OutputQueue {
    pub(super) fn push_back(&mut self, output: Output) {
        let blocked = output.topic().and_then(|topic| self.blocked.get_mut(topic));
        blocked.unwrap_or(&mut self.ready).push_back(output);
    }

    /// The outputs that the caller may have, in order.
    pub(super) const fn ready(&self) -> &VecDeque<Output> {
        &self.ready
    }

    pub(super) const fn ready_mut(&mut self) -> &mut VecDeque<Output> {
        &mut self.ready
    }

    /// The queue in which the outputs of a topic wait now.
    pub(super) fn of_topic(&mut self, topic: &TopicName) -> &mut VecDeque<Output> {
        self.blocked.get_mut(topic).unwrap_or(&mut self.ready)
    }

    pub(super) fn is_blocked(&self, topic: &TopicName) -> bool {
        self.blocked.contains_key(topic)
    }

    pub(super) fn blocked_topics(&self) -> usize {
        self.blocked.len()
    }

    /// Lets the outputs of a topic wait apart from now on, beginning with `waiting`.
    pub(super) fn block(&mut self, topic: &TopicName, waiting: VecDeque<Output>) {
        let earlier = self.blocked.insert(topic.clone(), waiting);
        debug_assert!(earlier.is_none(), "a topic is blocked once");
    }

    /// Ends that. Returns the outputs that have waited; `None` if the topic was not blocked.
    pub(super) fn unblock(&mut self, topic: &TopicName) -> Option<VecDeque<Output>> {
        self.blocked.remove(topic)
    }

    /// Drops the frames for a node.
    pub(super) fn drop_frames(&mut self, node: NodeId) {
        for queue in self.blocked.values_mut().chain([&mut self.ready]) {
            queue.retain(|output| !matches!(output, Output::Send { to, .. } if *to == node));
        }
    }
}
