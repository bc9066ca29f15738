//! Holds retained messages back from a home that would delete them all.
//!
//! A home with only a part of the capacity that they need gets them, and deletes its oldest ones.
//! Where space bounds the retention, no node ever has more, and replays would be refused for good.

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

use crate::Replicator;
use crate::chapter::Chapter;
use crate::events::Leaving;

impl Replicator {
    /// Whether a chapter stays away from `home` until that has space. Only replays wait for it.
    pub(super) fn is_held_back(&self, chapter: &Chapter, home: NodeId) -> bool {
        let (replica, capacity) = (&self.replicas[chapter], self.capacity_of(home));
        (capacity.is_low() || capacity.is_short() && !replica.is_complete_at(home))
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

    /// The home of a topic, if that is another node and cannot replay all that this one retains.
    pub(in crate::replicator) fn home_that_lacks_history(
        &self,
        topic: &TopicName,
    ) -> Option<NodeId> {
        let claim = self.homes.get(topic)?.claim.filter(|claim| claim.primary != self.me)?;
        let has_any = self.unexported_history.contains(topic)
            || self.has_history_for_home(topic, claim)
            || self
                .chapters_of(topic)
                .any(|(chapter, _)| self.is_held_back(chapter, claim.primary));
        has_any.then_some(claim.primary)
    }
}
