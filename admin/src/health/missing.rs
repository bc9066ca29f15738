//! Which expected nodes are missing from an answer. All commands, pages and confirmations ask here.
//!
//! An answer comes from the server that has named the members. So in a network partition it lacks
//! the nodes beyond that server's side, whichever side is the larger one.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::stops::Stops;
use super::{ReplicationFactors, SurveyedNode};
use crate::words::listed;

/// Most nodes that a sentence names for one cause.
const NAMES_MAX: usize = 5;

/// Why a node is missing from an answer.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// It runs, but the server that has answered does not reach it.
    CutOff,
    /// Nobody reaches it. A failure and a partition look alike from here.
    Down,
    /// It was stopped cleanly, and is expected back.
    Stopped,
    /// It has joined, but its ports and topics are not known yet.
    Starting,
    /// It was asked, and has not answered.
    NoAnswer,
    /// It has the topic, but lookups hide it.
    Tombstoned,
}

impl Cause {
    /// The words after "is" or "are".
    pub const fn words(self) -> &'static str {
        match self {
            Self::CutOff => "cut off by a network partition",
            Self::Down => "down or unreachable",
            Self::Stopped => "stopped",
            Self::Starting => "still starting",
            Self::NoAnswer => "not answering",
            Self::Tombstoned => "tombstoned for this topic",
        }
    }
}

/// A node that an answer leaves out.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct MissingNode {
    #[serde(rename = "node")]
    name: String,
    #[serde(skip)]
    id: String,
    cause: Cause,
    #[serde(skip)]
    has_handed_over: bool,
    #[serde(skip)]
    is_rebuilt: bool,
    /// The replication factors, if running nodes deliver all its replicated messages.
    #[serde(skip)]
    failed_over: Option<ReplicationFactors>,
}

impl MissingNode {
    fn new(name: &str, id: &str, cause: Cause) -> Self {
        Self {
            name: name.to_owned(),
            id: id.to_owned(),
            cause,
            has_handed_over: false,
            is_rebuilt: false,
            failed_over: None,
        }
    }

    /// Its HTTP address, or whatever else is known of it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its id; empty if that is not known.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Why it is missing.
    pub const fn cause(&self) -> Cause {
        self.cause
    }

    /// Whether it has said at its stop that other nodes have all its unfinished messages.
    pub const fn has_handed_over(&self) -> bool {
        self.has_handed_over
    }

    /// Whether it is down, and the nodes agree that all its messages have their replicas again.
    pub const fn is_rebuilt(&self) -> bool {
        self.is_rebuilt
    }

    /// Whether running nodes have all its messages of a topic, after a handover or a failover.
    pub fn is_covered_for(&self, topic: &str) -> bool {
        let factor =
            self.failed_over.as_ref().and_then(|it| it.topics.get(topic).copied().or(it.usual));
        self.has_handed_over || self.is_rebuilt || factor > Some(1)
    }
}

/// The nodes that an answer leaves out. Nobody knows for sure which queues they have by now, so
/// they count for every queue.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub struct MissingNodes(Vec<MissingNode>);

