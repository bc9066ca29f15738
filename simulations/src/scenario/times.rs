//! Finds faults that begin too late and healings that come after the end.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::{Delay, Fault, Plan, Problem};
use crate::scenario::chaos::GROUPS;
use crate::scenario::faults::REPETITIONS_MAX;
use crate::scenario::span;

/// The first such problem of a plan.
pub(super) fn problem(plan: &Plan) -> Option<Problem> {
    let said = |key: &str, what: String| Some((key.to_owned(), what));
    let starts = plan.faults.iter().any(|timed| matches!(timed.fault, Fault::Start { .. }));
    if !starts && plan.starts.iter().all(Option::is_none) {
        return said("cluster", "no node ever starts: say when, or a fault start".to_owned());
    }
    let end = plan.end;
    if end.is_zero() {
        return said("run.end", "it must be longer than nothing".to_owned());
    }
    late_or_often(plan).or_else(|| disordered(&plan.link.delay)).or_else(|| {
        let heal = plan.heal_at.filter(|heal| *heal >= end)?;
        let [end, heal] = [end, heal].map(span::format);
        let what = format!(
            "{end} is not after everything is mended, at {heal}; say \"heal + 30s\", or when in \
             run.heal"
        );
        said("run.end", what)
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
            let what = format!("it happens more than {REPETITIONS_MAX} times: say longer pauses");
            return Some((format!("fault.{group}"), what));
        }
        let last = *all.last()?;
        let (what, limit) = match plan.heal_at {
            Some(heal) if last >= heal && heal < plan.end => ("everything is mended", heal),
            _ if last > plan.end => ("the end of the run", plan.end),
            _ => return None,
        };
        let [last, limit] = [last, limit].map(span::format);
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
    let [short, long] = [high, low].map(span::format);
    (high < low).then(|| ("net.delay".to_owned(), format!("{short} is less than {what}, {long}")))
}
