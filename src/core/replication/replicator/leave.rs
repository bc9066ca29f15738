//! Finds what a leaving node must still hand over, before other nodes can do without its disk.
//!
//! That is its unfinished messages, and what it knows to be finished: an absent node with a replica
//! would deliver those messages again, unless some node tells it.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::expected::AbsentNode;
use super::failover::{rank, writer_seed};
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState};
use crate::events::Leaving;
use crate::frame::{Payload, StatusKind, Updates};

/// The nodes that remain after a drain cannot hold all replicas.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TooFewNodes {
    /// The greatest replication factor of this node's unfinished messages, or of new ones.
    pub factor: usize,
    /// Number of the other nodes that remain.
    pub remaining: usize,
}

impl Replicator {
    /// Number of unfinished messages in this node's replicas that the nodes which stay do not have
    /// often enough for the end of a drain.
    pub fn messages_awaiting_replicas(&self, now: Moment) -> u64 {
        let staying = self.staying_nodes(now).count();
        self.replicas.iter().map(|(chapter, it)| self.awaiting_replicas(chapter, it, staying)).sum()
    }

    /// Number of unfinished messages in this node's replicas that none of those nodes has. Those
    /// with a factor of 1 count only if the node `has_drained`, since they stay otherwise.
    pub fn messages_to_hand_over(&self, has_drained: bool) -> u64 {
        let all = self.replicas.iter();
        let moving = all.filter(|(chapter, it)| has_drained || self.factor_of(chapter, it) > 1);
        moving.map(|(chapter, it)| self.awaiting_replicas(chapter, it, 1)).sum()
    }

    /// Whether any other node may stay, so that waiting for it makes sense.
    pub fn may_hand_over(&self, now: Moment) -> bool {
        !self.liveness.has_list() || self.staying_nodes(now).next().is_some()
    }

    /// Unfinished messages for which this node is needed although no topic here delivers them, by
    /// topic. Their primary is gone, so that they are about to fail over to this node. Or this node
    /// drains, and the nodes that stay do not have enough replicas yet.
    pub fn undelivered_messages(&self, now: Moment) -> BTreeMap<TopicName, u64> {
        let staying = self.staying_nodes(now).count();
        let mut all = BTreeMap::new();
        for (chapter, replica) in self.replicas.iter() {
            let messages = match replica.role() {
                Role::Primary => {
                    replica.state().count_needed(replica.end().seq, replica.end_with_salvage())
                }
                Role::Secondary | Role::Candidate if self.leaving == Leaving::Drains => {
                    self.awaiting_replicas(chapter, replica, staying)
                }
                Role::Secondary | Role::Candidate => {
                    replica
                        .count_lacking(chapter.writer, 1, |node| self.streams.contains_key(&node))
                }
            };
            if messages > 0 {
                *all.entry(chapter.topic.clone()).or_default() += messages;
            }
        }
        all
    }

    /// Whether the removal of this node would leave its unfinished messages below their factor, or
    /// new ones below the factor that is `configured`.
    pub fn too_few_nodes(&self, configured: u8, now: Moment) -> Option<TooFewNodes> {
        let of_new = (configured > 1).then_some(usize::from(configured));
        let factor = self.greatest_factor().max(of_new)?;
        let remaining = self.staying_nodes(now).count();
        (remaining < factor).then_some(TooFewNodes { factor, remaining })
    }

    /// The absent nodes that a drain must wait for, because those that run are too few.
    pub fn nodes_awaited_by_drain(&self, now: Moment) -> Vec<AbsentNode> {
        let staying = Vec::from_iter(self.staying_nodes(now));
        let in_reach = staying.iter().filter(|node| self.streams.contains_key(node)).count();
        let is_short = in_reach < self.greatest_factor().unwrap_or(0);
        let mut absent = self.absent_nodes(now);
        absent.retain(|it| is_short && staying.contains(&it.node));
        absent
    }

    /// Whether a node that stays has refused records, because its disk is full.
    pub fn has_full_node(&self, now: Moment) -> bool {
        self.staying_nodes(now)
            .any(|node| self.streams.get(&node).is_some_and(|it| it.is_full(now)))
    }