impl MissingNodes {
    /// Finds them among the members, and in their reports. Only reports know of stopped nodes.
    pub fn of(heard: &[SurveyedNode]) -> Self {
        let mut expected = expected_back(heard);
        let mut missing = Vec::new();
        for one in heard {
            // A lookup of NSQ knows no ids, but the node's report has one.
            let id = match one.report() {
                Some(report) if one.id.is_empty() => &report.node,
                Some(_) | None => &one.id,
            };
            let told = expected.remove(id.as_str());
            let has_ports = one.row.producer.stores_messages();
            let may_store = has_ports || one.is_unknown || told.is_some() || one.report().is_some();
            if one.id.is_empty() || !may_store {
                continue;
            }
            let cause = match (one.is_down, one.report()) {
                (true, Some(_)) => Cause::CutOff,
                (true, None) => Cause::Down,
                (false, _) if has_ports => continue,
                (false, _) => Cause::Starting,
            };
            // Gossip may know only the gossip address of a node that others have named.
            let name = match &told {
                Some(told) if !has_ports && told.name != told.id => &told.name,
                Some(_) | None => &one.row.address,
            };
            missing.push(MissingNode::new(name, id, cause));
        }
        missing.extend(expected.into_values());
        let reports = heard.iter().filter_map(SurveyedNode::report);
        let rebuilt = BTreeSet::from_iter(reports.flat_map(|it| &it.rebuilt));
        for node in &mut missing {
            node.is_rebuilt = node.cause == Cause::Down && rebuilt.contains(&node.id);
        }
        // Of two nodes with one name, the one that may have messages must stay.
        missing.sort_by(|a, b| (&a.name, a.is_rebuilt).cmp(&(&b.name, b.is_rebuilt)));
        missing.dedup_by(|later, first| later.name == first.name && !first.has_handed_over);
        // Two nodes may have both replicas of a message.
        let mut open = Vec::from_iter(missing.iter_mut().filter(|it| !it.is_rebuilt));
        if let [only @ MissingNode { cause: Cause::Down, .. }] = &mut open[..] {
            only.failed_over = factors_after_failover(heard, &only.id);
        }
        Self(missing)
    }

    /// Adds the nodes that one request has missed for a cause of its own.
    #[must_use]
    pub fn with<'a>(mut self, cause: Cause, names: impl IntoIterator<Item = &'a String>) -> Self {
        for name in names {
            if self.0.iter().all(|known| known.name != *name) {
                self.0.push(MissingNode::new(name, "", cause));
            }
        }
        self
    }

    /// Those for which `is_wanted` holds.
    #[must_use]
    pub fn only(&self, is_wanted: impl Fn(&MissingNode) -> bool) -> Self {
        Self(self.0.iter().filter(|node| is_wanted(node)).cloned().collect())
    }

    /// Each of them.
    pub fn nodes(&self) -> &[MissingNode] {
        &self.0
    }

    /// Whether the answer is whole.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `a and b, which are down or unreachable, and c, which is stopped`. `None` without any.
    pub fn in_words(&self) -> Option<String> {
        let mut by_cause = BTreeMap::<Cause, BTreeSet<&String>>::new();
        for node in &self.0 {
            by_cause.entry(node.cause).or_default().insert(&node.name);
        }
        let parts = by_cause.into_iter().map(|(cause, names)| {
            let is = if names.len() == 1 { "is" } else { "are" };
            format!("{}, which {is} {}", listed(names, NAMES_MAX), cause.words())
        });
        (!self.is_empty()).then(|| Vec::from_iter(parts).join(", and "))
    }

    /// A sentence that begins with `start`, such as "This list leaves out". `None` without any.
    pub fn sentence(&self, start: &str) -> Option<String> {
        self.in_words().map(|nodes| format!("{start} {nodes}."))
    }
}

/// The replication factors, if a node had no message alone, and its failover is complete.
fn factors_after_failover(heard: &[SurveyedNode], id: &str) -> Option<ReplicationFactors> {
    let reports = || heard.iter().filter_map(SurveyedNode::report);
    let backlogs = reports().flat_map(|it| &it.neighbours).filter(|it| it.node == id);
    let had_replicas = match backlogs.min_by_key(|it| it.milliseconds) {
        Some(last) => last.backlog.only_here == 0,
        // With `safety`, it has acknowledged nothing alone.
        None => reports().all(|it| it.protection.as_ref().is_some_and(|it| it.min_replicas > 1)),
    };
    if !had_replicas || !reports().all(|it| it.has_failed_over) {
        return None;
    }
    Some(ReplicationFactors {
        usual: reports().map(|it| it.replicas.usual).min()?,
        topics: reports().flat_map(|it| it.replicas.topics.clone()).collect(),
    })
}

