//! Counts the messages that a leaving node must still hand over, before other nodes can do without
//! its disk.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::Chapter;

impl Replicator {
    /// Number of unfinished messages in this node's replicas that no node which stays is known to
    /// have. A node stays unless it drains.
    pub fn messages_to_hand_over(&self) -> u64 {
        self.replicas.iter().map(|(chapter, replica)| self.to_hand_over(chapter, replica)).sum()
    }

    /// Whether any other node may stay, so that waiting for it makes sense.
    pub fn may_hand_over(&self) -> bool {
        let Some(members) = &self.members else { return true };
        // A stream may open before gossip lists its node.
        members.values().any(|member| member.accepts_replicas)
            || self.streams.keys().any(|node| !members.contains_key(node))
    }

    /// Unfinished messages that no topic here delivers yet, and that no node within reach has, by
    /// topic. Their primary is gone, so they are about to fail over to this node.
    pub fn messages_without_primary(&self) -> BTreeMap<TopicName, u64> {
        let mut all = BTreeMap::new();
        for (chapter, replica) in self.replicas.iter() {
            let messages = match replica.role {
                Role::Primary => {
                    replica.state.count_needed(replica.end.seq, replica.end_with_salvage())
                }
                Role::Secondary | Role::Candidate => {
                    lacking(chapter, replica, |node| self.streams.contains_key(&node))
                }
            };
            if messages > 0 {
                *all.entry(chapter.topic.clone()).or_default() += messages;
            }
        }
        all
    }

    pub(super) fn to_hand_over(&self, chapter: &Chapter, replica: &Replica) -> u64 {
        lacking(chapter, replica, |node| {
            let member = self.members.as_ref().and_then(|members| members.get(&node));
            member.is_some_and(|member| member.accepts_replicas) && self.streams.contains_key(&node)
        })
    }
}

/// Number of unfinished messages of a replica that are on none of the nodes that `counts` selects.
fn lacking(chapter: &Chapter, replica: &Replica, counts: impl Fn(NodeId) -> bool) -> u64 {
    if replica.is_stale {
        return 0; // the cluster has gone on without it
    }
    let mut best = 0;
    for (&node, peer) in
        replica.peers.iter().filter(|(node, peer)| counts(**node) && !peer.is_leaving)
    {
        // The process that writes a chapter has all of it, and does not report each new end.
        let is_writing = node == chapter.writer
            && replica.state.term.number == 0
            && replica.vacant_term.is_none();
        best = best.max(if is_writing { u64::MAX } else { peer.has.unwrap_or_default().seq });
    }
    replica.state.count_needed(best, replica.end_with_salvage())
}
