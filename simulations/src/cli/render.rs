//! `simulate render`: draws a run from a case, a trace or a scenario.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::answer::{self, Answer};
use super::args::{Format, RenderArgs};
use super::run::{Each, Recorders, again};
use super::source::{self, Source};
use super::trace_file::{self, Head, hash_text};
use super::{Ending, Verdict};
use crate::case::{COMMIT, Case, Exactness};
use crate::plan::Plan;
use crate::render::{self, Recording};
use crate::trace::Trace;

pub(super) fn run(args: &RenderArgs, answer: &mut Answer) -> Ending {
    let drawn = Drawn::read(args)?;
    let from_file = format!("simulate render {}", source::quoted(&args.run));
    let (plan, again, commit) = match &drawn {
        Drawn::Scenario(plan, again) => (plan, again.clone(), COMMIT),
        Drawn::Case(case) => (&case.plan, from_file, &*case.commit),
        Drawn::Trace(head) => (&head.plan, from_file, &*head.commit),
    };
    let path = args.output.clone().unwrap_or_else(|| default_path(&args.run, args.format));
    let spinner = answer::spinner("running it again to record its events");
    let mut last = None;
    let mut keep_last = Each(|record| last = Some(record.h));
    let recorders = Recorders::default().and(Some(&mut keep_last));
    let outcome = match args.format {
        Format::Html | Format::Svg => {
            let mut recording = Recording::new(plan).named(again);
            let outcome = recorders.and(Some(&mut recording)).execute(plan);
            let recording = recording.focused(plan, &outcome);
            let picture = if args.format == Format::Html { render::html } else { render::svg };
            answer::write(&path, &picture(&recording, plan, &outcome))?;
            outcome
        }
        Format::Shiviz | Format::Perfetto => {
            let mut trace = Trace::default();
            let outcome = recorders.and(Some(&mut trace)).execute(plan);
            let log = if args.format == Format::Shiviz { render::shiviz } else { render::perfetto };
            answer::write(&path, &log(plan, &trace))?;
            outcome
        }
    };
    spinner.finish_and_clear();
    let exactness = match &drawn {
        Drawn::Case(case) => Some(case.exactness(&outcome, COMMIT)),
        Drawn::Trace(head) if head.last.is_some() => {
            Some(Exactness::of(head.last == last.map(hash_text), commit, COMMIT))
        }
        // A scenario, or a trace that is cut off, has nothing to compare with.
        Drawn::Scenario(..) | Drawn::Trace(_) => None,
    };
    let exact = exactness.map(|it| it == Exactness::Exact);
    answer.json(json!({ "file": path, "exact": exact }));
    answer.say(&format!("{}\n", path.display()));
    match exactness {
        Some(Exactness::Broken) => answer::err(&format!(
            "NONDETERMINISM the picture is of another run than {}, and both are of commit \
             {COMMIT}.\n",
            args.run
        )),
        Some(Exactness::OtherProgram) => answer::err(&format!(
            "Not exact: {} was written by commit {commit}, this is {COMMIT}. The timeline is the \
             same, the events are not.\n",
            args.run
        )),
        Some(Exactness::Exact) | None => {}
    }
    Ok(if exactness == Some(Exactness::Broken) { Verdict::Nondeterminism } else { Verdict::Pass })
}

/// The run to draw. Its plan is enough, since that determines the run.
enum Drawn {
    /// A plan, and the command that draws it again.
    Scenario(Plan, String),
    Case(Box<Case>),
    Trace(Head),
}

impl Drawn {
    fn read(args: &RenderArgs) -> Result<Self, String> {
        let path = Path::new(&args.run);
        if source::is_case(path) {
            source::refuse_changes(&args.run, "case", args.seed, &args.sets)?;
            return Ok(Self::Case(Box::new(source::case(path, "render")?)));
        }
        if trace_file::is_name(path) {
            source::refuse_changes(&args.run, "trace", args.seed, &args.sets)?;
            return trace_file::read(path).map(Self::Trace);
        }
        let source = Source::open(&args.run, &args.sets)?;
        let plan = source.plan(args.seed.unwrap_or(0));
        let again = again(&plan, &source);
        Ok(Self::Scenario(plan, again))
    }
}

/// Output path: `case-a-2a.sim` gives `case-a-2a.html`, `t.jsonl.zst` gives `t.html`.
fn default_path(run: &str, format: Format) -> PathBuf {
    let name = [".sim", ".toml", ".zst"].iter().fold(run, |name, end| name.trim_end_matches(end));
    PathBuf::from(format!("{}.{}", name.trim_end_matches(".jsonl"), format.extension()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_picture_is_called_like_its_run() {
        for (run, page) in [
            ("case-a-2a.sim", "case-a-2a.html"),
            ("t.jsonl.zst", "t.html"),
            ("dir/mine.toml", "dir/mine.html"),
            ("split-brain", "split-brain.html"),
        ] {
            assert_eq!(default_path(run, Format::Html), PathBuf::from(page));
        }
        assert_eq!(default_path("case-a-2a.sim", Format::Shiviz), PathBuf::from("case-a-2a.log"));
    }
}
