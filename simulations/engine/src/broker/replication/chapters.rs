//! The rules R1, R6, R8 and R10, which compare the replicas of a chapter with each other.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_replication::{Chapter, Report, Role};

use super::{Records, Result, records};
use crate::broker::store::Store;
use crate::oracle::violation;

/// R10: no replica lacks a record that a channel needs, and that another disk has. `replicas`: for
/// each node its records, and the places that its replicator takes to be needed and there.
pub(crate) fn are_whole(replicas: &[(Records, Vec<(Chapter, u64)>)]) -> Result {
    for (node, (records, needed)) in replicas.iter().enumerate() {
        let is_elsewhere =
            |place: &&(Chapter, u64)| replicas.iter().any(|(all, _)| all.contains_key(place));
        let mut lacking = needed.iter().filter(|place| !records.contains_key(place));
        if let Some((chapter, seq)) = lacking.find(is_elsewhere) {
            return Err(violation("R10", "whole", node, format!("chapter={chapter} record={seq}")));
        }
    }
    Ok(())
}

/// R1: no two disks have different messages for one record. `is_reused`: whether the writer of a
/// chapter has gone back to a snapshot. R2 covers the messages of such chapters.
pub(crate) fn is_one_message_each<'a>(
    stores: impl Iterator<Item = &'a Store>,
    is_reused: impl Fn(&Chapter) -> bool,
) -> Result {
    let mut all = Records::new();
    for (node, store) in stores.enumerate() {
        for ((chapter, seq), number) in records(store) {
            let other = *all.entry((chapter.clone(), seq)).or_insert(number);
            if other != number && !is_reused(&chapter) {
                let what = format!("chapter={chapter} record={seq} messages={number},{other}");
                return Err(violation("R1", "one-writer", node, what));
            }
        }
    }
    Ok(())
}

/// Checks R6 and R8 once all faults have healed. `reports`: those of all nodes. `ids`: the present
/// nodes. `is_late`: whether nodes have had time to forget finished chapters.
pub(crate) fn are_in_order(
    reports: &[(usize, Vec<Report>)],
    ids: &BTreeSet<grapevine_gossip::NodeId>,
    is_late: bool,
) -> Result {
    let mut primaries: BTreeMap<&Chapter, usize> = BTreeMap::new();
    let mut written = BTreeSet::new();
    let all =
        || reports.iter().flat_map(|(node, reports)| reports.iter().map(move |it| (node, it)));
    for (_, report) in all() {
        let is_primary = report.role == Role::Primary;
        *primaries.entry(&report.chapter).or_default() += usize::from(is_primary);
        written.extend(report.is_open.then_some(&report.chapter));
    }
    for (&node, report) in all() {
        let Report { chapter, finished, records, replica_nodes, .. } = report;
        let primaries = primaries[chapter];
        let is_open = finished < records;
        if is_open && primaries != 1 {
            let what = format!("chapter={chapter} servers={primaries}");
            return Err(violation("R6", "one-server", node, what));
        }
        // A node that lost its disk has a new id, and the chapter waits for the old one.
        let is_awaited = replica_nodes.keys().any(|replica| !ids.contains(replica));
        if is_late && !is_open && !is_awaited && !written.contains(chapter) {
            let what = format!("chapter={chapter} records={records} stays");
            return Err(violation("R8", "freed", node, what));
        }
    }
    Ok(())
}
