//! Selects nodes: by number, list, region, or at random.

use std::collections::BTreeMap;

use toml::Value;

use super::drawn::PlanRng;
use super::error::Checked;
use super::key::Key;
use crate::plan::{NODES_MAX, Partition};

/// Default number of nodes.
const NODES: usize = 5;

/// The forms of a selection, for error messages.
const FORMS: &str =
    "a number, a list, a region, \"all\", \"any\", \"any(2)\", \"random\" or \"10%\"";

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
    Region(String),
}

impl Nodes {
    pub(super) fn of(value: &Value) -> Result<Self, String> {
        let number = |value: &Value| match value.as_integer().map(usize::try_from) {
            Some(node) => node.map_err(|_| "nodes count from 0".to_owned()),
            None => Err(format!("invalid type: {}, expected nodes: {FORMS}", value.type_str())),
        };
        let text = match value {
            Value::String(text) => text,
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
            (name, ..) => Self::Region(name.to_owned()),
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
    pub(super) rng: PlanRng,
}

impl NodeSet {
    /// Reads `[cluster]`.
    pub(super) fn of(cluster: &Key<'_>, rng: PlanRng) -> Checked<Self> {
        let count = cluster.get("nodes");
        count.must_be_in(1..=usize::MAX, "a cluster has at least one node".to_owned())?;
        count.must_be_in(1..=NODES_MAX, format!("at most {NODES_MAX} nodes"))?;
        let least = count.range().map_or(NODES, |(least, _): (u64, _)| least as usize);
        let nodes = cluster.count("nodes", NODES);
        let mut node_set = Self { nodes, least, regions: BTreeMap::new(), rng };
        let regions = cluster.get("regions");
        for name in regions.value().and_then(Value::as_table).into_iter().flat_map(|it| it.keys()) {
            let nodes = node_set.select_some(&regions.get(name))?;
            node_set.regions.insert(name.clone(), nodes.unwrap_or_default());
        }
        Ok(node_set)
    }

    /// The nodes that a key selects; `None` if the file lacks the key.
    pub(super) fn select(&self, key: &Key<'_>) -> Checked<Option<Vec<usize>>> {
        let Some(Ok(nodes)) = key.value().map(Nodes::of) else { return Ok(None) };
        let place = key.place();
        let ids = key.ids();
        let least = self.least;
        Ok(Some(match nodes {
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
            Nodes::Region(name) if self.regions.contains_key(&name) => self.regions[&name].clone(),
            Nodes::Region(name) => {
                let known = Vec::from_iter(self.regions.keys().map(String::as_str)).join(", ");
                let message = format!("there is no region \"{name}\"; regions are [{known}]");
                key.refuse(format!("{message}. Nodes are {FORMS}"))?
            }
        }))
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
            key.require(!nodes[..index].contains(node), format!("node {node} is named twice"))?;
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
