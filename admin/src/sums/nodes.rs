//! Nodes as several lookups know them.

use std::collections::BTreeMap;

use grapevine_protocol::documents::{Member, NodeProducer, NodesDocument, Producer};
use serde::Serialize;

/// A node, and the lookups that know it.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub struct NodeRow {
    /// `host:port` of its HTTP.
    #[serde(skip)]
    pub address: String,
    /// `lookup/remote address` for each lookup that lists it.
    pub remote_addresses: Vec<String>,
    /// Its host, addresses and version.
    #[serde(flatten)]
    pub producer: Producer,
    /// Sorted by name.
    pub topics: Vec<NodeTopic>,
    /// Whether another node has a newer version.
    pub out_of_date: bool,
}

/// A topic of a node.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub struct NodeTopic {
    /// Its name.
    pub topic: String,
    /// Whether it is tombstoned on this node: `/lookup` leaves the node out.
    pub tombstoned: bool,
}

impl NodeRow {
    /// A node with its HTTP at `address`.
    pub fn new(address: String, producer: Producer, topics: Vec<String>) -> Self {
        let topics = topics.into_iter().map(|topic| NodeTopic { topic, tombstoned: false });
        let topics = topics.collect();
        Self { address, producer, topics, ..Self::default() }
    }

    /// A member that `/nodes` does not list.
    pub fn of_member(member: &Member) -> Self {
        Self::new(member.name(), member.producer.clone(), Vec::new())
    }

    /// Whether the node runs Grapevine, which has more routes than NSQ's nsqd.
    pub fn is_grapevine(&self) -> bool {
        grapevine_protocol::is_grapevine_version(&self.producer.version)
    }

    /// Whether the node has `topic`, but lookups hide it.
    pub fn is_tombstoned(&self, topic: &str) -> bool {
        self.topics.iter().any(|mark| mark.tombstoned && mark.topic == topic)
    }

    /// The topics for which lookups list the node.
    pub fn live_topics(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().filter(|mark| !mark.tombstoned).map(|mark| mark.topic.as_str())
    }
}

/// All nodes in `answers`. Each answer comes with the lookup's address.
pub fn nodes(answers: Vec<(String, NodesDocument)>) -> Vec<NodeRow> {
    let mut found: BTreeMap<String, NodeRow> = BTreeMap::new();
    for (lookup, document) in answers {
        for NodeProducer { producer, tombstones, topics } in document.producers {
            let remote = format!("{lookup}/{}", producer.remote_address);
            let row = found.entry(producer.tcp_address()).or_insert_with(|| NodeRow {
                address: producer.http_address(),
                producer,
                ..NodeRow::default()
            });
            row.remote_addresses.push(remote);
            let tombstones = tombstones.into_iter().chain(std::iter::repeat(false));
            let marks = topics.into_iter().zip(tombstones);
            let marks = marks.map(|(topic, tombstoned)| NodeTopic { topic, tombstoned });
            row.topics.extend(marks);
        }
    }
    let mut rows: Vec<NodeRow> = found.into_values().collect();
    for row in &mut rows {
        // A stable sort: of two lookups, the first decides whether there is a tombstone.
        row.topics.sort_by(|a, b| a.topic.cmp(&b.topic));
        row.topics.dedup_by(|later, first| later.topic == first.topic);
    }
    finish(rows)
}

/// The HTTP addresses of the nodes that have `topic`, but that its lookup hides.
pub fn tombstoned(listed: &NodesDocument, topic: &str) -> Vec<String> {
    let hides = |node: &&NodeProducer| {
        node.topics.iter().zip(&node.tombstones).any(|(name, is_set)| *is_set && name == topic)
    };
    listed.producers.iter().filter(hides).map(|node| node.producer.http_address()).collect()
}

/// Marks old versions, and sorts by host.
pub fn finish(mut rows: Vec<NodeRow>) -> Vec<NodeRow> {
    let newest = rows.iter().map(|row| version(&row.producer.version)).max().unwrap_or_default();
    for row in &mut rows {
        row.out_of_date = version(&row.producer.version) < newest;
    }
    rows.sort_by(|a, b| {
        (&a.producer.hostname, &a.address).cmp(&(&b.producer.hostname, &b.address))
    });
    rows
}

/// A version in a form that can be compared. A pre-release is older than its release, and an
/// invalid version is older than all others.
fn version(text: &str) -> (u64, u64, u64, bool) {
    let text = text.split('+').next().unwrap_or_default();
    let (numbers, is_release) = match text.split_once('-') {
        Some((numbers, _)) => (numbers, false),
        None => (text, true),
    };
    let numbers: Result<Vec<u64>, _> = numbers.split('.').map(str::parse).collect();
    match numbers.as_deref() {
        Ok(&[major, minor, patch]) => (major, minor, patch, is_release),
        Ok(_) | Err(_) => (0, 0, 0, false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A port, a version, and topics with their tombstones.
    type Node<'a> = (i32, &'a str, &'a [(&'a str, bool)]);

    fn document(nodes: &[Node<'_>]) -> NodesDocument {
        let producers = nodes.iter().map(|(port, version, topics)| NodeProducer {
            producer: Producer {
                remote_address: format!("r:{port}"),
                broadcast_address: "n".to_owned(),
                tcp_port: *port,
                http_port: port + 1,
                version: (*version).to_owned(),
                ..Producer::default()
            },
            topics: topics.iter().map(|(name, _)| (*name).to_owned()).collect(),
            tombstones: topics.iter().map(|(_, tombstoned)| *tombstoned).collect(),
        });
        NodesDocument { producers: producers.collect() }
    }

    #[test]
    fn a_node_that_two_lookups_know_is_one_row() {
        let one = document(&[(10, "1.3.0+x", &[("b", true), ("a", false)])]);
        let two = document(&[(10, "1.3.0+x", &[("b", false), ("c", false)]), (5, "1.2.1", &[])]);
        let rows = nodes(vec![("l1:1".to_owned(), one), ("l2:1".to_owned(), two)]);
        let names: Vec<_> =
            rows.iter().map(|row| (row.address.as_str(), row.out_of_date)).collect();
        assert_eq!(names, [("n:11", false), ("n:6", true)]);
        assert_eq!(rows[0].remote_addresses, ["l1:1/r:10", "l2:1/r:10"]);
        let mark = |topic: &str, tombstoned| NodeTopic { topic: topic.to_owned(), tombstoned };
        assert_eq!(rows[0].topics, [mark("a", false), mark("b", true), mark("c", false)]);
        assert_eq!(rows[0].live_topics().collect::<Vec<_>>(), ["a", "c"]);
    }

    #[test]
    fn versions_are_compared_as_such() {
        let order = ["junk", "0.9.10", "1.2.0", "1.10.0-rc1", "1.10.0"];
        assert!(order.is_sorted_by_key(|text| version(text)));
        assert_eq!(version("1.3.0+grapevine.0.1.0"), version("1.3.0"));
    }
}
