//! Which other nodes run, as gossip and the ends of streams show it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::crashes::Crashes;
use crate::events::Member;

/// What this process has seen of the other nodes.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    members: BTreeMap<NodeId, Member>,
    /// When the first list of members has come.
    members_since: Option<Moment>,
    /// Since when nodes are gone: gossip has dropped them, or their stream has ended.
    gone: BTreeMap<NodeId, Moment>,
    /// When the stream to such a node ended, or carried the first request that got no answer.
    silent_since: BTreeMap<NodeId, Moment>,
    /// The members and the gone nodes that were last listed in another zone.
    elsewhere: BTreeSet<NodeId>,
    /// Whether gossip has reached the cluster, or knows that this node is its first one.
    has_found_cluster: bool,
    crashes: Crashes,
}

/// How a list of members differs from the last one.
#[derive(Debug, Default, Eq, PartialEq)]
pub(super) struct MemberChange {
    /// The nodes that the previous list had, and this one lacks.
    pub(super) departed: Vec<NodeId>,
    /// The nodes that are listed for the first time in their epoch.
    pub(super) arrived: Vec<NodeId>,
}

impl Liveness {
    /// Takes a new list of members. Returns `None` if it equals the last one.
    pub(super) fn set_members(
        &mut self,
        now: Moment,
        members: impl Iterator<Item = Member>,
    ) -> Option<MemberChange> {
        let members = BTreeMap::from_iter(members.map(|member| (member.node, member)));
        if self.has_list() && self.members == members {
            return None;
        }

        let mut change = MemberChange::default();
        for &node in self.members.keys().filter(|node| !members.contains_key(node)) {
            self.gone.entry(node).or_insert(now);
            change.departed.push(node);
        }
        for member in members.values() {
            if self.member(member.node).is_none_or(|known| known.epoch != member.epoch) {
                change.arrived.push(member.node);
            }
        }

        self.elsewhere.retain(|node| !members.contains_key(node) && self.gone.contains_key(node));
        self.elsewhere.extend(members.values().filter(|it| !it.is_same_zone).map(|it| it.node));
        self.members = members;
        self.members_since.get_or_insert(now);
        Some(change)
    }

    /// Forgets that nodes were gone, if they are back or have been away for their `horizon`.
    pub(super) fn prune(
        &mut self,
        now: Moment,
        horizon: impl Fn(NodeId) -> Duration,
        has_stream: impl Fn(NodeId) -> bool,
    ) {
        // A node may seem alive to others although no stream reaches it.
        let is_back = |node: NodeId| self.members.contains_key(&node) && has_stream(node);
        let is_recent = |node: NodeId, since: Moment| now.since(since) < horizon(node);
        self.gone.retain(|node, since| !is_back(*node) && is_recent(*node, *since));
        self.silent_since.retain(|node, since| is_recent(*node, *since));
        self.crashes.retain(|node| has_stream(*node) || self.gone.contains_key(node));
    }

