//! Scenario files: descriptions of what happens to a cluster.
//!
//! A [`Scenario`] may leave values open ("3 to 9 nodes", "some faults"). A seed turns it into a
//! [`Plan`] with exact values. `docs/simulation.md` describes the format. The types that read it
//! define it, and [`SCHEMA`] is generated from them.

pub mod axis;
pub mod builtin;
mod chaos;
mod check;
mod drawn;
mod error;
mod expand;
mod fault_expand;
mod fault_table;
mod file;
mod link_table;
mod lives;
mod nodes;
mod or_none;
mod partition_table;
mod plan_file;
mod rates;
mod words;

pub(crate) use grapevine_engine::span;
use serde::de::Error as _;

use crate::plan::Plan;
use crate::scenario::drawn::Dice;
pub use crate::scenario::error::ScenarioError;
use crate::scenario::file::File;
pub(crate) use crate::scenario::plan_file::text as text_of;

/// A parsed and checked scenario, which makes a plan for any seed.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Its name.
    pub name: String,
    /// Description; may be empty.
    pub description: String,
    /// The parsed file.
    table: toml::Table,
    content: Content,
}

/// Content of a scenario file.
#[derive(Clone, Debug)]
enum Content {
    /// A scenario with open values.
    File(Box<File>),
    /// An exact plan. The seed only decides its random choices.
    Plan(Box<Plan>),
}

impl Scenario {
    /// Parses a scenario. `file` names the text in errors. It is also the scenario's default name.
    pub fn parse(text: &str, file: &str) -> Result<Self, ScenarioError> {
        let wrong = |error: toml::de::Error| ScenarioError::from_toml(&error, text, file);
        let table: toml::Table = toml::from_str(text).map_err(wrong)?;
        let content = if table.contains_key(plan_file::KEY) {
            Content::read(&table)
        } else {
            // Parsed from the text, so that errors have a line and column.
            toml::from_str(text).map(Content::File)
        };
        let scenario = Self::new(table, content.map_err(wrong)?, file);
        match scenario.problem() {
            Some((path, message)) => Err(ScenarioError::at(&path, message, text, file)),
            None => Ok(scenario),
        }
    }

    fn new(table: toml::Table, content: Content, file: &str) -> Self {
        let stem = file.rsplit(['/', '\\']).next().unwrap_or(file);
        let stem = stem.strip_suffix(".toml").unwrap_or(stem);
        let said = |key: &str| table.get(key).and_then(toml::Value::as_str).map(str::to_owned);
        Self {
            name: said("name").unwrap_or_else(|| stem.to_owned()),
            description: said("description").unwrap_or_default(),
            table,
            content,
        }
    }

    /// Changes one value: `set("net.loss", "0.05")`, `set("fault.0.for", "9s")`.
    ///
    /// The value is parsed as TOML. If that fails, it is a string.
    pub fn set(&self, path: &str, value: &str) -> Result<Self, ScenarioError> {
        self.set_all([(path, value)])
    }

    /// Changes several values and checks only the result. Single changes may be invalid alone, such
    /// as a run that is shorter than its faults.
    pub fn set_all<'a>(
        &self,
        values: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, ScenarioError> {
        let mut table = toml::Value::Table(self.table.clone());
        let mut content = self.content.clone();
        let mut words = String::new();
        for (path, value) in values {
            let flag = format!("--set {path}");
            change(&mut table, path, value).map_err(|message| refused(&flag, message))?;
            content = table.as_table().map_or(Ok(content), Content::read).map_err(|error| {
                let error = ScenarioError::from_toml(&error, "", "");
                ScenarioError { notes: error.notes, ..refused(&flag, error.message) }
            })?;
            words = if words.is_empty() { flag } else { format!("{words} {flag}") };
        }
        let table = table.as_table().cloned().unwrap_or_default();
        let scenario = Self::new(table, content, &self.name);
        scenario.problem().map_or(Ok(scenario), |(_, message)| Err(refused(&words, message)))
    }

    /// The first contradiction in the file, with its key.
    fn problem(&self) -> Option<(String, String)> {
        let Content::File(file) = &self.content else { return None };
        let problem = check::problems(file).into_iter().next();
        problem.or_else(|| {
            let x = file.report.as_ref()?.x.as_ref()?;
            let message = format!("there is no key \"{x}\" in this file");
            self.find(x).is_none().then(|| ("report.x".to_owned(), message))
        })
    }

    /// Makes the plan for a seed.
    pub fn plan(&self, seed: u64) -> Plan {
        match &self.content {
            Content::File(file) => expand::plan(file, &self.name, Dice { seed, end: None }),
            Content::Plan(plan) => Plan { seed, ..plan.as_ref().clone() },
        }
    }

    /// The scenario as TOML, with all changes.
    pub fn to_toml(&self) -> String {
        self.table.to_string()
    }

    /// Settings of `simulate report`: the key for the x axis, and the figures.
    pub fn report(&self) -> Option<(Option<&str>, &[String])> {
        let Content::File(file) = &self.content else { return None };
        file.report.as_ref().map(|report| (report.x.as_deref(), report.y.as_slice()))
    }
}

impl Content {
    fn read(table: &toml::Table) -> Result<Self, toml::de::Error> {
        if table.contains_key(plan_file::KEY) {
            let plan = plan_file::read(table).map_err(toml::de::Error::custom)?;
            return Ok(Self::Plan(Box::new(plan)));
        }
        // Through text, because each kind of reader compiles all types of the file anew.
        toml::from_str(&table.to_string()).map(Self::File)
    }
}

/// Changes one value without checking the result.
fn change(table: &mut toml::Value, path: &str, value: &str) -> Result<(), String> {
    let value = toml::from_str::<toml::Table>(&format!("v = {value}"))
        .ok()
        .and_then(|mut table| table.remove("v"))
        .unwrap_or_else(|| toml::Value::String(value.to_owned()));
    let mut at = table;
    let mut above = "";
    for part in path.split('.') {
        at = match at {
            toml::Value::Array(all) => {
                let len = all.len();
                part.parse::<usize>()
                    .ok()
                    .and_then(|index| all.get_mut(index))
                    .ok_or_else(|| not_in_list(part, above, len))?
            }
            toml::Value::Table(inner) if inner.is_empty() && part.parse::<usize>().is_ok() => {
                return Err(not_in_list(part, above, 0));
            }
            toml::Value::Table(inner) => {
                inner.entry(part).or_insert_with(|| toml::Value::Table(toml::Table::new()))
            }
            _ => return Err(format!("there is nothing below \"{above}\"")),
        };
        above = part;
    }
    *at = value;
    Ok(())
}

/// Error for a part of a key that names no item of a list with this length.
fn not_in_list(part: &str, list: &str, len: usize) -> String {
    match len {
        0 => format!("\"{part}\": there is no \"{list}\" in the scenario"),
        1 => format!("\"{part}\": there is one \"{list}\", and its number is 0"),
        _ => format!("\"{part}\" is no \"{list}\": they are numbered from 0 to {}", len - 1),
    }
}

/// Error for a `--set` flag.
fn refused(flag: &str, message: String) -> ScenarioError {
    ScenarioError { file: flag.to_owned(), line: 0, column: 0, message, notes: Vec::new() }
}

/// The JSON Schema of the file format, for editors.
///
/// A test makes the file from the types. The code for that is a tenth of this package, so the
/// program has only its result.
pub const SCHEMA: &str = include_str!("../scenarios/schema.json");

#[cfg(test)]
mod tests;
