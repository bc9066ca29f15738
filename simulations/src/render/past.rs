//! Describes faults in the past tense.

use std::collections::BTreeSet;

use crate::outcome::Outcome;
use crate::plan::{Class, DiskFate, Fault, Partition, Plan};
use crate::render::describe::{self, Tense, sentence, the_nodes, time};
use crate::render::recording::Recording;
use crate::render::story::{Cause, noticed_after};

/// Describes one cause and its effects in two or three sentences.
pub(super) fn cause(
    recording: &Recording,
    plan: &Plan,
    outcome: &Outcome,
    cause: &Cause,
) -> String {
    let first = &plan.faults[cause.faults[0]];
    let lasted = time(cause.to - cause.from);
    if cause.faults.len() > 1 {
        return repeated(recording, plan, outcome, cause);
    }
    let later = |node: usize, there: bool, what: &str| {
        let after = verdict(recording, node, cause.from, there);
        after.map_or_else(String::new, |after| format!(" {} later {what}.", sentence(&time(after))))
    };
    let gone = |node: usize| later(node, false, "it was removed from all views");
    let name = name_of(plan, &first.fault);
    match &first.fault {
        Fault::Partition(partition) => {
            let partition_text =
                sentence(&format!("for {lasted} {}", partition_text(partition, plan)));
            let noticed = recording
                .noticed
                .iter()
                .find(|notice| notice.fault == cause.faults[0])
                .and_then(|notice| noticed_after(recording, notice));
            let noticed = noticed.map_or_else(String::new, |after| {
                format!(
                    " Each side detected the partition within {} and continued to answer lookups.",
                    time(after)
                )
            });
            let ending = ending(recording, plan, outcome, cause.to, "the partition healed");
            format!("{partition_text}.{noticed} {ending}")
        }
        Fault::Crash { node, disk: DiskFate::Destroyed, .. } => {
            format!("Node {name} was lost for good, with its disk.{}", gone(*node))
        }
        Fault::Crash { node, .. } => {
            let back =
                verdict(recording, *node, cause.to, true).map_or_else(String::new, |after| {
                    format!(" It restarted after {lasted} and was listed {} later.", time(after))
                });
            format!("Node {name} was killed.{}{back}", gone(*node))
        }
        Fault::Pause { node } => {
            let gone = verdict(recording, *node, cause.from, false).map_or_else(
                || " That was too short for the others to mark it as down.".to_owned(),
                |after| format!(" After {} the others had marked it as down.", time(after)),
            );
            let ending = ending(recording, plan, outcome, cause.to, "it resumed");
            format!("Node {name} was paused for {lasted}.{gone} {ending}")
        }
        Fault::Leave { node, .. } => format!("Node {name} left gracefully.{}", gone(*node)),
        Fault::Start { node } => {
            format!("Node {name} joined.{}", later(*node, true, "all nodes listed it"))
        }
        fault => {
            let what = describe::fault(first, plan);
            let is_of_link = matches!(fault, Fault::Link { .. });
            let verdict = if is_of_link { false_deaths(recording) } else { String::new() };
            let ending = ending(recording, plan, outcome, cause.to, "it ended");
            if cause.to > cause.from {
                format!("For {lasted}: {what}.{verdict} {ending}")
            } else {
                format!("{}.{verdict} {ending}", sentence(&what))
            }
        }
    }
}

/// The sentence about live nodes that were declared dead.
fn false_deaths(recording: &Recording) -> String {
    match recording.mistaken.len() {
        0 => " No live node was declared dead.".to_owned(),
        1 => " One live node was declared dead.".to_owned(),
        nodes => format!(" {} live nodes were declared dead.", sentence(&describe::number(nodes))),
    }
}

/// The same for a cause with several faults.
fn repeated(recording: &Recording, plan: &Plan, outcome: &Outcome, cause: &Cause) -> String {
    let first = &plan.faults[cause.faults[0]];
    let lasted = time(cause.to - cause.from);
    let times = describe::number(cause.faults.len());
    let end = recording.healed.unwrap_or(cause.to);
    let ending = ending(recording, plan, outcome, end, "it ended");
    if let Some(nodes) = killed(plan, cause).filter(|_| cause.is_at_once(plan)) {
        if cause.is_for_good(plan) {
            let nodes = sentence(&the_nodes(plan, &nodes));
            return format!("{nodes} went down for good at {}, with all disks.", time(cause.from));
        }
        let nodes = if nodes.len() == plan.nodes {
            format!("All {}", some_nodes(plan, &nodes))
        } else {
            sentence(&some_nodes(plan, &nodes))
        };
        return match first.fault {
            Fault::Crash { disk: DiskFate::PowerLoss, .. } => {
                format!("{nodes} lost power at {}. {ending}", time(cause.from))
            }
            _ => format!("{nodes} were killed at {}. {ending}", time(cause.from)),
        };
    }
    if let Fault::Partition(partition) = &first.fault
        && cause.faults.iter().all(|&index| plan.faults[index].fault == first.fault)
    {
        let partition_text = partition_text(partition, plan);
        return format!("{} times within {lasted} {partition_text}. {ending}", sentence(&times));
    }
    format!("{}, {times} times within {lasted}. {ending}", sentence(&cause.label))
}

