//! What each node answers to the lookup of one topic, and why the answers differ.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::documents::{LookupDocument, MembersDocument, NodesDocument, Producer};
use serde::Serialize;

use crate::words::listed;

/// Most names in a sentence.
const NAMES_MAX: usize = 5;

/// With more nodes than this, those with equal answers share a row of the table.
const SINGLE_ROWS_MAX: usize = 12;

type Names = BTreeSet<String>;

/// The answers of all members.
#[derive(Clone, Debug, Default)]
pub struct LookupAnswers {
    found: BTreeMap<String, LookupDocument>,
    /// The members that have not answered.
    silent: Names,
    /// Whether one of these may be running, with an answer of its own.
    has_unreachable: bool,
    /// The members that each node reaches, where that is known.
    reached: BTreeMap<String, Names>,
    /// The producers that each node hides.
    tombstoned: BTreeMap<String, Names>,
}

/// The answer of one node, and what it lacks. `grapevine lookup -json` prints it.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct LookupRow {
    node: String,
    /// `None`: the node has not answered.
    producers: Option<Vec<String>>,
    channels: Vec<String>,
    #[serde(skip)]
    reached: Option<Vec<String>>,
    unreachable: Names,
    /// The nodes whose latest change of the topic has not arrived.
    outdated: Names,
    tombstoned: Names,
    #[serde(skip)]
    unknown_channels: Names,
}

fn producers(found: &LookupDocument) -> Names {
    found.producers.iter().map(Producer::http_address).collect()
}

impl LookupAnswers {
    /// Adds the answer of `node`. That of a node that does not know the topic is empty.
    pub fn add(&mut self, node: String, found: LookupDocument) {
        self.found.insert(node, found);
    }

    /// Notes that `node` has no answer. `is_reached`: its machine has refused the request.
    pub fn add_silent(&mut self, node: String, is_reached: bool) {
        self.found.remove(&node);
        self.silent.insert(node);
        self.has_unreachable |= !is_reached;
    }

    /// Adds the members that `node` sees.
    pub fn add_view(&mut self, node: String, view: &MembersDocument) {
        let up = view.members.iter().filter(|it| !it.is_down() && it.producer.http_port > 0);
        self.reached.insert(node, up.map(|member| member.name()).collect());
    }

    /// Adds the tombstones of `topic` that the nodes of `group` know.
    pub fn add_tombstones(&mut self, group: &[String], topic: &str, listed: &NodesDocument) {
        let hidden = Names::from_iter(super::nodes::tombstoned(listed, topic));
        for node in group {
            self.tombstoned.insert(node.clone(), hidden.clone());
        }
    }

    /// The nodes that have answered, grouped by their answers.
    pub fn groups(&self) -> Vec<Vec<String>> {
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        for (node, found) in &self.found {
            groups.entry((producers(found), &found.channels)).or_default().push(node.clone());
        }
        groups.into_values().collect()
    }

    /// Whether `node` has answered.
    pub fn has_answer_of(&self, node: &str) -> bool {
        self.found.contains_key(node)
    }

    /// The heading of the table. `None`: all running nodes agree, so no table is needed.
    pub fn verdict(&self) -> Option<&'static str> {
        if self.groups().len() > 1 {
            Some("The nodes answer lookups differently")
        } else if self.has_unreachable {
            Some("Nodes that cannot be reached may answer lookups differently")
        } else {
            None
        }
    }

    /// All answers as one. A node knows best whether it has the topic itself.
    pub fn combined(&self) -> LookupDocument {
        let mut by_name = BTreeMap::new();
        for producer in self.found.values().flat_map(|found| &found.producers) {
            by_name.insert(producer.http_address(), producer);
        }
        by_name
            .retain(|name, _| self.found.get(name).is_none_or(|it| producers(it).contains(name)));
        let channels = BTreeSet::from_iter(self.found.values().flat_map(|found| &found.channels));
        LookupDocument {
            channels: channels.into_iter().cloned().collect(),
            producers: by_name.into_values().cloned().collect(),
        }
    }

    /// One row for each member, by name.
    pub fn rows(&self) -> Vec<LookupRow> {
        let whole = self.combined();
        let members = BTreeSet::from_iter(self.reached.values().flatten().chain(&self.silent));
        let members = Names::from_iter(members.into_iter().cloned());
        let mut rows = Vec::new();
        for (node, found) in &self.found {
            rows.push(self.row(node, found, &whole, &members));
        }
        for node in &self.silent {
            rows.push(LookupRow { node: node.clone(), ..LookupRow::default() });
        }
        rows.sort();
        rows
    }

    /// The rows for a person to read. In a large cluster, each different answer has one.
    pub fn table(&self) -> Vec<LookupRow> {
        let rows = self.rows();
        if rows.len() <= SINGLE_ROWS_MAX {
            return rows;
        }
        let mut alike = BTreeMap::<LookupRow, Vec<String>>::new();
        for mut row in rows {
            let node = std::mem::take(&mut row.node);
            alike.entry(row).or_default().push(node);
        }
        alike.into_iter().map(|(row, nodes)| LookupRow { node: listed(&nodes, 2), ..row }).collect()
    }

    fn row(
        &self,
        node: &str,
        found: &LookupDocument,
        whole: &LookupDocument,
        members: &Names,
    ) -> LookupRow {
        let own = producers(found);
        let reached = self.reached.get(node);
        let tombstoned = self.tombstoned.get(node).cloned().unwrap_or_default();
        let mut unreachable = Names::new();
        let mut outdated = Names::new();
        // Without the node's view of the members, either reason would be a guess.
        if let Some(reached) = reached {
            unreachable = members - reached;
            for other in producers(whole).symmetric_difference(&own) {
                if tombstoned.contains(other) || unreachable.contains(other) {
                    continue;
                }
                // A stock nsqd is no member, and is known through the node at which it registers.
                let lists_it =
                    |by| self.found.get(by).is_some_and(|it| producers(it).contains(other));
                if members.contains(other) || unreachable.is_empty() || reached.iter().any(lists_it)
                {
                    outdated.insert(other.clone());
                } else {
                    unreachable.insert(other.clone());
                }
            }
        }
        let unknown_channels = whole.channels.iter().filter(|it| !found.channels.contains(it));
        LookupRow {
            node: node.to_owned(),
            producers: Some(Vec::from_iter(own)),
            channels: found.channels.clone(),
            reached: reached.map(|names| names.iter().cloned().collect()),
            unreachable,
            outdated,
            tombstoned,
            unknown_channels: unknown_channels.cloned().collect(),
        }
    }
}

