//! Nodes that disagree about the replication factor of a topic, as after a forgotten config file.

use std::collections::BTreeMap;

use grapevine_protocol::is_ephemeral;

use super::{Kind, SurveyedNode, Trouble};
use crate::words::{counted, listed};

/// Most nodes or topics that a sentence names.
const NAMES_MAX: usize = 3;

/// Some nodes have a lower factor than others.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct Difference {
    nodes: Vec<String>,
    factor: u8,
    highest: u8,
}

/// One trouble for each group of nodes with too low a factor. Only topics that several nodes have
/// count, since a node for other topics may well have other settings.
pub(super) fn judge(heard: &[SurveyedNode]) -> Vec<Trouble> {
    let reported = heard.iter().filter_map(|one| Some((one, &one.report()?.replicas)));
    let mut all = reported.clone().map(|(_, factors)| factors);
    let first = all.clone().next();
    if all.all(|factors| Some(factors) == first) {
        return Vec::new();
    }
    let mut by_topic: BTreeMap<&str, BTreeMap<u8, Vec<&String>>> = BTreeMap::new();
    for (one, factors) in reported {
        for topic in one.row.live_topics().filter(|topic| !is_ephemeral(topic)) {
            if let Some(factor) = factors.topics.get(topic).copied().or(factors.usual) {
                let by_factor = by_topic.entry(topic).or_default();
                by_factor.entry(factor).or_default().push(&one.row.address);
            }
        }
    }
    let mut differences: BTreeMap<Difference, Vec<String>> = BTreeMap::new();
    for (topic, mut by_factor) in by_topic {
        let Some((highest, _)) = by_factor.pop_last() else { continue };
        for (factor, mut nodes) in by_factor {
            nodes.sort_unstable();
            let difference =
                Difference { nodes: nodes.into_iter().cloned().collect(), factor, highest };
            differences.entry(difference).or_default().push(topic.to_owned());
        }
    }
    let troubles = differences.into_iter().map(|(difference, topics)| {
        let Difference { nodes, factor, highest } = difference;
        let text = format!(
            "{}: Messages of {} ({}) get only {} there, but {highest} replicas on other nodes.",
            listed(&nodes, NAMES_MAX),
            counted(topics.len(), "topic"),
            listed(&topics, NAMES_MAX),
            counted(u64::from(factor), "replica")
        );
        Trouble::of_nodes(Kind::ReplicasDiffer, nodes, text)
    });
    troubles.collect()
}
