//! The replicas of each topic's messages, summed up from the answers of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::documents::ReplicasDocument;

/// The replicas of all topics.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Replicas {
    /// Number of nodes that answered.
    pub nodes: usize,
    /// Topics with unfinished messages that have replicas, or should have some.
    pub rows: Vec<ReplicasRow>,
}

/// The unfinished messages of one topic. The name of a node is its `host:port`, or its id if it did
/// not answer.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ReplicasRow {
    /// Name of the topic.
    pub topic: String,
    /// Number of nodes that should have each message.
    pub replication_factor: u64,
    /// Number of messages.
    pub messages: u64,
    /// Nodes that deliver the messages.
    pub primaries: BTreeSet<String>,
    /// Other nodes that have some of the messages.
    pub replicas: BTreeSet<String>,
    /// Messages with fewer replicas than wanted.
    pub behind: u64,
    /// Messages that wait for an operator.
    pub old: u64,
}

/// Sums up the replicas of all nodes. Each answer comes with the node's `host:port`.
pub fn replicas(answers: &[(String, ReplicasDocument)]) -> Replicas {
    let names: BTreeMap<&str, &str> =
        answers.iter().map(|(address, found)| (found.node.as_str(), address.as_str())).collect();
    let name = |node: &str| names.get(node).copied().unwrap_or(node).to_owned();
    let mut rows: BTreeMap<&str, ReplicasRow> = BTreeMap::new();
    let chapters = answers
        .iter()
        .flat_map(|(address, found)| found.chapters.iter().map(move |chapter| (address, chapter)));
    for (address, chapter) in chapters.filter(|(_, chapter)| chapter.unfinished() > 0) {
        let is_served = chapter.role == "serving" && !chapter.deleted;
        if !is_served && !chapter.old && !chapter.deleted {
            continue; // counted at the node that delivers it
        }
        let row = rows.entry(&chapter.topic).or_default();
        row.topic.clone_from(&chapter.topic);
        row.replication_factor = row.replication_factor.max(chapter.replicas);
        if !is_served {
            row.old += chapter.unfinished();
            row.replicas.insert(address.clone());
            continue;
        }
        row.messages += chapter.unfinished();
        row.behind += chapter.copies_missing;
        row.primaries.insert(address.clone());
        let holders = chapter.holders.iter().filter(|holder| holder.messages > Some(0));
        row.replicas.extend(holders.map(|holder| name(&holder.node)));
    }
    Replicas { nodes: answers.len(), rows: rows.into_values().collect() }
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::{ChapterDocument, HolderDocument};

    use super::*;

    fn chapter(role: &str, messages: u64, holders: &[(&str, u64)]) -> ChapterDocument {
        let holder = |&(node, messages): &(&str, u64)| HolderDocument {
            node: node.to_owned(),
            in_reach: true,
            messages: Some(messages),
        };
        ChapterDocument {
            topic: "t".to_owned(),
            role: role.to_owned(),
            replicas: 2,
            messages,
            finished: 2,
            copies_missing: if messages == 10 { 3 } else { 0 },
            holders: holders.iter().map(holder).collect(),
            ..ChapterDocument::default()
        }
    }

    #[test]
    fn a_topic_is_reported_by_its_primaries() {
        let node = |id: &str, chapters| ReplicasDocument {
            node: id.to_owned(),
            chapters,
            ..ReplicasDocument::default()
        };
        let old = ChapterDocument { old: true, ..chapter("holder", 4, &[]) };
        let answers = [
            ("a:1".to_owned(), node("aa", vec![chapter("serving", 10, &[("bb", 7), ("cc", 0)])])),
            ("b:1".to_owned(), node("bb", vec![chapter("holder", 7, &[("aa", 10)]), old])),
            (
                "d:1".to_owned(),
                node("dd", vec![chapter("serving", 2, &[]), chapter("serving", 5, &[("ee", 5)])]),
            ),
        ];
        let found = replicas(&answers);
        let [row] = &found.rows[..] else { panic!("{found:?}") };
        assert_eq!((found.nodes, row.messages, row.behind, row.old), (3, 11, 3, 2));
        assert!(row.primaries.iter().eq(["a:1", "d:1"]), "{row:?}");
        assert!(row.replicas.iter().eq(["b:1", "ee"]), "{row:?}");
    }
}
