//! What is wrong in a cluster, each thing in whole sentences with its cause.
//!
//! Each node has a [`Report`] about itself. [`Health::of`] judges the reports of all nodes. The
//! pages, `grapevine status`, `/health/cluster` and the metric of the alerts show its result.
//!
//! `src/support/remote/survey.rs` collects the reports. For the metric, a node applies the same
//! model to its own report.

mod advice;
mod balance;
mod channels;
mod denial;
mod homes;
mod kind;
mod missing;
mod nodes;
mod protection;
mod queues;
mod replicas;
mod report;
mod stops;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use serde::Serialize;

pub use self::balance::HomeMove;
pub use self::channels::{ChannelRow, Selection, channel_rows};
pub use self::denial::Denial;
pub use self::homes::TopicHome;
pub use self::kind::{Kind, Level};
pub use self::missing::{Cause, MissingNode, MissingNodes};
pub use self::nodes::{NoReport, NodeHealth, NodeState, SurveyedNode};
pub use self::protection::Protection;
pub use self::report::{
    Absent, Backlog, Blocking, Disk, Down, Failing, HomeState, HttpPublisher, Loading, OwnTrouble,
    Queue, ReplicationFactors, Report, ReportedBacklog, Resources,
};
pub use self::stops::{RESTART_SECONDS_MAX, Stop, StopStage};
use crate::words::Clock;

/// One thing that an operator should know.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Trouble {
    /// How bad it is.
    pub level: Level,
    /// What it is, for programs.
    pub kind: Kind,
    /// What it is and why, for people.
    pub text: String,
    /// What helps.
    pub advice: String,
    /// The nodes that it is about.
    pub nodes: Vec<String>,
    /// Its topic; empty for a trouble of nodes.
    pub topic: String,
    /// Its channel; empty for a trouble of nodes or of a topic.
    pub channel: String,
    /// The messages that it concerns, as far as known.
    pub messages: u64,
    /// The id of the message that fails or blocks its key; empty for other kinds.
    #[serde(skip)]
    pub message_id: String,
}

impl Trouble {
    fn of_nodes(kind: Kind, nodes: Vec<String>, text: String) -> Self {
        let (topic, channel, message_id) = Default::default();
        let advice = match &nodes[..] {
            [node, ..] => kind.advice().replace("NODE", node),
            [] => kind.advice().to_owned(),
        };
        let level = kind.level();
        Self { level, kind, text, advice, nodes, topic, channel, messages: 0, message_id }
    }

    /// Whether it concerns a topic or any of its channels; with `channel`, that one.
    pub fn is_of_queue(&self, topic: &str, channel: Option<&str>) -> bool {
        self.topic == topic
            && channel.is_none_or(|it| self.channel == it || self.channel.is_empty())
    }
}

/// The state of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Health {
    /// Whether there are notices at most.
    #[serde(rename = "well")]
    pub is_well: bool,
    /// One line that says what new messages survive, and how many messages have no replica.
    pub survives: String,
    /// The worst first.
    pub troubles: Vec<Trouble>,
    /// All members, by name.
    pub nodes: Vec<NodeHealth>,
    /// By topic. In a network partition, a topic has a home on each side.
    pub homes: Vec<TopicHome>,
    /// The nodes that were stopped with messages that no other node has.
    pub stopped: Vec<Stop>,
    /// The expected nodes that the lookups of the asked server leave out.
    pub missing: MissingNodes,
}

impl Health {
    /// Judges what was heard of each member.
    pub fn of(heard: &[SurveyedNode], clock: &Clock) -> Self {
        let stops = stops::Stops::of(heard);
        let (nodes, mut troubles) = nodes::judge(heard, &stops, clock);
        troubles.extend(stops.judge(heard, clock));
        troubles.extend(replicas::judge(heard));
        troubles.extend(protection::judge(heard));
        troubles.extend(homes::judge(heard));
        troubles.extend(balance::judge(heard));
        troubles.extend(queues::judge(heard, clock));
        troubles.sort_by_key(|it| (it.level, it.kind, Reverse(it.messages)));
        advice::put_network_first(&mut troubles, &nodes);
        let is_well = troubles.iter().all(|it| it.level == Level::Notice);
        let stopped = Vec::from_iter(stops.with_messages(heard).cloned());
        Self {
            is_well,
            survives: protection::summary(heard, &nodes, &stopped),
            troubles,
            nodes,
            homes: homes::list(heard),
            stopped,
            missing: MissingNodes::of(heard),
        }
    }

    /// Whether a network partition is among the troubles.
    pub fn is_partitioned(&self) -> bool {
        self.troubles.iter().any(|it| it.kind == Kind::Split)
    }

    /// The member with this name.
    pub fn node(&self, name: &str) -> Option<&NodeHealth> {
        self.nodes.iter().find(|it| it.row.address == name)
    }
}
