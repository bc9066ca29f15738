//! Holds retained messages back from a home that would delete them all.

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

use crate::Replicator;
use crate::chapter::Chapter;
use crate::events::Leaving;

impl Replicator {
    /// Whether a chapter stays away from `home` until that has space. Only replays wait for it.
    pub(super) fn is_held_back(&self, chapter: &Chapter, home: NodeId) -> bool {
        // Unfinished messages must reach the home whatever its disk says.
        let replica = &self.replicas[chapter];
        if !replica.is_only_retained() || replica.term().primary == home {
            return false;
        }

        // We wait only if the home would delete the whole chapter at once. We do not wait until the
        // chapter fits: if disk space limits the retention, no node ever has that much free, and
        // the messages would never be replayed.
        let capacity = self.capacity_of(home);
        if capacity.is_low() {
            return true;
        }
        capacity.is_short() && !replica.is_complete_at(home)
    }

    /// Whether this node drains while a chapter is held back from its home. Other nodes must then
    /// keep the chapter for the home.
    pub(in crate::replicator) fn is_held_back_in_drain(&self, chapter: &Chapter) -> bool {
        let claim = self.homes.claim(&chapter.topic);
        self.leaving == Leaving::Drains
            && claim
                .is_some_and(|it| it.primary != self.me && self.is_held_back(chapter, it.primary))
    }

    /// The home of a topic, if that is another node and cannot replay all that this one retains.
    pub(in crate::replicator) fn home_that_lacks_retained(
        &self,
        topic: &TopicName,
    ) -> Option<NodeId> {
        let claim = self.homes.claim(topic).filter(|claim| claim.primary != self.me)?;
        let has_any = self.unexported_retained.contains(topic)
            || self.has_retained_for_home(topic, claim)
            || self
                .chapters_of(topic)
                .any(|(chapter, _)| self.is_held_back(chapter, claim.primary));
        has_any.then_some(claim.primary)
    }
}
