//! Finds the settings with which a failing scenario passes, by running it again with each.

use std::fmt;

use toml::{Table, Value};

use crate::execute::Execute;
use crate::scenario::Scenario;

/// One key of `[broker]`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remedy {
    key: &'static str,
    /// As TOML.
    value: &'static str,
    /// The keys that it decides, and that could contradict it.
    replaces: &'static [&'static str],
}

/// The cheapest come first.
const REMEDIES: [Remedy; 5] = [
    Remedy { key: "drain_on_stop", value: "\"1m\"", replaces: &[] },
    Remedy { key: "safety", value: "\"machine\"", replaces: &["replicas", "min_replicas"] },
    Remedy {
        key: "safety",
        value: "\"power\"",
        replaces: &["replicas", "min_replicas", "durability"],
    },
    Remedy {
        key: "gateway",
        value: "true",
        replaces: &["consumer_poll", "consumer_max_in_flight"],
    },
    Remedy { key: "consumers_at", value: "\"all\"", replaces: &[] },
];

impl Remedy {
    /// The remedies for a run that misses an expectation about messages.
    pub(crate) fn all<'a>(
        scenario: &'a Scenario,
        seed: u64,
        execute: &'a Execute<'a>,
    ) -> impl Iterator<Item = Self> {
        REMEDIES.into_iter().filter(move |remedy| remedy.helps(scenario, seed, execute))
    }

    /// Whether a run passes with it.
    pub(crate) fn helps(&self, scenario: &Scenario, seed: u64, execute: &Execute<'_>) -> bool {
        let Some(changed) = self.applied_to(scenario) else { return false };
        execute(&changed.plan(seed), None).violation.is_none()
    }

    /// `None` if the scenario has no named topics, has this setting, or is invalid with it.
    fn applied_to(&self, scenario: &Scenario) -> Option<Scenario> {
        let mut file = scenario.table()?.clone();
        let broker = file.get_mut("broker").and_then(Value::as_table_mut)?;
        let value = self.to_string().parse::<Table>().ok()?.remove(self.key)?;
        if !broker.contains_key("topic") || broker.get(self.key) == Some(&value) {
            return None;
        }
        // A number above that of the remedy stays, because it contradicts nothing.
        broker.retain(|key, it| !self.replaces.contains(&key) || it.as_integer() > Some(2));
        broker.insert(self.key.to_owned(), value);
        scenario.with_table(file)
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", self.key, self.value)
    }
}
