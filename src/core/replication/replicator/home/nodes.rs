//! Which nodes take part in homes, and since when they are out of reach.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::Phase;

use crate::Replicator;
use crate::events::{Leaving, Member};
use crate::frame::{FrameError, HomeStep, Payload, REPLICA_NODES_MAX};
use crate::held_topics::HeldTopics;

/// A node to which there is no stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    since: Moment,
    /// Whether gossip has reported that it is gone. A node that gossip has never listed may run.
    is_down: bool,
    /// Whether it had said that it stops, and has nothing left that a home lacks.
    has_left: bool,
}

impl Absence {
    pub(super) const fn new(since: Moment) -> Self {
        Self { since, is_down: false, has_left: false }
    }

    pub(super) fn duration(&self, now: Moment) -> Duration {
        now.since(self.since)
    }

    pub(super) const fn is_down(&self) -> bool {
        self.is_down
    }

    pub(super) const fn has_left(&self) -> bool {
        self.has_left
    }

    pub(super) const fn restart(&mut self, now: Moment) {
        self.since = now;
    }
}

impl Replicator {
    /// The nodes to which this one is connected.
    pub(in crate::replicator) fn nodes_in_reach(&self) -> Vec<NodeId> {
        self.streams.keys().copied().filter(|node| self.is_connected(*node)).collect()
    }

    /// The nodes that this one takes for alive, as other nodes are told.
    pub(super) fn living_nodes(&self) -> Vec<NodeId> {
        let members = self.members.iter().flat_map(BTreeMap::keys).copied();
        let mut all = BTreeSet::from_iter(members.chain(self.nodes_in_reach()));
        all.retain(|node| !self.has_left(*node));
        all.into_iter().take(REPLICA_NODES_MAX).collect()
    }

    /// Whether a node has said that it stops, and has nothing left that a home lacks. Gossip may
    /// still list it.
    pub(super) fn has_left(&self, node: NodeId) -> bool {
        match self.streams.get(&node) {
            Some(stream) => stream.has_left,
            None => self.homes.absences().get(&node).is_some_and(Absence::has_left),
        }
    }

    /// The nodes that may know a claim, or have messages. Soon after a start, the members of the
    /// last process are among them.
    pub(super) fn nodes_to_await(&mut self, now: Moment, topic: &TopicName) -> BTreeSet<NodeId> {
        let has_followed = self.homes.get(topic).is_some_and(|home| home.has_followed);
        let restored = self
            .homes
            .restored_members()
            .iter()
            .copied()
            .filter(|node| !has_followed && self.expects(*node));
        let mut all = BTreeSet::from_iter(self.living_nodes().into_iter().chain(restored));
        all.remove(&self.me);
        for &node in &all {
            if !self.is_connected(node) {
                self.homes.absence(node, now);
            }
        }
        all
    }

    /// Compares the list of members with the last one, which is still in place.
    pub(in crate::replicator) fn note_members(
        &mut self,
        now: Moment,
        members: &BTreeMap<NodeId, Member>,
    ) {
        // Homes that begin with this process wait for its restored members within this time.
        if self.members_since.is_some_and(|since| now.since(since) >= self.home_timeout() * 2) {
            self.homes.forget_restored_members();
        }
        if self.members.as_ref() == Some(members) {
            return;
        }
        let before = self.members.clone().unwrap_or_default();
        for &node in before.keys().filter(|node| !members.contains_key(node)) {
            if !self.streams.contains_key(&node) {
                self.homes.absence(node, now).is_down = true;
            }
        }
        for (&node, member) in members {
            self.homes.forget_restored_member(node);
            if before.get(&node).is_none_or(|known| known.epoch != member.epoch) {
                self.homes.end_absence(node); // its stream is about to open
            }
        }
        self.homes.note_change_of_members();
    }

    /// The topics whose homes at `node` must wait for this node: those of which it has something,
    /// or knows another claim.
    pub(in crate::replicator) fn held_topics(&self, node: NodeId) -> HeldTopics {
        let held = self.homes.iter().filter(|(topic, home)| {
            self.has_anything_of(topic, home) || home.claim.is_some_and(|it| it.primary != node)
        });
        HeldTopics::of(held.map(|(topic, _)| topic))
    }

