//! Nodes that were stopped cleanly. Gossip drops such a node at once, so the other nodes report it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Kind, SurveyedNode, Trouble};
use crate::words::{Clock, counted};

/// For so many seconds a stop is taken for a restart, whose usual effects are no trouble.
pub const RESTART_SECONDS_MAX: u64 = 30;

/// What is known of the last stop of a node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Stop {
    /// The id of the node.
    pub node: String,
    /// Its HTTP address.
    pub name: String,
    /// The epoch of the process that has stopped.
    pub epoch: u64,
    /// How far the stop has come.
    pub stage: StopStage,
    /// Seconds since it has reached that stage.
    pub seconds: u64,
    /// The unfinished messages that no other node has.
    pub only_here: u64,
}

/// How far a stop has come, in the order of time.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StopStage {
    /// The node still serves, and hands its messages over.
    #[default]
    Draining,
    /// It closes its ports.
    Closing,
    /// It has written its files.
    Ended,
    /// It is back, or an operator has forgotten it.
    Settled,
}

/// The newest word about each node, from all reports. A node that was away has missed some.
pub(super) struct Stops<'a> {
    by_node: BTreeMap<&'a str, &'a Stop>,
}

impl<'a> Stops<'a> {
    pub(super) fn of(heard: &'a [SurveyedNode]) -> Self {
        let mut by_node = BTreeMap::new();
        for stop in heard.iter().filter_map(SurveyedNode::report).flat_map(|it| &it.stops) {
            let known = by_node.entry(&*stop.node).or_insert(stop);
            *known = std::cmp::max_by_key(*known, stop, |it| (it.epoch, it.stage));
        }
        Self { by_node }
    }

    /// Whether a node has just closed its ports, so that no answer is expected.
    pub(super) fn is_closed(&self, one: &SurveyedNode) -> bool {
        self.by_node.values().any(|stop| {
            let is_closed = matches!(stop.stage, StopStage::Closing | StopStage::Ended);
            is_closed && stop.seconds < RESTART_SECONDS_MAX && is_of(stop, one)
        })
    }

    /// Whether a node that still answers has handed over, and waits only for running jobs.
    pub(super) fn awaits_workers(&self, one: &SurveyedNode) -> bool {
        self.by_node.get(&*one.id).is_some_and(|stop| stop.stage == StopStage::Closing)
    }

    /// The stops of nodes that are neither back nor forgotten.
    pub(super) fn unsettled(&self) -> impl Iterator<Item = &'a Stop> {
        self.by_node.values().filter(|stop| stop.stage != StopStage::Settled).copied()
    }

    /// The stops of nodes that are no members now.
    fn of_gone_nodes(&self, heard: &[SurveyedNode]) -> impl Iterator<Item = &'a Stop> {
        self.unsettled().filter(move |stop| !heard.iter().any(|one| is_of(stop, one)))
    }

    /// The stops of nodes that are no members now, and have messages.
    pub(super) fn with_messages(&self, heard: &[SurveyedNode]) -> impl Iterator<Item = &'a Stop> {
        self.of_gone_nodes(heard).filter(|stop| stop.only_here > 0)
    }

    /// A warning for each stopped node that has left no messages behind, but is expected back.
    /// Without it, nobody would notice a machine that does not return from a reboot.
    fn missing_nodes(&self, heard: &[SurveyedNode], clock: &Clock) -> Vec<Trouble> {
        let reports = heard.iter().filter_map(SurveyedNode::report);
        let expected = BTreeSet::from_iter(reports.flat_map(|it| &it.absent).map(|it| &it.node));

        let mut troubles = Vec::new();
        for Stop { node, name, seconds, only_here, .. } in self.of_gone_nodes(heard) {
            if *only_here == 0 && *seconds >= RESTART_SECONDS_MAX && expected.contains(node) {
                let text = format!(
                    "{name} has been stopped since {}, so the cluster is missing a node.",
                    clock.ago(*seconds)
                );
                troubles.push(Trouble::of_nodes(Kind::Missing, vec![name.clone()], text));
            }
        }
        troubles
    }

    /// A trouble for each stopped node that has messages, or is expected back.
    pub(super) fn judge(&self, heard: &[SurveyedNode], clock: &Clock) -> Vec<Trouble> {
        let troubles = self.with_messages(heard).map(|stop| {
            let Stop { name, seconds, only_here, .. } = stop;
            let kind = if *seconds < RESTART_SECONDS_MAX { Kind::Restart } else { Kind::Stopped };
            let text = format!(
                "{name} has been stopped since {}. It has {} that no other node has.",
                clock.ago(*seconds),
                counted(*only_here, "message")
            );
            Trouble { messages: *only_here, ..Trouble::of_nodes(kind, vec![name.clone()], text) }
        });
        troubles.chain(self.missing_nodes(heard, clock)).collect()
    }
}

/// A lookup of NSQ knows no ids.
fn is_of(stop: &Stop, one: &SurveyedNode) -> bool {
    one.id == stop.node || one.id.is_empty() && one.row.address == stop.name
}
