//! Report of a failure: three lines, a case, and a smaller scenario that also fails.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use super::answer::{self, Answer};
use super::args::Failures;
use super::source::Source;
use crate::case::{COMMIT, Case};
use crate::execute::execute;
use crate::outcome::{Outcome, Violation};
use crate::plan::Plan;
use crate::scenario::{Scenario, builtin, text_of};
use crate::shrink::{Shrunk, shrink, shrink_file};
use crate::text;

/// Everything the user learns about a failure.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Report {
    /// The broken rule.
    pub(super) fail: Violation,
    /// The names of the nodes, which `fail` has by their numbers.
    names: Vec<String>,
    /// The command that repeats the run.
    pub(super) repro: String,
    /// The case file; `None` if it could not be written.
    pub(super) case: Option<PathBuf>,
    /// The smaller scenario.
    pub(super) shrunk: Option<Small>,
    /// Why there is no smaller scenario.
    pub(super) not_shrunk: Option<String>,
}

/// A smaller scenario that fails in the same way.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Small {
    /// Path of its file.
    pub(super) file: PathBuf,
    /// Faults, nodes and topics that are left.
    pub(super) faults: usize,
    pub(super) nodes: usize,
    pub(super) topics: usize,
    /// Number of runs that the search needed.
    pub(super) runs: u32,
    /// Whether the search finished before its time ran out.
    pub(super) is_complete: bool,
}

impl Report {
    /// Writes the files of a failure. `None`: the run broke no rule.
    pub(super) fn make(
        source: &Source,
        plan: &Plan,
        outcome: &Outcome,
        options: &Failures,
        answer: &mut Answer,
    ) -> Option<Self> {
        let violation = outcome.violation.as_ref()?;
        let path = |ending: &str| {
            let name = format!("{}.{ending}", file_stem(&source.name, plan.seed));
            options.cases.join(name)
        };
        let case = path("sim");
        let written = create_folder(&options.cases).and_then(|()| {
            let content = Case::new(&source.name, &source.text, plan, outcome);
            content.write(&case)
        });
        let case = answer.wrote(&case, written).then_some(case);
        let shrunk = if options.no_shrink {
            Err("not tried (--no-shrink)".to_owned())
        } else if case.is_none() {
            Err("not tried, because no file can be written".to_owned())
        } else {
            let scenario = Some(&source.scenario);
            let found =
                search(&source.name, scenario, plan, &violation.rule, options.shrink_budget);
            let found = found.ok_or_else(|| "no, the failure did not recur".to_owned());
            found.and_then(|shrunk| {
                Small::write(&shrunk, &path("min.toml")).map_err(|refusal| format!("no, {refusal}"))
            })
        };
        let not_shrunk = shrunk.as_ref().err().cloned();
        Some(Self {
            fail: violation.clone(),
            names: plan.names.clone(),
            repro: format!("simulate replay --seed {:#x} {}", plan.seed, source.arguments()),
            case,
            shrunk: shrunk.ok(),
            not_shrunk,
        })
    }

    /// The report as three lines.
    pub(super) fn text(&self) -> String {
        let shrunk = match &self.shrunk {
            Some(small) => small.text(),
            None => self.not_shrunk.clone().unwrap_or_default(),
        };
        format!(
            "FAIL {}\nrepro: {} (commit {COMMIT})\nshrunk: {shrunk}\n",
            self.fail.line(&self.names),
            self.repro
        )
    }
}

/// Looks for a smaller run that breaks the same rule. `scenario` is the one that has made the plan,
/// if that is known, and `name` is how the command line has named it.
pub(super) fn search(
    name: &str,
    scenario: Option<&Scenario>,
    plan: &Plan,
    rule: &str,
    budget: Duration,
) -> Option<Shrunk> {
    // Our own swarms draw settings and operations that no key of a scenario can remove.
    let is_ours = builtin::list().iter().any(|it| it.name == name && it.is_for_developers());
    let spinner = answer::spinner("looking for a smaller run that fails in the same way");
    let found = match scenario.filter(|it| it.table().is_some() && !is_ours) {
        Some(scenario) => shrink_file(scenario, plan.seed, rule, budget, &execute),
        None => shrink(plan, rule, budget, &execute),
    };
    spinner.finish_and_clear();
    found
}

/// Creates a folder for results if it does not exist.
pub(super) fn create_folder(folder: &Path) -> Result<(), String> {
    grapevine_syntax::values::local_path(&folder.to_string_lossy())?;
    std::fs::create_dir_all(folder).map_err(answer::at(folder))
}

