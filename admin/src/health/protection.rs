//! What the cluster's messages survive, according to the settings of its weakest node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cause, Kind, MissingNodes, NodeHealth, Report, Stop, SurveyedNode, Trouble};
use crate::words::{counted_are, listed};

/// Most nodes that a sentence names for one value.
const NODES_MAX: usize = 3;

/// The settings of a node that protect its messages.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Protection {
    /// `-safety`.
    pub safety: String,
    /// The fewest nodes that have an acknowledged message, in a cluster that is large enough.
    pub min_replicas: u64,
    /// The nodes that the cluster is meant to have, as far as that matters for replicas.
    pub cluster_size: u64,
    /// Whether a message is in a file before it is acknowledged.
    #[serde(rename = "written")]
    pub is_written: bool,
    /// Whether it is synced too.
    #[serde(rename = "synced")]
    pub is_synced: bool,
}

impl Report {
    /// Whether all its topics have replicas.
    fn replicates_all(&self) -> bool {
        self.replicas.usual > Some(1) && self.replicas.topics.values().all(|factor| *factor > 1)
    }

    fn replicates_any(&self) -> bool {
        self.replicas.usual > Some(1) || self.replicas.topics.values().any(|factor| *factor > 1)
    }
}

/// A sentence about the messages of all nodes, also of those that are down or stopped.
fn stored_messages(nodes: &[NodeHealth], stopped: &[Stop], missing: &MissingNodes) -> String {
    if nodes.iter().any(|node| node.messages_in_doubt() > 0) {
        return "Some messages may be stored only on nodes that are not running.".to_owned();
    }
    // An old report is no fact. The trouble of its node has it, with its age.
    let backlogs = nodes.iter().filter(|node| !node.is_uncounted()).filter_map(|node| node.backlog);
    let has_uncounted = nodes.iter().any(NodeHealth::is_uncounted)
        || missing.nodes().iter().any(|node| node.cause() == Cause::Down);
    let unknown = "The messages of the nodes that do not answer are not known.";
    let at_stopped_nodes: u64 = stopped.iter().map(|stop| stop.only_here).sum();
    let only_here = at_stopped_nodes + backlogs.clone().map(|it| it.only_here).sum::<u64>();
    if only_here > 0 {
        let messages = counted_are(only_here, "unfinished message");
        let alone = format!("{messages} stored on only one node.");
        if has_uncounted { format!("{alone} {unknown}") } else { alone }
    } else if has_uncounted {
        unknown.to_owned()
    } else if backlogs.map(|it| it.unfinished).sum::<u64>() > 0 {
        "Every unfinished message is stored on at least two nodes.".to_owned()
    } else {
        "There are no unfinished messages.".to_owned()
    }
}

/// One line that says what new messages survive, and how many stored ones have no replica. It is
/// empty if no node says how it protects them.
pub(super) fn summary(
    heard: &[SurveyedNode],
    nodes: &[NodeHealth],
    stopped: &[Stop],
    missing: &MissingNodes,
) -> String {
    let reports = Vec::from_iter(heard.iter().filter_map(SurveyedNode::report));
    if reports.iter().all(|report| report.protection.is_none()) {
        return String::new();
    }
    let all = |holds: fn(&Protection) -> bool| {
        reports.iter().all(|report| report.protection.as_ref().is_some_and(holds))
    };
    let has_others = all(|it| it.cluster_size > 1);
    let is_replicated = has_others && reports.iter().all(|report| report.replicates_all());
    let is_guaranteed = is_replicated && all(|it| it.min_replicas > 1);
    let survived = match (is_guaranteed, all(|it| it.is_synced)) {
        (true, true) => "the loss of one machine, and a power failure of all machines",
        (true, false) => "the loss of one machine",
        (false, _) if is_replicated => {
            "the loss of one machine, unless they are published while no replica is available"
        }
        (false, true) => "a power failure, but not the loss of a disk",
        (false, false) if all(|it| it.is_written) => "a crash, but not the loss of a machine",
        (false, false) => "only a clean stop",
    };
    let is_mixed =
        !is_replicated && heard.len() > 1 && reports.iter().any(|it| it.replicates_any());
    let which = if is_mixed { "Messages without replicas" } else { "New messages" };
    let stored = stored_messages(nodes, stopped, missing);
    let refuses = |report: &&Report| report.troubles.iter().any(|it| it.kind == Kind::TooFewNodes);
    if is_replicated && reports.iter().all(refuses) {
        return format!("New messages are refused until more nodes can store them. {stored}");
    }
    format!("{which} survive {survived}. {stored}")
}

