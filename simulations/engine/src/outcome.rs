//! Result of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::evidence::Evidence;
use crate::plan::Plan;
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
    /// Time in the run. For a promise, this is when its limit was exceeded.
    pub at: Duration,
    /// Number of the event that showed the violation.
    pub event: u64,
}

/// The fields of [`Violation::what`] whose values are the numbers of nodes.
const NODE_FIELDS: [&str; 9] = [
    "node",
    "owner",
    "peer",
    "from",
    "at",
    "is-at",
    "known-at",
    "used-by",
    "acknowledged-without-home",
];

impl Violation {
    /// Whether a promise of the scenario was broken. Unlike other rules, that does not end the run.
    pub fn is_promise(&self) -> bool {
        self.rule.starts_with('E')
    }

    /// The violation in one line: `S4 lost-key node=n4 owner=n2 key=t007 t=71.204s`. Without
    /// `names`, nodes go by their numbers.
    pub fn line(&self, names: &[String]) -> String {
        let Self { rule, name, node, what, at, .. } = self;
        let fields = match node {
            // A promise begins with its limit, and has the node among its details.
            _ if self.is_promise() => what.clone(),
            Some(node) => format!("node={node} {what}"),
            None => format!("node=unknown {what}"),
        };
        let fields = fields.split(' ').map(|it| named(it, names).unwrap_or_else(|| it.to_owned()));
        format!("{rule} {name} {} t={:.3}s", Vec::from_iter(fields).join(" "), at.as_secs_f64())
    }
}

/// A field with the name of its node in place of the number. `None`: it has no such number.
fn named(field: &str, names: &[String]) -> Option<String> {
    let (key, value) = field.split_once('=').filter(|(key, _)| NODE_FIELDS.contains(key))?;
    let name = names.get(value.parse::<usize>().ok()?)?;
    if name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Some(format!("{key}={name:?}"));
    }
    Some(format!("{key}={name}"))
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.line(&[]))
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
    /// The nodes, topics and packets behind the measurements.
    #[serde(skip)]
    pub evidence: Evidence,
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
    /// When the run ended: at a broken rule, or else as planned.
    pub fn end(&self, plan: &Plan) -> Duration {
        let broken = self.violation.as_ref().filter(|violation| !violation.is_promise());
        broken.map_or(plan.end, |violation| violation.at)
    }

    /// Identifies the run: its hash at each checkpoint and at the end.
    pub fn track(&self) -> Vec<u64> {
        [&self.checkpoints[..], &[self.hash]].concat()
    }
}

/// Events between two checkpoints of the hash.
pub const CHECKPOINT_EVENTS: u64 = 1024;
