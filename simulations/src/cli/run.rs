//! `simulate run`: runs a scenario once and prints the result.

use std::time::{Duration, Instant};

use serde_json::json;

use super::answer::{self, Answer};
use super::args::RunArgs;
use super::failure::Report;
use super::source::Source;
use super::trace_file::TraceFile;
use super::window::Live;
use super::{Ending, Verdict, summary};
use crate::case::Case;
use crate::execute::execute;
use crate::outcome::{Outcome, Violation};
use crate::plan::Plan;
use crate::remedy::Remedy;
use crate::render::Recording;
use crate::trace::{Record, Recorder, Sample};
use crate::world::Lookups;
use crate::{expect, text};

pub(super) fn run(args: &RunArgs, answer: &mut Answer) -> Ending {
    let source = Source::open(&args.scenario, &args.sets)?;
    let plan = source.plan(args.seed);
    let (outcome, took) = executed(args, &plan, &source, answer)?;
    if let Some(path) = &args.case {
        let case = Case::new(&source.name, &source.text, &plan, &outcome);
        answer.wrote(path, case.write(path));
    }
    let report = Report::make(&source, &plan, &outcome, &args.failures, answer);
    let missed = expect::never_reached(&plan, 1, |point| outcome.stats.coverage.contains(point));
    let verdict = match (&report, missed.is_empty()) {
        (Some(_), _) => Verdict::Violation,
        (None, true) => Verdict::Pass,
        (None, false) => Verdict::Undecided,
    };
    answer.json(summary::json_of_run(&plan, &outcome));
    answer.json(json!({"took_s": took.as_secs_f64(), "never_reached": missed, "failure": report}));

    let misses_messages = expect::missed(&plan, &outcome).is_some_and(|it| it.figure.is_some());
    let remedy = misses_messages.then(|| Remedy::all(&source.scenario, args.seed, &execute).next());
    let remedy = remedy.flatten().map(|remedy| remedy.to_string());
    answer.json(json!({ "remedy": remedy }));

    if !args.quiet {
        answer.say(&format!("{}\n", headline(&plan, &outcome, took)));
        if let Some(results) = &outcome.stats.results {
            answer.say(&summary::of_messages(&plan, results));
        }
        answer.say(&format!("{}\n", summary::of_run(&plan, &outcome)));
        if let Some(miss) = expect::miss(&plan, &outcome) {
            answer.say(&miss.text(&plan));
        }
        if let Some(remedy) = remedy {
            answer.say(&format!("With `{remedy}` in [broker], this run passes.\n"));
        }
        answer.say_written();
    }
    match &report {
        Some(report) => answer.say(&report.text()),
        None if args.quiet => {}
        None if missed.is_empty() => {
            answer.say(&format!("PASS {}\n", summary::sentence(&plan, &outcome)));
        }
        None => answer.say(&format!(
            "UNDECIDED No rule was broken, but these coverage points were never reached: {}\n",
            missed.join(", ")
        )),
    }
    Ok(verdict)
}

/// Runs the plan and writes the requested trace and page.
fn executed(
    args: &RunArgs,
    plan: &Plan,
    source: &Source,
    answer: &mut Answer,
) -> Result<(Outcome, Duration), String> {
    let mut trace = args.trace.as_deref().map(|path| TraceFile::create(path, plan)).transpose()?;
    let mut recording = args.html.as_ref().map(|_| Recording::new(plan).named(again(plan, source)));
    let mut live = args.speed.map(|speed| Live::new(plan, speed));
    let recorders =
        Recorders::default().and(trace.as_mut()).and(recording.as_mut()).and(live.as_mut());
    let spinner = if args.speed.is_some() {
        indicatif::ProgressBar::hidden()
    } else {
        answer::spinner(&format!("{} with {} nodes", text::name(&plan.name), plan.nodes))
    };
    let started = Instant::now();
    let outcome = recorders.execute(plan);
    let took = started.elapsed();
    spinner.finish_and_clear();
    if let Some((trace, path)) = trace.zip(args.trace.as_deref()) {
        answer.wrote(path, trace.finish());
    }
    if let Some(recording) = recording
        && let Some(path) = &args.html
    {
        let recording = recording.focused(plan, &outcome);
        answer.write(path, &crate::render::html(&recording, plan, &outcome));
    }
    Ok((outcome, took))
}

/// The command that writes this run's page again.
pub(super) fn again(plan: &Plan, source: &Source) -> String {
    format!("simulate run {} --seed {:#x} --html run.html", source.arguments(), plan.seed)
}

/// `split-brain, seed 0x2a: 5 nodes, 60.0 s simulated in 31 ms (1,935 times real time)`
fn headline(plan: &Plan, outcome: &Outcome, took: Duration) -> String {
    let simulated = outcome.end(plan);
    let speed = simulated.as_secs_f64() / took.as_secs_f64().max(1e-9);
    format!(
        "{}, seed {:#x}: {} nodes, {} simulated in {} ({} times real time)",
        text::name(&plan.name),
        plan.seed,
        plan.nodes,
        text::time(simulated),
        text::time(took),
        text::count(speed as u64)
    )
}

/// A recorder that calls a function for each event.
pub(super) struct Each<F: FnMut(&Record)>(pub(super) F);

impl<F: FnMut(&Record)> Recorder for Each<F> {
    fn record(&mut self, record: &Record) {
        self.0(record);
    }
}

/// Passes every event to all recorders.
#[derive(Default)]
pub(super) struct Recorders<'a>(Vec<&'a mut dyn Recorder>);

impl<'a> Recorders<'a> {
    /// Adds the recorder, if it is `Some`.
    pub(super) fn and(mut self, recorder: Option<&'a mut impl Recorder>) -> Self {
        self.0.extend(recorder.map(|it| it as &mut dyn Recorder));
        self
    }

    /// Runs the plan. An empty list is left out, since a run without a recorder is faster.
    pub(super) fn execute(mut self, plan: &Plan) -> Outcome {
        execute(plan, if self.0.is_empty() { None } else { Some(&mut self) })
    }
}

impl Recorder for Recorders<'_> {
    fn record(&mut self, record: &Record) {
        for recorder in self.0.iter_mut() {
            recorder.record(record);
        }
    }

    fn sample(&mut self, sample: &Sample) {
        for recorder in self.0.iter_mut() {
            recorder.sample(sample);
        }
    }

    fn lookups(&mut self, t: u64, node: usize, lookups: &Lookups<'_>) {
        for recorder in self.0.iter_mut() {
            recorder.lookups(t, node, lookups);
        }
    }

    fn end(&mut self, at: Duration, violation: Option<&Violation>) {
        for recorder in self.0.iter_mut() {
            recorder.end(at, violation);
        }
    }
}
