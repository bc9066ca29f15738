//! The sides of a partition, and the order and groups of the diagram's lanes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::plan::{Fault, Partition, Plan};

/// With more nodes, lanes show groups. Single bars would be thinner than a line of text.
pub(super) const LANES_MAX: usize = 60;

/// The sides of a partition as lists of nodes, without empty ones.
pub(super) fn sides(partition: &Partition, nodes: usize) -> Vec<Vec<usize>> {
    let mut sides: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (node, side) in partition.sides(nodes).into_iter().enumerate() {
        sides.entry(side).or_default().push(node);
    }
    sides.into_values().collect()
}

/// The partition that lasts longest; the first one of several.
fn main_partition(plan: &Plan) -> Option<&Partition> {
    let rest = |at| plan.heal_at.unwrap_or(plan.end).saturating_sub(at);
    let partitions = plan.faults.iter().filter_map(|timed| match &timed.fault {
        Fault::Partition(partition) => Some((timed.lasts.unwrap_or(rest(timed.at)), partition)),
        _ => None,
    });
    partitions.min_by_key(|(lasts, _)| Reverse(*lasts)).map(|(_, partition)| partition)
}

/// Groups of nodes, in the order of lanes: regions, else zones, else sides of the main partition,
/// else one group. Each node is in exactly one group.
pub(super) fn groups(plan: &Plan) -> Vec<(String, Vec<usize>)> {
    if let Some(groups) = [&plan.regions, &plan.zones].into_iter().find(|it| it.len() > 1) {
        let mut groups = groups.clone();
        let named: Vec<usize> = groups.iter().flat_map(|(_, nodes)| nodes.clone()).collect();
        let rest: Vec<usize> = (0..plan.nodes).filter(|node| !named.contains(node)).collect();
        if !rest.is_empty() {
            groups.push(("elsewhere".into(), rest));
        }
        return groups;
    }
    let partitions = plan.faults.iter().filter(|timed| matches!(timed.fault, Fault::Partition(_)));
    let causes: BTreeSet<u32> = partitions.map(|timed| timed.group).collect();
    // With several partitions, lanes follow none of them, unless they must show groups.
    let main = main_partition(plan).filter(|_| causes.len() == 1 || plan.nodes > LANES_MAX);
    let mut sides = main.map_or_else(Vec::new, |partition| sides(partition, plan.nodes));
    if sides.len() < 2 || sides.len() > GROUPS_MAX {
        sides = vec![(0..plan.nodes).collect()];
    }
    sides.into_iter().map(|side| (super::describe::nodes(plan, &side), side)).collect()
}

/// Maximum number of sides that are shown as groups.
const GROUPS_MAX: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bridge_stands_between_its_sides() {
        let bridge = Partition::Bridge { bridge: 0, side: vec![1, 2] };
        assert_eq!(sides(&bridge, 5), [vec![1, 2], vec![0], vec![3, 4]]);
    }
}
