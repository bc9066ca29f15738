//! Scenarios and cases that are named on the command line.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use grapevine_protocol::text_of_file;

use super::answer::{self, at};
use super::trace_file;
use crate::case::Case;
use crate::file;
use crate::packed;
use crate::plan::Plan;
use crate::scenario::{Scenario, builtin};
use crate::text;

/// Largest scenario file. Parsing takes many times its size in memory.
const SCENARIO_MEBIBYTES_MAX: u64 = 4;

/// A scenario with its name and text.
#[derive(Clone, Debug)]
pub(super) struct Source {
    /// Name or path, as given.
    pub(super) name: String,
    /// Content of the file, after `--set`.
    pub(super) text: String,
    /// Arguments of `--set`, as given.
    pub(super) sets: Vec<String>,
    /// The parsed scenario, after `--set`.
    pub(super) scenario: Scenario,
}

impl Source {
    /// Reads a scenario and applies `sets`.
    pub(super) fn open(name: &str, sets: &[String]) -> Result<Self, String> {
        let text = match builtin::list().iter().find(|builtin| builtin.name == name) {
            Some(builtin) => builtin.text.to_owned(),
            None => read(name)?,
        };
        let scenario = Scenario::parse(&text, name).map_err(|error| error.to_string())?;
        let values = sets.iter().map(|set| {
            let (key, value) =
                set.split_once('=').ok_or_else(|| format!("--set {set}: expected KEY=VALUE"))?;
            Ok((key.trim(), value.trim()))
        });
        let values: Vec<(&str, &str)> = values.collect::<Result<_, String>>()?;
        let scenario = scenario.set_all(values).map_err(|error| error.to_string())?;
        for warning in scenario.warnings() {
            answer::err(&format!("simulate: warning: {name}: {warning}\n"));
        }
        let text = if sets.is_empty() { text } else { scenario.to_toml() };
        Ok(Self { name: name.to_owned(), text, sets: sets.to_vec(), scenario })
    }

    /// Makes the plan for a seed.
    pub(super) fn plan(&self, seed: u64) -> Plan {
        self.scenario.plan(seed)
    }

    /// Command line arguments that select this scenario and its changes.
    pub(super) fn arguments(&self) -> String {
        let sets: String = self.sets.iter().map(|set| format!("--set {} ", quoted(set))).collect();
        sets + &quoted(&self.name)
    }
}

/// Whether a file is a case, by its name or its first bytes.
pub(super) fn is_case(path: &Path) -> bool {
    let begins = || {
        let mut bytes = [0; packed::MAGIC.len()];
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut bytes));
        read.is_ok() && bytes == packed::MAGIC
    };
    path.extension().is_some_and(|extension| extension == "sim")
        || (!trace_file::is_name(path) && begins())
}

/// Reads a case. For other files the error says what to do.
pub(super) fn case(path: &Path, command: &str) -> Result<Case, String> {
    let name = path.display().to_string();
    let arguments = quoted(&name);
    let is_builtin = builtin::list().iter().any(|builtin| builtin.name == name);
    if is_builtin || path.extension().is_some_and(|extension| extension == "toml") {
        let hint = match command {
            "replay" => format!("choose a run by its seed: simulate replay --seed 0 {arguments}"),
            _ => format!("write a case with: simulate run {arguments} --case FILE"),
        };
        return Err(format!("{name} is a scenario, not a case; {hint}"));
    }
    if trace_file::is_name(path) {
        return Err(format!("{name} is a trace, not a case; simulate render {arguments} draws it"));
    }
    if !path.exists() {
        return Err(nothing(&name));
    }
    Case::read(path)
}

/// Refuses `--seed` and `--set` for a case or a trace, since each is exactly one run.
pub(super) fn refuse_changes(
    name: &str,
    kind: &str,
    seed: Option<u64>,
    sets: &[String],
) -> Result<(), String> {
    let flag = match sets.first() {
        _ if seed.is_some() => "--seed".to_owned(),
        Some(set) => format!("--set {set}"),
        None => return Ok(()),
    };
    Err(format!("{name} is a {kind}, which is one run: leave out {flag}"))
}