/// The troubles of nodes with different values of `-safety`, and of a cluster of two.
pub(super) fn judge(heard: &[SurveyedNode]) -> Vec<Trouble> {
    let mut by_safety: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut in_a_pair = Vec::new();
    for one in heard {
        let Some(protection) = one.report().and_then(|it| it.protection.as_ref()) else { continue };
        by_safety.entry(&protection.safety).or_default().push(one.row.address.clone());
        // A forgotten node still counts for the size, but the operator sees a cluster of one.
        if protection.cluster_size == 2 && protection.min_replicas > 1 && heard.len() > 1 {
            in_a_pair.push(one.row.address.clone());
        }
    }
    let mut troubles = Vec::new();
    if by_safety.len() > 1 {
        let values = by_safety.iter_mut().map(|(safety, nodes)| {
            nodes.sort_unstable();
            format!("{safety} on {}", listed(nodes.iter(), NODES_MAX))
        });
        let text = format!("The setting -safety is {}.", Vec::from_iter(values).join(", but "));
        let fewest = by_safety.into_values().min_by_key(Vec::len).unwrap_or_default();
        troubles.push(Trouble::of_nodes(Kind::SafetyDiffers, fewest, text));
    }
    if !in_a_pair.is_empty() {
        let text = "The cluster has only two nodes, so publishes are refused while either is down.";
        troubles.push(Trouble::of_nodes(Kind::TwoNodes, in_a_pair, text.to_owned()));
    }
    troubles
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{Backlog, Health, ReplicationFactors};
    use crate::sums::NodeRow;

    fn node(name: &str, safety: &str, cluster_size: u64) -> SurveyedNode {
        let replicas = if safety == "process" { 1 } else { 2 };
        let protection = Protection {
            safety: safety.to_owned(),
            min_replicas: replicas.into(),
            cluster_size,
            is_written: true,
            is_synced: safety == "power",
        };
        let report = Report {
            protection: Some(protection),
            replicas: ReplicationFactors { usual: Some(replicas), topics: BTreeMap::new() },
            backlog: Backlog { unfinished: 5, only_here: 1 },
            ..Report::default()
        };
        let row = NodeRow { address: name.to_owned(), ..NodeRow::default() };
        SurveyedNode { row, answer: Some(Ok(report)), ..SurveyedNode::default() }
    }

    fn summary(heard: &[SurveyedNode]) -> String {
        Health::of(heard, &Default::default()).survives
    }

    #[test]
    fn the_weakest_node_and_the_size_of_the_cluster_decide_what_is_survived() {
        let alone = summary(&[node("a", "machine", 1)]);
        assert_eq!(
            alone,
            "New messages survive a crash, but not the loss of a machine. 1 unfinished message is \
             stored on only one node."
        );
        let mixed = summary(&[node("a", "machine", 3), node("b", "power", 3)]);
        assert_eq!(
            mixed,
            "New messages survive the loss of one machine. 2 unfinished messages are stored on \
             only one node."
        );
        assert!(summary(&[node("a", "power", 3)]).contains("a power failure of all"));
    }

    #[test]
    fn different_levels_are_a_trouble_and_two_nodes_a_notice() {
        let troubles = judge(&[node("a", "machine", 2), node("b", "process", 1)]);
        let kinds = Vec::from_iter(troubles.iter().map(|it| it.kind));
        assert_eq!(kinds, [Kind::SafetyDiffers, Kind::TwoNodes]);
        assert_eq!(troubles[0].text, "The setting -safety is machine on a, but process on b.");
        assert_eq!(judge(&[node("a", "power", 3), node("b", "power", 3)]), []);
    }
}
