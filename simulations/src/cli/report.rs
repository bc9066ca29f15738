//! `simulate report`: measures the protocol's promises, or metrics that depend on a key.

use comfy_table::Table;
use serde_json::{Value, json};

use super::answer::{self, Answer};
use super::args::ReportArgs;
use super::failure::create_folder;
use super::source::Source;
use super::summary::row;
use super::{Ending, Verdict, summary};
use crate::case::{COMMIT, Case};
use crate::report::convergence::{Cell, LINES, Report, Settings, Unit};
use crate::report::page::{self, amount, metric_text};
use crate::report::sweep::Sweep;
use crate::scenario;
use crate::swarm::Run;
use crate::text;

/// Seeds for each value of a sweep.
const SWEEP_RUNS: u64 = 50;

pub(super) fn run(args: &ReportArgs, answer: &mut Answer) -> Ending {
    match &args.scenario {
        Some(name) => along_an_axis(args, name, answer),
        None => beside_targets(args, answer),
    }
}

fn beside_targets(args: &ReportArgs, answer: &mut Answer) -> Ending {
    let settings = &args.settings;
    refuse_unknown(&settings.only)?;
    let bar = answer::bar(settings.total(), "runs");
    let report = Report::make(settings, &|| bar.inc(1));
    bar.finish_and_clear();
    let cases = write_cases(args, &report, answer);
    if let Some(path) = &args.html {
        answer.write(path, &page::convergence(&report));
        answer.say_written();
    }
    let verdict = if report.missed() > 0 || !report.broken.is_empty() {
        Verdict::Violation
    } else if report.unknown() > 0 || report.runs == 0 || report.runs < report.wanted {
        Verdict::Undecided
    } else {
        Verdict::Pass
    };
    answer.json(json_of(&report));

    answer.say(&format!("{}\n", table(&report)));
    for (broken, case) in report.broken.iter().zip(&cases) {
        answer.say(&format!("FAIL {}\n", text::fail(&broken.plan, &broken.outcome)));
        if let Some(case) = case {
            let name = &broken.plan.name;
            answer.say(&format!("repro: simulate replay {case} ({name}, commit {COMMIT})\n"));
        }
    }
    answer.say(&sentence(&report, verdict));
    Ok(verdict)
}

fn refuse_unknown(only: &[String]) -> Result<(), String> {
    let mut names: Vec<&str> = LINES.iter().map(|line| line.name).collect();
    names.dedup();
    match only.iter().find(|name| !names.contains(&name.as_str())) {
        Some(name) => Err(format!("there is no metric {name:?}; there are {}", names.join(", "))),
        None => Ok(()),
    }
}

/// Writes a case for each run that broke a rule. `None`: the file could not be written.
fn write_cases(args: &ReportArgs, report: &Report, answer: &mut Answer) -> Vec<Option<String>> {
    let mut write = |Run { plan, outcome, .. }: &Run| {
        let path = args.cases.join(format!("{}-{:x}.sim", plan.name, plan.seed));
        let text = scenario::text_of(plan);
        let case = Case::new(&plan.name, &text, plan, outcome);
        let written = create_folder(&args.cases).and_then(|()| case.write(&path));
        answer.written(written).map(|()| path.display().to_string())
    };
    report.broken.iter().map(&mut write).collect()
}

fn table(report: &Report) -> Table {
    let mut table = summary::table();
    table.set_header(row("", report.sizes().map(|nodes| format!("{nodes} nodes"))));
    for (line, cells) in &report.lines {
        table.add_row(row(line.what, cells.iter().map(|cell| text_of(cell, line.unit))));
    }
    table
}

/// Cell text: `0.31 s of 0.50 s`, or `MISSED 0.62 s > 0.50 s`.
fn text_of(cell: &Cell, unit: Unit) -> String {
    let Some(value) = cell.value.map(|value| amount(value, unit)) else { return "-".to_owned() };
    match (cell.target.map(|target| amount(target, unit)), cell.is_met) {
        (Some(target), Some(false)) => format!("MISSED {value} > {target}"),
        (Some(target), _) => format!("{value} of {target}"),
        (None, _) => value,
    }
}