/// Time from `from` until all agreed that a node is there, or gone.
fn verdict(recording: &Recording, about: usize, from: u64, there: bool) -> Option<u64> {
    let verdicts = &recording.views.verdicts;
    let mut after = verdicts.iter().filter(|it| it.about == about && it.t >= from);
    after.next().filter(|it| it.there == there).map(|it| it.t - from)
}

/// Time from `from` until all agreed. In liveness mode only the core must agree.
pub(super) fn agreed_after(
    recording: &Recording,
    plan: &Plan,
    outcome: &Outcome,
    from: u64,
) -> Option<u64> {
    match (&plan.core, outcome.stats.members_agreed) {
        (Some(_), agreed) => agreed.map(|after| after.as_nanos() as u64),
        (None, _) => recording.views.agreed_from(from, recording.end).map(|at| at - from),
    }
}

/// A sentence about whether and when all agreed after `from`.
pub(super) fn ending(
    recording: &Recording,
    plan: &Plan,
    outcome: &Outcome,
    from: u64,
    since: &str,
) -> String {
    let who = match &plan.core {
        Some(core) => format!("{} of the healthy part", the_nodes(plan, core)),
        None => format!("all {}", describe::number(plan.nodes)),
    };
    match agreed_after(recording, plan, outcome, from) {
        Some(0) => format!("When {since}, {who} agreed."),
        Some(after) => format!("{} after {since}, {who} agreed again.", sentence(&time(after))),
        None if recording.end <= from => "The run ended before the fault did.".into(),
        None => "The nodes had not converged by the end of the run.".into(),
    }
}

/// Describes a cause in a few words, for "Besides, ...".
pub(super) fn short(plan: &Plan, cause: &Cause) -> String {
    let first = &plan.faults[cause.faults[0]];
    let at = time(cause.from);
    let name = name_of(plan, &first.fault);
    if cause.faults.len() > 1 {
        return match killed(plan, cause) {
            Some(nodes) if cause.is_at_once(plan) => {
                format!("{} were killed at {at}", some_nodes(plan, &nodes))
            }
            Some(nodes) => format!("{} were killed from {at} on", some_nodes(plan, &nodes)),
            None => format!("{} from {at} to {}", cause.label, time(cause.to)),
        };
    }
    match &first.fault {
        Fault::Partition(partition) => {
            format!("for {} {}", time(cause.to - cause.from), partition_text(partition, plan))
        }
        Fault::Crash { .. } => format!("node {name} was killed at {at}"),
        Fault::Pause { .. } => {
            format!("node {name} was paused for {}", time(cause.to - cause.from))
        }
        Fault::Leave { .. } => format!("node {name} left at {at}"),
        Fault::Start { .. } => format!("node {name} joined at {at}"),
        _ => format!("from {at} on {}", describe::fault(first, plan)),
    }
}

/// The name of the node that a fault hits.
fn name_of(plan: &Plan, fault: &Fault) -> String {
    fault.node().map(|node| plan.name_of(node)).unwrap_or_default()
}

/// `nodes 3 and 7`, or `ten nodes` if there are many.
fn some_nodes(plan: &Plan, nodes: &[usize]) -> String {
    if nodes.len() > 4 {
        format!("{} nodes", describe::number(nodes.len()))
    } else {
        format!("nodes {}", describe::nodes(plan, nodes))
    }
}

/// Nodes that a cause kills. `None` if it does anything else.
fn killed(plan: &Plan, cause: &Cause) -> Option<Vec<usize>> {
    let nodes = cause.faults.iter().map(|&index| match plan.faults[index].fault {
        Fault::Crash { node, .. } => Some(node),
        _ => None,
    });
    let nodes = Vec::from_iter(nodes.collect::<Option<BTreeSet<usize>>>()?);
    (nodes.len() > 1).then_some(nodes)
}

/// Describes the beginning of a cause, in the present tense.
pub(super) fn begin(plan: &Plan, cause: &Cause) -> String {
    let first = &plan.faults[cause.faults[0]];
    if cause.faults.len() > 1 {
        return match killed(plan, cause) {
            Some(nodes) if cause.is_at_once(plan) => {
                let fate = match first.fault {
                    Fault::Crash { disk: DiskFate::Destroyed, .. } => "are lost for good",
                    Fault::Crash { disk: DiskFate::PowerLoss, .. } => "lose power",
                    _ => "are killed",
                };
                format!("{} {fate}.", some_nodes(plan, &nodes))
            }
            _ => {
                format!(
                    "{} begins, {} times in all.",
                    cause.label,
                    describe::number(cause.faults.len())
                )
            }
        };
    }
    let text = describe::fault(first, plan);
    if cause.class == Class::Partition {
        return format!("{text}. The nodes have to detect this themselves.");
    }
    format!("{text}.")
}

fn partition_text(partition: &Partition, plan: &Plan) -> String {
    describe::partition(partition, plan, Tense::Past)
}
