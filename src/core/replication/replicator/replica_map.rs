//! The map of all replicas of a node, by chapter. In tests it counts visits, which shows that no
//! event scans all replicas.
//!
//! A late frame or a late result of file work may name a replica that is gone. So the functions
//! that take inputs check that it exists. All others index the map, which panics for a missing
//! replica. Only `reconcile`, `act_on_answers`, `diverge` and a new term can remove one meanwhile.

use std::collections::{BTreeMap, btree_map};
use std::ops::{Deref, DerefMut, Index, IndexMut};

use super::replica::Replica;
use crate::chapter::Chapter;

type Map = BTreeMap<Chapter, Replica>;

/// A map whose lookups count as one visit, and whose scans as one for each replica.
#[derive(Debug, Default)]
pub(super) struct ReplicaMap {
    map: Map,
    #[cfg(test)]
    visits: std::cell::Cell<usize>,
}

impl ReplicaMap {
    pub(super) fn iter(&self) -> btree_map::Iter<'_, Chapter, Replica> {
        self.count(self.map.len());
        self.map.iter()
    }

    pub(super) fn iter_mut(&mut self) -> btree_map::IterMut<'_, Chapter, Replica> {
        self.count(self.map.len());
        self.map.iter_mut()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Chapter> {
        self.iter().map(|(chapter, _)| chapter)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Replica> {
        self.iter().map(|(_, replica)| replica)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.iter_mut().map(|(_, replica)| replica)
    }

    #[cfg(not(test))]
    const fn count(&self, _visits: usize) {}

    #[cfg(test)]
    fn count(&self, visits: usize) {
        self.visits.set(self.visits.get() + visits);
    }

    /// The visits so far.
    #[cfg(test)]
    pub(super) const fn visits(&self) -> usize {
        self.visits.get()
    }
}

impl Deref for ReplicaMap {
    type Target = Map;

    fn deref(&self) -> &Map {
        self.count(1);
        &self.map
    }
}

impl DerefMut for ReplicaMap {
    fn deref_mut(&mut self) -> &mut Map {
        self.count(1);
        &mut self.map
    }
}

impl Index<&Chapter> for ReplicaMap {
    type Output = Replica;

    #[track_caller]
    fn index(&self, chapter: &Chapter) -> &Replica {
        let Some(replica) = self.get(chapter) else { panic!("there is no replica of {chapter}") };
        replica
    }
}

impl IndexMut<&Chapter> for ReplicaMap {
    #[track_caller]
    fn index_mut(&mut self, chapter: &Chapter) -> &mut Replica {
        let Some(replica) = self.get_mut(chapter) else {
            panic!("there is no replica of {chapter}")
        };
        replica
    }
}