impl LookupRow {
    /// The node that was asked.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// The nodes in its answer; `None` if it has given none.
    pub fn producers(&self) -> Option<&[String]> {
        self.producers.as_deref()
    }

    /// The members that it reaches, itself included; `None` if it has not said so.
    pub fn reached(&self) -> Option<&[String]> {
        self.reached.as_deref()
    }

    /// Why its answer is not the whole truth, in sentences; empty if it is.
    pub fn reasons(&self) -> String {
        let are = |names: &Names| {
            format!("{} {}", listed(names, NAMES_MAX), if names.len() == 1 { "is" } else { "are" })
        };
        let mut sentences = Vec::new();
        if !self.unreachable.is_empty() {
            sentences.push(format!("{} unreachable from there.", are(&self.unreachable)));
        }
        if !self.outdated.is_empty() {
            let nodes = listed(&self.outdated, NAMES_MAX);
            sentences.push(format!("It has not had the update from {nodes} yet."));
        }
        if !self.tombstoned.is_empty() {
            sentences.push(format!("{} tombstoned.", are(&self.tombstoned)));
        }
        if !self.unknown_channels.is_empty() {
            let noun = if self.unknown_channels.len() == 1 { "channel" } else { "channels" };
            let channels = listed(&self.unknown_channels, NAMES_MAX);
            sentences.push(format!("It does not list the {noun} {channels}."));
        }
        sentences.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::{Member, NodeProducer};

    use super::*;

    fn producer(host: char) -> Producer {
        Producer { broadcast_address: host.to_string(), http_port: 1, ..Producer::default() }
    }

    /// For the nodes a, b and so on: whom each reaches, and whom it lists.
    fn answers(nodes: &[(&str, &str)]) -> LookupAnswers {
        let mut answers = LookupAnswers::default();
        for (host, (reached, listed)) in ('a'..).zip(nodes) {
            let producers = listed.chars().map(producer).collect();
            answers.add(format!("{host}:1"), LookupDocument { producers, channels: Vec::new() });
            let member = |host| Member { producer: producer(host), ..Member::default() };
            let members = reached.chars().map(member).collect();
            let view = MembersDocument { members, ..MembersDocument::default() };
            answers.add_view(format!("{host}:1"), &view);
        }
        answers
    }

    fn reasons(answers: &LookupAnswers) -> Vec<String> {
        answers.rows().iter().map(LookupRow::reasons).collect()
    }

    #[test]
    fn each_side_of_a_partition_lacks_the_other_with_its_stock_nsqds() {
        let split = answers(&[("a", ""), ("b", "bx")]);
        assert_eq!(
            reasons(&split),
            ["b:1 and x:1 are unreachable from there.", "a:1 is unreachable from there."]
        );
        assert_eq!(split.combined().producers.len(), 2);
    }

    #[test]
    fn a_node_is_behind_whether_it_has_missed_a_creation_or_a_deletion() {
        for lists in [[("ab", ""), ("ab", "b")], [("ab", "b"), ("ab", "")]] {
            assert_eq!(reasons(&answers(&lists)), ["It has not had the update from b:1 yet.", ""]);
        }
    }

    #[test]
    fn a_tombstone_is_no_missed_update() {
        let mut answers = answers(&[("ab", ""), ("ab", "b")]);
        let topics = vec!["t".to_owned()];
        let hidden = NodeProducer { producer: producer('b'), topics, tombstones: vec![true] };
        answers.add_tombstones(&["a:1".into()], "t", &NodesDocument { producers: vec![hidden] });
        assert_eq!(reasons(&answers), ["b:1 is tombstoned.", ""]);
    }

    #[test]
    fn equal_answers_need_a_table_only_if_a_silent_node_may_be_running() {
        let mut answers = answers(&[("a", "a"); 20]);
        answers.add_silent("y:1".to_owned(), true);
        assert_eq!(answers.verdict(), None);
        answers.add_silent("z:1".to_owned(), false);
        assert!(answers.verdict().is_some());
        let nodes = Vec::from_iter(answers.table().into_iter().map(|row| row.node));
        assert_eq!(nodes, ["y:1 and z:1", "a:1, b:1 and 18 more"]);
    }
}
