//! Events of a run, for pages, files and comparisons.
//!
//! The world reports events to a [`Recorder`] while it runs. Runs without one are faster. To get
//! the trace of a failure, run its plan again with a recorder.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::outcome::Violation;
use crate::world::Lookups;

/// Receives the events of a run.
pub trait Recorder {
    /// Called for each event.
    fn record(&mut self, record: &Record);
    /// Called with the state of all nodes, every [`SAMPLE_PERIOD`] of simulated time.
    fn sample(&mut self, _sample: &Sample) {}
    /// Called when a node's answers to `/lookup` may have changed. The time is in ns.
    fn lookups(&mut self, _t: u64, _node: usize, _lookups: &Lookups<'_>) {}

    /// Called at the end of the run.
    fn end(&mut self, _at: Duration, _violation: Option<&Violation>) {}
}

/// Simulated time between two samples.
pub const SAMPLE_PERIOD: Duration = Duration::from_millis(250);

/// One event.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Record {
    /// Number of the world's event that caused this record, from 0.
    pub i: u64,
    /// Time from the start of the run, in ns.
    pub t: u64,
    /// Index of the node; `None`: no node.
    pub n: Option<u32>,
    /// Lamport time of the node.
    pub lamport: u64,
    /// The event.
    #[serde(flatten)]
    pub what: What,
    /// Hash over all events up to this one.
    pub h: u64,
}

/// Kind of event.
#[allow(missing_docs, reason = "a field without a comment is what its name says")]
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "k", rename_all = "snake_case")]
pub enum What {
    /// A datagram or a frame is sent. `id` is unique among messages of the run.
    Send {
        id: u64,
        to: u32,
        /// Kind of message: `ping`, `ack`, `gossip`, `deltas`, `digest`, `snapshot`, ...
        msg: &'static str,
        sz: u32,
        stream: bool,
    },
    /// A message arrives.
    Recv { id: u64, from: u32, msg: &'static str, sz: u32, stream: bool },
    /// A message is lost.
    Drop {
        id: u64,
        from: u32,
        msg: &'static str,
        /// `cut`, `loss`, `queue`, `mtu`, `dead`, `buffer`.
        reason: &'static str,
    },
    /// The node's timers fired.
    Timer,
    /// The node changed its view of another node.
    Member { about: u32, to: MemberChange },
    /// The node wrote its own state.
    Write { key: String, live: bool, ver: u64 },
    /// The node updated its copy of another node's state.
    Apply { owner: u32, epoch: u64, ver: u64 },
    /// The state of the node's process changes.
    #[serde(rename = "life")]
    Process { to: ProcessChange, epoch: u64 },
    /// A fault of the plan begins or ends.
    Fault { index: u32, begins: bool },
    /// The healing.
    Heal,
    /// The node's epoch is on its disk.
    Persist { epoch: u64 },
    /// A broker's event: `publish`, `refused`, `deliver`, `finish`, `requeue`, `touch` or `late`.
    /// `late` is an answer to a message that had timed out. With homes, the node of a publisher
    /// also has `acknowledge` and `unclear`.
    Broker { op: &'static str, message: u64 },
    /// The node's role changes for a topic that has a home.
    Home { topic: u32, role: &'static str },
    /// The node has accepted a request for a replay.
    Replay { topic: u32, channel: u32 },
    /// A line that a real node logs at debug level, about a term, a handover or a home.
    Decision { line: String },
}

/// What a node has learned of a member.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberChange {
    /// The member is alive.
    Up,
    /// The member is declared dead.
    Down,
    /// The member has left.
    Left,
    /// The member is alive, and has renewed its identity.
    Renewed,
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Left => "left",
            Self::Renewed => "renewed",
        })
    }
}

/// What has happened to a node's process.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessChange {
    /// It has started.
    Up,
    /// It was killed, or has lost power.
    Crashed,
    /// It has ended after its leave message.
    Left,
    /// It stands still.
    Paused,
    /// It runs again after a pause.
    Resumed,
}

impl fmt::Display for ProcessChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Crashed => "crashed",
            Self::Left => "left",
            Self::Paused => "paused",
            Self::Resumed => "resumed",
        })
    }
}

/// A producer in an answer to `/lookup`.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Nsqd {
    /// The node at which it is registered.
    pub node: usize,
    /// 0 for the node itself. The stock nsqds that register there count from 1.
    pub foreign: usize,
}

/// The state of the cluster at one moment.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Sample {
    /// Time from the start of the run, in ns.
    pub t: u64,
    /// State of each node.
    pub nodes: Vec<NodeSample>,
    /// Bytes sent by all nodes since the last sample, in datagrams and on streams.
    pub bytes: u64,
    /// Share of correct entries in the views of all running nodes.
    pub agreement: f64,
}

/// The state of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct NodeSample {
    /// Whether the node runs.
    pub runs: bool,
    /// Number of active members in its view, itself included.
    pub members: u32,
    /// Number of listed pairs (topic, producer) that do not exist.
    pub phantom: u32,
    /// Number of existing pairs that are not listed.
    pub missing: u32,
    /// Bytes sent since the last sample.
    pub bytes: u32,
}

/// Keeps all events in memory. Only for short runs.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// Events, in order.
    pub records: Vec<Record>,
    /// Samples, in order.
    pub samples: Vec<Sample>,
}

impl Recorder for Trace {
    fn record(&mut self, record: &Record) {
        self.records.push(record.clone());
    }

    fn sample(&mut self, sample: &Sample) {
        self.samples.push(sample.clone());
    }
}
