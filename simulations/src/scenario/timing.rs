//! Checks the times of faults, and resolves conflicts between faults at the same node.
//!
//! A killed process restarts after a while, unless another fault starts it earlier. The later
//! restart is then dropped, so that it cannot start another process. A kill also ends a pause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::faults::REPETITIONS_MAX;
use super::span;
use crate::plan::{Delay, Fault, Plan, Problem, TimedFault};
use crate::scenario::chaos::GROUPS;

/// Shortens restarts and pauses that another fault ended. Random faults stay unchanged, so that a
/// plan's file makes the same plan.
pub(crate) fn shorten_forestalled(faults: &mut [TimedFault]) {
    let mut at_node: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, timed) in faults.iter().enumerate().filter(|(_, timed)| timed.group < GROUPS) {
        let (Fault::Crash { node, .. }
        | Fault::Leave { node, .. }
        | Fault::Start { node }
        | Fault::Pause { node }) = timed.fault
        else {
            continue;
        };
        at_node.entry(node).or_default().push(index);
    }
    for mut indices in at_node.into_values() {
        indices.sort_by_key(|&index| faults[index].at);
        for &index in &indices {
            let others = indices.iter().filter(|&&other| other != index);
            let others = others.map(|&other| &faults[other]);
            let timed = &faults[index];
            let ended = match timed.fault {
                Fault::Pause { .. } => first(timed.at, others.filter_map(kill_of)),
                _ => first(timed.at, others.filter_map(start_of)),
            };
            if let Some(ended) = ended {
                shorten(&mut faults[index], ended);
            }
        }
    }
}

/// The first of these times after `at`.
fn first(at: Duration, times: impl Iterator<Item = Duration>) -> Option<Duration> {
    times.filter(|time| *time > at).min()
}

fn kill_of(timed: &TimedFault) -> Option<Duration> {
    matches!(timed.fault, Fault::Crash { .. }).then_some(timed.at)
}

/// Time at which a fault starts a process.
fn start_of(timed: &TimedFault) -> Option<Duration> {
    match timed.fault {
        Fault::Start { .. } => Some(timed.at),
        Fault::Crash { restart, .. } | Fault::Leave { restart, .. } => Some(timed.at + restart?),
        _ => None,
    }
}

/// Ends a fault at `end`, if it would last longer.
fn shorten(timed: &mut TimedFault, end: Duration) {
    let longest = end - timed.at;
    match &mut timed.fault {
        Fault::Pause { .. } => timed.lasts = Some(timed.lasts.map_or(longest, |l| l.min(longest))),
        Fault::Crash { restart: Some(restart), .. }
        | Fault::Leave { restart: Some(restart), .. } => *restart = (*restart).min(longest),
        _ => {}
    }
}

/// The first such problem of a plan.
pub(super) fn problem(plan: &Plan) -> Option<Problem> {
    let at_key = |key: &str, what: String| Some((key.to_owned(), what));
    let starts = plan.faults.iter().any(|timed| matches!(timed.fault, Fault::Start { .. }));
    if !starts && plan.starts.iter().all(Option::is_none) {
        return at_key(
            "cluster",
            "no node ever starts: set a start time, or add a start fault".to_owned(),
        );
    }
    let end = plan.end;
    if end.is_zero() {
        return at_key("run.end", "it must be longer than 0".to_owned());
    }
    late_or_often(plan).or_else(|| disordered(&plan.link.delay)).or_else(|| {
        let heal = plan.heal_at.filter(|heal| *heal >= end)?;
        let end = span::format(end);
        let heal = span::format(heal);
        let what = format!(
            "{end} is not after all faults heal, at {heal}; write \"heal + 30s\", or set run.heal"
        );
        at_key("run.end", what)
    })
}

/// A fault that begins after the healing or the end, or repeats too often.
fn late_or_often(plan: &Plan) -> Option<Problem> {
    let mut begins: BTreeMap<u32, BTreeSet<_>> = BTreeMap::new();
    for timed in plan.faults.iter().filter(|timed| timed.group < GROUPS) {
        begins.entry(timed.group).or_default().insert(timed.at);
    }
    begins.into_iter().find_map(|(group, all)| {
        if all.len() > REPETITIONS_MAX {
            let what =
                format!("it happens more than {REPETITIONS_MAX} times: use a longer interval");
            return Some((format!("fault.{group}"), what));
        }
        let last = *all.last()?;
        let (what, limit) = match plan.heal_at {
            Some(heal) if last >= heal && heal < plan.end => ("all faults heal", heal),
            _ if last > plan.end => ("the end of the run", plan.end),
            _ => return None,
        };
        let last = span::format(last);
        let limit = span::format(limit);
        Some((format!("fault.{group}.at"), format!("{last} is not before {what}, at {limit}")))
    })
}

/// A delay whose maximum is below its minimum.
fn disordered(delay: &Delay) -> Option<Problem> {
    let (low, high, what) = match *delay {
        Delay::Uniform(low, high) => (low, high, "the first"),
        Delay::Lognormal { median, p99 } => (median, p99, "the median"),
        _ => return None,
    };
    let short = span::format(high);
    let long = span::format(low);
    (high < low).then(|| ("net.delay".to_owned(), format!("{short} is less than {what}, {long}")))
}
