//! `simulate swarm`: runs scenarios with many seeds.

use std::collections::BTreeSet;
use std::path::Path;

use grapevine_format::counted;
use serde_json::json;

use super::answer::{self, Answer};
use super::args::SwarmArgs;
use super::compare::{Compared, difference};
use super::failure::Report;
use super::source::Source;
use super::summary;
use super::{Ending, Verdict};
use crate::case::COMMIT;
use crate::execute::execute;
use crate::expect;
use crate::outcome::Outcome;
use crate::swarm::baseline::{self, Baseline, Comparison};
use crate::swarm::{Item, Run, Settings, Stopped, Swarm};
use crate::text;

/// Number of seeds if neither seeds nor a budget are given.
const SEEDS: u64 = 1_000;

pub(super) fn run(args: &SwarmArgs, answer: &mut Answer) -> Ending {
    let sources = args
        .scenarios
        .iter()
        .map(|name| Source::open(name, &args.sets))
        .collect::<Result<Vec<_>, _>>()?;
    let scenarios = Vec::from_iter(sources.iter().map(Source::arguments));
    let baseline = args.baseline.as_deref().map(|path| opened(path, &scenarios)).transpose()?;
    // Without seeds, the budget sets the length of the swarm.
    let open_end = args.seeds.is_none() && baseline.is_none() && args.settings.budget.is_some();
    let default = match &baseline {
        Some(baseline) => baseline.seeds.0..baseline.seeds.1,
        None if open_end => 0..u64::MAX / sources.len() as u64,
        None => 0..SEEDS,
    };
    let seeds = args.seeds.clone().unwrap_or(default);
    let settings = Settings { scenarios: sources.len(), seeds, ..args.settings.clone() };
    let swarm = work(&settings, &sources);
    let metrics = baseline::metrics(&swarm.population);
    let compared: Vec<_> =
        baseline.iter().flat_map(|before| baseline::compare(&before.metrics, &metrics)).collect();
    let report = swarm.failures.first().and_then(|failure| {
        let plan = &failure.plan;
        let outcome = &failure.outcome;
        Report::make(&sources[failure.item.scenario], plan, outcome, &args.failures, answer)
    });
    if let Some(path) = &args.write_baseline {
        let done = swarm.population.runs / sources.len() as u64;
        let seeds = (settings.seeds.start, settings.seeds.start + done);
        let commit = COMMIT.to_owned();
        answer.wrote(path, Baseline { scenarios, seeds, commit, metrics }.write(path));
    }
    let missed = never_reached(&swarm, &sources);
    // A budget may end a swarm, but only after each scenario has had its turn.
    let may_end_early = open_end && swarm.population.runs >= sources.len() as u64;
    let verdict = match verdict(&swarm, may_end_early, &missed) {
        Verdict::Pass | Verdict::Undecided if compared.iter().any(|it| !it.is_met) => {
            Verdict::Violation
        }
        verdict => verdict,
    };
    answer.json(summary::json_of_swarm(&swarm));
    answer.json(json!({ "never_reached": missed, "failure": report, "population": compared }));
    if !args.quiet {
        answer.say(&summary::of_messages_in_swarm(&swarm));
        answer.say(&format!("{}\n{}", summary::of_swarm(&swarm), summary::lines_of_swarm(&swarm)));
        answer.say_written();
    }
    answer.say(&report.map(|report| report.text()).unwrap_or_default());
    failures(&swarm, &sources, answer);
    for comparison in compared.iter().filter(|it| !it.is_met) {
        answer.say(&format!("FAIL {comparison}\n"));
    }
    if let Some((run, second)) = swarm.mismatches.first() {
        show(run, second, &sources[run.item.scenario], answer);
    }
    if !args.quiet {
        answer.say(&(beside_baseline(&compared) + &sentence(&swarm, verdict, &missed)));
    }
    Ok(verdict)
}

fn beside_baseline(compared: &[Comparison]) -> String {
    let met = compared.iter().filter(|it| it.is_met).count();
    let most = baseline::WORSE_MAX * 100.0;
    match compared.len() {
        0 => String::new(),
        all => format!(
            "{met} of {all} metrics of all runs are at most {most:.0} % above the baseline.\n"
        ),
    }
}

/// Reads a baseline. Refuses one of other scenarios.
fn opened(path: &Path, arguments: &[String]) -> Result<Baseline, String> {
    let baseline = Baseline::read(path)?;
    if baseline.scenarios == arguments {
        return Ok(baseline);
    }
    let path = path.display();
    let theirs = baseline.scenarios.join(" ");
    Err(format!("{path} is of {theirs}, this swarm of {}", arguments.join(" ")))
}

