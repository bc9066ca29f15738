//! Under `-safety`, no message needs more replicas than the cluster has nodes. So one config serves
//! a single node and a cluster.
//!
//! The size is the number of expected nodes. It grows when a node joins, and shrinks when one is
//! drained and stopped, replaced or forgotten. But a node that has only been away for its
//! `forget_after` may be beyond a partition. So that never takes the size below `-min-replicas`,
//! and no node acknowledges alone because it has stopped waiting.
//!
//! Chapters keep their whole factor. When the cluster grows, ordinary repairs add their replicas.

use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use super::Replicator;
use crate::cluster_settings::REPLICAS_MAX;

impl Replicator {
    /// Notes that gossip has joined other members, or knows that there are none. Call this after
    /// the members of that moment were passed in.
    pub const fn note_cluster_found(&mut self) {
        self.liveness.note_cluster_found();
    }

    /// The most replicas that a message can be expected to have.
    pub fn replicas_possible(&self) -> usize {
        if self.config.has_safety { self.cluster_size() } else { REPLICAS_MAX.into() }
    }

    /// The number of nodes that the cluster is meant to have, with this one, as far as that matters
    /// for replicas. A node that knows no other one yet takes the cluster for large.
    pub fn cluster_size(&self) -> usize {
        let most = usize::from(REPLICAS_MAX);
        let mut others = self.nodes.iter().filter(|(node, _)| *node != self.me).peekable();
        if others.peek().is_none() && !self.liveness.has_found_cluster() {
            return most;
        }
        let counts = |node| self.liveness.is_member(node) || self.expects(node);
        let known = others.filter(|(node, _)| counts(*node)).take(most).count();
        let expected = (1 + known + self.partners.others().count()).min(most);
        let least = usize::from(self.config.min_replicas).max(2);
        if expected >= least {
            return expected;
        }
        (expected + self.count_forgotten(least)).min(least)
    }

    /// The number of nodes, up to `most`, that only their `forget_after` has taken out.
    fn count_forgotten(&self, most: usize) -> usize {
        mutant!(AcknowledgesAloneAfterForgetting, return 0);
        let nodes = self.nodes.iter().map(|(node, _)| node);
        nodes.filter(|node| self.may_return(*node) && !self.expects(*node)).take(most).count()
    }

    /// Whether the nodes that stay are too few for `-safety`. This node then stays expected until
    /// it stops after an operator's drain. A stop with `-drain-on-stop` may be a mere restart.
    pub fn is_needed_for_safety(&self, now: Moment) -> bool {
        self.config.has_safety && self.staying_nodes(now).count() < self.config.min_replicas.into()
    }

    /// A number of replicas, or as many as are possible if that is less.
    pub(super) fn fitted(&self, replicas: usize) -> usize {
        if replicas <= 1 { replicas } else { replicas.min(self.replicas_possible()) }
    }
}
