//! The owners of a topic, and those that are not active.

use std::collections::BTreeMap;

use grapevine_protocol::Moment;

use crate::NodeId;

/// Owners of one topic, in order.
///
/// Every node has one of these for each topic of the cluster, and most topics have one owner. A set
/// would take seven times as much memory.
#[derive(Debug, Default)]
pub(super) enum Owners {
    #[default]
    None,
    One(NodeId),
    /// Boxed to keep the enum small, because few topics have several owners.
    #[allow(clippy::box_collection, reason = "16 bytes instead of 24, a million times")]
    Many(Box<Vec<NodeId>>),
}

impl Owners {
    pub(super) fn insert(&mut self, owner: NodeId) {
        match self {
            Self::None => *self = Self::One(owner),
            Self::One(one) if *one == owner => {}
            Self::One(one) => {
                *self = Self::Many(Box::new(vec![owner.min(*one), owner.max(*one)]));
            }
            Self::Many(many) => {
                if let Err(at) = many.binary_search(&owner) {
                    many.insert(at, owner);
                }
            }
        }
    }

    pub(super) fn remove(&mut self, owner: NodeId) {
        match self {
            Self::One(one) if *one == owner => *self = Self::None,
            Self::None | Self::One(_) => {}
            Self::Many(many) => {
                if let Ok(at) = many.binary_search(&owner) {
                    many.remove(at);
                }
                if let [one] = many[..] {
                    *self = Self::One(one);
                }
            }
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = NodeId> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(one) => (Some(*one), None),
            Self::Many(many) => (None, Some(many)),
        };
        one.into_iter().chain(many.into_iter().flat_map(|many| many.iter().copied()))
    }
}

/// Owners that are not active, in order. The index saves a search through all owners, because few
/// are inactive.
#[derive(Debug, Default)]
pub(super) struct Inactive {
    /// By owner, the number of keys in its node state.
    keys: BTreeMap<NodeId, usize>,
    total: usize,
    /// No owner went down before this time.
    since: Option<Moment>,
}

impl Inactive {
    /// The owners, in order.
    pub(super) fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.keys.keys().copied()
    }

    /// Number of keys in all their node states.
    pub(super) const fn total(&self) -> usize {
        self.total
    }

    /// A time before which no owner went down; `None` if none is down.
    pub(super) const fn since(&self) -> Option<Moment> {
        self.since
    }

    /// Adds `owner`, whose node state has `keys` keys.
    pub(super) fn insert(&mut self, owner: NodeId, keys: usize) {
        self.total += keys;
        self.total -= self.keys.insert(owner, keys).unwrap_or(0);
    }

    /// Adds `owner`, which went down at `now`.
    pub(super) fn went_down(&mut self, owner: NodeId, keys: usize, now: Moment) {
        self.insert(owner, keys);
        self.since = Some(self.since.map_or(now, |since| since.min(now)));
    }

    /// Removes `owner`, which is active again or forgotten.
    pub(super) fn remove(&mut self, owner: NodeId) {
        self.total -= self.keys.remove(&owner).unwrap_or(0);
        if self.keys.is_empty() {
            self.since = None;
        }
    }

    /// Updates the number of keys of `owner`, if it is inactive.
    pub(super) fn recount(&mut self, owner: NodeId, keys: impl FnOnce() -> usize) {
        if let Some(counted) = self.keys.get_mut(&owner) {
            let keys = keys();
            self.total = self.total - *counted + keys;
            *counted = keys;
        }
    }

    /// Sets [`since`](Self::since) after all owners were examined.
    pub(super) const fn set_since(&mut self, since: Option<Moment>) {
        self.since = since;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn owners_are_a_set_in_order_whatever_the_number() {
        let mut owners = Owners::default();
        let mut model = BTreeSet::new();
        let steps = [(2, true), (2, true), (1, true), (3, true), (9, false), (2, false)];
        for (node, comes) in steps.into_iter().chain([(1, false), (3, true), (3, false)]) {
            if comes {
                owners.insert(NodeId(node));
                model.insert(NodeId(node));
            } else {
                owners.remove(NodeId(node));
                model.remove(&NodeId(node));
            }
            assert!(owners.iter().eq(model.iter().copied()));
            assert_eq!(owners.is_empty(), model.is_empty());
        }
        assert_eq!(size_of::<Owners>(), 16);
    }
}
