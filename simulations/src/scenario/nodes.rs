//! Selects nodes: by number, by the name of a node, a zone or a region, or at random.

use std::collections::{BTreeMap, BTreeSet};

use toml::Value;

use super::drawn::PlanRng;
use super::error::Checked;
use super::key::Key;
use crate::plan::{NODES_MAX, Partition};

/// Default number of nodes.
const NODES: usize = 5;

/// The forms of a selection, for error messages.
const FORMS: &str = "a number, a name, a list, a zone, a region, \
     \"all\", \"any\", \"any(2)\", \"random\" or \"10%\"";

/// Most names that an error lists.
const NAMES_SHOWN_MAX: usize = 20;

/// Longest name of a node in bytes: a host name with a port.
const NAME_BYTES_MAX: usize = 260;

/// A selection of nodes.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Nodes {
    List(Vec<usize>),
    All,
    /// This many random nodes.
    Any(usize),
    /// A random number of random nodes.
    Random,
    /// This percentage of the nodes, at random; at least one.
    Percent(usize),
    /// A region, a zone or a node.
    Name(String),
    /// A list that has names.
    Several(Vec<Self>),
}

impl Nodes {
    pub(super) fn of(value: &Value) -> Result<Self, String> {
        let number = |value: &Value| match value.as_integer().map(usize::try_from) {
            Some(node) => node.map_err(|_| "nodes count from 0".to_owned()),
            None => Err(format!("invalid type: {}, expected nodes: {FORMS}", value.type_str())),
        };
        let text = match value {
            Value::String(text) => text,
            Value::Array(all) if all.iter().any(Value::is_str) => {
                let item = |value: &Value| match value.as_str() {
                    Some(name) => Ok(Self::Name(name.to_owned())),
                    None => Self::of(value),
                };
                return all.iter().map(item).collect::<Result<_, _>>().map(Self::Several);
            }
            Value::Array(all) => {
                return all.iter().map(number).collect::<Result<_, _>>().map(Self::List);
            }
            one => return number(one).map(|node| Self::List(vec![node])),
        };
        let count = |text: Option<&str>| text?.trim().parse().ok();
        let any = count(text.strip_prefix("any(").and_then(|rest| rest.strip_suffix(')')));
        Ok(match (&**text, any, count(text.strip_suffix('%'))) {
            (_, Some(count), _) => Self::Any(count),
            (_, _, Some(percent)) => Self::Percent(percent),
            ("all", ..) => Self::All,
            ("any", ..) => Self::Any(1),
            ("random", ..) => Self::Random,
            (name, ..) => Self::Name(name.to_owned()),
        })
    }
}

/// The nodes of a plan.
#[derive(Clone, Debug)]
pub(super) struct NodeSet {
    /// Their number, and the least that a seed may draw.
    pub(super) nodes: usize,
    pub(super) least: usize,
    pub(super) regions: BTreeMap<String, Vec<usize>>,
    pub(super) zones: BTreeMap<String, Vec<usize>>,
    /// The name of each node, or none at all.
    pub(super) names: Vec<String>,
    pub(super) rng: PlanRng,
}

impl NodeSet {
    /// Reads `[cluster]`.
    pub(super) fn of(cluster: &Key<'_>, rng: PlanRng) -> Checked<Self> {
        let count = cluster.get("nodes");
        count.must_be_in(1..=usize::MAX, "a cluster has at least one node".to_owned())?;
        count.must_be_in(1..=NODES_MAX, format!("at most {NODES_MAX} nodes"))?;
        let names = names(&cluster.get("names"))?;
        let usual = if names.is_empty() { NODES } else { names.len() };
        if !names.is_empty() {
            count.must_be_in(
                usual..=usual,
                format!("there are {usual} names; leave this key out"),
            )?;
        }
        let least = count.range().map_or(usual, |(least, _): (u64, _)| least as usize);
        let nodes = cluster.count("nodes", usual);
        let mut node_set =
            Self { nodes, least, regions: BTreeMap::new(), zones: BTreeMap::new(), names, rng };
        let zones = cluster.get("zones");
        node_set.zones = node_set.groups(&zones)?;
        node_set.check(&zones, &Vec::from_iter(node_set.zones.values().flatten().copied()))?;
        node_set.regions = node_set.groups(&cluster.get("regions"))?;
        Ok(node_set)
    }

    /// Reads a table of names with their nodes.
    fn groups(&self, table: &Key<'_>) -> Checked<BTreeMap<String, Vec<usize>>> {
        let group = |name: &str| {
            Ok((name.to_owned(), self.select_some(&table.get(name))?.unwrap_or_default()))
        };
        table.names().map(group).collect()
    }

    /// The nodes of the region, the zone or the node with this name or number.
    pub(super) fn named(&self, key: &Key<'_>, name: &str) -> Checked<Vec<usize>> {
        if let Some(nodes) = self.regions.get(name).or_else(|| self.zones.get(name)) {
            return Ok(nodes.clone());
        }
        if let Some(node) = self.names.iter().position(|it| it == name).or(name.parse().ok()) {
            return self.check(key, &[node]);
        }
        let list = |names: Vec<&String>| grapevine_format::bracketed(names, NAMES_SHOWN_MAX);
        let regions = list(self.regions.keys().collect());
        let mut message = format!("there is no region \"{name}\"; regions are {regions}");
        if !self.zones.is_empty() {
            message += &format!(", zones are {}", list(self.zones.keys().collect()));
        }
        if !self.names.is_empty() {
            message += &format!(", names of nodes are {}", list(self.names.iter().collect()));
        }
        key.refuse(format!("{message}. Nodes are {FORMS}"))
    }

