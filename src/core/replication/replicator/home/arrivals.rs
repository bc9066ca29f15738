//! Tells a home which nodes have retained messages for it.
//!
//! A home serves as soon as it has all unfinished messages, and the retained ones follow. A replay
//! in a channel with `in_order` must wait for these, because they are the older ones.

use grapevine_gossip::NodeId;
use grapevine_gossip::node_state::NODE_STATE_TOPICS_MAX;
use grapevine_protocol::TopicName;
use grapevine_storage::ChapterName;

use super::about;
use crate::Replicator;
use crate::frame::Payload;

impl Replicator {
    /// Notes whether a topic with a retention has messages that are in no chapter yet.
    pub fn set_has_unexported_retained(&mut self, topic: &TopicName, has_any: bool) {
        let is_new = if has_any {
            self.unexported_retained.insert(topic.clone())
        } else {
            self.unexported_retained.remove(topic)
        };
        if is_new {
            self.homes.mark(topic);
        }
    }

    /// Whether this node, as a home, is going to get more retained messages of a topic. It delivers
    /// the `attached` chapters already.
    pub fn expects_retained(&self, topic: &TopicName, attached: &[ChapterName]) -> bool {
        // Other nodes may hold them back from a home that is short of space, for any time.
        if self.capacity.capacity().is_short() {
            return false;
        }
        if self.streams.values().any(|stream| stream.has_retained.contains(topic)) {
            return true;
        }
        self.chapters_of(topic).any(|(chapter, replica)| {
            let is_retained = replica.state().is_retained() && replica.is_needed();
            is_retained && !replica.is_stale() && !attached.contains(&chapter.name())
        })
    }

    /// Tells a node whether it has yet to get retained messages of a topic, if that has changed.
    pub(super) fn announce_retained(&mut self, topic: &TopicName, node: NodeId) {
        let has_any = self.home_that_lacks_retained(topic) == Some(node);
        let Some(stream) = self.streams.get_mut(&node).filter(|it| it.revision > 0) else { return };
        let is_new = if has_any {
            stream.sent_has_retained.insert(topic.clone())
        } else {
            stream.sent_has_retained.remove(topic)
        };
        if is_new {
            self.send(node, &about(topic), Payload::HasRetained(has_any));
        }
    }

    /// Tells a node which of the announced messages it is not going to get any more. They may have
    /// expired, or their topic may have another home.
    pub(in crate::replicator) fn review_announced_retained(&mut self, node: NodeId) {
        for topic in self.streams[&node].sent_has_retained.clone() {
            self.announce_retained(&topic, node);
        }
    }

    pub(in crate::replicator) fn receive_has_retained(
        &mut self,
        from: NodeId,
        topic: TopicName,
        has_any: bool,
    ) {
        let stream = self.streams.get_mut(&from).expect("the frame has come on it");
        if !has_any {
            stream.has_retained.remove(&topic);
        } else if stream.has_retained.len() < NODE_STATE_TOPICS_MAX {
            stream.has_retained.insert(topic);
        }
    }
}