fn sentence(report: &Report, verdict: Verdict) -> String {
    let metrics = report.lines.iter().map(|(_, cells)| cells.len()).sum::<usize>();
    let what = format!(
        "{metrics} results from {} runs, {:.1} node-days simulated in {}, with all rules checked. \
         Each cell shows the result, then its target.\n",
        text::count(report.runs),
        report.node_days,
        text::time(report.took)
    );
    let end = match verdict {
        Verdict::Pass => "PASS Every result is within its target.".to_owned(),
        Verdict::Undecided => format!(
            "UNDECIDED No target was missed, but only {} of {} runs were done, and {} results have \
             no measurements.",
            report.runs,
            report.wanted,
            report.unknown()
        ),
        Verdict::Violation | Verdict::Usage | Verdict::Nondeterminism => {
            format!(
                "FAIL {} results miss their targets, and {} runs broke a rule.",
                report.missed(),
                report.broken.len()
            )
        }
    };
    format!("{what}{end}\n")
}

fn json_of(report: &Report) -> Value {
    let lines = report.lines.iter().map(|(line, cells)| {
        json!({ "name": line.name, "what": line.what, "unit": line.unit, "cells": cells })
    });
    let broken = report.broken.iter().map(|broken| {
        json!({
            "scenario": broken.plan.name,
            "seed": format!("{:#x}", broken.plan.seed),
            "violation": broken.outcome.violation,
        })
    });
    json!({
        "runs": report.runs,
        "wanted": report.wanted,
        "node_days": report.node_days,
        "took_s": report.took.as_secs_f64(),
        "lines": lines.collect::<Vec<_>>(),
        "broken": broken.collect::<Vec<_>>(),
    })
}

fn along_an_axis(args: &ReportArgs, name: &str, answer: &mut Answer) -> Ending {
    let source = Source::open(name, &args.sets)?;
    let refused = |error: String| format!("{name}: {error}");
    let Settings { runs, jobs, budget, .. } = args.settings;
    let runs = runs.unwrap_or(SWEEP_RUNS);
    let bar = answer::spinner("run by run");
    let sweep =
        Sweep::make(&source.scenario, runs, jobs, budget, &|| bar.inc(1)).map_err(refused)?;
    bar.finish_and_clear();
    if let Some(path) = &args.html {
        answer.write(path, &page::sweep(&sweep));
        answer.say_written();
    }
    let verdict = if sweep.points.iter().any(|point| point.failed > 0) {
        Verdict::Violation
    } else if sweep.is_cut_short {
        Verdict::Undecided
    } else {
        Verdict::Pass
    };
    answer.json(json!(sweep));
    answer.json(json!({"took": null, "took_s": sweep.took.as_secs_f64()}));

    answer.say(&format!("{}\n", table_of_sweep(&sweep)));
    for point in &sweep.points {
        if let Some((seed, violation)) = &point.failure {
            let arguments = source.arguments();
            answer.say(&format!(
                "FAIL {violation}\nrepro: simulate replay --seed {seed:#x} --set {}={} {arguments} \
                 (commit {COMMIT})\n",
                sweep.x, point.value
            ));
        }
    }
    answer.say(&format!(
        "{} with {runs} seeds for each value of {}, in {}\n",
        text::name(&sweep.scenario),
        sweep.x,
        text::time(sweep.took)
    ));
    Ok(verdict)
}

fn table_of_sweep(sweep: &Sweep) -> Table {
    let mut table = summary::table();
    let names = sweep.y.iter().map(|metric| metric.name.clone());
    table.set_header(row(&sweep.x, names.chain(["runs", "failed"].map(str::to_owned))));
    for point in &sweep.points {
        let metrics = sweep.y.iter().zip(&point.metrics);
        let texts = metrics.map(|(metric, value)| metric_text(metric, *value));
        let counts = [point.runs, point.failed].map(text::count);
        table.add_row(row(&point.value, texts.chain(counts)));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_stands_beside_its_target_and_says_if_it_is_missed() {
        let cell = |value: f64, is_met| Cell {
            nodes: 10,
            value: Some(value),
            target: Some(0.5),
            is_met: Some(is_met),
            count: 3.0,
            spread: None,
        };
        assert_eq!(text_of(&cell(0.312, true), Unit::Seconds), "0.31 s of 0.50 s");
        assert_eq!(text_of(&cell(0.62, false), Unit::Seconds), "MISSED 0.62 s > 0.50 s");
        let nothing = Cell { value: None, is_met: None, ..cell(0.0, true) };
        assert_eq!(text_of(&nothing, Unit::Seconds), "-");
    }
}
