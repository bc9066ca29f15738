//! The nodes that a fault names.

use std::cell::RefCell;

use super::{DiskFate, Fault, Partition};

/// New number of a node; `None`: the node is removed.
pub type Renumber<'a> = &'a dyn Fn(usize) -> Option<usize>;

/// All nodes in a fault.
pub(crate) fn nodes_of(fault: &Fault) -> Vec<usize> {
    let nodes = RefCell::new(Vec::new());
    let _ = renumber(fault, &|node| {
        nodes.borrow_mut().push(node);
        Some(node)
    });
    nodes.into_inner()
}

/// The new numbers of those `nodes` that stay.
pub fn moved(nodes: &[usize], new: Renumber<'_>) -> Vec<usize> {
    nodes.iter().filter_map(|&node| new(node)).collect()
}

/// Renumbers the nodes of a fault. `None`: the fault needs a removed node.
pub fn renumber(fault: &Fault, new: Renumber<'_>) -> Option<Fault> {
    let mut next = fault.clone();
    match &mut next {
        Fault::Partition(partition) => *partition = partition_renumber(partition, new)?,
        Fault::Link { from, to, .. } => {
            for side in [from, to] {
                // An empty side means all nodes, so no side may become empty.
                let rest = moved(side, new);
                if rest.is_empty() && !side.is_empty() {
                    return None;
                }
                *side = rest;
            }
        }
        Fault::Crash { disk: DiskFate::CloneOf(other), .. }
        | Fault::Tombstone { at: other, .. } => {
            *other = new(*other)?;
        }
        _ => {}
    }
    if let Some(node) = next.node_mut() {
        *node = new(*node)?;
    }
    Some(next)
}

fn partition_renumber(partition: &Partition, new: Renumber<'_>) -> Option<Partition> {
    Some(match partition {
        Partition::Split(groups) => {
            let mut groups: Vec<_> = groups.iter().map(|group| moved(group, new)).collect();
            groups.retain(|group| !group.is_empty());
            (!groups.is_empty()).then_some(Partition::Split(groups))?
        }
        Partition::Oneway { from, to } => {
            let from = moved(from, new);
            let to = moved(to, new);
            (!from.is_empty() && !to.is_empty()).then_some(Partition::Oneway { from, to })?
        }
        Partition::Bridge { bridge, side } => {
            let side = moved(side, new);
            let bridge = new(*bridge)?;
            (!side.is_empty()).then_some(Partition::Bridge { bridge, side })?
        }
        Partition::Star { hub } => Partition::Star { hub: new(*hub)? },
        Partition::Links(links) => {
            let links: Vec<_> =
                links.iter().filter_map(|&(a, b)| Some((new(a)?, new(b)?))).collect();
            (!links.is_empty()).then_some(Partition::Links(links))?
        }
        Partition::Ring { .. } | Partition::Chain => partition.clone(),
    })
}
