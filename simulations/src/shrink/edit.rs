//! Removes parts of a plan.

use std::time::Duration;

use crate::plan::renumber::{Renumber, moved, renumber};
use crate::plan::{BrokerPlan, Fault, Plan, TimedFault};

/// Keeps only the first `count` nodes.
pub(super) fn with_nodes(plan: &Plan, count: usize) -> Plan {
    renumbered(plan, &|node| (node < count).then_some(node), count)
}

/// Removes a node. Higher numbers move down.
pub(super) fn without_node(plan: &Plan, gone: usize) -> Plan {
    let new = |node: usize| match node.cmp(&gone) {
        std::cmp::Ordering::Less => Some(node),
        std::cmp::Ordering::Equal => None,
        std::cmp::Ordering::Greater => Some(node - 1),
    };
    renumbered(plan, &new, plan.nodes - 1)
}

/// Whether removing this node would remove a fault.
pub(super) fn is_named(plan: &Plan, node: usize) -> bool {
    let everyone_else = |other: usize| (other != node).then_some(other);
    plan.faults.iter().any(|fault| renumber(&fault.fault, &everyone_else).is_none())
}

/// Halves the durations of a fault, unless they would become too short.
pub(super) fn halve(fault: &mut TimedFault, shortest: Duration) {
    let halved = |time: &mut Option<Duration>| {
        if let Some(time) = time
            && *time / 2 >= shortest
        {
            *time /= 2;
        }
    };
    halved(&mut fault.lasts);
    if let Some(restart) = restart_mut(&mut fault.fault) {
        halved(restart);
    }
}

/// Rounds times to tenths of a second.
pub(super) fn round(fault: &mut TimedFault) {
    fault.at = tenths(fault.at);
    fault.lasts = fault.lasts.map(tenths);
    if let Some(restart) = restart_mut(&mut fault.fault) {
        *restart = restart.map(tenths);
    }
}

/// Ends the run at `end` or earlier. Removes later faults.
pub(super) fn end_by(plan: &mut Plan, end: Duration) {
    plan.end = plan.end.min(end);
    plan.faults.retain(|fault| fault.at <= end);
}

/// Rounds up to a whole second.
pub(super) fn ceil(time: Duration) -> Duration {
    Duration::from_secs(time.as_secs() + u64::from(time.subsec_nanos() > 0))
}

/// Time from the fault until the node starts again; 0 if it does not.
pub(super) fn restart_of(fault: &Fault) -> Duration {
    restart_mut(&mut fault.clone()).and_then(|restart| *restart).unwrap_or_default()
}

fn tenths(time: Duration) -> Duration {
    const TENTH_MS: u64 = 100;
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis((ms + TENTH_MS / 2) / TENTH_MS * TENTH_MS)
        .max(Duration::from_millis(TENTH_MS))
}

fn restart_mut(fault: &mut Fault) -> Option<&mut Option<Duration>> {
    match fault {
        Fault::Crash { restart, .. } | Fault::Leave { restart, .. } => Some(restart),
        Fault::Burst { delete_after, .. } => Some(delete_after),
        _ => None,
    }
}

/// The values of those nodes that stay.
fn kept<T: Clone>(by_node: &[T], new: Renumber<'_>) -> Vec<T> {
    let staying = by_node.iter().enumerate().filter(|(node, _)| new(*node).is_some());
    staying.map(|(_, value)| value.clone()).collect()
}

fn renumbered(plan: &Plan, new: Renumber<'_>, count: usize) -> Plan {
    let mut next = plan.clone();
    next.nodes = count;
    next.seeds = moved(&plan.seeds, new);
    if next.seeds.is_empty() {
        next.seeds.push(0);
    }
    next.starts = kept(&plan.starts, new);
    next.names = kept(&plan.names, new);
    next.strangers = moved(&plan.strangers, new);
    next.wan_nodes = moved(&plan.wan_nodes, new);
    for groups in [&mut next.regions, &mut next.zones] {
        for (_, nodes) in groups.iter_mut() {
            *nodes = moved(nodes, new);
        }
        groups.retain(|(_, nodes)| !nodes.is_empty());
    }
    next.link_rules.retain_mut(|rule| {
        [&mut rule.from, &mut rule.to].into_iter().all(|side| {
            let means_all = side.is_empty();
            *side = moved(side, new);
            means_all || !side.is_empty()
        })
    });
    next.core = plan.core.as_ref().map(|core| moved(core, new)).filter(|core| !core.is_empty());
    next.faults.retain_mut(|it| renumber(&it.fault, new).map(|moved| it.fault = moved).is_some());
    if let Some(BrokerPlan { consumers, deployment, .. }) = &mut next.broker {
        *consumers = (*consumers).min(count.max(1));
        if let Some(deployment) = deployment {
            deployment.nodes = kept(&deployment.nodes, new);
            deployment.places.publishers = moved(&deployment.places.publishers, new);
            deployment.places.consumers = moved(&deployment.places.consumers, new);
            for topic in &mut deployment.topics {
                topic.backlog = kept(&topic.backlog, new);
                topic.unreplicated = kept(&topic.unreplicated, new);
                topic.home = topic.home.and_then(new);
                topic.replicas = kept(&topic.replicas, new);
            }
        }
    }
    next
}