    fn greatest_factor(&self) -> Option<usize> {
        let unfinished = self.replicas.iter().filter(|(_, it)| it.is_needed());
        unfinished.map(|(chapter, it)| self.full_factor_of(chapter, it)).max()
    }

    /// Number of other nodes that must have a chapter before a draining primary hands it over. It
    /// does not wait for absent nodes with that, because it keeps its replica.
    pub(super) fn replicas_for_handover(&self, chapter: &Chapter, replica: &Replica) -> usize {
        let running = self.liveness.members().filter(|it| it.accepts_replicas).count();
        self.factor_of(chapter, replica).min(running).max(1)
    }

    /// The unfinished messages of a replica that are on fewer staying nodes than the factor, or
    /// than `nodes_max`. Without any such node, only consumers can end a drain.
    pub(super) fn awaiting_replicas(
        &self,
        chapter: &Chapter,
        replica: &Replica,
        nodes_max: usize,
    ) -> u64 {
        mutant!(DrainIgnoresReplicas && !replica.is_primary(), return 0);
        let wanted = self.factor_of(chapter, replica).min(nodes_max).max(1);
        replica.count_lacking(chapter.writer, wanted, |node| self.stays_in_reach(node))
    }

    pub(super) fn stays_in_reach(&self, node: NodeId) -> bool {
        self.liveness.member(node).is_some_and(|member| member.accepts_replicas)
            && self.streams.contains_key(&node)
            && !self.nodes.get(node).is_some_and(|entry| entry.drains())
    }

    /// Whether only this node can tell an absent one that a chapter is finished.
    pub fn has_finished_to_hand_over(&self, now: Moment) -> bool {
        self.replicas
            .iter()
            .any(|(chapter, it)| self.successor_for_finished(now, chapter, it).is_some())
    }

    /// The node that should remember a finished chapter in place of this one. `None`: no node needs
    /// to, one does so already, or none can.
    fn successor_for_finished(
        &self,
        now: Moment,
        chapter: &Chapter,
        replica: &Replica,
    ) -> Option<NodeId> {
        if !replica.is_finished() || replica.is_stale() || self.has_other_primary(replica) {
            return None;
        }
        let replica_nodes = &replica.state().replica_nodes;
        let may_return = |node: &NodeId| {
            *node != self.me && !self.streams.contains_key(node) && !self.is_forgotten(now, *node)
        };
        let is_kept = replica.saved_as_finished_at().any(|node| self.stays_in_reach(node));
        if is_kept || !replica_nodes.iter().any(may_return) {
            return None;
        }
        let mut nodes = self.available_nodes(now);
        nodes.retain(|node| self.is_connected(*node));
        nodes
            .into_iter()
            .min_by_key(|node| (!replica_nodes.contains(node), rank(writer_seed(chapter), *node)))
    }

    /// Sends the state of a finished chapter to a node that stays, if this one drains.
    pub(super) fn hand_over_finished(&mut self, now: Moment, chapter: &Chapter) {
        if self.leaving != Leaving::Drains {
            return;
        }
        let replica = &self.replicas[chapter];
        let Some(successor) = self.successor_for_finished(now, chapter, replica) else { return };
        sometimes!("finished_handed_over");
        let end = replica.last();
        let updates = ChapterState { replica_nodes: [successor].into(), ..ChapterState::default() };
        self.apply_updates(now, chapter, &updates, None);
        self.send_updates(successor, chapter, true);
        self.send(successor, chapter, Payload::Finished { end });
        self.send_status(now, successor, chapter, StatusKind::Ask);
    }

    /// Begins a replica without records, of a chapter that is finished up to `end`.
    pub(super) fn receive_finished(
        &mut self,
        now: Moment,
        from: NodeId,
        chapter: &Chapter,
        updates: Option<Updates>,
        end: u64,
    ) {
        let Some(Updates { mut state, is_whole: true }) = updates else { return };
        if self.diverged.contains_key(chapter) {
            return;
        }
        if !self.replicas.contains_key(chapter) {
            state.replica_nodes.extend([from, self.me]);
            self.replicas.insert(chapter.clone(), Replica::empty(now, state.clone()));
            self.save(chapter, true);
        }
        self.join(now, from, chapter, Some(state));
        // A new term may have led to its removal.
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        replica.note_remote_end(end);
        self.sync_if_finished(now, chapter);
    }
}
