//! Chooses the replicas of new chapters, so that all nodes get the same share.
//!
//! The nodes form a ring in the order of their ids. A writer spreads its topics over a few
//! neighbours. So streams are few, and two nodes that fail together seldom have both replicas.
//!
//! Only a new chapter gets other replicas. So when the nodes have changed, the open chapters that
//! would now be placed elsewhere end one after the other.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::ending::Occasion;
use super::failover::hash_of;
use crate::chapter::Chapter;

/// The number of nodes over which a writer spreads its topics.
const NEIGHBOURS: usize = 4;

/// How long the nodes must stay the same before chapters move. The restart of a node takes less.
const SETTLING_TIME: Duration = Duration::from_secs(20);

/// The number of rounds over which they move, because each new chapter costs syncs.
const MOVE_ROUNDS: usize = 20;

/// The review of open chapters after a change of the nodes.
#[derive(Debug, Default)]
pub(super) struct Placement {
    nodes: Vec<NodeId>,
    changed_at: Moment,
    /// The chapters that were open then, and have not been reviewed.
    unreviewed: Vec<Chapter>,
    reviews_per_round: usize,
}

/// Puts `others` into the order in which the `writer` prefers them for a topic. They are sorted by
/// id, and `zone_mates` are the other nodes of the writer's zone.
fn turn_ring(others: &mut [NodeId], writer: NodeId, zone_mates: &[NodeId], topic_hash: u64) {
    let count = others.len();
    if count == 0 {
        return;
    }
    let place_among = |nodes: &[NodeId]| nodes.partition_point(|node| *node < writer);
    let drawn = |choices: usize| (topic_hash % choices as u64) as usize;
    let first = if zone_mates.is_empty() {
        place_among(others) + drawn(NEIGHBOURS.min(count))
    } else {
        // The writers of a zone divide the ring into equal arcs, and each uses a few in a row.
        let writers = zone_mates.len() + 1;
        let arcs = (NEIGHBOURS * writers / count).clamp(1, writers);
        (place_among(zone_mates) * count + drawn(arcs * count)) / writers
    };
    others.rotate_left(first % count);
}

impl Replicator {
    /// Sorts `nodes` as replicas for a new chapter, the best first. `followed` keep its order.
    pub(super) fn by_placement(
        &self,
        topic: &TopicName,
        nodes: Vec<NodeId>,
        followed: &[NodeId],
    ) -> Vec<NodeId> {
        debug_assert!(nodes.is_sorted());
        let (mut zone_mates, mut ring): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| self.liveness.is_same_zone(*node));
        turn_ring(&mut ring, self.me, &zone_mates, hash_of(topic));
        turn_ring(&mut zone_mates, self.me, &[], hash_of(topic));
        ring.append(&mut zone_mates);
        ring.sort_by_key(|&node| {
            (
                self.is_silent(node, topic),
                self.is_probed(node),
                !followed.contains(&node),
                self.liveness.is_same_zone(node),
                self.has_low_disk(node),
            )
        });
        ring
    }

    /// Ends some of the open chapters that a change of the nodes has left in the wrong place.
    pub(super) fn review_placement(&mut self, now: Moment) {
        let nodes = self.available_nodes(now);
        if nodes != self.placement.nodes {
            let unreviewed = Vec::from_iter(self.open.iter().cloned());
            let reviews_per_round = unreviewed.len().div_ceil(MOVE_ROUNDS);
            self.placement = Placement { nodes, changed_at: now, unreviewed, reviews_per_round };
        }
        if now.since(self.placement.changed_at) < SETTLING_TIME {
            return;
        }
        for _ in 0..self.placement.reviews_per_round {
            let Some(chapter) = self.placement.unreviewed.pop() else { break };
            if self.open.contains(&chapter) {
                self.end_if_due(now, &chapter, Occasion::NodesChanged);
            }
        }
    }

    /// Whether a chapter would get other replicas if it began now.
    pub(super) fn is_misplaced(&self, now: Moment, chapter: &Chapter) -> bool {
        let in_sync = self.replicas[chapter].in_sync();
        let followed = self.replicas_to_follow(now, chapter, in_sync.len() + 1);
        let best = self.by_placement(&chapter.topic, self.available_nodes(now), &followed);
        best.iter().take(in_sync.len()).any(|node| !in_sync.contains(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::replicator::disk_tests::nodes::Nodes;

    #[test]
    fn all_nodes_get_about_as_many_replicas_with_and_without_zones() {
        for (count, zones) in [(3, 3), (10, 10), (30, 30), (6, 2), (9, 3), (30, 3)] {
            let zone_of = |node: &NodeId| node.0 * zones / count;
            let mut replicas = vec![0; count as usize];
            for writer in (0..count).map(NodeId) {
                for topic in 0..100 {
                    let others = (0..count).map(NodeId).filter(|node| *node != writer);
                    let (mates, mut ring): (Vec<_>, Vec<_>) =
                        others.partition(|node| zone_of(node) == zone_of(&writer));
                    let topic = TopicName::new(format!("jobs{topic}")).unwrap();
                    turn_ring(&mut ring, writer, &mates, hash_of(&topic));
                    replicas[ring[0].0 as usize] += 1;
                }
            }
            assert!(replicas.iter().all(|it| (80..=120).contains(it)), "{replicas:?}");
        }
    }

    #[test]
    fn some_open_chapters_end_within_a_minute_after_a_node_has_joined() {
        let mut nodes = Nodes::new(2, Config::default());
        for topic in 0..40 {
            let chapter = nodes.begin(&format!("jobs{topic}"));
            nodes.append(&chapter);
        }
        nodes.run(Duration::from_secs(60));
        nodes.add_at(2);
        nodes.run(SETTLING_TIME / 2);
        assert_eq!(nodes.core(0).open_chapters().count(), 40);
        nodes.run(Duration::from_secs(40));
        assert!((10..30).contains(&nodes.core(0).open_chapters().count()));
    }
}
