//! Scenario files: descriptions of what happens to a cluster.
//!
//! A [`Scenario`] may leave values open ("3 to 9 nodes", "some faults"). A seed turns it into a
//! [`Plan`] with exact values. [`SCHEMA`] has all keys with their types and meanings, and
//! `docs/simulation.md` explains the usual ones.

pub mod axis;
mod broker;
pub mod builtin;
mod chaos;
mod deployment;
mod drawn;
mod error;
mod expand;
mod fault_table;
mod faults;
mod key;
mod layout;
mod links;
mod node_config;
mod nodes;
mod partition;
mod plan_file;
mod repairs;
mod schema;
mod timing;

use std::path::{Path, PathBuf};

pub(crate) use grapevine_engine::span;

pub(crate) use self::deployment::CONSUMER_LAG;
use self::drawn::{End, PlanRng};
pub use self::error::ScenarioError;
use self::error::{Checked, KeyError};
pub(crate) use self::fault_table::with_listed_faults;
use self::key::Key;
pub(crate) use self::plan_file::text as text_of;
pub use self::schema::{SCHEMA, schema_for_users};
use crate::metric::Metric;
use crate::plan::{self, Plan};

/// A parsed and checked scenario, which makes a plan for any seed.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Its name.
    pub name: String,
    /// Description; may be empty.
    pub description: String,
    /// Its keys as they were written, and the folder at which their paths begin.
    written: toml::Value,
    folder: PathBuf,
    /// The same, with the contents of the files that they name.
    file: toml::Value,
    /// What a node would say about its config file.
    config_warnings: Vec<String>,
    /// The exact plan, if the file has one. The seed then only decides its random choices.
    exact: Option<Box<Plan>>,
}

impl Scenario {
    /// Parses a scenario. `file` names the text in errors. It is also the scenario's default name.
    pub fn parse(text: &str, file: &str) -> Result<Self, ScenarioError> {
        let table: toml::Table =
            toml::from_str(text).map_err(|error| ScenarioError::from_toml(&error, text, file))?;
        let stem = file.rsplit(['/', '\\']).next().unwrap_or(file);
        let stem = stem.strip_suffix(".toml").unwrap_or(stem);
        let folder = Path::new(file).parent().unwrap_or(Path::new(""));
        Self::new(table.into(), stem, folder).map_err(|error| error.locate(Some(text), file))
    }

    /// Checks a file. Amounts and times are checked in two plans: one with all open values at their
    /// minimum, one at their maximum.
    fn new(written: toml::Value, name: &str, folder: &Path) -> Checked<Self> {
        let mut file = written.clone();
        let config_warnings = node_config::read_files(&mut file, folder)?;
        let string_of = |key: &str| file.get(key).and_then(toml::Value::as_str).map(str::to_owned);
        let name = string_of("name").unwrap_or_else(|| name.to_owned());
        let description = string_of("description").unwrap_or_default();
        let folder = folder.to_owned();
        let scenario =
            Self { name, description, written, folder, file, config_warnings, exact: None };
        if scenario.file.get(plan_file::KEY).is_some() {
            let plan = plan_file::read(&scenario.file).map_err(|why| KeyError::new("", why))?;
            return Ok(Self { exact: Some(Box::new(plan)), ..scenario });
        }
        schema::check_file(&scenario.file)?;
        let report = scenario.root().get("report");
        for name in report.get("y").items() {
            Metric::parse(name.string().unwrap_or_default()).or_else(|why| name.refuse(why))?;
        }
        if let Some(x) =
            report.get("x").string().filter(|x| axis::find(&scenario.file, x).is_none())
        {
            return report.get("x").refuse(format!("there is no key \"{x}\" in this file"));
        }
        for end in [End::Least, End::Most] {
            let plan = expand::plan(&scenario.file, "", PlanRng { seed: 0, end: Some(end) })?;
            plan::problem(&plan).or_else(|| timing::problem(&plan)).map_or(Ok(()), Err)?;
        }
        Ok(scenario)
    }

    fn root(&self) -> Key<'_> {
        Key::root(&self.file, PlanRng { seed: 0, end: None })
    }

    /// What the file most likely does not mean, one sentence each.
    pub fn warnings(&self) -> Vec<String> {
        let file = self.root();
        let faults = file.get("fault");
        let of_faults = faults.items().filter_map(|fault| partition::warning(&file, &fault));
        self.config_warnings.iter().cloned().chain(of_faults).collect()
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
        let mut file = self.written.clone();
        let mut flags = Vec::new();
        for (path, value) in values {
            let flag = format!("--set {path}");
            let changed = change(&mut file, path, value);
            changed.map_err(|message| KeyError::new("", message).locate(None, &flag))?;
            flags.push(flag);
        }
        Self::new(file, &self.name, &self.folder)
            .map_err(|error| error.locate(None, &flags.join(" ")))
    }

    /// Makes the plan for a seed.
    pub fn plan(&self, seed: u64) -> Plan {
        match &self.exact {
            Some(plan) => Plan { seed, ..plan.as_ref().clone() },
            None => expand::plan(&self.file, &self.name, PlanRng { seed, end: None })
                .expect("the file was checked, and no mistake depends on the seed"),
        }
    }

    /// The scenario as TOML, with all changes.
    pub fn to_toml(&self) -> String {
        self.file.as_table().map(layout::text).unwrap_or_default()
    }

    /// The keys of the file, unless it is an exact plan.
    pub(crate) fn table(&self) -> Option<&toml::Table> {
        self.file.as_table().filter(|_| self.exact.is_none())
    }

    /// The scenario of the same name with these keys, if they are valid.
    pub(crate) fn with_table(&self, table: toml::Table) -> Option<Self> {
        Self::new(table.into(), &self.name, &self.folder).ok()
    }

    /// Settings of `simulate report`: the key for the x axis, and the metrics.
    pub fn report(&self) -> Option<(&str, Vec<Metric>)> {
        let report = self.root().get("report");
        let y = report.get("y");
        let y = Vec::from_iter(y.items().filter_map(|name| Metric::parse(name.string()?).ok()));
        Some((report.get("x").string()?, y)).filter(|(_, y)| !y.is_empty())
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
                let name = key::spelling(inner, part);
                inner.entry(name).or_insert_with(|| toml::Value::Table(toml::Table::new()))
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

#[cfg(test)]
mod tests;
#[cfg(test)]
mod verb_tests;
