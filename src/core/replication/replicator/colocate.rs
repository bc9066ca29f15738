//! Keeps the replicas of an ordered topic on the same nodes.
//!
//! Only a node that has all unfinished chapters of a writer can deliver them in order. But a
//! chapter that begins while a replica restarts goes to another node. So in topics with `in_order`,
//! later chapters follow the replicas of the oldest one, which usually has most of the backlog.

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::replica::Replica;
use crate::chapter::Chapter;
use crate::events::Leaving;

impl Replicator {
    /// Notes whether any channel of a topic has `in_order`.
    pub fn set_ordered(&mut self, topic: &TopicName, is_ordered: bool) {
        if !is_ordered {
            self.ordered_topics.remove(topic);
        } else if !self.ordered_topics.contains(topic) {
            self.ordered_topics.insert(topic.clone());
            let written = self.written_by(topic, self.me).map(|(chapter, _)| chapter.clone());
            for chapter in Vec::from_iter(written) {
                self.active.insert(&chapter);
            }
        }
    }

    /// The healthy nodes with a replica of the oldest unfinished chapter that the writer of
    /// `chapter` has written before it. They should have `chapter` too, as far as its replication
    /// factor `factor` allows.
    pub(super) fn replicas_to_follow(
        &self,
        now: Moment,
        chapter: &Chapter,
        factor: usize,
    ) -> Vec<NodeId> {
        if !self.ordered_topics.contains(&chapter.topic) {
            return Vec::new();
        }
        let mut earlier =
            self.written_by(&chapter.topic, chapter.writer).take_while(|(it, _)| *it < chapter);
        let oldest = earlier.find(|(_, replica)| replica.is_primary() && !replica.is_finished());
        let Some((_, oldest)) = oldest else { return Vec::new() };
        let is_healthy = |node: &NodeId| {
            self.liveness.is_healthy(*node)
                && !self.liveness.is_draining(*node)
                && !self.is_lost(now, *node)
                && !self.is_silent(*node, &chapter.topic)
                && oldest.is_complete_at(*node)
        };
        let healthy = oldest.in_sync().iter().copied().filter(is_healthy);
        // A drain copies even chapters without replicas, and one node must get them all.
        mutant!(DrainScattersOrderedChapters && factor == 1, return Vec::new());
        let is_handed_over =
            self.leaving == Leaving::Drains && !self.homes.has_home(&chapter.topic);
        let count = factor.saturating_sub(1).max(usize::from(is_handed_over));
        let followed = Vec::from_iter(healthy.take(count));
        // A new home collects the chapters from any nodes, so another zone is worth more to it.
        let prefers_zone =
            self.homes.has_home(&chapter.topic) && self.lack_other_zone(now, &followed);
        if prefers_zone { Vec::new() } else { followed }
    }

    /// Whether the in-sync replicas of a chapter lack one that it should follow.
    pub(super) fn breaks_colocation(
        &self,
        now: Moment,
        chapter: &Chapter,
        replica: &Replica,
    ) -> bool {
        let followed = self.replicas_to_follow(now, chapter, self.factor_of(chapter, replica));
        followed.iter().any(|node| !replica.in_sync().contains(node))
    }
}