    /// Forgets a running node that has been a partner.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.gone.remove(&node);
        self.silent_since.remove(&node);
    }

    pub(super) fn stream_opened(&mut self, now: Moment, node: NodeId, epoch: u64) {
        self.gone.remove(&node);
        self.silent_since.remove(&node);
        self.crashes.note_running(now, node, epoch);
    }

    /// Notes the end of a stream. `asked_since`: a request has waited for its answer since then.
    pub(super) fn stream_lost(&mut self, now: Moment, node: NodeId, asked_since: Option<Moment>) {
        self.gone.entry(node).or_insert(now);
        self.silent_since.insert(node, asked_since.unwrap_or(now));
        self.crashes.note_stream_lost(now, node);
    }

    pub(super) const fn note_cluster_found(&mut self) {
        self.has_found_cluster = true;
    }

    pub(super) const fn has_found_cluster(&self) -> bool {
        self.has_found_cluster
    }

    /// Whether any list of members has come. Until then, no node counts as down.
    pub(super) const fn has_list(&self) -> bool {
        self.members_since.is_some()
    }

    /// The time since the first list of members.
    pub(super) fn watched_for(&self, now: Moment) -> Duration {
        now.since(self.members_since.unwrap_or(now))
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub(super) fn member_ids(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied()
    }

    pub(super) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node)
    }

    pub(super) fn is_member(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }

    /// Whether a node is a member, and has missed no probe of gossip.
    pub(super) fn is_healthy(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| !member.is_suspect)
    }

    pub(super) fn is_same_zone(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.is_same_zone)
    }

    /// The nodes of other zones, whether they run or not.
    pub(super) fn in_other_zones(&self) -> impl Iterator<Item = NodeId> {
        self.elsewhere.iter().copied()
    }

    pub(super) fn is_draining(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| !member.accepts_replicas)
    }

    /// The nodes that gossip has dropped or whose stream has ended, and that are not back.
    pub(super) fn gone_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.gone.keys().copied()
    }

    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        self.gone.contains_key(&node)
    }

    pub(super) fn gone_for(&self, now: Moment, node: NodeId) -> Option<Duration> {
        self.gone.get(&node).map(|since| now.since(*since))
    }

    /// Whether a node is gone, and gossip agrees. It is not enough that the list lacks the node,
    /// because the list may be older than its start.
    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.is_gone(node) && self.has_list() && !self.is_member(node)
    }

    /// Since when a node without a stream is away. For one that this process has never seen, that
    /// is the time of the first list of members.
    pub(super) fn away_since(&self, node: NodeId) -> Option<Moment> {
        self.gone.get(&node).copied().or(self.members_since)
    }

    /// For how long a node whose stream has ended has not answered.
    pub(super) fn silent_for(&self, now: Moment, node: NodeId) -> Option<Duration> {
        self.silent_since.get(&node).map(|since| now.since(*since))
    }

    pub(super) const fn crashes(&self) -> &Crashes {
        &self.crashes
    }

    pub(super) const fn crashes_mut(&mut self) -> &mut Crashes {
        &mut self.crashes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const HORIZON: Duration = Duration::from_secs(100);

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    fn list(processes: &[(NodeId, u64)]) -> impl Iterator<Item = Member> {
        processes.iter().map(|&(node, epoch)| Member {
            node,
            epoch,
            accepts_replicas: true,
            is_suspect: false,
            is_same_zone: true,
        })
    }

    #[test]
    fn a_change_names_the_nodes_that_have_gone_and_the_new_processes() {
        let mut liveness = Liveness::default();
        assert_eq!(liveness.set_members(at(0), list(&[])), Some(MemberChange::default()));
        liveness.set_members(at(1), list(&[(A, 1), (B, 1)]));
        assert_eq!(liveness.set_members(at(2), list(&[(A, 1), (B, 1)])), None);

        let change = liveness.set_members(at(3), list(&[(B, 2)]));
        assert_eq!(change, Some(MemberChange { departed: vec![A], arrived: vec![B] }));
        assert_eq!(liveness.gone_for(at(5), A), Some(Duration::from_secs(2)));
    }

    #[test]
    fn a_node_is_down_only_if_this_process_has_lost_it_and_gossip_agrees() {
        let mut liveness = Liveness::default();
        liveness.stream_lost(at(0), A, None);
        assert!(!liveness.is_down(A), "gossip has said nothing yet");
        liveness.set_members(at(1), list(&[(A, 1)]));
        assert!(!liveness.is_down(A), "only its stream has ended");

        liveness.set_members(at(2), list(&[]));
        assert!(liveness.is_down(A));
        assert!(!liveness.is_down(B), "it may have started after the list was made");
        assert_eq!([A, B].map(|node| liveness.away_since(node)), [Some(at(0)), Some(at(1))]);
    }

    #[test]
    fn a_member_stays_gone_until_a_stream_reaches_it_or_the_horizon_has_passed() {
        let mut liveness = Liveness::default();
        liveness.set_members(at(0), list(&[(A, 1), (B, 1)]));
        liveness.set_members(at(1), list(&[]));
        liveness.set_members(at(2), list(&[(A, 1), (B, 1)]));

        liveness.prune(at(2), |_| HORIZON, |node| node == A);
        assert_eq!(Vec::from_iter(liveness.gone_nodes()), [B]);
        liveness.prune(at(1) + HORIZON, |_| HORIZON, |node| node == A);
        assert!(!liveness.is_gone(B));
    }

    #[test]
    fn silence_begins_with_the_first_request_that_got_no_answer() {
        let mut liveness = Liveness::default();
        liveness.stream_lost(at(10), A, Some(at(7)));
        assert_eq!(liveness.silent_for(at(12), A), Some(Duration::from_secs(5)));
        assert_eq!(liveness.gone_for(at(12), A), Some(Duration::from_secs(2)));

        liveness.stream_opened(at(13), A, 1);
        assert_eq!(liveness.silent_for(at(13), A), None);
        assert!(!liveness.is_gone(A));
    }
}
