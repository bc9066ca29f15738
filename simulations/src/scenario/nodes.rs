//! Selects nodes: by number, list, region, or at random.

#[cfg(test)]
use std::borrow::Cow;
use std::collections::BTreeMap;

#[cfg(test)]
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use crate::plan::Partition;
use crate::scenario::drawn::{Dice, read};

/// A selection of nodes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Nodes {
    /// One node.
    One(usize),
    /// A list of nodes.
    List(Vec<usize>),
    /// All nodes.
    All,
    /// This many random nodes.
    Any(usize),
    /// A random number of random nodes.
    Random,
    /// This percentage of the nodes, at random; at least one.
    Percent(u64),
    /// The nodes of a region.
    Region(String),
}

/// Data for selecting nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Roster<'a> {
    /// Number of nodes.
    pub nodes: usize,
    /// Regions with their nodes.
    pub regions: &'a BTreeMap<String, Vec<usize>>,
    /// Random choices.
    pub dice: Dice,
}

impl Roster<'_> {
    /// Every node.
    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.nodes).collect()
    }

    /// This many random nodes, in order.
    pub(crate) fn some(&self, count: usize, place: &str, ids: &[u64]) -> Vec<usize> {
        let mut some = self.dice.shuffled(&self.all(), place, ids);
        some.truncate(count.clamp(1, self.nodes));
        some.sort_unstable();
        some
    }

    /// A partition with `count` random nodes on one side and a bridge.
    pub(crate) fn bridge(
        &self,
        bridge: usize,
        count: usize,
        place: &str,
        ids: &[u64],
    ) -> Partition {
        let others: Vec<usize> = self.all().into_iter().filter(|&node| node != bridge).collect();
        let mut side = self.dice.shuffled(&others, place, ids);
        side.truncate(count);
        side.sort_unstable();
        Partition::Bridge { bridge, side }
    }

    /// Cuts each link with probability `p`, independently.
    pub(crate) fn cut_links(&self, p: f64, place: &str, ids: [u64; 2]) -> Partition {
        let pairs = (0..self.nodes).flat_map(|a| (a + 1..self.nodes).map(move |b| (a, b)));
        let is_cut = |&(a, b): &(usize, usize)| {
            self.dice.share(place, &[ids[0], ids[1], a as u64, b as u64]) < p
        };
        Partition::Links(pairs.filter(is_cut).collect())
    }
}

impl Nodes {
    /// The selected nodes, in order.
    pub(crate) fn resolve(&self, roster: &Roster<'_>, place: &str, ids: &[u64]) -> Vec<usize> {
        match self {
            Self::One(node) => vec![*node],
            Self::List(nodes) => nodes.clone(),
            Self::All => roster.all(),
            Self::Any(count) => roster.some(*count, place, ids),
            Self::Random => {
                let count = 1 + roster.dice.index(roster.nodes, &format!("{place}.count"), ids);
                roster.some(count, place, ids)
            }
            Self::Percent(percent) => {
                let count = (roster.nodes as u64 * percent).div_ceil(100);
                roster.some(count as usize, place, ids)
            }
            Self::Region(name) => roster.regions.get(name).cloned().unwrap_or_default(),
        }
    }

    /// Error message if the selection is invalid for a cluster of at least this many nodes.
    pub(crate) fn problem(
        &self,
        nodes: usize,
        regions: &BTreeMap<String, Vec<usize>>,
    ) -> Option<String> {
        let beyond = |node: &usize| {
            (*node >= nodes).then(|| {
                format!("there is no node {node}: nodes are 0 to {}", nodes.saturating_sub(1))
            })
        };
        match self {
            Self::One(node) => beyond(node),
            Self::List(list) => list.iter().find_map(beyond).or_else(|| {
                let twice = list.iter().enumerate().find(|(i, n)| list[..*i].contains(n));
                twice.map(|(_, n)| format!("node {n} is named twice"))
            }),
            Self::Any(count) if *count == 0 || *count > nodes => {
                Some(format!("any({count}) of {nodes} nodes cannot be chosen"))
            }
            Self::Percent(percent) if *percent == 0 || *percent > 100 => {
                Some(format!("{percent}% is not a share of the nodes"))
            }
            Self::Region(name) if !regions.contains_key(name) => {
                let known: Vec<&str> = regions.keys().map(String::as_str).collect();
                Some(format!(
                    "there is no region \"{name}\"; regions are [{}]. Nodes are a number, a list, \
                     a region, \"all\", \"any\", \"any(2)\", \"random\" or \"10%\"",
                    known.join(", ")
                ))
            }
            Self::All | Self::Random | Self::Any(_) | Self::Percent(_) | Self::Region(_) => None,
        }
    }

    fn from_text(text: &str) -> Self {
        let any = text.strip_prefix("any(").and_then(|rest| rest.strip_suffix(')'));
        if let Some(count) = any.and_then(|count| count.trim().parse().ok()) {
            return Self::Any(count);
        }
        if let Some(percent) = text.strip_suffix('%').and_then(|p| p.trim().parse().ok()) {
            return Self::Percent(percent);
        }
        match text {
            "all" => Self::All,
            "any" => Self::Any(1),
            "random" => Self::Random,
            name => Self::Region(name.to_owned()),
        }
    }
}

impl<'de> Deserialize<'de> for Nodes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => Ok(Self::from_text(&text)),
            toml::Value::Integer(node) => usize::try_from(node)
                .map(Self::One)
                .map_err(|_| D::Error::custom("nodes count from 0")),
            list @ toml::Value::Array(_) => read(list).map(Self::List),
            other => Err(D::Error::custom(format!(
                "invalid type: {}, expected nodes: a number, a list, a region, \"all\", \"any\", \
                 \"any(2)\", \"random\" or \"10%\"",
                other.type_str()
            ))),
        }
    }
}

#[cfg(test)]
impl JsonSchema for Nodes {
    fn schema_name() -> Cow<'static, str> {
        "Nodes".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "a node's number, a list of them, the name of a region, \"all\", \
                            \"any\", \"any(2)\" or \"10%\"",
            "anyOf": [
                { "type": "integer", "minimum": 0 },
                { "type": "array", "items": { "type": "integer", "minimum": 0 } },
                { "type": "string" },
            ],
        })
    }
}