    /// The first frame of a node has arrived on a new stream. It may have been another's home, or
    /// have messages, so the homes of the `held` topics wait for its answer.
    pub(in crate::replicator) fn node_reached(
        &mut self,
        now: Moment,
        node: NodeId,
        held: &HeldTopics,
    ) {
        self.homes.end_absence(node);
        if self.is_leaving() {
            self.tell_of_leaving(node);
        }
        self.tell_of_left_nodes(node);
        self.announce_fitness();
        for topic in self.homes.topics() {
            self.homes.mark(&topic);
            match self.homes.get_mut(&topic).map(|home| &mut home.phase) {
                Some(Phase::Leading(_)) if held.may_have(&topic) => {
                    self.await_returning(now, &topic, node)
                }
                Some(Phase::Leading(_)) => self.ask_without_waiting(now, &topic, node),
                Some(Phase::Following(_)) => self.tell(now, &topic, node, HomeStep::Tells),
                Some(Phase::Asking(Some(wait))) => {
                    wait.insert(now, node, 0);
                    self.tell(now, &topic, node, HomeStep::Asks);
                }
                Some(Phase::Asking(None)) | None => {}
            }
        }
    }

    /// Tells a node which others have left. It may have been down at that time.
    fn tell_of_left_nodes(&mut self, to: NodeId) {
        let known = self.homes.absences().keys().chain(self.streams.keys()).copied();
        let left = Vec::from_iter(known.filter(|it| self.has_left(*it)).take(REPLICA_NODES_MAX));
        if !left.is_empty() && !self.homes.is_empty() {
            self.send_about_node(to, Payload::LeftNodes(left));
        }
    }

    /// Stops waiting for the members of the last process that have left since. What this process
    /// has seen of a node itself may be newer, so that counts instead.
    pub(in crate::replicator) fn receive_left_nodes(
        &mut self,
        now: Moment,
        nodes: &[NodeId],
    ) -> Result<(), FrameError> {
        if nodes.len() > REPLICA_NODES_MAX {
            return Err(FrameError::TooLong);
        }
        for &node in nodes {
            let is_seen = self.streams.contains_key(&node) || self.gone.contains_key(&node);
            if !is_seen && self.homes.forget_restored_member(node) {
                self.homes.absence(node, now).has_left = true;
                self.homes.note_change_of_members();
            }
        }
        Ok(())
    }

    /// The stream to a node has ended. `has_left`: see [`Payload::HasLeft`].
    pub(in crate::replicator) fn node_lost(&mut self, now: Moment, node: NodeId, has_left: bool) {
        let was_member = self.gone.contains_key(&node);
        let is_down = was_member && self.members.as_ref().is_some_and(|it| !it.contains_key(&node));
        *self.homes.absence(node, now) = Absence { since: now, is_down, has_left };
        for topic in self.homes.topics() {
            self.homes.mark(&topic);
            let Some(home) = self.homes.get_mut(&topic) else { continue };
            let is_home = home.claim.is_some_and(|claim| claim.primary == node);
            match &mut home.phase {
                Phase::Following(follower) if is_home => follower.lose_stream(),
                Phase::Leading(leader) => leader.lose_node(node),
                Phase::Following(_) | Phase::Asking(_) => {}
            }
        }
    }

    /// A node that is not expected any more is not missing either.
    pub(in crate::replicator) fn end_warnings_about(&mut self, node: NodeId) {
        for topic in self.homes.topics() {
            if let Some(home) = self.homes.get_mut(&topic) {
                home.missing.remove(&node);
            }
        }
        self.homes.mark_all();
    }

    /// Whether this node drains or is about to stop.
    pub(super) fn is_leaving(&self) -> bool {
        self.leaving != Leaving::No || self.homes.is_stopping()
    }

    /// Tells all nodes whether this one leaves, so that no home moves to it.
    pub(in crate::replicator) fn announce_leaving(&mut self) {
        for node in self.nodes_in_reach() {
            self.tell_of_leaving(node);
        }
        self.homes.mark_all();
    }

    fn tell_of_leaving(&mut self, to: NodeId) {
        self.send_about_node(to, Payload::Leaving(self.is_leaving()));
        if self.leaving == Leaving::Stops && self.has_nothing_for_homes() {
            self.send_about_node(to, Payload::HasLeft);
        }
    }
}
