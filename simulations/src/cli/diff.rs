//! `simulate diff`: shows where the runs of two cases differ.
//!
//! The recorded runs are compared. Both are executed again to see their events. The output says if
//! a repeated run differs from its case.

use std::path::Path;

use serde_json::json;

use super::answer::{self, Answer};
use super::compare::{Compared, difference};
use super::{Ending, Verdict, source};
use crate::case::{COMMIT, Case, Exactness, is_one_program};
use crate::execute::execute;
use crate::outcome::Outcome;
use crate::text;

/// One of two cases.
struct Side {
    name: String,
    case: Case,
    /// Outcome of the repeated run.
    again: Outcome,
    exactness: Exactness,
}

impl Side {
    fn read(path: &Path) -> Result<Self, String> {
        let case = source::case(path, "diff")?;
        let again = execute(&case.plan, None);
        let exactness = case.exactness(&again, COMMIT);
        Ok(Self { name: path.display().to_string(), case, again, exactness })
    }

    /// The run in one line. A second line follows if the repeated run differs.
    fn text(&self) -> String {
        let case = &self.case;
        let end = case.violation.as_ref().map_or_else(
            || "all rules held".to_owned(),
            |it| format!("FAIL {}", it.line(&case.plan.names)),
        );
        let mut text = format!(
            "{}: {} seed {:#x}, {} events, hash {:016x}: {end}\n",
            self.name,
            text::name(&case.scenario),
            case.seed,
            case.events,
            case.hash
        );
        if self.exactness != Exactness::Exact {
            text.push_str(&format!(
                "  executed here it has the hash {:016x} (case by commit {}, this is {COMMIT})\n",
                self.again.hash, case.commit
            ));
        }
        text
    }
}

pub(super) fn run(left: &Path, right: &Path, answer: &mut Answer) -> Ending {
    let left = Side::read(left)?;
    let right = Side::read(right)?;
    let verdict = verdict(&left, &right);
    let text = comparison(&left, &right);
    let sides = [&left, &right];
    answer.json(json!({
        "verdict": if verdict == Verdict::Violation { json!("differ") } else { json!(verdict) },
        "hashes": sides.map(|side| format!("{:016x}", side.case.hash)),
        "hashes_here": sides.map(|side| format!("{:016x}", side.again.hash)),
        "exact": sides.map(|side| side.exactness == Exactness::Exact),
        "differ": text,
    }));
    answer.say(&format!("{}{}", left.text(), right.text()));
    answer.say(text.as_deref().unwrap_or("They are the same run, bit for bit.\n"));
    if verdict == Verdict::Nondeterminism {
        answer::err("The plans are equal and so is the program, so the runs should be.\n");
    }
    Ok(verdict)
}

fn verdict(left: &Side, right: &Side) -> Verdict {
    let is_one = left.case.track() == right.case.track();
    let is_broken = [left, right].iter().any(|side| side.exactness == Exactness::Broken);
    let is_one_plan = left.case.plan == right.case.plan;
    if is_broken
        || (is_one_plan && !is_one && is_one_program(&left.case.commit, &right.case.commit))
    {
        Verdict::Nondeterminism
    } else if is_one {
        Verdict::Pass
    } else {
        Verdict::Violation
    }
}

/// Text about the first difference; `None` if the runs are equal.
fn comparison(left: &Side, right: &Side) -> Option<String> {
    difference(
        Compared { name: &left.name, plan: &left.case.plan, track: &left.case.track() },
        Compared { name: &right.name, plan: &right.case.plan, track: &right.case.track() },
        &execute,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{failing_plan, outcome_of};

    fn side(commit: &str, change: impl FnOnce(&mut Case)) -> Side {
        let plan = failing_plan();
        let again = outcome_of(&plan, 9);
        let mut case = Case::new("storm", "", &plan, &again);
        case.commit = commit.to_owned();
        change(&mut case);
        let exactness = case.exactness(&again, "1a2b3c4");
        Side { name: "a.sim".to_owned(), case, again, exactness }
    }

    #[test]
    fn what_the_cases_say_of_their_runs_is_compared_and_not_what_they_are_today() {
        let same = || side("fffffff", |_| ());
        let other = |commit| side(commit, |case| case.hash ^= 1);
        assert_eq!(verdict(&same(), &same()), Verdict::Pass);
        assert_eq!(verdict(&same(), &other("eeeeeee")), Verdict::Violation, "two programs");
        assert_eq!(verdict(&same(), &other("fffffff")), Verdict::Nondeterminism);
        let today = other("1a2b3c4");
        assert_eq!(verdict(&today, &today), Verdict::Nondeterminism, "it was another run");
        assert!(today.text().contains("executed here it has the hash"), "{}", today.text());
        let elsewhere = side("fffffff", |case| (case.plan.seed, case.hash) = (7, 7));
        assert_eq!(verdict(&same(), &elsewhere), Verdict::Violation, "two plans");
    }
}
