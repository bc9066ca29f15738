//! `simulate shrink`: finds a smaller run that fails like a case.

use serde_json::json;

use super::answer::Answer;
use super::args::ShrinkArgs;
use super::failure::{Small, counted, search};
use super::{Ending, Verdict, source};
use crate::scenario::Scenario;
use crate::text;

pub(super) fn run(args: &ShrinkArgs, answer: &mut Answer) -> Ending {
    let case = source::case(&args.case, "shrink")?;
    let Some(violation) = &case.violation else {
        return Err(format!("{} broke no rule", args.case.display()));
    };
    // Another version may have made another plan of the same text.
    let scenario = Scenario::parse(&case.text, &case.scenario).ok();
    let scenario = scenario.filter(|scenario| scenario.plan(case.seed) == case.plan);
    let found = search(&case.scenario, scenario.as_ref(), &case.plan, &violation.rule, args.budget);
    let Some(shrunk) = found else {
        answer.json(json!({ "commit": case.commit }));
        answer.say(&format!(
            "{} does not break {} in this program (it was written by commit {})\n",
            args.case.display(),
            violation.rule,
            case.commit
        ));
        return Ok(Verdict::Pass);
    };
    let path = args.output.clone().unwrap_or_else(|| args.case.with_extension("min.toml"));
    let small = answer.written(Small::write(&shrunk, &path));
    answer.json(json!({ "fail": shrunk.outcome.violation, "shrunk": small }));
    let fail = text::fail(&shrunk.plan, &shrunk.outcome);
    answer.say(&format!(
        "FAIL {fail}\nshrunk: {}\n{} and {} before; {}\n",
        small.map_or_else(|| "no".to_owned(), |small| small.text()),
        counted(case.plan.faults.len(), "fault"),
        counted(case.plan.nodes, "node"),
        counted(shrunk.runs as usize, "run")
    ));
    Ok(Verdict::Violation)
}
