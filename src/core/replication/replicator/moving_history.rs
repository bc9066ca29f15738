//! Tells the nodes that are about to get retained messages of this one, so that no replay begins
//! before they have them.
//!
//! A replay covers only the chapters that its node has at that moment. So both ends refuse it while
//! a topic's messages go to its home, or leave a node that drains.

use std::collections::BTreeSet;

use grapevine_gossip::NodeId;
use grapevine_gossip::node_state::NODE_STATE_TOPICS_MAX;
use grapevine_protocol::TopicName;

use super::Replicator;
use super::home::about;
use super::replica::Replica;
use crate::events::Leaving;
use crate::frame::Payload;

impl Replicator {
    /// Notes whether a topic with a retention has messages that are in no chapter yet.
    pub fn set_has_unexported_history(&mut self, topic: &TopicName, has_any: bool) {
        let is_new = if has_any {
            self.unexported_history.insert(topic.clone())
        } else {
            self.unexported_history.remove(topic)
        };
        if is_new {
            self.homes.mark(topic);
        }
    }

    /// Whether retained messages of a topic have yet to leave this node, or to reach it.
    pub fn is_history_on_its_way(&self, topic: &TopicName) -> bool {
        self.home_that_lacks_history(topic).is_some()
            || self.streams.iter().any(|(node, stream)| {
                stream.has_history.contains(topic) || self.drains_history_to(topic, *node)
            })
    }

    /// Whether this node drains, and `node` may get retained messages of a topic without a home.
    fn drains_history_to(&self, topic: &TopicName, node: NodeId) -> bool {
        self.leaving_for(topic) == Leaving::Drains
            && self.stays_in_reach(node)
            && (self.unexported_history.contains(topic)
                || self.chapters_of(topic).any(|(_, replica)| is_about_to_move(replica)))
    }

    /// Tells a node whether it has yet to get retained messages of a topic, if that is news.
    pub(super) fn announce_has_history(&mut self, topic: &TopicName, node: NodeId) {
        let has_any = self.home_that_lacks_history(topic) == Some(node)
            || self.drains_history_to(topic, node);
        let stream = self.streams.get_mut(&node).filter(|it| it.revision > 0);
        let Some(sent) = stream.map(|stream| &mut stream.sent_has_history) else { return };
        let is_new = if has_any { sent.insert(topic.clone()) } else { sent.remove(topic) };
        if is_new {
            self.send(node, &about(topic), Payload::HasHistory(has_any));
        }
    }

    /// The same for all topics. Messages also cease to be on their way because they expire, or
    /// because their topic has another home.
    pub(super) fn announce_all_history(&mut self, node: NodeId) {
        let mut topics = self.streams[&node].sent_has_history.clone();
        if self.leaving == Leaving::Drains {
            topics.extend(self.topics_with_history());
        }
        for topic in &topics {
            self.announce_has_history(topic, node);
        }
    }

    fn topics_with_history(&self) -> BTreeSet<TopicName> {
        let chapters = self.replicas.iter().filter(|(_, replica)| is_about_to_move(replica));
        let topics = chapters.map(|(chapter, _)| &chapter.topic);
        topics.chain(&self.unexported_history).cloned().collect()
    }

    pub(super) fn receive_has_history(&mut self, from: NodeId, topic: TopicName, has_any: bool) {
        let topics =
            &mut self.streams.get_mut(&from).expect("the frame has come on it").has_history;
        if !has_any {
            topics.remove(&topic);
        } else if topics.len() < NODE_STATE_TOPICS_MAX {
            topics.insert(topic);
        }
    }
}

/// Whether a drain may hand retained messages over at any moment. It cannot while a consumer holds
/// a message, and that may last for as long as its job.
fn is_about_to_move(replica: &Replica) -> bool {
    replica.is_primary()
        && replica.is_needed()
        && replica.state().is_retained()
        && !replica.handover().awaits_consumers()
}