/// Base name for the files of a failure, for example `case-split-brain-2a`.
///
/// A shrunk scenario that fails in turn gets a new name, so it overwrites no file.
fn file_stem(scenario: &str, seed: u64) -> String {
    let name = scenario.rsplit(['/', '\\']).next().unwrap_or(scenario);
    let name = name.strip_suffix(".toml").unwrap_or(name);
    let name = name.strip_prefix("case-").unwrap_or(name);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let plain = name.chars().map(|c| if is_plain(c) { c } else { '-' });
    let name: String = plain.take(NAME_CHARS_MAX).collect();
    format!("case-{name}-{seed:x}")
}

/// Maximum length of a scenario's name in file names. File systems allow 255 bytes in all.
const NAME_CHARS_MAX: usize = 100;

impl Small {
    /// Writes the result of a search as a scenario file for `simulate run`.
    pub(super) fn write(shrunk: &Shrunk, path: &Path) -> Result<Self, String> {
        let plan = &shrunk.plan;
        let fail = text::fail(&shrunk.plan, &shrunk.outcome);
        let text = format!(
            "# FAIL {fail}\n# simulate run --seed {:#x} {} (commit {COMMIT})\n{}",
            plan.seed,
            path.strip_prefix(".").unwrap_or(path).display(),
            shrunk.text.clone().unwrap_or_else(|| text_of(plan)),
        );
        answer::write(path, &text)?;
        let deployment = plan.broker.as_ref().and_then(|broker| broker.deployment.as_ref());
        Ok(Self {
            file: path.to_owned(),
            faults: plan.faults.len(),
            nodes: plan.nodes,
            topics: deployment.map_or(plan.topics, |it| it.topics.len()),
            runs: shrunk.runs,
            is_complete: shrunk.is_complete,
        })
    }

    /// `case-split-brain-3f21.min.toml (2 faults, 3 nodes, 1 topic)`
    pub(super) fn text(&self) -> String {
        let late = if self.is_complete { "" } else { ", until the time limit" };
        format!(
            "{} ({}, {}, {}){late}",
            self.file.strip_prefix(".").unwrap_or(&self.file).display(),
            counted(self.faults, "fault"),
            counted(self.nodes, "node"),
            counted(self.topics, "topic")
        )
    }
}

/// `1 fault`, `2 faults`
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::violation;

    fn small() -> Small {
        Small {
            file: PathBuf::from("./case-storm-3f21.min.toml"),
            faults: 2,
            nodes: 3,
            topics: 1,
            runs: 20,
            is_complete: true,
        }
    }

    #[test]
    fn a_failure_is_three_lines() {
        let report = Report {
            fail: Violation { node: Some(3), ..violation("S4", Duration::from_millis(71_204)) },
            names: Vec::new(),
            repro: "simulate replay --seed 0x3f21 asymmetric-minority".to_owned(),
            case: Some(PathBuf::from("./case-storm-3f21.sim")),
            shrunk: Some(small()),
            not_shrunk: None,
        };
        let commit = format!("(commit {COMMIT})");
        let text = |report: &Report| report.text().replace(&commit, "(commit 1a2b3c4)");
        assert_eq!(
            text(&report),
            "FAIL S4 lost-key node=3 owner=1 key=t007 t=71.204s\n\
             repro: simulate replay --seed 0x3f21 asymmetric-minority (commit 1a2b3c4)\n\
             shrunk: case-storm-3f21.min.toml (2 faults, 3 nodes, 1 topic)\n"
        );
        let late = Small { is_complete: false, ..small() };
        assert!(late.text().ends_with("1 topic), until the time limit"), "{}", late.text());
        let why = Some("not tried (--no-shrink)".to_owned());
        let alone = Report { shrunk: None, not_shrunk: why, ..report };
        assert!(text(&alone).ends_with("\nshrunk: not tried (--no-shrink)\n"), "{}", text(&alone));
    }

    #[test]
    fn files_of_a_failure_are_called_like_its_scenario_and_seed() {
        assert_eq!(file_stem("split-brain", 0x2a), "case-split-brain-2a");
        assert_eq!(file_stem("../mine/a b.toml", 0), "case-a-b-0");
        assert_eq!(file_stem("case-a-2a.min.toml", 0x2a), "case-a-2a-min-2a");
        assert!(file_stem(&"x".repeat(500), u64::MAX).len() < 200);
    }
}
