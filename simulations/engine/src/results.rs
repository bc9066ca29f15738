//! What the publishers and consumers of a run have seen, in an operator's terms.

use serde::{Deserialize, Serialize};

/// The results of a run with brokers. Numbers are those of real messages, also where a run sends
/// fewer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    /// The figures of all topics together.
    #[serde(flatten)]
    pub total: Figures,
    /// Seconds in which only one running node had some unfinished message of a replicated topic.
    /// `None`: no topic is replicated.
    pub single_replica_s: Option<f64>,
    /// The figures of each topic, in the order of the plan.
    pub topics: Vec<TopicResults>,
    /// When nodes began to deliver the messages of other nodes.
    pub takeovers: Vec<Takeover>,
    /// The messages that were lost, or that an expectation counts. The earliest of a kind is first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incidents: Vec<Incident>,
    /// The figures over time.
    #[serde(skip)]
    pub timeline: Timeline,
}

/// The figures of one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicResults {
    /// Its name.
    pub name: String,
    /// Its figures.
    #[serde(flatten)]
    pub figures: Figures,
}

/// What has become of messages. A message counts once, however many channels it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// Messages whose publisher got `OK`.
    pub acknowledged: u64,
    /// Acknowledged messages that were gone before each channel had finished them.
    pub lost: u64,
    /// Messages that a channel got again, although a consumer had done its work on them.
    pub delivered_twice: u64,
    /// Messages that a channel with `in_order` got after a later one of their key.
    pub out_of_order: u64,
    /// Messages whose publisher got an error or no answer, also if a later attempt succeeded.
    pub refused: u64,
    /// Those of them that had no `OK` by the end of the run.
    pub never_acknowledged: u64,
    /// Acknowledged messages that a policy has dropped.
    pub dropped: u64,
    /// Acknowledged messages that are unfinished and still stored at the end.
    pub unfinished: u64,
    /// Messages that were acknowledged with fewer replicas than their topic should have.
    pub under_replicated: u64,
    /// Longest time from a publisher's first attempt to the last answer, in seconds.
    pub publisher_wait_s: f64,
    /// Longest time from a message's `OK` until a consumer got it, in seconds.
    pub message_wait_s: f64,
}

/// What can go wrong with a message.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Harm {
    /// See [`Figures::lost`].
    Lost,
    /// It has waited for a consumer for longer than the scenario allows.
    Late,
    /// See [`Figures::delivered_twice`].
    DeliveredTwice,
    /// See [`Figures::out_of_order`].
    OutOfOrder,
    /// See [`Figures::refused`].
    Refused,
    /// Its publisher has waited for longer than the scenario allows.
    AcknowledgedLate,
}

/// Messages of one topic and one node that came to the same harm. Times are in seconds of the run.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Incident {
    /// What went wrong.
    pub harm: Harm,
    /// The name of their topic.
    pub topic: String,
    /// The node that has acknowledged or refused them, if that is known.
    pub node: Option<usize>,
    /// Their number.
    pub messages: u64,
    /// When the first and the last of them were acknowledged.
    pub published_s: [f64; 2],
    /// When the harm began.
    pub at_s: f64,
    /// When it ended.
    pub until_s: f64,
    /// The last node that had them, if they are lost.
    pub last_holder: Option<usize>,
    /// Whether any was acknowledged with too few replicas.
    pub is_under_replicated: bool,
}

/// A node begins to deliver messages that another node has delivered so far.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Takeover {
    /// Time of the run, in seconds.
    pub at_s: f64,
    /// The index of the node that takes over.
    pub node: usize,
    /// The index of the other node.
    pub from: usize,
    /// Whether the other node was down or out of reach. Otherwise it has handed over.
    pub is_failover: bool,
}

/// Figures in equal steps of time, from the start of the run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Timeline {
    /// Length of a step, in seconds.
    pub step_s: u64,
    /// Acknowledged messages per second.
    pub acknowledged: Vec<f64>,
    /// Refused messages per second.
    pub refused: Vec<f64>,
    /// Acknowledged messages that are unfinished at the end of each step.
    pub backlog: Vec<f64>,
}
