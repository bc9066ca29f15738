//! When each process has last seen each other node. The rules F1 and F2 count from these times.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;

use crate::world::{CHECK_PERIOD, nanos};

/// What a process has seen of a node. Times are in ns of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sighting {
    /// The place of the node.
    pub(crate) index: usize,
    /// The number of its machine at that place.
    pub(crate) machine: u32,
    /// How often the address of its gossip had changed.
    pub(crate) moves: u8,
    /// When the two first ran and reached each other.
    pub(crate) met_at: u64,
    /// When the two last ran and reached each other. With replication, they also had a stream.
    pub(crate) reached_at: u64,
    /// When the first and the last sample of their latest contact were taken.
    pub(crate) contact: (u64, u64),
    /// When the gossip of the process last listed the node.
    pub(crate) listed_at: u64,
}

/// The sightings of all processes.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    by_viewer: BTreeMap<usize, BTreeMap<NodeId, Sighting>>,
    /// When each node last ran (ns of the run).
    ran_at: BTreeMap<NodeId, u64>,
    /// The nodes that have ever begun a drain.
    drained: BTreeSet<NodeId>,
}

impl Absences {
    pub(crate) fn note_running(&mut self, node: NodeId, now: u64) {
        self.ran_at.insert(node, now);
    }

    pub(crate) fn ran_at(&self, node: NodeId) -> Option<u64> {
        self.ran_at.get(&node).copied()
    }

    pub(crate) fn note_drain(&mut self, node: NodeId) {
        self.drained.insert(node);
    }

    pub(crate) fn has_drained(&self, node: NodeId) -> bool {
        self.drained.contains(&node)
    }

    pub(crate) fn note_reached(&mut self, viewer: usize, node: NodeId, sighting: Sighting) {
        let seen = self.by_viewer.entry(viewer).or_default();
        if !seen.contains_key(&node) {
            // A new node takes the place of the one that has had its address.
            seen.retain(|_, old| (old.index, old.moves) != (sighting.index, sighting.moves));
        }
        let known = seen.entry(node).or_insert(sighting);
        let now = sighting.reached_at;
        let (first, last) = known.contact;
        let first = if now - last > nanos(CHECK_PERIOD) { now } else { first };
        // A node counts absences once a second, so it may miss a shorter contact.
        let is_counted = now - first >= nanos(Duration::from_secs(1));
        let reached_at = if is_counted { now } else { known.reached_at };
        *known = Sighting { met_at: known.met_at, reached_at, contact: (first, now), ..sighting };
    }

    /// Notes that the gossip of `viewer` still lists a node that it has reached before.
    pub(crate) fn note_listed(&mut self, viewer: usize, node: NodeId, now: u64) {
        if let Some(sighting) = self.by_viewer.get_mut(&viewer).and_then(|it| it.get_mut(&node)) {
            sighting.listed_at = now;
        }
    }

    /// The nodes that the present process of `viewer` has reached.
    pub(crate) fn seen_by(&self, viewer: usize) -> impl Iterator<Item = (NodeId, Sighting)> {
        self.by_viewer.get(&viewer).into_iter().flatten().map(|(node, it)| (*node, *it))
    }

    pub(crate) fn process_ended(&mut self, viewer: usize) {
        self.by_viewer.remove(&viewer);
    }
}
