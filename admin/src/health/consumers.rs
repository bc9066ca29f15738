//! Where consumers are connected. That decides what to say about a node at which a queue has none.

use std::collections::{BTreeMap, BTreeSet};

use super::queues::NODES_MAX;
use super::{Queue, Report, SurveyedNode};
use crate::words::listed;

/// Seconds in which a stock client finds a new node. It polls once a minute, with some jitter.
const LOOKUP_TIME_MAX: u64 = 90;

/// The consumers of all nodes.
pub(super) struct Consumers<'a> {
    /// The nodes with consumers, by `topic/channel`.
    nodes: BTreeMap<&'a str, BTreeSet<&'a String>>,
    /// Whether a node is away or silent, or has more channels with consumers than its report names.
    is_incomplete: bool,
    gateway: Option<&'a String>,
}

impl<'a> Consumers<'a> {
    pub(super) fn of(heard: &'a [SurveyedNode]) -> Self {
        let reported = heard.iter().filter_map(|one| Some((&one.row.address, one.report()?)));
        let mut nodes = BTreeMap::<_, BTreeSet<_>>::new();
        for (address, report) in reported.clone() {
            for name in &report.consumed {
                nodes.entry(name.as_str()).or_default().insert(address);
            }
        }
        let is_incomplete = heard.iter().any(|one| match one.report() {
            Some(report) => {
                report.consumed.len() >= Report::CONSUMED_MAX || !report.absent.is_empty()
            }
            None => one.answer.is_some() || one.is_unknown,
        });
        let gateways = reported.map(|(_, report)| &report.gateway).filter(|it| !it.is_empty());
        Self { nodes, is_incomplete, gateway: gateways.min() }
    }

    /// Whether one node's part of a channel may only wait for the next poll of its consumers.
    pub(super) fn are_about_to_find(&self, queue: &Queue) -> bool {
        queue.lag < LOOKUP_TIME_MAX && self.nodes.contains_key(&*queue.name())
    }

    /// Whether any node may have a consumer of a channel, or of any channel of a topic.
    pub(super) fn may_read(&self, queue: &Queue) -> bool {
        let has_consumer = if queue.channel.is_empty() {
            let prefix = format!("{}/", queue.topic);
            self.nodes
                .range(prefix.as_str()..)
                .next()
                .is_some_and(|(it, _)| it.starts_with(&prefix))
        } else {
            self.nodes.contains_key(&*queue.name())
        };
        has_consumer || self.is_incomplete
    }

    /// What is added about a channel without consumers, if it has some at other nodes.
    pub(super) fn elsewhere(&self, name: &str) -> Option<String> {
        let only = listed(self.nodes.get(name)?.iter().copied(), NODES_MAX);
        Some(format!(" Its consumers are connected only to {only}."))
    }

    /// The advice for a queue that consumers [may read](Self::may_read) at other nodes.
    pub(super) fn advice(&self, queue: &Queue) -> String {
        if !self.nodes.contains_key(&*queue.name()) {
            return "Start a consumer, or let the running ones use a lookup address.".to_owned();
        }
        let start = "Give the consumers a lookup address in place of the addresses of nodes";
        match self.gateway {
            Some(gateway) => format!("{start}, such as the gateway {gateway}."),
            None => format!("{start}, and check that they can reach each node."),
        }
    }
}
