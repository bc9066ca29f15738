//! Counts the messages that a leaving node must still hand over, before other nodes can do without
//! its disk.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::Chapter;
use crate::events::Leaving;

/// The nodes that remain after a drain cannot hold all replicas.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TooFewNodes {
    /// The greatest replication factor of this node's unfinished messages.
    pub factor: usize,
    /// Number of the other nodes that remain.
    pub remaining: usize,
}

impl Replicator {
    /// Number of unfinished messages in this node's replicas that too few of the nodes which stay
    /// are known to have: none at a stop, or fewer than the factor in a drain. A node stays unless
    /// it drains.
    pub fn messages_to_hand_over(&self) -> u64 {
        self.replicas.iter().map(|(chapter, it)| self.to_hand_over(chapter, it)).sum()
    }

    /// Whether any other node may stay, so that waiting for it makes sense.
    pub fn may_hand_over(&self) -> bool {
        let Some(members) = &self.members else { return true };
        // A stream may open before gossip lists its node.
        members.values().any(|member| member.accepts_replicas)
            || self.streams.keys().any(|node| !members.contains_key(node))
    }

    /// Unfinished messages for which this node is needed although no topic here delivers them, by
    /// topic. Their primary is gone, so that they are about to fail over to this node. Or this node
    /// drains, and the nodes that stay do not have enough replicas yet.
    pub fn undelivered_messages(&self) -> BTreeMap<TopicName, u64> {
        let mut all = BTreeMap::new();
        for (chapter, replica) in self.replicas.iter() {
            let messages = match replica.role {
                Role::Primary => {
                    replica.state.count_needed(replica.end.seq, replica.end_with_salvage())
                }
                Role::Secondary | Role::Candidate if self.leaving == Leaving::Drains => {
                    self.to_hand_over(chapter, replica)
                }
                Role::Secondary | Role::Candidate => {
                    lacking(chapter, replica, 1, |node| self.streams.contains_key(&node))
                }
            };
            if messages > 0 {
                *all.entry(chapter.topic.clone()).or_default() += messages;
            }
        }
        all
    }

    /// Whether the removal of this node would leave its unfinished messages below their factor.
    pub fn too_few_nodes(&self) -> Option<TooFewNodes> {
        let unfinished = self.replicas.iter().filter(|(_, it)| !it.is_stale && !it.is_finished());
        let factor = unfinished.map(|(chapter, it)| self.factor_of(chapter, it)).max()?;
        let remaining = self.remaining_nodes();
        (remaining < factor).then_some(TooFewNodes { factor, remaining })
    }

    /// Number of other members that run and do not drain.
    fn remaining_nodes(&self) -> usize {
        self.members.iter().flatten().filter(|(_, member)| member.accepts_replicas).count()
    }

    /// Number of other nodes that must have a chapter before a drain ends: the factor, or else all
    /// nodes that remain. Without any such node, only consumers can end the drain.
    pub(super) fn replicas_after_drain(&self, chapter: &Chapter, replica: &Replica) -> usize {
        self.factor_of(chapter, replica).min(self.remaining_nodes()).max(1)
    }

    pub(super) fn to_hand_over(&self, chapter: &Chapter, replica: &Replica) -> u64 {
        let wanted = match self.leaving {
            Leaving::Drains => self.replicas_after_drain(chapter, replica),
            // A node that only stops brings its replica back.
            Leaving::No | Leaving::Stops => 1,
        };
        lacking(chapter, replica, wanted, |node| {
            let member = self.members.as_ref().and_then(|members| members.get(&node));
            member.is_some_and(|member| member.accepts_replicas) && self.streams.contains_key(&node)
        })
    }
}

/// Number of unfinished messages of a replica that are on fewer than `wanted` of the nodes that
/// `counts` selects.
fn lacking(
    chapter: &Chapter,
    replica: &Replica,
    wanted: usize,
    counts: impl Fn(NodeId) -> bool,
) -> u64 {
    debug_assert!(wanted > 0);
    if replica.is_stale {
        return 0; // the cluster has gone on without it
    }
    let mut ends = Vec::new();
    for (&node, peer) in
        replica.peers.iter().filter(|(node, peer)| counts(**node) && !peer.is_leaving)
    {
        // The process that writes a chapter has all of it, and does not report each new end.
        let is_writing = node == chapter.writer
            && replica.state.term.number == 0
            && replica.vacant_term.is_none();
        ends.push(if is_writing { u64::MAX } else { peer.has.unwrap_or_default().seq });
    }
    ends.sort_unstable_by(|a, b| b.cmp(a));
    let stored = ends.get(wanted - 1).copied().unwrap_or(0);
    replica.state.count_needed(stored, replica.end_with_salvage())
}
