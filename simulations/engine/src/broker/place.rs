//! Where a message is stored, and through which connection a consumer gets it.

use std::ops::RangeInclusive;

/// A topic at one node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct LocalTopic {
    pub(crate) node: usize,
    pub(crate) topic: u32,
}

impl LocalTopic {
    /// All topics of a node, as a range of keys.
    pub(crate) const fn all_at(node: usize) -> RangeInclusive<Self> {
        Self { node, topic: 0 }..=Self { node, topic: u32::MAX }
    }
}

/// A consumer's connection to a channel at one node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Subscription {
    pub(crate) node: usize,
    pub(crate) topic: u32,
    pub(crate) channel: u32,
    pub(crate) conn: u64,
}

impl Subscription {
    pub(crate) const fn local_topic(self) -> LocalTopic {
        LocalTopic { node: self.node, topic: self.topic }
    }
}