    /// The one node that a key names.
    pub(super) fn one(&self, key: &Key<'_>) -> Checked<usize> {
        match key.string() {
            Some(name) => self.one_named(key, name),
            None => self.check(key, &Vec::from_iter(key.exact())).map(|all| all[0]),
        }
    }

    /// The one node with this name or number. A zone or a region will do if it has no other.
    pub(super) fn one_named(&self, key: &Key<'_>, name: &str) -> Checked<usize> {
        match self.named(key, name)?[..] {
            [node] => Ok(node),
            ref all => key.refuse(format!("one node belongs here, and {name:?} has {}", all.len())),
        }
    }

    /// The name of a node, or else its number.
    pub(super) fn name_of(&self, node: usize) -> String {
        self.names.get(node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// The nodes that a key selects; `None` if the file lacks the key.
    pub(super) fn select(&self, key: &Key<'_>) -> Checked<Option<Vec<usize>>> {
        let Some(Ok(nodes)) = key.value().map(Nodes::of) else { return Ok(None) };
        self.resolve(key, nodes).map(Some)
    }

    fn resolve(&self, key: &Key<'_>, nodes: Nodes) -> Checked<Vec<usize>> {
        let place = key.place();
        let ids = key.ids();
        let least = self.least;
        Ok(match nodes {
            Nodes::List(list) => self.check(key, &list)?,
            Nodes::All => self.all(),
            Nodes::Random => self.random(place, ids),
            Nodes::Any(count) if (1..=least).contains(&count) => self.some(count, place, ids),
            Nodes::Any(count) => {
                key.refuse(format!("any({count}) of {least} nodes cannot be chosen"))?
            }
            Nodes::Percent(share @ 1..=100) => {
                self.some((self.nodes * share).div_ceil(100), place, ids)
            }
            Nodes::Percent(share) => key.refuse(format!("{share}% is not a share of the nodes"))?,
            Nodes::Name(name) => self.named(key, &name)?,
            Nodes::Several(all) => {
                let all = all.into_iter().map(|nodes| self.resolve(key, nodes));
                self.check(key, &all.collect::<Checked<Vec<_>>>()?.concat())?
            }
        })
    }

    /// As [`select`](Self::select), but refuses an empty list. It would mean all, or no effect.
    pub(super) fn select_some(&self, key: &Key<'_>) -> Checked<Option<Vec<usize>>> {
        let nodes = self.select(key)?;
        let is_empty = nodes.as_ref().is_some_and(Vec::is_empty);
        key.require(!is_empty, "there is no node in it: leave it out, or name one").map(|()| nodes)
    }

    /// The nodes at one end of links; empty: all.
    pub(super) fn side(&self, key: &Key<'_>) -> Checked<Vec<usize>> {
        Ok(self.select_some(key)?.filter(|_| key.string() != Some("all")).unwrap_or_default())
    }

    /// Refuses nodes that some seed does not have, and nodes that are named twice.
    pub(super) fn check(&self, key: &Key<'_>, nodes: &[usize]) -> Checked<Vec<usize>> {
        for (index, node) in nodes.iter().enumerate() {
            let last = self.least - 1;
            key.require(*node <= last, format!("there is no node {node}: nodes are 0 to {last}"))?;
            key.require(
                !nodes[..index].contains(node),
                format!("node {} is named twice", self.name_of(*node)),
            )?;
        }
        Ok(nodes.to_vec())
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (0..self.nodes).collect()
    }

    /// All nodes but these.
    pub(super) fn others(&self, nodes: &[usize]) -> Vec<usize> {
        (0..self.nodes).filter(|node| !nodes.contains(node)).collect()
    }

    /// This many random nodes, in order.
    pub(super) fn some(&self, count: usize, place: &str, ids: &[u64]) -> Vec<usize> {
        self.some_of(&self.all(), count.max(1), place, ids)
    }

    /// A random number of random nodes.
    pub(super) fn random(&self, place: &str, ids: &[u64]) -> Vec<usize> {
        self.some(1 + self.rng.index(self.nodes, &format!("{place}.count"), ids), place, ids)
    }

    fn some_of(&self, nodes: &[usize], count: usize, place: &str, ids: &[u64]) -> Vec<usize> {
        let mut some = self.rng.shuffled(nodes, place, ids);
        some.truncate(count);
        some.sort_unstable();
        some
    }

    /// A partition with a bridge, and `count` random nodes on one side.
    pub(super) fn bridge(&self, bridge: usize, count: usize, at: &str, ids: &[u64]) -> Partition {
        Partition::Bridge { bridge, side: self.some_of(&self.others(&[bridge]), count, at, ids) }
    }

    /// Blocks each link with probability `p`, independently.
    pub(super) fn block_links(&self, p: f64, place: &str, ids: &[u64]) -> Partition {
        let pairs = (0..self.nodes).flat_map(|a| (a + 1..self.nodes).map(move |b| (a, b)));
        let is_blocked = |&(a, b): &(usize, usize)| {
            self.rng.share(place, &[ids[0], ids[1], a as u64, b as u64]) < p
        };
        Partition::Links(pairs.filter(is_blocked).collect())
    }
}

/// Reads the names of the nodes.
fn names(key: &Key<'_>) -> Checked<Vec<String>> {
    let mut seen = BTreeSet::new();
    let name = |item: Key<'_>| {
        let name = item.string().unwrap_or_default();
        let message = format!("a name has 1 to {NAME_BYTES_MAX} bytes");
        item.require((1..=NAME_BYTES_MAX).contains(&name.len()), message)?;
        item.require(seen.insert(name.to_owned()), format!("two nodes are called {name:?}"))?;
        Ok(name.to_owned())
    };
    key.items().map(name).collect()
}
