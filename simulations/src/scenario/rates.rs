//! Rates in a scenario file: a number or a table.

#[cfg(test)]
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use crate::scenario::drawn::{Drawn, read};

/// A rate alone, or with more about it.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(test, derive(JsonSchema))]
#[cfg_attr(test, schemars(untagged))]
pub(crate) enum Rate<T> {
    /// Per second.
    Alone(Drawn<f64>),
    /// With more.
    Table(T),
}

/// `churn` of `[workload]`.
pub(crate) type Churn = Rate<ChurnTable>;
/// `lookups` of `[workload]`.
pub(crate) type Lookups = Rate<LookupsTable>;

/// Registrations and deletions.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct ChurnTable {
    /// Per second, all nodes together.
    pub rate: Drawn<f64>,
    /// Share of them that are registrations; 0.6 if left out.
    pub register: Option<Drawn<f64>>,
    /// Share that come as several in one instant: register, unregister, register again.
    pub bursts: Option<Drawn<f64>>,
    /// Channels per topic to draw from; 3 if left out.
    pub channels: Option<Drawn<u64>>,
}

/// `/lookup`s.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LookupsTable {
    /// Per second, all nodes together.
    pub rate: Drawn<f64>,
    /// At which nodes.
    pub from: Option<AnyNode>,
}

/// At which nodes.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum AnyNode {
    /// Each time another.
    Any,
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Rate<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            table @ toml::Value::Table(_) => read(table).map(Self::Table),
            rate => read(rate).map(Self::Alone),
        }
    }
}
