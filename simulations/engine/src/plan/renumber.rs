//! The nodes that a fault names.

use std::cell::RefCell;

use super::{Fault, Partition};

/// New number of a node; `None`: the node is removed.
pub type Place<'a> = &'a dyn Fn(usize) -> Option<usize>;

/// All nodes in a fault.
pub(crate) fn nodes_of(fault: &Fault) -> Vec<usize> {
    let nodes = RefCell::new(Vec::new());
    let _ = with_places(fault, &|node| {
        nodes.borrow_mut().push(node);
        Some(node)
    });
    nodes.into_inner()
}

/// The new numbers of those `nodes` that stay.
pub fn moved(nodes: &[usize], place: Place<'_>) -> Vec<usize> {
    nodes.iter().filter_map(|&node| place(node)).collect()
}

/// Renumbers the nodes of a fault. `None`: the fault needs a removed node.
pub fn with_places(fault: &Fault, place: Place<'_>) -> Option<Fault> {
    let mut next = fault.clone();
    match &mut next {
        Fault::Partition(partition) => *partition = partition_with_places(partition, place)?,
        Fault::Link { from, to, .. } => {
            for side in [from, to] {
                // An empty side means all nodes, so no side may become empty.
                let rest = moved(side, place);
                if rest.is_empty() && !side.is_empty() {
                    return None;
                }
                *side = rest;
            }
        }
        Fault::Crash { node, disk, .. } => {
            *node = place(*node)?;
            if let crate::plan::DiskFate::CloneOf(of) = disk {
                *of = place(*of)?;
            }
        }
        Fault::Start { node }
        | Fault::Leave { node, .. }
        | Fault::Pause { node }
        | Fault::SlowCpu { node, .. }
        | Fault::Clock { node, .. }
        | Fault::Disk { node, .. }
        | Fault::Wire { node, .. }
        | Fault::Junk { node, .. }
        | Fault::Burst { node, .. } => *node = place(*node)?,
        Fault::Tombstone { at, of, .. } => (*at, *of) = (place(*at)?, place(*of)?),
    }
    Some(next)
}

fn partition_with_places(partition: &Partition, place: Place<'_>) -> Option<Partition> {
    Some(match partition {
        Partition::Split(groups) => {
            let mut groups: Vec<_> = groups.iter().map(|group| moved(group, place)).collect();
            groups.retain(|group| !group.is_empty());
            (!groups.is_empty()).then_some(Partition::Split(groups))?
        }
        Partition::Oneway { from, to } => {
            let (from, to) = (moved(from, place), moved(to, place));
            (!from.is_empty() && !to.is_empty()).then_some(Partition::Oneway { from, to })?
        }
        Partition::Bridge { bridge, side } => {
            let side = moved(side, place);
            let bridge = place(*bridge)?;
            (!side.is_empty()).then_some(Partition::Bridge { bridge, side })?
        }
        Partition::Star { hub } => Partition::Star { hub: place(*hub)? },
        Partition::Links(links) => {
            let links: Vec<_> =
                links.iter().filter_map(|&(a, b)| Some((place(a)?, place(b)?))).collect();
            (!links.is_empty()).then_some(Partition::Links(links))?
        }
        Partition::Ring { .. } | Partition::Chain => partition.clone(),
    })
}
