//! Decides which absent nodes are expected back, so that their replicas are not replaced yet.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
use crate::events::Member;

impl Replicator {
    /// How much longer an absent node may take to return, of `-repair-after`. `None`: it is not
    /// absent, its time is over, it has left after a drain, or an operator has forgotten it.
    pub(super) fn time_to_return(&self, now: Moment, node: NodeId) -> Option<Duration> {
        if self.draining_nodes.contains(&node) || self.forgotten_nodes.contains(&node) {
            return None;
        }
        let absent_for = now.since(*self.gone.get(&node)?);
        self.config.repair_after.checked_sub(absent_for).filter(|left| !left.is_zero())
    }

    /// Notes which of `members` drain. For a node that is gone, its last state stays.
    pub(super) fn note_drains(&mut self, members: &BTreeMap<NodeId, Member>) {
        let gone = &self.gone;
        self.draining_nodes.retain(|node| !members.contains_key(node) && gone.contains_key(node));
        let draining = members.values().filter(|member| !member.accepts_replicas);
        self.draining_nodes.extend(draining.map(|member| member.node));
    }
}