fn read(name: &str) -> Result<String, String> {
    let path = Path::new(name);
    if !path.exists() {
        return Err(nothing(name));
    }
    if is_case(path) {
        return Err(format!(
            "{name} is a case, not a scenario; simulate replay {} repeats it",
            quoted(name)
        ));
    }
    text_of_file(&file::read(path, SCENARIO_MEBIBYTES_MAX)?).map_err(at(path))
}

/// Error for a name that is neither a file nor a built-in scenario.
fn nothing(name: &str) -> String {
    let names: Vec<&str> = builtin::list().iter().map(|builtin| builtin.name).collect();
    let near = text::nearest(name, &names, 0.8);
    let hint = near.map_or_else(String::new, |known| format!("; did you mean {known}?"));
    format!(
        "there is no file {name:?}, neither a case nor a scenario{hint}\nbuilt-in: {}",
        names.join(", ")
    )
}

/// Quotes a word for a shell, if necessary.
pub(super) fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_come_back_from_a_shell_as_they_were() {
        assert_eq!(quoted("split-brain"), "split-brain");
        assert_eq!(quoted("net.delay={ const = \"1ms\" }"), "'net.delay={ const = \"1ms\" }'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
    }

    #[test]
    fn a_scenario_that_powershell_wrote_is_read() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("mine.toml");
        let bytes = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        let scenario = &builtin::list()[0];
        std::fs::write(&path, bytes(&format!("\u{feff}{}", scenario.text))).unwrap();
        assert_eq!(Source::open(path.to_str().unwrap(), &[]).unwrap().text, scenario.text);
        std::fs::write(&path, bytes(scenario.text)).unwrap();
        let refusal = Source::open(path.to_str().unwrap(), &[]).unwrap_err().to_string();
        assert!(refusal.ends_with("line 1 is not UTF-8: save it as UTF-8"), "{refusal}");
    }

    #[test]
    fn a_scenario_beyond_the_limit_is_refused_unread() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("large.toml");
        let open = |bytes: u64| {
            let mut text = format!("{}\n#", builtin::list()[0].text).into_bytes();
            text.resize(usize::try_from(bytes).unwrap(), b' ');
            std::fs::write(&path, text).unwrap();
            Source::open(path.to_str().unwrap(), &[]).map(drop)
        };
        assert_eq!(open(SCENARIO_MEBIBYTES_MAX << 20), Ok(()));
        let refusal = open((SCENARIO_MEBIBYTES_MAX << 20) + 1).unwrap_err();
        assert!(refusal.ends_with("large.toml: larger than the limit of 4 MiB"), "{refusal}");
        let endless = Source::open("/dev/zero", &[]).unwrap_err();
        assert_eq!(endless, "/dev/zero: larger than the limit of 4 MiB");
    }

    #[test]
    fn a_file_of_another_kind_is_refused_with_what_it_is_and_what_to_do() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = |name: &str| dir.path().join(name);
        let plan = crate::testing::failing_plan();
        let outcome = crate::testing::outcome_of(&plan, 9);
        let written = Case::new("storm", "", &plan, &outcome);
        for name in ["a.sim", "renamed"] {
            written.write(&path(name)).unwrap();
            let refusal = Source::open(&path(name).display().to_string(), &[]).unwrap_err();
            assert!(refusal.to_string().contains("is a case, not a scenario"), "{refusal}");
            assert_eq!(case(&path(name), "replay").unwrap(), written);
        }
        for (name, expected) in [
            (
                "split-brain",
                "is a scenario, not a case; choose a run by its seed: simulate replay --seed 0",
            ),
            ("x.toml", "is a scenario, not a case"),
            ("t.jsonl", "is a trace, not a case; simulate render"),
            ("t.jsonl.zst", "is a trace"),
            ("split-brian", "neither a case nor a scenario; did you mean split-brain?"),
            ("gone.sim", "there is no file"),
        ] {
            let refusal = case(Path::new(name), "replay").unwrap_err().to_string();
            assert!(refusal.contains(expected), "{name}: {refusal}");
        }
    }
}