fn work(settings: &Settings, sources: &[Source]) -> Swarm {
    let wanted = settings.runs();
    let by_time = settings.budget.filter(|_| wanted > u64::from(u32::MAX));
    let length = by_time.map_or(wanted, |budget| budget.as_millis() as u64);
    let unit = if by_time.is_some() { "ms" } else { "runs" };
    let bar = answer::bar(length, unit);
    let plan = |item: Item| sources[item.scenario].plan(item.seed);
    let swarm = Swarm::run(settings, &plan, &execute, &|swarm| {
        let done = swarm.population.runs;
        bar.set_position(by_time.map_or(done, |_| swarm.took.as_millis() as u64));
        bar.set_message(format!(
            "{:.0} runs/s, {} points, {} failed",
            done as f64 / swarm.took.as_secs_f64().max(1e-9),
            swarm.population.coverage.len(),
            swarm.failed
        ));
    });
    bar.finish_and_clear();
    swarm
}

/// Coverage points that a scenario requires and no run reached.
fn never_reached(swarm: &Swarm, sources: &[Source]) -> Vec<String> {
    let mut missed = BTreeSet::new();
    for source in sources {
        let plan = source.plan(0);
        let reached = |point: &str| swarm.population.coverage.contains_key(point);
        let runs = swarm.population.runs / sources.len() as u64;
        missed.extend(expect::never_reached(&plan, runs, reached));
    }
    Vec::from_iter(missed)
}

fn verdict(swarm: &Swarm, may_end_early: bool, missed: &[String]) -> Verdict {
    if !swarm.mismatches.is_empty() {
        return Verdict::Nondeterminism;
    }
    match swarm.stopped {
        _ if swarm.failed > 0 => Verdict::Violation,
        Stopped::Budget if !may_end_early => Verdict::Undecided,
        _ if swarm.population.runs == 0 || !missed.is_empty() => Verdict::Undecided,
        Stopped::Done | Stopped::Budget | Stopped::Stable | Stopped::Failed => Verdict::Pass,
    }
}

fn sentence(swarm: &Swarm, verdict: Verdict, missed: &[String]) -> String {
    let runs = text::count(swarm.population.runs);
    match verdict {
        Verdict::Pass => {
            let why = match swarm.stopped {
                Stopped::Stable => "; the last runs reached no new coverage point",
                Stopped::Done | Stopped::Budget | Stopped::Failed => "",
            };
            let twice = match swarm.repeated {
                0 => String::new(),
                repeated => {
                    format!(" {} were run twice with identical results.", text::count(repeated))
                }
            };
            let messages = &swarm.population.messages;
            let loss = messages.worst_loss().map(|(lost, seed)| {
                format!(
                    " But {} lost acknowledged messages, up to {} with seed {seed:#x}.",
                    counted(messages.runs_with_loss(), "run"),
                    text::count(lost)
                )
            });
            format!("PASS All rules held in {runs} runs{why}.{}{twice}\n", loss.unwrap_or_default())
        }
        Verdict::Undecided if missed.is_empty() => format!(
            "UNDECIDED No rule was broken in {runs} runs, but the time limit was reached before \
             all {} were done.\n",
            text::count(swarm.wanted)
        ),
        Verdict::Undecided => format!(
            "UNDECIDED No rule was broken in {runs} runs, but no run reached these coverage \
             points: {}\n",
            missed.join(", ")
        ),
        Verdict::Violation if swarm.failed == 0 => {
            format!(
                "All rules held in each of {runs} runs, but their metrics are worse than the \
                 baseline.\n"
            )
        }
        Verdict::Violation => {
            format!(
                "{} of {runs} runs broke a rule, or missed an expectation.\n",
                text::count(swarm.failed)
            )
        }
        Verdict::Nondeterminism | Verdict::Usage => format!(
            "NONDETERMINISM {} of {} runs gave a different result when repeated.\n",
            swarm.mismatches.len(),
            text::count(swarm.repeated)
        ),
    }
}

/// Answers with all failures. The first has a report of its own.
fn failures(swarm: &Swarm, sources: &[Source], answer: &mut Answer) {
    let mut all = Vec::new();
    for failure in &swarm.failures {
        let source = &sources[failure.item.scenario];
        let seed = format!("{:#x}", failure.item.seed);
        let violation = &failure.outcome.violation;
        if let Some(violation) = violation.as_ref().filter(|_| !all.is_empty()) {
            let repro = format!("simulate replay --seed {seed} {}", source.arguments());
            let violation = violation.line(&failure.plan.names);
            answer.say(&format!("FAIL {violation}\nrepro: {repro} (commit {COMMIT})\n"));
        }
        all.push(json!({ "scenario": source.name, "seed": seed, "violation": violation }));
    }
    answer.json(json!({ "failures": all }));
}

/// Prints the first event in which a repeated run differs.
fn show(run: &Run, second: &Outcome, source: &Source, answer: &mut Answer) {
    let plan = &run.plan;
    let first = &run.outcome;
    answer.say(&format!(
        "DIFFERS {} seed {:#x}: hash {:016x} and {:016x}\n",
        source.name, run.item.seed, first.hash, second.hash
    ));
    let first = Compared { name: "first run", plan, track: &first.track() };
    let second = Compared { name: "second run", plan, track: &second.track() };
    match difference(first, second, &execute) {
        Some(text) => answer.say(&text),
        None => answer.say("The events are equal, but the metrics differ.\n"),
    }
}
