//! The homes of topics, and what keeps `in_order` and `once` from holding in the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{HomeState, Kind, SurveyedNode, Trouble};
use crate::words::{lasted, listed};

/// Seconds that a topic must wait before that is a trouble. A planned move takes less.
const WAIT_MIN: u64 = 2;

/// Most nodes that a sentence names.
const NODES_MAX: usize = 3;

impl HomeState {
    /// Whether an operator should know of it.
    pub const fn is_troubled(&self) -> bool {
        self.has_waited() || !self.missing.is_empty()
    }

    const fn has_waited(&self) -> bool {
        self.seconds >= WAIT_MIN
    }
}

/// The node that stores and delivers a topic with `in_order` or `once`.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct TopicHome {
    /// Name of the topic.
    pub topic: String,
    /// Name of the node.
    pub home: String,
}

/// The homes that the nodes report, by topic.
pub(super) fn list(heard: &[SurveyedNode]) -> Vec<TopicHome> {
    let mut homes = Vec::new();
    for node in heard {
        for topic in node.report().iter().flat_map(|report| &report.home_of) {
            homes.push(TopicHome { topic: topic.clone(), home: node.row.address.clone() });
        }
    }
    homes.sort();
    homes
}

/// What all nodes report about the home of one topic.
#[derive(Default)]
struct Reported {
    /// The longest wait.
    seconds: u64,
    awaited: BTreeSet<String>,
    missing: BTreeSet<String>,
}

/// One trouble for each topic and kind, and one for all older builds.
pub(super) fn judge(heard: &[SurveyedNode]) -> Vec<Trouble> {
    let reports = || heard.iter().filter_map(SurveyedNode::report);
    let mut by_topic = BTreeMap::<&str, Reported>::new();
    for home in reports().flat_map(|report| &report.homes) {
        let reported = by_topic.entry(&home.topic).or_default();
        reported.missing.extend(home.missing.iter().cloned());
        if home.has_waited() {
            reported.seconds = reported.seconds.max(home.seconds);
            reported.awaited.extend(home.awaited.iter().cloned());
        }
    }
    let mut troubles = Vec::new();
    for (topic, Reported { seconds, awaited, missing }) in by_topic {
        if seconds > 0 {
            troubles.push(waits(topic, seconds, Vec::from_iter(awaited)));
        }
        if !missing.is_empty() {
            troubles.push(incomplete(topic, Vec::from_iter(missing)));
        }
    }
    let older = BTreeSet::from_iter(reports().flat_map(|report| &report.older_builds).cloned());
    if !older.is_empty() {
        troubles.push(older_builds(Vec::from_iter(older)));
    }
    troubles
}

fn waits(topic: &str, seconds: u64, awaited: Vec<String>) -> Trouble {
    let time = lasted(seconds);
    let cause = match &awaited[..] {
        [] => "for the topic's home, the node that stores all its messages".to_owned(),
        nodes => format!(
            "for {} to answer, or to hand over the topic's messages",
            listed(nodes, NODES_MAX)
        ),
    };
    let text = format!("{topic}: Publishers or consumers have been waiting {time} {cause}.");
    Trouble { topic: topic.to_owned(), ..Trouble::of_nodes(Kind::HomeWaits, awaited, text) }
}

fn incomplete(topic: &str, missing: Vec<String>) -> Trouble {
    let text = format!(
        "{topic}: The topic is being delivered without {}. Messages with a replica on a running \
         node are not affected. Any others may arrive later, out of order or twice.",
        listed(&missing, NODES_MAX)
    );
    Trouble { topic: topic.to_owned(), ..Trouble::of_nodes(Kind::HomeIncomplete, missing, text) }
}

fn older_builds(nodes: Vec<String>) -> Trouble {
    let text = format!(
        "{}: The build is older than 0.6.0, so newer nodes refuse to work with it.",
        listed(&nodes, NODES_MAX)
    );
    Trouble::of_nodes(Kind::OlderBuild, nodes, text)
}
