//! Where a message is stored, and through which connection a consumer gets it.

use std::ops::RangeInclusive;

/// A topic at one node. A message is at home where its publisher has sent it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Home {
    pub(crate) node: usize,
    pub(crate) topic: u32,
}

impl Home {
    /// All topics of a node, as a range of keys.
    pub(crate) const fn all_at(node: usize) -> RangeInclusive<Self> {
        Self { node, topic: 0 }..=Self { node, topic: u32::MAX }
    }
}

/// A consumer's connection to a channel at one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscription {
    pub(crate) node: usize,
    pub(crate) topic: u32,
    pub(crate) channel: u32,
    pub(crate) conn: u64,
}

impl Subscription {
    pub(crate) const fn home(self) -> Home {
        Home { node: self.node, topic: self.topic }
    }
}
