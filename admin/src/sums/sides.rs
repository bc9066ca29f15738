//! Which members reach each other, and the topics whose lookups differ for that reason.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::documents::{MembersDocument, NodesDocument};

use crate::words::listed;

/// Most names in a sentence.
const NAMES_MAX: usize = 5;

type Names = BTreeSet<String>;

/// The members, grouped by whom they reach. A whole cluster is one side.
#[derive(Clone, Debug, Default)]
pub struct Sides {
    sides: Vec<Side>,
    /// The members that have not answered, and may be running beyond a partition.
    unreachable: Names,
}

/// Members that reach the same ones.
#[derive(Clone, Debug)]
pub struct Side {
    nodes: Vec<String>,
    reached: Names,
    /// The nodes that its lookups list for each topic; `None` if that is not known.
    topics: Option<BTreeMap<String, Names>>,
}

impl Side {
    /// Its members that have answered.
    pub fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// The members that they reach, themselves included.
    pub const fn reached(&self) -> &BTreeSet<String> {
        &self.reached
    }

    /// Says which of the nodes of a topic its lookups lack, and why.
    fn reason(&self, topic: &str, all: &Names) -> Option<String> {
        let own = self.topics.as_ref()?.get(topic);
        let lacking = all.iter().filter(|node| own.is_none_or(|own| !own.contains(*node)));
        let lacking = Vec::from_iter(lacking);
        let why = match lacking.iter().any(|node| self.reached.contains(*node)) {
            true => "an update has not arrived there",
            false if lacking.len() == 1 => "it is unreachable from there",
            false => "they are unreachable from there",
        };
        let asked = listed(&self.nodes, NAMES_MAX);
        (!lacking.is_empty())
            .then(|| format!("Lookups at {asked} lack {}, as {why}.", listed(lacking, NAMES_MAX)))
    }
}

impl Sides {
    /// Adds the members that `node` sees.
    pub fn add_view(&mut self, node: String, view: &MembersDocument) {
        let up = view.members.iter().filter(|it| !it.is_down() && it.producer.http_port > 0);
        let reached = up.map(|member| member.name()).collect();
        match self.sides.iter_mut().find(|side| side.reached == reached) {
            Some(side) => side.nodes.push(node),
            None => self.sides.push(Side { nodes: vec![node], reached, topics: None }),
        }
    }

    /// Notes a member from whose machine nothing has come.
    pub fn add_unreachable(&mut self, node: String) {
        self.unreachable.insert(node);
    }

    /// Adds the answer to `/nodes` of one node, which stands for its whole side.
    pub fn add_topics(&mut self, node: &String, listed: &NodesDocument) {
        let mut topics = BTreeMap::<String, Names>::new();
        for producer in &listed.producers {
            for topic in &producer.topics {
                topics.entry(topic.clone()).or_default().insert(producer.producer.http_address());
            }
        }
        if let Some(side) = self.sides.iter_mut().find(|side| side.nodes.contains(node)) {
            side.topics = Some(topics);
        }
    }

    /// The sides that have answered.
    pub fn all(&self) -> &[Side] {
        &self.sides
    }

    /// The members that cannot be asked.
    pub const fn unreachable(&self) -> &BTreeSet<String> {
        &self.unreachable
    }

    /// Whether lookups may depend on the node that is asked.
    pub fn may_differ(&self) -> bool {
        self.sides.len() > 1 || !self.unreachable.is_empty()
    }

    /// The topics for which the sides list different nodes, each with the reason.
    pub fn differences(&self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::<&String, Names>::new();
        for (topic, nodes) in self.sides.iter().flat_map(|side| side.topics.iter().flatten()) {
            all.entry(topic).or_default().extend(nodes.iter().cloned());
        }
        let explained = all.into_iter().filter_map(|(topic, nodes)| {
            let reasons = self.sides.iter().filter_map(|side| side.reason(topic, &nodes));
            let reasons = Vec::from_iter(reasons);
            (!reasons.is_empty()).then(|| (topic.clone(), reasons.join(" ")))
        });
        explained.collect()
    }
}
