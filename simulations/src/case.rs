//! A run in a file, with everything that a replay needs.
//!
//! A `.sim` file is JSON, compressed with zstd. A replay on the same commit must end with the same
//! hash. On another commit the same faults happen at the same times, but the events may differ.

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::outcome::{Outcome, Violation};
use crate::packed::{Unpacker, pack};
use crate::plan::{self, Plan};

/// The commit this program was built from. `+` at the end: files were changed. `unknown`: no git.
pub const COMMIT: &str = env!("GRAPEVINE_COMMIT");

/// Version of the file format.
const FORMAT: u32 = 1;

/// Maximum size of an unpacked case. Real cases have a few KiB.
const CASE_BYTES_MAX: u64 = 64 << 20;

/// A run that can be repeated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Case {
    /// Version of the file format, 1.
    pub format: u32,
    /// Version of the program that wrote the case.
    pub version: String,
    /// See [`COMMIT`].
    pub commit: String,
    /// The scenario's name, as given on the command line.
    pub scenario: String,
    /// The scenario's file, after changes from the command line.
    pub text: String,
    /// The seed that the plan was made with.
    pub seed: u64,
    /// The plan that was executed.
    pub plan: Plan,
    /// The broken rule, with its time and event number.
    pub violation: Option<Violation>,
    /// Events of the run.
    pub events: u64,
    /// Hash over all events.
    pub hash: u64,
    /// The hash after each [`crate::outcome::CHECKPOINT_EVENTS`] events.
    pub checkpoints: Vec<u64>,
}

impl Exactness {
    /// Classifies a comparison of two runs by programs of these commits.
    pub fn of(is_same: bool, left: &str, right: &str) -> Self {
        match (is_same, is_one_program(left, right)) {
            (true, _) => Self::Exact,
            (false, true) => Self::Broken,
            (false, false) => Self::OtherProgram,
        }
    }
}

/// Whether both commits name the same program. Unknown and changed commits never match.
pub fn is_one_program(left: &str, right: &str) -> bool {
    left == right && left != "unknown" && !left.ends_with('+')
}

/// Result of a replay.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Exactness {
    /// Same hash: the runs are equal, bit for bit.
    Exact,
    /// Different hash on the same commit: the simulator is not deterministic.
    Broken,
    /// Different hash, but another program wrote the case.
    OtherProgram,
}

impl Case {
    /// Makes a case from a finished run.
    pub fn new(scenario: &str, text: &str, plan: &Plan, outcome: &Outcome) -> Self {
        Self {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: COMMIT.to_owned(),
            scenario: scenario.to_owned(),
            text: text.to_owned(),
            seed: plan.seed,
            plan: plan.clone(),
            violation: outcome.violation.clone(),
            events: outcome.stats.events,
            hash: outcome.hash,
            checkpoints: outcome.checkpoints.clone(),
        }
    }

    /// Compares a replay by a program of `commit` with the recorded run.
    pub fn exactness(&self, replay: &Outcome, commit: &str) -> Exactness {
        Exactness::of(replay.track() == self.track(), &self.commit, commit)
    }

    /// Same as [`Outcome::track`].
    pub fn track(&self) -> Vec<u64> {
        [&self.checkpoints[..], &[self.hash]].concat()
    }

    /// Reads a case from a file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let name = path.display();
        let packed = crate::file::read(path, CASE_BYTES_MAX >> 20)?;
        Self::from_bytes(&packed)
            .map_err(|reason| format!("{name}: not a case of `simulate`: {reason}"))
    }

    /// Writes the case to a file.
    pub fn write(&self, path: &Path) -> Result<(), String> {
        let written = self.to_bytes().and_then(|bytes| fs::write(path, bytes));
        written.map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Encodes the case as the content of a file.
    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        Ok(pack(&serde_json::to_vec(self)?))
    }

    /// Decodes the content of a file.
    pub fn from_bytes(packed: &[u8]) -> Result<Self, String> {
        let mut json = Vec::new();
        Unpacker::new(packed)
            .and_then(|unpacker| unpacker.take(CASE_BYTES_MAX).read_to_end(&mut json))
            .map_err(|error| error.to_string())?;
        // Through a value, as all plans: each kind of reader compiles their types anew.
        let case: Self = serde_json::from_slice(&json)
            .and_then(serde_json::from_value)
            .map_err(|error| error.to_string())?;
        if case.format != FORMAT {
            return Err(format!("format {}, this program knows {FORMAT}", case.format));
        }
        plan::check(&case.plan).map(|()| case)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{failing_plan, outcome_of};

    fn case() -> Case {
        let plan = failing_plan();
        let mut case = Case::new("storm", "schema = 1\n", &plan, &outcome_of(&plan, 12));
        case.commit = "1a2b3c4".to_owned();
        case
    }

    #[test]
    fn a_case_comes_back_from_its_file_as_it_was_to_the_last_bit_of_a_fraction() {
        let mut case = case();
        case.plan.link.loss = 0.1 + 0.2;
        case.plan.workload.churn = 1.0 / 3.0;
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("case-2a.sim");
        case.write(&path).unwrap();
        assert_eq!(Case::read(&path).unwrap(), case);
    }

    #[test]
    fn a_file_that_is_no_case_is_refused_with_its_name() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sim");
        assert!(Case::read(&path).unwrap_err().contains("x.sim"));
        let mut later = case();
        later.format = 2;
        for bytes in [b"hello".to_vec(), pack(b"{}"), { later.to_bytes().unwrap() }] {
            fs::write(&path, bytes).unwrap();
            let error = Case::read(&path).unwrap_err();
            assert!(error.contains("x.sim: not a case"), "{error}");
        }
    }

    #[test]
    fn a_case_of_commit_dc1bbe7_is_read() {
        let packed = include_bytes!("../tests/data/split-brain-dc1bbe7.sim");
        let case = Case::from_bytes(packed).unwrap();
        assert_eq!((case.commit.as_str(), case.plan.nodes), ("dc1bbe7", 10));
    }

    #[test]
    fn a_replay_is_exact_if_the_hash_is_the_same_and_broken_if_it_is_not_on_the_same_commit() {
        let case = case();
        let same = outcome_of(&case.plan, 12);
        let mut other = same.clone();
        other.hash ^= 1;
        assert_eq!(case.exactness(&same, "1a2b3c4"), Exactness::Exact);
        assert_eq!(case.exactness(&same, "fffffff"), Exactness::Exact);
        assert_eq!(case.exactness(&other, "1a2b3c4"), Exactness::Broken);
        assert_eq!(case.exactness(&other, "fffffff"), Exactness::OtherProgram);
        let changed = Case { commit: "1a2b3c4+".to_owned(), ..case };
        assert_eq!(changed.exactness(&other, "1a2b3c4+"), Exactness::OtherProgram);
    }
}
