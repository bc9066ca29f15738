//! `partition = ...` in a scenario file.

#[cfg(test)]
use std::borrow::Cow;
use std::time::Duration;

#[cfg(test)]
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Error as _};
use serde::{Deserialize, Deserializer};

use crate::scenario::drawn::{Drawn, read};
use crate::scenario::nodes::Nodes;

/// Which nodes cannot reach each other: a word, or a table with a shape.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PartitionTable {
    /// Two random halves. With an odd number, one has a node more.
    Halves,
    /// A ring in which each node reaches just enough neighbours for a majority.
    Ring,
    /// Each node reaches only its predecessor and its successor.
    Chain,
    /// Two random sides. Only one node reaches both.
    Bridge,
    /// All nodes reach only one random node.
    Star,
    /// Each link is cut with this probability, in both directions.
    Random(f64),
    /// An exact shape.
    Shape(Box<Shape>),
}

/// A partition said exactly.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Shape {
    /// Groups that do not reach each other; nodes in none of them form one more.
    pub split: Option<Vec<Vec<usize>>>,
    /// So many groups of about equal size, drawn.
    pub groups: Option<Drawn<u64>>,
    /// With `split` or `groups`: it heals one group at a time, with this pause, after `for`.
    pub staged: Option<Drawn<Duration>>,
    /// So many nodes, drawn, against the rest.
    pub minority: Option<Drawn<u64>>,
    /// These nodes, each alone.
    pub isolate: Option<Nodes>,
    /// With `minority` or `isolate`: only what is sent to them (`in`) or by them (`out`) is lost.
    pub oneway: Option<Direction>,
    /// With `to`: what these send does not reach the others.
    pub from: Option<Nodes>,
    /// With `from`: who does not hear them.
    pub to: Option<Nodes>,
    /// The node that reaches both sides.
    pub bridge: Option<usize>,
    /// With `bridge`: one side; left out: drawn.
    pub side: Option<Vec<usize>>,
    /// A ring in which each node reaches so many neighbours to each side.
    pub ring: Option<usize>,
    /// All reach this node and nobody else.
    pub star: Option<usize>,
    /// Each link is cut with this probability.
    pub random: Option<Drawn<f64>>,
    /// These links are cut, in both directions.
    #[serde(deserialize_with = "links")]
    pub links: Option<Vec<(usize, usize)>>,
}

fn links<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<(usize, usize)>>, D::Error> {
    let all = Vec::<Vec<usize>>::deserialize(from)?;
    let links = all.into_iter().map(|link| {
        let two: Result<[usize; 2], _> = link.try_into();
        two.map(|[a, b]| (a, b)).map_err(|link: Vec<usize>| {
            de::Error::custom(format!("a link has two ends, not {}: [[0, 1], [0, 2]]", link.len()))
        })
    });
    links.collect::<Result<_, _>>().map(Some)
}

/// Which way is cut.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Direction {
    /// They hear nothing.
    In,
    /// They are not heard.
    Out,
}

/// Accepted words, for error messages.
const WORDS: &str = "halves, ring, chain, bridge, star, random(0.3)";

impl Shape {
    /// The keys that name a shape. Exactly one is valid.
    pub(crate) fn kinds(&self) -> Vec<&'static str> {
        [
            ("split", self.split.is_some()),
            ("groups", self.groups.is_some()),
            ("minority", self.minority.is_some()),
            ("isolate", self.isolate.is_some()),
            ("from", self.from.is_some() || self.to.is_some()),
            ("bridge", self.bridge.is_some()),
            ("ring", self.ring.is_some()),
            ("star", self.star.is_some()),
            ("random", self.random.is_some()),
            ("links", self.links.is_some()),
        ]
        .into_iter()
        .filter_map(|(key, is_there)| is_there.then_some(key))
        .collect()
    }
}

impl PartitionTable {
    /// Name for display.
    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::Halves => "halves",
            Self::Ring => "ring",
            Self::Chain => "chain",
            Self::Bridge => "bridge",
            Self::Star => "star",
            Self::Random(_) => "random cuts",
            Self::Shape(shape) => match shape.kinds().first().copied() {
                Some("split" | "groups") => "split",
                Some("minority") => "minority",
                Some("isolate") => "isolated",
                Some("from") => "one way",
                Some("bridge") => "bridge",
                Some("ring") => "ring",
                Some("star") => "star",
                Some("random") => "random cuts",
                Some(_) | None => "cut links",
            },
        }
    }

    fn from_text(text: &str) -> Option<Self> {
        let random = text.strip_prefix("random(").and_then(|rest| rest.strip_suffix(')'));
        if let Some(p) = random {
            return p.trim().parse().ok().filter(|p| (0.0..=1.0).contains(p)).map(Self::Random);
        }
        Some(match text {
            "halves" => Self::Halves,
            "ring" => Self::Ring,
            "chain" => Self::Chain,
            "bridge" => Self::Bridge,
            "star" => Self::Star,
            _ => return None,
        })
    }
}

impl<'de> Deserialize<'de> for PartitionTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => Self::from_text(&text).ok_or_else(|| {
                let message =
                    format!("\"{text}\" is not a partition: they are {WORDS}, or a table");
                D::Error::custom(message)
            }),
            table => read(table).map(|shape| Self::Shape(Box::new(shape))),
        }
    }
}

#[cfg(test)]
impl JsonSchema for PartitionTable {
    fn schema_name() -> Cow<'static, str> {
        "Partition".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let shape = generator.subschema_for::<Shape>();
        json_schema!({
            "description": format!("who does not reach whom: {WORDS}, or a table"),
            "anyOf": [
                { "enum": ["halves", "ring", "chain", "bridge", "star"] },
                { "type": "string", "pattern": r"^random\(0?\.?[0-9]+\)$" },
                shape,
            ],
        })
    }
}
