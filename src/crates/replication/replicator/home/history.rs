//! Holds retained messages back from a home that would delete them all, and lets no replay begin
//! before the home has them.
//!
//! A home with only a part of the room that they need gets them, and deletes its oldest ones. Where
//! space bounds the retention, no node ever has more, and replays would be refused for good.

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

use super::about;
use crate::Replicator;
use crate::chapter::Chapter;
use crate::events::Leaving;
use crate::frame::{Payload, ROOM_REVISION};

impl Replicator {
    /// Whether a chapter stays away from `home` until that has space. Only replays wait for it.
    pub(super) fn is_held_back(&self, chapter: &Chapter, home: NodeId) -> bool {
        let (replica, room) = (&self.replicas[chapter], self.room_of(home));
        (room.is_low() || room.is_short() && !replica.is_complete_at(home))
            && replica.is_history()
            && replica.term().primary != home
    }

    /// Whether that is so while this node drains. Other nodes must then keep it for the home.
    pub(in crate::replicator) fn is_held_back_in_drain(&self, chapter: &Chapter) -> bool {
        let claim = self.homes.get(&chapter.topic).and_then(|home| home.claim);
        self.leaving == Leaving::Drains
            && claim
                .is_some_and(|it| it.primary != self.me && self.is_held_back(chapter, it.primary))
    }

    /// Whether this node has retained messages that the topic's home lacks, or the other way round.
    pub fn is_history_on_its_way(&self, topic: &TopicName) -> bool {
        self.home_that_lacks_history(topic).is_some()
            || self.streams.values().any(|stream| stream.has_history.contains(topic))
    }

    /// The home of a topic, if that is another node and cannot replay all that this one retains.
    fn home_that_lacks_history(&self, topic: &TopicName) -> Option<NodeId> {
        let claim = self.homes.get(topic)?.claim.filter(|claim| claim.primary != self.me)?;
        let has_any = self.has_history_for_home(topic, claim)
            || self
                .chapters_of(topic)
                .any(|(chapter, _)| self.is_held_back(chapter, claim.primary));
        has_any.then_some(claim.primary)
    }

    /// Tells the home whether that is so.
    pub(super) fn announce_has_history(&mut self, topic: &TopicName, home: NodeId) {
        let has_any = self.home_that_lacks_history(topic) == Some(home);
        let stream = self.streams.get_mut(&home).filter(|it| it.revision >= ROOM_REVISION);
        let Some(sent) = stream.map(|stream| &mut stream.sent_has_history) else { return };
        let is_new = if has_any { sent.insert(topic.clone()) } else { sent.remove(topic) };
        if is_new {
            self.send(home, &about(topic), Payload::HasHistory(has_any));
        }
    }

    /// Tells a node of the topics for which that is over, because they have expired or have another
    /// home.
    pub(in crate::replicator) fn withdraw_has_history(&mut self, node: NodeId) {
        for topic in self.streams[&node].sent_has_history.clone() {
            self.announce_has_history(&topic, node);
        }
    }

    pub(in crate::replicator) fn receive_has_history(
        &mut self,
        from: NodeId,
        topic: TopicName,
        has_any: bool,
    ) {
        // Only known topics count, so that another node cannot let the set grow without end.
        let is_known = self.homes.get(&topic).is_some();
        let topics =
            &mut self.streams.get_mut(&from).expect("the frame has come on it").has_history;
        if has_any && is_known {
            topics.insert(topic);
        } else {
            topics.remove(&topic);
        }
    }
}
