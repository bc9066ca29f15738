//! `simulate replay`: repeats one run exactly.

use std::path::Path;

use serde_json::json;

use super::answer::Answer;
use super::args::{ReplayArgs, Stop};
use super::compare::{Compared, difference};
use super::run::Recorders;
use super::source::{self, Source};
use super::trace_file::TraceFile;
use super::window::Window;
use super::{Ending, Verdict, summary};
use crate::case::{COMMIT, Case, Exactness};
use crate::execute::execute;
use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::{expect, text};

/// Most names that an error lists.
const NAMES_SHOWN_MAX: usize = 20;

pub(super) fn run(args: &ReplayArgs, answer: &mut Answer) -> Ending {
    let path = Path::new(&args.case);
    let Some(seed) = args.seed else {
        let case = source::case(path, "replay")?;
        let outcome = replay(args, &case.plan, answer)?;
        return Ok(compare(&case, &outcome, answer));
    };
    if source::is_case(path) {
        source::refuse_changes(&args.case, "case", args.seed, &args.sets)?;
    }
    let plan = Source::open(&args.case, &args.sets)?.plan(seed);
    replay(args, &plan, answer).map(|outcome| verdict_of(&outcome))
}

/// Runs the plan, and answers with its end and the requested events.
fn replay(args: &ReplayArgs, plan: &Plan, answer: &mut Answer) -> Result<Outcome, String> {
    refuse_outside(args, plan)?;
    let node = args.node.as_deref().map(|name| node_named(plan, name)).transpose()?;
    let mut trace = args.trace.as_deref().map(|path| TraceFile::create(path, plan)).transpose()?;
    let stop = args.stop_at.or(node.map(|_| Stop::Invariant));
    let mut window = match args.until {
        Some(until) => Some(Window::until(until, node, args.lines)),
        None => stop.map(|stop| Window::around(stop, node, args.lines)),
    };
    let outcome = Recorders::default().and(trace.as_mut()).and(window.as_mut()).execute(plan);
    if let Some((trace, path)) = trace.zip(args.trace.as_deref()) {
        answer.wrote(path, trace.finish());
    }
    answer.say_written();
    let miss = expect::miss(plan, &outcome);
    if let Some(miss) = &miss
        && stop == Some(Stop::Invariant)
        && args.until.is_none()
    {
        // An expectation is judged at the end, so only a second run can stop where it was missed.
        window = Some(Window::of_miss(miss, node, args.lines));
        Recorders::default().and(window.as_mut()).execute(plan);
    }
    let events = outcome.stats.events;
    match (stop, &window) {
        (Some(Stop::Event(number)), _) if number > events => {
            answer.written::<()>(Err(format!("there is no event {number}: the run has {events}")));
        }
        (_, Some(window)) => answer.say(&window.text(plan)),
        (_, None) => {}
    }
    answer.say(&match &outcome.violation {
        Some(violation) => format!("FAIL {}\n", violation.line(&plan.names)),
        None => format!("PASS {}\n", summary::sentence(plan, &outcome)),
    });
    if let Some(miss) = &miss {
        answer.say(&miss.text(plan));
    }
    answer.json(summary::json_of_run(plan, &outcome));
    answer.json(json!({ "exact": null, "shown": window.as_ref().map(Window::json) }));
    Ok(outcome)
}

/// The node with this name, or else with this number.
fn node_named(plan: &Plan, name: &str) -> Result<u32, String> {
    let node = plan.names.iter().position(|it| it == name).or_else(|| name.parse().ok());
    if let Some(node) = node.filter(|node| *node < plan.nodes) {
        return Ok(node as u32);
    }
    let all = if plan.names.is_empty() {
        format!("0 to {}", plan.nodes.saturating_sub(1))
    } else {
        grapevine_format::listed(&plan.names, NAMES_SHOWN_MAX)
    };
    Err(format!("there is no node {name}: they are {all}"))
}

/// Refuses a time that does not exist in the plan.
fn refuse_outside(args: &ReplayArgs, plan: &Plan) -> Result<(), String> {
    if let Some(Stop::Time(at)) = args.stop_at
        && at > plan.end
    {
        let at = text::time(at);
        let end = text::time(plan.end);
        return Err(format!("--break t={at} is after the end of the run, {end}"));
    }
    Ok(())
}

fn verdict_of(outcome: &Outcome) -> Verdict {
    if outcome.violation.is_some() { Verdict::Violation } else { Verdict::Pass }
}

/// Compares the replay with its case and prints the result.
fn compare(case: &Case, outcome: &Outcome, answer: &mut Answer) -> Verdict {
    let exactness = case.exactness(outcome, COMMIT);
    let verdict = match exactness {
        Exactness::Broken => Verdict::Nondeterminism,
        Exactness::Exact | Exactness::OtherProgram => verdict_of(outcome),
    };
    answer.json(json!({ "exact": exactness == Exactness::Exact }));
    answer.say(&match exactness {
        Exactness::Exact => format!(
            "Exact: {} events and the hash {:016x} are those of the case.\n",
            text::count(outcome.stats.events),
            outcome.hash
        ),
        Exactness::Broken => format!(
            "NONDETERMINISM the case has the hash {:016x}, this run {:016x}, and both are of \
             commit {COMMIT}.\n{}",
            case.hash,
            outcome.hash,
            divergence(case, outcome)
        ),
        Exactness::OtherProgram => format!(
            "Not exact: the case was written by commit {}, this is {COMMIT}. The timeline is the \
             same, the events are not.\n",
            case.commit
        ),
    });
    if exactness == Exactness::OtherProgram
        && outcome.violation.is_none()
        && let Some(before) = &case.violation
    {
        let before = before.line(&case.plan.names);
        answer.say(&format!("The case ended with FAIL {before}; this run did not.\n"));
    }
    verdict
}

/// Shows where the replay differs from its case. A case has no events, so the plan is executed
/// twice more. The difference may not occur again.
fn divergence(case: &Case, outcome: &Outcome) -> String {
    let first = Compared { name: "first rerun", plan: &case.plan, track: &case.track() };
    let second = Compared { name: "second rerun", plan: &case.plan, track: &outcome.track() };
    difference(first, second, &execute).unwrap_or_default()
}
