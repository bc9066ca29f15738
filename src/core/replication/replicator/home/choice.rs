//! Chooses the node that becomes a home. It must be able to store messages, and other nodes must be
//! able to connect to it.
//!
//! Streams open from either side, so a node behind a firewall has them all the same. It cannot tell
//! that by itself. Each node therefore reports to each other one whether it can connect to it.

use std::cmp::Reverse;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};

use super::MOVE_REST_BYTES_MAX;
use crate::Replicator;
use crate::capacity::Space;
use crate::frame::{Fitness, Payload};
use crate::replicator::capacities::{As, need_at};
use crate::replicator::failover::rank_for_topic;

/// A node is out of reach if so many others cannot connect to it. With fewer, publishes go through
/// a third node.
const COMPLAINTS_MIN: usize = 2;

impl Replicator {
    /// Notes whether this node's disk refuses publishes.
    pub fn set_disk_full(&mut self, now: Moment, is_full: bool) {
        self.homes.set_disk_full(is_full);
        self.announce_fitness();
        self.review_homes(now);
    }

    /// Notes whether this node can open a connection to another one.
    pub fn note_connection(&mut self, node: NodeId, has_opened: bool) {
        if let Some(stream) = self.streams.get_mut(&node) {
            stream.takes_connections = has_opened;
            self.announce_fitness();
        }
    }

    /// Whether other nodes cannot connect to this one.
    pub fn takes_no_connections(&self) -> bool {
        let complaints =
            self.streams.values().filter(|it| !it.fitness.connects_to_receiver).count();
        complaints > 0 && complaints >= COMPLAINTS_MIN.min(self.streams.len())
    }

    /// Whether this node could serve as a home.
    pub(super) fn can_serve(&self) -> bool {
        mutant!(ChoosesAnyHome, return true);
        !self.homes.is_disk_full() && !self.takes_no_connections()
    }

    /// Sends this node's fitness to the nodes for which it has changed.
    pub(in crate::replicator) fn announce_fitness(&mut self) {
        if !self.homes.has_policy() {
            return;
        }
        let can_serve = self.can_serve();
        self.homes.note_fitness(can_serve);
        let homes = u32::try_from(self.homes.led_topics().count()).unwrap_or(u32::MAX);

        for node in self.nodes_in_reach() {
            let stream = self.streams.get_mut(&node).expect("it is in reach");
            let fitness =
                Fitness { can_serve, homes, connects_to_receiver: stream.takes_connections };
            if stream.sent_fitness != fitness {
                stream.sent_fitness = fitness;
                self.send_about_node(node, Payload::Fitness(fitness));
            }
        }
    }

    pub(in crate::replicator) fn receive_fitness(&mut self, from: NodeId, fitness: Fitness) {
        let stream = self.stream_of_frame(from);
        let before = std::mem::replace(&mut stream.fitness, fitness);
        if before.connects_to_receiver != fitness.connects_to_receiver {
            self.announce_fitness();
        }
        self.homes.mark_unsettled();
    }

    /// The other nodes that could serve as a home.
    pub(super) fn possible_homes(&self, now: Moment) -> Vec<NodeId> {
        let mut nodes = self.available_nodes(now);
        nodes.retain(|node| {
            let stream = &self.streams[node];
            let can_serve = stream.fitness.can_serve && stream.takes_connections;
            self.is_connected(*node)
                && !stream.is_partly_silent()
                && !self.liveness.crashes().is_in_loop(now, *node)
                && (can_serve || mutant!(ChoosesAnyHome))
        });
        nodes
    }

    /// The node for which this one makes a claim when there is no home. That is this node if it
    /// can serve and stays, because it has the topic's clients.
    pub(super) fn new_home(&mut self, now: Moment, topic: &TopicName) -> NodeId {
        // Nobody waits for a node that is drained, so two such homes would replace each other.
        let is_suited = self.can_serve() && !self.is_leaving();
        let others = if is_suited { Vec::new() } else { self.possible_homes(now) };
        self.next_home(topic, &others).unwrap_or(self.me)
    }

    /// Whether the disk of a node is low, and whether it lacks the space for a topic's retention.
    pub(super) fn shortage(&self, topic: &TopicName, node: NodeId) -> (bool, bool) {
        let capacity = self.capacity_of(node);
        let retained = self.chapters_of(topic).filter(|(_, it)| it.state().is_retained());
        let needs = retained.map(|(_, replica)| need_at(replica, node, As::Primary));
        (capacity.is_low(), !capacity.covers(needs.fold(Space::new(1, 1), Space::plus)))
    }

    /// The one of `nodes` to which a home moves: one that lacks little of the topic and is not
    /// short of space, and among those the one with the fewest homes. It counts as having one more
    /// from now on.
    pub(super) fn next_home(&mut self, topic: &TopicName, nodes: &[NodeId]) -> Option<NodeId> {
        let best = nodes.iter().copied().min_by_key(|node| {
            let lacking = self.bytes_lacking(topic, *node, true);
            let long_copy = if lacking > MOVE_REST_BYTES_MAX { lacking } else { 0 };
            let homes = self.streams[node].fitness.homes;
            (long_copy, self.shortage(topic, *node), homes, Reverse(rank_for_topic(topic, *node)))
        })?;
        let fitness = &mut self.streams.get_mut(&best)?.fitness;
        fitness.homes = fitness.homes.saturating_add(1);
        Some(best)
    }
}
