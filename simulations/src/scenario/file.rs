//! The tables of a scenario file.

use std::collections::BTreeMap;
use std::time::Duration;

#[cfg(test)]
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use crate::scenario::chaos::ChaosClass;
use crate::scenario::drawn::{self, Drawn};
use crate::scenario::fault_table::FaultTable;
use crate::scenario::link_table::Net;
use crate::scenario::nodes::Nodes;
use crate::scenario::rates::{Churn, Lookups};
use crate::scenario::words::{Point, When};

/// A whole file.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, schemars(title = "Grapevine scenario"))]
pub(crate) struct File {
    /// Version of the format: 1.
    pub schema: u32,
    /// Its name; left out: that of the file.
    pub name: Option<String>,
    /// What it shows, in a sentence or two.
    pub description: Option<String>,
    /// The nodes.
    #[serde(default)]
    pub cluster: Cluster,
    /// The network.
    #[serde(default)]
    pub net: Net,
    /// What topics there are.
    #[serde(default)]
    pub topics: Topics,
    /// What the nodes' clients do.
    #[serde(default)]
    pub workload: Workload,
    /// Parameters of the protocol.
    #[serde(default)]
    pub knobs: Knobs,
    /// What goes wrong, or is done.
    #[serde(default)]
    pub fault: Vec<FaultTable>,
    /// What may go wrong besides; each seed draws something else.
    pub chaos: Option<Chaos>,
    /// How long.
    #[serde(default)]
    pub run: Run,
    /// What must be true beyond the rules that always hold.
    #[serde(default)]
    pub expect: Expect,
    /// Nodes also run brokers, and clients publish and consume.
    pub broker: Option<Broker>,
    /// What `simulate report` draws.
    pub report: Option<Report>,
}

/// `[cluster]`
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Cluster {
    /// How many; 5 if left out.
    pub nodes: Option<Drawn<u64>>,
    /// Nodes whose addresses everyone is given; the first two if left out.
    pub seeds: Option<Nodes>,
    /// What links are like if `[net]` says nothing: `lan` (the default) or `wan`.
    pub profile: Option<Profile>,
    /// Names for groups of nodes.
    pub regions: BTreeMap<String, Vec<usize>>,
    /// When each node starts; drawn for each by itself. Within the first 0.2 s if left out.
    pub start: Option<Drawn<Duration>>,
    /// When each node starts, one after the other, `never` if a fault starts it; instead of
    /// `start` and `absent`.
    pub starts: Option<Vec<When>>,
    /// Nodes that only a fault `start` starts.
    pub absent: Option<Nodes>,
    /// Nodes that were given another cluster's name by mistake.
    pub strangers: Option<Nodes>,
    /// When the nodes begin to change the key of their gossip; it is not sealed if left out.
    pub change_key: Option<Drawn<Duration>>,
}

/// What kind of network.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Profile {
    /// One room.
    Lan,
    /// Far apart.
    Wan,
}

/// `[topics]`
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Topics {
    /// How many; they are called `t000`, `t001`, ... 10 if left out.
    pub count: Option<Drawn<u64>>,
}

/// `[workload]`
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Workload {
    /// Registrations and deletions per second, all nodes together, until everything is mended; or a
    /// table.
    pub churn: Option<Churn>,
    /// `/lookup`s per second, all nodes together; or a table. Each answer is checked.
    pub lookups: Option<Lookups>,
    /// Stock nsqds that register with each node over TCP.
    pub foreign: Option<Drawn<u64>>,
    /// Topics that each node has from its start.
    pub initial: Option<Drawn<u64>>,
}

/// `[knobs]`: parameters of the protocol; what is left out has its default.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Knobs {
    /// One member is probed in each.
    pub probe_period: Option<Drawn<Duration>>,
    /// How long a probed member has before others are asked to probe it.
    pub probe_rtt: Option<Drawn<Duration>>,
    /// How long a suspect has to object.
    pub suspicion: Option<Drawn<Duration>>,
    /// Pause between rounds of rumours.
    pub spread_period: Option<Drawn<Duration>>,
    /// Pause between comparisons.
    pub digest_period: Option<Drawn<Duration>>,
    /// Pause between attempts to reach the dead.
    pub reconnect_period: Option<Drawn<Duration>>,
    /// How long deletions are remembered.
    pub deletions_kept: Option<Drawn<Duration>>,
    /// How long the topics of the dead are kept.
    pub detached_kept: Option<Drawn<Duration>>,
    /// How likely each deviation built into the code is armed; it then fires as likely.
    pub buggify: Option<Drawn<f64>>,
}

/// `[chaos]`: each class is off in half of the seeds.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Chaos {
    /// What may go wrong; everything if left out.
    pub classes: Option<Vec<ChaosClass>>,
    /// From when until when. Left out: from 5 s until everything is mended, or until 35 s if
    /// `run.heal` does not say when that is.
    #[serde(deserialize_with = "window")]
    pub window: Option<(Drawn<Duration>, Drawn<Duration>)>,
    /// How bad, from 0 to 1, drawn for each class on a logarithmic scale; `"0.1..1.0"` if left out.
    pub intensity: Option<Drawn<f64>>,
}

type Window = (Drawn<Duration>, Drawn<Duration>);

