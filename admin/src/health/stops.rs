//! Nodes that were stopped cleanly. Gossip drops such a node at once, so the other nodes report it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Kind, SurveyedNode, Trouble, few_names};
use crate::words::{Clock, count, counted};

/// For so many seconds a stop is taken for a restart, whose usual effects are no trouble.
pub const RESTART_SECONDS_MAX: u64 = 30;

const SEVERAL_ADVICE: &str = "Start the nodes with their data. Nodes that do not return are \
    forgotten after their forget_after, or at once with `grapevine members forget -down`.";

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
        let is_closed = |stop: &&Stop| {
            matches!(stop.stage, StopStage::Closing | StopStage::Ended)
                && stop.seconds < RESTART_SECONDS_MAX
        };
        match one.id.as_str() {
            // A lookup of NSQ knows no ids.
            "" => self.by_node.values().any(|it| it.name == one.row.address && is_closed(it)),
            id => self.by_node.get(id).is_some_and(is_closed),
        }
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
        // A lookup of NSQ knows no ids.
        let present =
            heard.iter().map(|it| if it.id.is_empty() { &it.row.address } else { &it.id });
        let present = BTreeSet::from_iter(present);
        self.unsettled()
            .filter(move |it| !present.contains(&it.node) && !present.contains(&it.name))
    }

    /// The stops of nodes that are no members now, and have messages.
    pub(super) fn with_messages(&self, heard: &[SurveyedNode]) -> impl Iterator<Item = &'a Stop> {
        self.of_gone_nodes(heard).filter(|stop| stop.only_here > 0)
    }

    /// The stopped nodes that have left no messages behind, but are expected back. Without a
    /// warning, nobody would notice a machine that does not return from a reboot.
    fn overdue(&self, heard: &[SurveyedNode]) -> Vec<&'a Stop> {
        let reports = heard.iter().filter_map(SurveyedNode::report);
        let expected = BTreeSet::from_iter(reports.flat_map(|it| &it.absent).map(|it| &it.node));
        let is_overdue = |stop: &&Stop| {
            stop.only_here == 0
                && stop.seconds >= RESTART_SECONDS_MAX
                && expected.contains(&stop.node)
        };
        self.of_gone_nodes(heard).filter(is_overdue).collect()
    }

    /// The troubles of the stopped nodes that have messages or are expected back, one of each kind.
    pub(super) fn judge(&self, heard: &[SurveyedNode], clock: &Clock) -> Vec<Trouble> {
        let (restarting, stopped): (Vec<_>, Vec<_>) =
            self.with_messages(heard).partition(|stop| stop.seconds < RESTART_SECONDS_MAX);
        let troubles = [
            of_group(Kind::Restart, restarting, clock),
            of_group(Kind::Stopped, stopped, clock),
            of_group(Kind::Missing, self.overdue(heard), clock),
        ];
        troubles.into_iter().flatten().collect()
    }
}

fn of_one(kind: Kind, stop: &Stop, clock: &Clock) -> Trouble {
    let Stop { name, seconds, only_here, .. } = stop;
    let stopped = format!("{name} has been stopped since {}", clock.ago(*seconds));
    let text = match only_here {
        0 => format!("{stopped}, so the cluster is missing a node."),
        _ => {
            format!("{stopped}. It has {} that no other node has.", counted(*only_here, "message"))
        }
    };
    Trouble { messages: *only_here, ..Trouble::of_nodes(kind, vec![name.clone()], text) }
}

/// One trouble for all `stops`; `None` without any.
fn of_group(kind: Kind, mut stops: Vec<&Stop>, clock: &Clock) -> Option<Trouble> {
    if let [stop] = stops[..] {
        return Some(of_one(kind, stop, clock));
    }
    let first = clock.ago(stops.iter().map(|stop| stop.seconds).max()?);
    stops.sort_by_key(|stop| &stop.name);
    let names = few_names(stops.iter().map(|stop| &stop.name));
    let cost = match stops.iter().map(|stop| stop.only_here).sum::<u64>() {
        0 => "The cluster expects them back.".to_owned(),
        messages => format!("They have {} that no other node has.", counted(messages, "message")),
    };
    let text = format!(
        "{} nodes are stopped: {names}. The first stopped at {first}. {cost}",
        count(stops.len())
    );
    let advice = if kind == Kind::Restart { kind.advice() } else { SEVERAL_ADVICE };
    let details = stops.iter().map(|stop| of_one(kind, stop, clock)).collect();
    Some(Trouble::of_several(details, text, advice))
}
