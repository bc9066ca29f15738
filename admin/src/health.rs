//! What is wrong in a cluster, each thing in whole sentences with its cause.
//!
//! Each node has a [`Report`] about itself. [`Health::of`] judges the reports of all nodes. The
//! pages, `grapevine status`, `/health/cluster` and the metric of the alerts show its result.
//!
//! `src/support/remote/survey.rs` collects the reports. For the metric, a node applies the same
//! model to its own report.

mod advice;
mod backlog;
mod balance;
mod causes;
mod channels;
mod consumers;
mod denial;
mod homes;
mod kind;
mod last_queues;
mod missing;
mod nodes;
mod protection;
mod queues;
mod replicas;
mod report;
mod silent;
mod stops;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::Serialize;

pub use self::backlog::KnownBacklog;
pub use self::balance::HomeMove;
pub use self::causes::Problem;
pub use self::channels::{ChannelRow, Selection, channel_rows};
pub use self::denial::Denial;
pub use self::homes::TopicHome;
pub use self::kind::{Kind, Level};
pub use self::last_queues::{LAST_QUEUES_MAX, LastQueue, LastQueues};
pub use self::missing::{Cause, MissingNode, MissingNodes};
pub use self::nodes::{NoReport, NodeHealth, NodeState, SurveyedNode};
pub use self::protection::Protection;
pub use self::report::{
    Absent, Backlog, Blocking, Disk, Down, Failing, HomeState, HttpPublisher, Loading, OwnTrouble,
    Queue, ReplicationFactors, Report, ReportedBacklog, Resources,
};
pub use self::stops::{RESTART_SECONDS_MAX, Stop, StopStage};
use crate::words::{Clock, listed};

/// Most nodes that a sentence names.
const NAMES_MAX: usize = 5;

/// Of a longer list, it names only so many.
const EXAMPLES_MAX: usize = 3;

/// How many of `count` nodes a sentence names.
const fn most_named(count: usize) -> usize {
    if count <= NAMES_MAX { count } else { EXAMPLES_MAX }
}

/// `a, b and c`, or `a, b, c and 9 more`.
fn few_names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names = Vec::from_iter(names);
    let most = most_named(names.len());
    listed(names, most)
}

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
    /// The kind of the trouble that it probably follows from.
    pub caused_by: Option<Kind>,
    /// The trouble of each node, if this one sums up several.
    pub details: Vec<Self>,
    /// Whether its nodes have vanished at once, and may be running beyond a network partition.
    #[serde(skip)]
    pub may_be_partition: bool,
    /// Whether its queue may have consumers at other nodes, so that nobody should delete it.
    #[serde(skip)]
    pub may_be_consumed: bool,
}

impl Trouble {
    /// A trouble of `nodes`, with the usual advice of its kind.
    pub fn of_nodes(kind: Kind, nodes: Vec<String>, text: String) -> Self {
        let advice = match &nodes[..] {
            [node, ..] => kind.advice().replace("NODE", node),
            [] => kind.advice().to_owned(),
        };
        Self {
            level: kind.level(),
            kind,
            text,
            advice,
            nodes,
            topic: String::new(),
            channel: String::new(),
            messages: 0,
            message_id: String::new(),
            caused_by: None,
            details: Vec::new(),
            may_be_partition: false,
            may_be_consumed: false,
        }
    }

    /// One trouble in place of the `details`, which are of one kind. There is at least one.
    fn of_several(mut details: Vec<Self>, text: String, advice: &str) -> Self {
        let nodes = details.iter().flat_map(|it| it.nodes.clone()).collect();
        let messages = details.iter().map(|it| it.messages).sum();
        let trouble = Self::of_nodes(details[0].kind, nodes, text);
        details.sort_by_key(|it| Reverse(it.messages));
        Self { advice: advice.to_owned(), messages, details, ..trouble }
    }

    /// Its details, or else itself. Metrics count these.
    pub fn parts(&self) -> &[Self] {
        if self.details.is_empty() { std::slice::from_ref(self) } else { &self.details }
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
        causes::assign(&mut troubles);
        advice::put_network_first(&mut troubles, &nodes);
        let is_well = troubles.iter().all(|it| it.level == Level::Notice);
        let stopped = Vec::from_iter(stops.with_messages(heard).cloned());
        let missing = MissingNodes::of(heard);
        Self {
            is_well,
            survives: protection::summary(heard, &nodes, &stopped, &missing),
            troubles,
            nodes,
            homes: homes::list(heard),
            stopped,
            missing,
        }
    }

    /// Whether a network partition is among the troubles.
    pub fn is_partitioned(&self) -> bool {
        self.troubles.iter().any(|it| it.kind == Kind::Split)
    }

    /// The addresses of members at which a node answers that is no member. Its queues must not be
    /// counted, since it may belong to another cluster.
    pub fn foreign_addresses(&self) -> BTreeSet<&str> {
        let lost = self.nodes.iter().filter(|it| it.reason == NoReport::ADDRESS_TAKEN);
        let mut addresses = BTreeSet::from_iter(lost.map(|it| it.row.address.as_str()));
        // A new member may have replaced the old one.
        for node in self.nodes.iter().filter(|it| it.uptime.is_some()) {
            addresses.remove(node.row.address.as_str());
        }
        addresses
    }

    /// The member with this name.
    pub fn node(&self, name: &str) -> Option<&NodeHealth> {
        self.nodes.iter().find(|it| it.row.address == name)
    }
}