fn window<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Window>, D::Error> {
    drawn::pair(deserializer).map(Some)
}

/// `[run]`
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Run {
    /// When everything is mended: cuts, links, pauses, clocks, disks; the dead start. Clients
    /// change nothing from then on. `never`: what is broken stays broken. Left out: when the last
    /// fault is over, where one that does not say how long it lasts counts as 30 s; without any
    /// fault, 30 s before the end of the run, or in the middle of a run shorter than 60 s.
    pub heal: Option<When>,
    /// End of the run, later than the healing; `heal + 30s` if left out.
    pub end: Option<When>,
    /// Only some nodes are mended, and must agree among themselves.
    pub liveness: Option<Liveness>,
}

/// TigerBeetle's second mode: a core works, everyone else stays as broken as they are.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Liveness {
    /// Who: "random", nodes, or "any(3)".
    pub core: Nodes,
    /// What becomes of the others.
    pub others: Option<Others>,
}

/// What becomes of those who are not of the core.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Others {
    /// They stay in their faults.
    Frozen,
}

/// `[expect]`
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Expect {
    /// By when all agree on the members: `"heal + 5s"`.
    pub membership_agree: Option<When>,
    /// By when all agree on every topic: `"heal + 5s"`.
    pub lookups_agree: Option<When>,
    /// How long changes take to reach everyone.
    pub staleness: Option<Staleness>,
    /// A producer that is gone is listed no longer than this.
    pub phantom_max: Option<Drawn<Duration>>,
    /// Live members declared down, while nothing worse than 5 % loss was active, at most.
    pub false_down: Option<u64>,
    /// Traffic.
    pub bytes_per_node_s: Option<Bytes>,
    /// Points of the code that some run must reach.
    pub sometimes: Vec<Point>,
    /// A swarm of fewer runs need not reach them: rare points take many.
    pub sometimes_runs: Option<u64>,
}

/// How long changes take to reach everyone.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Staleness {
    /// Half are faster.
    pub p50: Option<Drawn<Duration>>,
    /// One in a hundred is slower.
    pub p99: Option<Drawn<Duration>>,
    /// The slowest.
    pub max: Option<Drawn<Duration>>,
    /// Which changes count: those made while no fault was active.
    pub when: Option<Counted>,
}

/// Which changes count.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Counted {
    /// Those made while no fault was active.
    FaultFree,
}

/// Bytes per node and second.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Bytes {
    /// On average, while idle.
    pub idle: Option<u64>,
    /// In the worst second but one in a hundred.
    pub p99: Option<u64>,
}

/// `[broker]`
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Broker {
    /// What an acknowledgement promises; `kernel` if left out.
    pub durability: Option<Durability>,
    /// Messages published per second, all nodes together; 20 if left out.
    pub publish: Option<Drawn<f64>>,
    /// Share of them that are deferred; 0.1 if left out.
    pub deferred: Option<Drawn<f64>>,
    /// Longest deferral; 2 s if left out.
    pub defer_max: Option<Drawn<Duration>>,
    /// Consumers of each channel; 2 if left out.
    pub consumers: Option<Drawn<u64>>,
    /// Channels of each topic; 2 if left out.
    pub channels: Option<Drawn<u64>>,
    /// Share of deliveries that are requeued; 0.05 if left out.
    pub requeue: Option<Drawn<f64>>,
    /// Share of deliveries that are never answered; 0.02 if left out.
    pub timeout: Option<Drawn<f64>>,
    /// Time a consumer has to answer; 2 s if left out.
    pub msg_timeout: Option<Drawn<Duration>>,
    /// Bytes of a message; 100 if left out.
    pub body_bytes: Option<Drawn<u64>>,
    /// A policy of all queues; none if left out.
    pub policy: Option<PolicyName>,
    /// Copies of each message, on as many nodes; 1 if left out.
    pub replicas: Option<Drawn<u64>>,
    /// The fewest copies with which a message is acknowledged; 1 if left out.
    pub min_replicas: Option<Drawn<u64>>,
    /// Time after which others serve the messages of a node that is gone; 3 s if left out.
    pub takeover_after: Option<Drawn<Duration>>,
    /// How long a node that leaves gives its messages to others first; 0 s if left out.
    pub drain_on_stop: Option<Drawn<Duration>>,
    /// Time that the disk takes to save, write or remove a copy. 0 unless given.
    pub disk_delay: Option<Drawn<Duration>>,
}

/// A policy, with a low bound or a short time.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum PolicyName {
    /// A full queue refuses publishes.
    Reject,
    /// A full queue drops its oldest messages.
    DropOldest,
    /// Messages expire.
    MessageTtl,
    /// Finished messages stay for a time.
    Retention,
    /// Messages that always fail are dead letters.
    MaxAttempts,
    /// One of these, by luck.
    Any,
}

/// `--durability`
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Durability {
    /// Nothing but a clean stop is survived.
    Memory,
    /// `kill -9` is survived.
    Kernel,
    /// Lost power is survived.
    Fsync,
    /// One of the three, by luck.
    Any,
}

/// `[report]`: one axis and what is measured along it.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Report {
    /// A key of this file that is a range, such as `fault.for`.
    pub x: Option<String>,
    /// Figures, such as `converge.p99`.
    pub y: Vec<String>,
}
