//! Result of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::results::Results;

/// A broken rule.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    /// Its id: `S1`, `L1`, `V4`, `B1`, `M1` (messages); see `simulate explain`.
    pub rule: String,
    /// Its name in a word or two: `lost-key`.
    pub name: String,
    /// Index of the node that showed the violation; `None`: no single node, or unknown.
    pub node: Option<usize>,
    /// Details, as fields: `owner=1 key=t007 ...`.
    pub what: String,
    /// Time in the run.
    pub at: Duration,
    /// Number of the event that showed the violation.
    pub event: u64,
}

impl Violation {
    /// Whether a promise of the scenario about the whole run was broken. All other rules break at
    /// one moment.
    pub fn is_promise(&self) -> bool {
        self.rule.starts_with('E')
    }
}

impl std::fmt::Display for Violation {
    /// `S4 lost-key node=3 owner=1 key=t007 t=71.204s`; promises are shown without node and time.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { rule, name, node, what, at, .. } = self;
        if self.is_promise() {
            return write!(f, "{rule} {name} {what}");
        }
        let node = node.map_or_else(|| "unknown".to_owned(), |node| node.to_string());
        write!(f, "{rule} {name} node={node} {what} t={:.3}s", at.as_secs_f64())
    }
}

impl std::error::Error for Violation {}

/// Why a node must vanish from the views.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// Its process was killed.
    Crash,
    /// It has left the cluster.
    Leave,
    /// Its process is paused.
    Pause,
    /// A partition separates it from the cluster.
    #[serde(rename = "cut")]
    Partition,
}

/// Metrics of a run until its end. After a panic only the number of events is known.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stats {
    /// Events handled.
    pub events: u64,
    /// Datagrams sent.
    pub datagrams: u64,
    /// Bytes of datagrams. Each counts 28 B for IP and UDP, and 16 B for encryption.
    pub datagram_bytes: u64,
    /// Bytes of frames on streams.
    pub stream_bytes: u64,
    /// Average bytes per node and second while idle: before the first fault and after agreement. 0
    /// if the run was never idle.
    pub idle_bytes: f64,
    /// Bytes per node for each second of the run, as the average over all nodes.
    pub bytes_by_second: Vec<u32>,
    /// Time from the healing until all agreed on the members; `None`: never, or no healing.
    pub members_agreed: Option<Duration>,
    /// Time from the healing until all agreed on every topic.
    pub lookups_agreed: Option<Duration>,
    /// Time in ms until all live nodes knew a change. Only changes without an active fault count,
    /// while all agreed.
    pub staleness_ms: Vec<f32>,
    /// Time in ms until a new process knew everything. Only starts without an active fault count.
    pub joined_ms: Vec<f32>,
    /// Time in ms until no view listed a lost node, with the reason.
    pub gone_ms: Vec<(Departure, f32)>,
    /// Number of times that a node took a new identity.
    pub renewals: u64,
    /// Live members declared down while no fault worse than 5 % loss was active.
    pub false_downs: u64,
    /// Which of the rules V1 and V5 were active at some moment. Both are off during heavy faults,
    /// so without an entry nothing was measured.
    pub watched: BTreeSet<String>,
    /// Coverage points that the run reached.
    pub coverage: BTreeSet<String>,
    /// Counters of the cores, summed over all nodes.
    pub counters: BTreeMap<String, u64>,
    /// Broker messages: published, acknowledged, delivered, finished, delivered again
    /// (`redelivered`). `lost_allowed`: messages of a channel that a fault was allowed to lose.
    pub messages: BTreeMap<String, u64>,
    /// What clients have seen. `None` without brokers, or if a broken rule has ended the run early.
    #[serde(default)]
    pub results: Option<Results>,
}

/// Result of a finished run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// Hash over all events in order. Equal runs have equal hashes.
    pub hash: u64,
    /// The hash after each [`CHECKPOINT_EVENTS`] events.
    pub checkpoints: Vec<u64>,
    /// Metrics.
    pub stats: Stats,
    /// The first broken rule. The run ends there.
    pub violation: Option<Violation>,
}

impl Outcome {
    /// Identifies the run: its hash at each checkpoint and at the end.
    pub fn track(&self) -> Vec<u64> {
        [&self.checkpoints[..], &[self.hash]].concat()
    }
}

/// Events between two checkpoints of the hash.
pub const CHECKPOINT_EVENTS: u64 = 1024;
