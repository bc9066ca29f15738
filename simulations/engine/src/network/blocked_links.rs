//! Which links are blocked.

use crate::plan::Partition;

/// For each pair of nodes: whether the link from the first to the second is blocked.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockedLinks {
    nodes: usize,
    /// At `from * nodes + to`.
    is_blocked: Vec<bool>,
}

impl BlockedLinks {
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes, is_blocked: vec![false; nodes * nodes] }
    }

    /// The links that a partition blocks in a cluster of `nodes`.
    pub fn of(partition: &Partition, nodes: usize) -> Self {
        let mut blocked = Self::new(nodes);
        blocked.add(partition);
        blocked
    }

    /// Whether the link from one node to the other is blocked.
    pub fn contains(&self, from: usize, to: usize) -> bool {
        self.is_blocked[from * self.nodes + to]
    }

    /// Blocks the links of `partition`.
    pub(super) fn add(&mut self, partition: &Partition) {
        let nodes = self.nodes;
        let sides = partition.sides(self.nodes);
        match partition {
            Partition::Split(_) => self.block_where(|from, to| sides[from] != sides[to]),
            Partition::Oneway { from, to } => {
                for &from in from {
                    for &to in to {
                        self.block(from, to);
                    }
                }
            }
            Partition::Bridge { .. } => {
                self.block_where(|from, to| sides[from].abs_diff(sides[to]) > 1)
            }
            Partition::Ring { reach } => self.block_where(|from, to| {
                let apart = from.abs_diff(to);
                apart.min(nodes - apart) > *reach
            }),
            Partition::Chain => self.block_where(|from, to| from.abs_diff(to) > 1),
            Partition::Star { hub } => self.block_where(|from, to| from != *hub && to != *hub),
            Partition::Links(links) => {
                for &(one, other) in links {
                    self.block(one, other);
                    self.block(other, one);
                }
            }
        }
    }

    /// Restores every link among `nodes`.
    pub(super) fn heal(&mut self, nodes: &[usize]) {
        for &from in nodes {
            for &to in nodes {
                self.is_blocked[from * self.nodes + to] = false;
            }
        }
    }

    fn block(&mut self, from: usize, to: usize) {
        if from != to && from < self.nodes && to < self.nodes {
            self.is_blocked[from * self.nodes + to] = true;
        }
    }

    fn block_where(&mut self, is_blocked: impl Fn(usize, usize) -> bool) {
        for from in 0..self.nodes {
            for to in 0..self.nodes {
                if is_blocked(from, to) {
                    self.block(from, to);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocked_pairs(nodes: usize, partition: &Partition) -> Vec<(usize, usize)> {
        let blocked = BlockedLinks::of(partition, nodes);
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        pairs.filter(|&(from, to)| blocked.contains(from, to)).collect()
    }

    #[test]
    fn each_partition_blocks_what_its_name_says() {
        let split = blocked_pairs(3, &Partition::Split(vec![vec![0]]));
        assert_eq!(split, [(0, 1), (0, 2), (1, 0), (2, 0)]);
        let oneway = Partition::Oneway { from: vec![0], to: vec![0, 2] };
        assert_eq!(blocked_pairs(3, &oneway), [(0, 2)]);
        let bridge = Partition::Bridge { bridge: 1, side: vec![0] };
        assert_eq!(blocked_pairs(3, &bridge), [(0, 2), (2, 0)]);
        let ring = blocked_pairs(5, &Partition::Ring { reach: 1 });
        assert!(ring.contains(&(0, 2)) && !ring.contains(&(0, 4)) && ring.len() == 10);
        assert_eq!(blocked_pairs(3, &Partition::Chain), [(0, 2), (2, 0)]);
        assert_eq!(blocked_pairs(3, &Partition::Star { hub: 0 }), [(1, 2), (2, 1)]);
        assert_eq!(blocked_pairs(3, &Partition::Links(vec![(1, 2)])), [(1, 2), (2, 1)]);
    }

    #[test]
    fn healed_links_are_open_in_any_partition() {
        let mut blocked = BlockedLinks::of(&Partition::Split(vec![(0..35).collect()]), 70);
        assert!(blocked.contains(0, 69) && blocked.contains(69, 0));
        blocked.heal(&[0, 69]);
        assert!(!blocked.contains(0, 69) && !blocked.contains(69, 0) && blocked.contains(0, 68));
    }
}