/// The nodes that any report waits for, by id.
fn expected_back(heard: &[SurveyedNode]) -> BTreeMap<&str, MissingNode> {
    let mut expected = BTreeMap::new();
    for absent in heard.iter().filter_map(SurveyedNode::report).flat_map(|it| &it.absent) {
        if !absent.name.is_empty() || !expected.contains_key(absent.node.as_str()) {
            let node = MissingNode::new(absent.name_or_id(), &absent.node, Cause::Down);
            expected.insert(absent.node.as_str(), node);
        }
    }
    for stop in Stops::of(heard).unsettled() {
        // Without replicas, only its messages make the cluster wait for a node.
        let has_handed_over = stop.only_here == 0;
        if !has_handed_over || expected.contains_key(stop.node.as_str()) {
            let node = MissingNode::new(&stop.name, &stop.node, Cause::Stopped);
            expected.insert(stop.node.as_str(), MissingNode { has_handed_over, ..node });
        }
    }
    expected
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::documents::Producer;

    use super::*;
    use crate::health::{Absent, Report, Stop, StopStage};
    use crate::sums::NodeRow;

    fn member(name: &str, is_down: bool, report: Option<Report>) -> SurveyedNode {
        let producer = Producer { tcp_port: 1, http_port: 2, ..Producer::default() };
        let row = NodeRow::new(name.to_owned(), producer, Vec::new());
        let answer = report.map(Ok);
        SurveyedNode { row, id: name.to_owned(), is_down, answer, ..SurveyedNode::default() }
    }

    fn without_ports(id: &str, is_down: bool) -> SurveyedNode {
        SurveyedNode { id: id.to_owned(), is_down, ..SurveyedNode::default() }
    }

    fn stop(node: &str, stage: StopStage, only_here: u64) -> Stop {
        Stop { node: node.into(), name: format!("{node}:2"), stage, only_here, ..Stop::default() }
    }

    #[test]
    fn the_side_of_the_asked_node_decides_who_is_missing() {
        let running = |name, is_down| member(name, is_down, Some(Report::default()));
        let heard = [
            running("a", false),
            running("b", true),
            running("c", true),
            member("d", true, None),
            without_ports("lookup", true),
        ];
        assert_eq!(
            MissingNodes::of(&heard).in_words().unwrap(),
            "b and c, which are cut off by a network partition, and d, which is down or unreachable"
        );
        assert_eq!(MissingNodes::of(&heard[..1]).in_words(), None);
    }

    #[test]
    fn of_several_dead_nodes_only_those_with_rebuilt_replicas_are_covered() {
        let report = Report { rebuilt: vec!["b".into(), "c".into()], ..Report::default() };
        let dead = |name| member(name, true, None);
        let heard = [member("a", false, Some(report)), dead("b"), dead("c"), dead("d")];
        let open = MissingNodes::of(&heard).only(|it| !it.is_covered_for("t"));
        assert_eq!(open.in_words().unwrap(), "d, which is down or unreachable");
    }

    #[test]
    fn a_stopped_node_is_missing_while_it_has_messages_or_is_expected_for_replicas() {
        let report = Report {
            absent: vec![Absent { node: "expected".into(), name: String::new() }],
            stops: vec![
                stop("full", StopStage::Ended, 3),
                stop("expected", StopStage::Ended, 0),
                stop("drained", StopStage::Ended, 0),
                stop("forgotten", StopStage::Settled, 3),
                stop("loading", StopStage::Ended, 3),
                stop("back", StopStage::Ended, 3),
            ],
            ..Report::default()
        };
        let heard = [member("back", false, Some(report)), without_ports("loading", false)];
        assert_eq!(
            MissingNodes::of(&heard).in_words().unwrap(),
            "expected:2 and full:2, which are stopped, and loading:2, which is still starting"
        );
    }
}
