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
use crate::text;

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
    let mut trace = args.trace.as_deref().map(|path| TraceFile::create(path, plan)).transpose()?;
    let stop = args.stop_at.or(args.node.map(|_| Stop::Invariant));
    let mut window = match args.until {
        Some(until) => Some(Window::until(until, args.node, args.lines)),
        None => stop.map(|stop| Window::around(stop, args.node, args.lines)),
    };
    let outcome = Recorders::default().and(trace.as_mut()).and(window.as_mut()).execute(plan);
    trace.map(|trace| answer.written(trace.finish()));
    let events = outcome.stats.events;
    match (stop, &window) {
        (Some(Stop::Event(number)), _) if number > events => {
            answer.written::<()>(Err(format!("there is no event {number}: the run has {events}")));
        }
        (_, Some(window)) => answer.say(&window.text(plan)),
        (_, None) => {}
    }
    answer.say(&match &outcome.violation {
        Some(violation) => format!("FAIL {violation}\n"),
        None => format!("PASS {}\n", summary::sentence(plan, &outcome)),
    });
    answer.json(summary::json_of_run(plan, &outcome));
    answer.json(json!({ "exact": null, "shown": window.as_ref().map(Window::json) }));
    Ok(outcome)
}

/// Refuses a node or a time that does not exist in the plan.
fn refuse_outside(args: &ReplayArgs, plan: &Plan) -> Result<(), String> {
    let nodes = plan.nodes;
    if let Some(node) = args.node
        && node as usize >= nodes
    {
        let last = nodes.saturating_sub(1);
        return Err(format!("there is no node {node}: they are 0 to {last}"));
    }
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
