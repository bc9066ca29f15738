//! The links between nodes that lose all packets.

use std::collections::BTreeSet;

use grapevine_simulations::BlockedLinks;
use grapevine_simulations::plan::Partition;

/// Pairs of a sender and a receiver, by the indexes of the nodes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Cuts(BTreeSet<(usize, usize)>);

impl Cuts {
    /// Adds the links that the simulator would cut in a cluster of `node_count` nodes.
    pub(super) fn add(&mut self, partition: &Partition, node_count: usize) {
        let blocked = BlockedLinks::of(partition, node_count);
        for from in 0..node_count {
            let receivers = (0..node_count).filter(|to| blocked.contains(from, *to));
            self.0.extend(receivers.map(|to| (from, to)));
        }
    }

    pub(super) fn drops(&self, from: usize, to: usize) -> bool {
        self.0.contains(&(from, to))
    }

    /// Whether packets pass in both directions, as a TCP connection and a probe need it.
    pub(super) fn connects(&self, one: usize, other: usize) -> bool {
        !self.drops(one, other) && !self.drops(other, one)
    }
}
