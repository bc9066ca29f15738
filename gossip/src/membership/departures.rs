//! The nodes that have left the cluster.
//!
//! All members compare and pass on the same newest entries. So the table stays small in a fleet
//! that replaces its machines, and no two nodes differ in what they have dropped.

use std::collections::BTreeMap;

use crate::NodeId;

/// The number of entries that all members share. A node keeps an older one only while its failure
/// detector has that member, which would otherwise count as down.
pub const DEPARTURES_SHARED: usize = 1024;

/// The lowest shared entry of a table, as epoch and node. `None`: the table is not full.
///
/// Epochs are times, so the lowest ones are those of the nodes that have started longest ago.
pub(super) fn lowest_shared(left: &BTreeMap<NodeId, u64>) -> Option<(u64, NodeId)> {
    let surplus = left.len().checked_sub(DEPARTURES_SHARED)?;
    let mut entries = Vec::from_iter(left.iter().map(|(node, epoch)| (*epoch, *node)));
    Some(*entries.select_nth_unstable(surplus).1)
}
