//! Which nodes reach each other, directly or through other nodes.

/// The connected components of a cluster.
#[derive(Debug)]
pub(crate) struct Components {
    /// The component of each node. A node that is down or frozen has none.
    of_node: Vec<Option<usize>>,
    count: usize,
}

impl Components {
    /// Groups the nodes that `work` by the links between them.
    pub(crate) fn new(
        nodes: usize,
        works: impl Fn(usize) -> bool,
        connects: impl Fn(usize, usize) -> bool,
    ) -> Self {
        let mut components = Self { of_node: vec![None; nodes], count: 0 };
        // Only unvisited nodes are tried, so a cluster without a partition takes linear time.
        let mut unvisited = Vec::from_iter((0..nodes).filter(|node| works(*node)));
        while let Some(first) = unvisited.pop() {
            let mut reached = vec![first];
            while let Some(node) = reached.pop() {
                components.of_node[node] = Some(components.count);
                reached.extend(unvisited.extract_if(.., |other| connects(node, *other)));
            }
            components.count += 1;
        }
        components
    }

    /// Whether a node runs and is not frozen.
    pub(crate) fn works(&self, node: usize) -> bool {
        self.of_node.get(node).is_some_and(Option::is_some)
    }

    /// Whether both nodes work and reach each other.
    pub(crate) fn connects(&self, one: usize, other: usize) -> bool {
        self.works(one) && self.of_node.get(one) == self.of_node.get(other)
    }

    /// Whether every node that works reaches this one.
    pub(crate) fn all_reach(&self, node: usize) -> bool {
        self.count == 1 && self.works(node)
    }
}
