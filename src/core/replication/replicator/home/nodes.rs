//! Which nodes take part in homes, and since when they are out of reach.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::topic::{Home, Phase};
use crate::Replicator;
use crate::events::Leaving;
use crate::frame::{FrameError, HomeStep, Payload, REPLICA_NODES_MAX};
use crate::held_topics::HeldTopics;

impl Replicator {
    /// The nodes to which this one is connected.
    pub(in crate::replicator) fn nodes_in_reach(&self) -> Vec<NodeId> {
        self.streams.keys().copied().filter(|node| self.is_connected(*node)).collect()
    }

    /// The nodes that this one takes for alive, as other nodes are told.
    pub(super) fn living_nodes(&self) -> Vec<NodeId> {
        let mut all = BTreeSet::from_iter(self.liveness.member_ids().chain(self.nodes_in_reach()));
        all.retain(|node| !self.has_left(*node));
        all.into_iter().take(REPLICA_NODES_MAX).collect()
    }

    /// Whether a node has said that it stops, and has nothing left that a home lacks. Gossip may
    /// still list it.
    pub(super) fn has_left(&self, node: NodeId) -> bool {
        match self.streams.get(&node) {
            Some(stream) => stream.has_left,
            None => self.homes.absences().get(&node).is_some_and(|absence| absence.has_left),
        }
    }

    /// The nodes that may know a claim, or have messages. Soon after a start, the members of the
    /// last process are among them.
    pub(super) fn nodes_to_await(&mut self, now: Moment, topic: &TopicName) -> BTreeSet<NodeId> {
        let mut all = BTreeSet::from_iter(self.living_nodes());
        if !self.homes.get(topic).is_some_and(Home::has_followed) {
            all.extend(self.homes.restored_members().iter().filter(|node| self.expects(**node)));
        }
        all.remove(&self.me);

        for &node in &all {
            if !self.is_connected(node) {
                self.homes.note_absent(node, now);
            }
        }
        all
    }

    /// Stops waiting for the nodes that have left, are down while the topic has replicas, or have
    /// used up their time. Returns them.
    pub(super) fn end_hopeless_waits(&mut self, now: Moment, topic: &TopicName) -> Vec<NodeId> {
        let Some(wait) = self.homes.wait_mut(topic) else { return Vec::new() };
        let awaited: Vec<(NodeId, Duration)> = wait.times_without_progress(now).collect();
        let timeout = self.config.home_timeout();

        let mut hopeless = Vec::new();
        for (node, without_progress) in awaited {
            let is_hopeless = if self.is_connected(node) {
                without_progress >= timeout
            } else {
                let absence = self.homes.note_absent(node, now);
                absence.has_left
                    || now.since(absence.since) >= timeout
                    || absence.is_down && self.is_replicated(topic)
                    || !self.expects(node)
                    || self.is_hanging(node)
            };
            if is_hopeless && let Some(wait) = self.homes.wait_mut(topic) {
                wait.end(node);
                hopeless.push(node);
            }
        }
        hopeless
    }

    /// The topics whose homes at `node` must wait for this node: those of which it has something,
    /// or knows another claim.
    pub(in crate::replicator) fn held_topics(&self, node: NodeId) -> HeldTopics {
        let held = self.homes.iter().filter(|(topic, home)| {
            self.has_anything_of(topic, home) || home.claim().is_some_and(|it| it.primary != node)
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
            let Some(home) = self.homes.get_mut(&topic) else { continue };
            match home.phase() {
                Phase::Leading(_) if held.may_have(&topic) => {
                    self.await_returning(now, &topic, node)
                }
                Phase::Leading(_) => self.ask_without_waiting(now, &topic, node),
                Phase::Following(_) => self.tell(now, &topic, node, HomeStep::Tells),
                Phase::Asking(_) => {
                    let Some(wait) = home.wait_mut() else { continue };
                    wait.insert(now, node, 0);
                    self.tell(now, &topic, node, HomeStep::Asks);
                }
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
            if !self.streams.contains_key(&node) && !self.liveness.is_gone(node) {
                self.homes.note_left(now, node);
            }
        }
        Ok(())
    }

    /// Whether this node drains or is about to stop.
    pub(super) fn is_leaving(&self) -> bool {
        self.leaving != Leaving::No || self.homes.moves().is_stopping()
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
