//! The kinds of faults.
//!
//! To add one:
//!
//! | step | where, below `simulations/` |
//! |---|---|
//! | a variant of [`Fault`], and its line in the table `kinds!` | this file |
//! | its effect | `engine/src/world/faults.rs` |
//! | its keys, and its line in `ACTIONS` | `scenarios/schema.json`, `src/scenario/faults.rs` |
//! | its sentence on a page | `src/render/describe.rs` |
//!
//! The schema decides which keys and values a scenario file may have.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Link;

/// A fault with its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TimedFault {
    /// Start time.
    pub at: Duration,
    /// Duration. `None`: until the healing, or a single event.
    pub lasts: Option<Duration>,
    /// The fault itself.
    pub fault: Fault,
    /// Faults with one cause (a flapping link, a rolling restart) share a number. They are shown
    /// and removed together.
    pub group: u32,
    /// Name for display: `halves`, `swizzle`, `rolling restart`.
    pub label: String,
}

/// A fault or an action of an operator. "Lasts" marks faults with a duration.
#[allow(missing_docs, reason = "a field without a comment is what its name says")]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// Some nodes cannot reach some others. Lasts.
    Partition(Partition),
    /// Links in one direction get another quality. Lasts.
    Link {
        /// Senders; empty: all.
        from: Vec<usize>,
        /// Receivers; empty: all.
        to: Vec<usize>,
        link: Link,
    },
    /// The process is killed. `None` for `restart`: it starts again at the healing.
    Crash {
        node: usize,
        restart: Option<Duration>,
        /// State of the disk at the restart.
        disk: DiskFate,
        /// Whether the node restarts at another address.
        moves: bool,
    },
    /// The node starts, if it is not running.
    Start { node: usize },
    /// The node leaves the cluster and ends.
    Leave { node: usize, restart: Option<Duration> },
    /// The machine is removed with its disk. A new node takes its place, under another name and at
    /// another address.
    Replace {
        node: usize,
        /// Whether its node stops first. Otherwise the machine vanishes without a word.
        is_graceful: bool,
        /// Time from the end of the old node to the start of the new one.
        gap: Duration,
        /// Whether a node of another cluster, which has the same name, runs at the old address
        /// during the gap.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_address_reused: bool,
    },
    /// The seeds' names give wrong answers. Running machines keep the present ones in their caches,
    /// and later machines find only each other. Lasts, because nodes seldom look their seeds up.
    StaleDns {
        /// Time until the answers are right again.
        ttl: Duration,
    },
    /// The process is stopped: timers do not fire and the socket buffer fills. Lasts.
    Pause { node: usize },
    /// Other brokers cannot connect to this one. Gossip and its own connections work. Lasts.
    Firewall { node: usize },
    /// The machine gets another address while its node runs. Lasts until the node notices it.
    NewAddress { node: usize },
    /// A broker goes back to a snapshot of its memory and its disk, as a virtual machine can.
    Snapshot {
        node: usize,
        /// How long ago the snapshot was taken.
        age: Duration,
    },
    /// Each input takes this long to process. Lasts.
    SlowCpu { node: usize, per_input: Duration },
    /// The clocks of a node are wrong.
    Clock {
        node: usize,
        /// The wall clock jumps by this many ms at once.
        wall_jump_ms: i64,
        /// Rate of the monotonic clock while the fault lasts; 1.0 is correct.
        rate: f64,
    },
    /// The disk fails in some way. Lasts.
    Disk { node: usize, trouble: DiskTrouble },
    /// The node uses a wire format version that the others do not know. Lasts.
    Wire { node: usize, version: u8 },
    /// The node receives random bytes and connections. Lasts.
    Junk {
        node: usize,
        /// Datagrams and connections per second.
        per_second: f64,
    },
    /// The node creates many topics at once (`n000`, ...), each with channels.
    Burst {
        node: usize,
        topics: usize,
        /// Channels of each topic, all ephemeral.
        channels: usize,
        /// Time until the topics are deleted again.
        delete_after: Option<Duration>,
    },
    /// Node `at` is asked to hide node `of` as a producer of a topic, like `/topic/tombstone`.
    Tombstone { at: usize, of: usize, topic: usize },
}

/// Makes all that follows from the table of kinds.
macro_rules! kinds {
    ($($fault:pat => $name:literal, $class:ident, $severity:ident, $node:expr;)*) => {
        impl Fault {
            /// Names of all kinds of faults.
            pub const NAMES: &[&str] = &[$($name),*];

            /// Name, class, severity and node.
            const fn entry(&self) -> (&'static str, Class, Severity, Option<&usize>) {
                match self {
                    $($fault => ($name, Class::$class, Severity::$severity, $node),)*
                }
            }

            /// The node of [`node`](Self::node), to change it.
            pub(super) const fn node_mut(&mut self) -> Option<&mut usize> {
                match self {
                    $($fault => $node,)*
                }
            }
        }
    };
}

// One line for each kind: its name in scenarios, its class, its worst severity, and its node.
kinds! {
    Self::Partition(_) => "partition", Partition, Heavy, None;
    Self::Link { .. } => "link", Link, Heavy, None;
    // Missing nodes and clients' requests do not disturb other nodes.
    Self::Crash { node, .. } => "crash", Crash, None, Some(node);
    Self::Start { node } => "start", Move, None, Some(node);
    Self::Leave { node, .. } => "leave", Move, None, Some(node);
    Self::Replace { node, .. } => "replace", Move, None, Some(node);
    Self::StaleDns { .. } => "stale_dns", Other, Heavy, None;
    Self::Pause { node } => "pause", Pause, Heavy, Some(node);
    Self::Firewall { node } => "firewall", Other, None, Some(node);
    Self::NewAddress { node } => "new_address", Other, Heavy, Some(node);
    Self::Snapshot { node, .. } => "snapshot", Machine, None, Some(node);
    Self::SlowCpu { node, .. } => "slow_cpu", Pause, Heavy, Some(node);
    Self::Clock { node, .. } => "clock", Machine, Heavy, Some(node);
    // A disk that refuses writes keeps a node out, since an epoch must be durable.
    Self::Disk { node, .. } => "disk", Machine, Heavy, Some(node);
    Self::Wire { node, .. } => "wire", Other, Heavy, Some(node);
    Self::Junk { node, .. } => "junk", Other, Mild, Some(node);
    Self::Burst { node, .. } => "burst", Other, None, Some(node);
    Self::Tombstone { of, .. } => "tombstone", Other, None, Some(of);
}

impl Fault {
    /// Name of this kind of fault, as in scenarios.
    pub const fn name(&self) -> &'static str {
        self.entry().0
    }

    /// The class in pictures.
    pub const fn class(&self) -> Class {
        self.entry().1
    }

    /// The worst that a fault of this kind can be.
    pub const fn severity(&self) -> Severity {
        self.entry().2
    }

    /// Whether it may divide the running nodes into groups that do not hear each other.
    pub(crate) const fn may_divide(&self) -> bool {
        matches!(self, Self::Partition(_) | Self::StaleDns { .. })
    }

    /// The affected node, if there is exactly one.
    pub const fn node(&self) -> Option<usize> {
        self.entry().3.copied()
    }
}

/// How bad a fault or a link is.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Severity {
    /// No rule is affected.
    None,
    /// No member may be declared dead because of it.
    Mild,
    /// The nodes that it touches may lose each other. Between all others, times are longer.
    Heavy,
}

/// Faults that share a colour and an entry in the legend of a picture.
#[allow(missing_docs, reason = "`names` describes each")]
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Class {
    Partition,
    Link,
    Crash,
    Pause,
    Move,
    Machine,
    Other,
}

impl Class {
    /// The name in CSS and JSON, and the name in the legend.
    pub const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Partition => ("cut", "partition"),
            Self::Link => ("link", "bad links"),
            Self::Crash => ("crash", "crash"),
            Self::Pause => ("pause", "pause"),
            Self::Move => ("move", "join or leave"),
            Self::Machine => ("machine", "clock or disk"),
            Self::Other => ("other", "other faults"),
        }
    }
}

/// Which nodes cannot reach each other.
#[allow(missing_docs, reason = "a field without a comment is what its name says")]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Partition {
    /// Groups that cannot reach each other. Nodes in no group form one more.
    Split(Vec<Vec<usize>>),
    /// Messages from the first nodes to the second are lost.
    Oneway { from: Vec<usize>, to: Vec<usize> },
    /// Two sides that cannot reach each other. Only the bridge reaches both.
    Bridge {
        bridge: usize,
        /// One side; all other nodes are the other side.
        side: Vec<usize>,
    },
    /// Each node reaches this many neighbours on each side, in a ring of all nodes.
    Ring { reach: usize },
    /// Each node reaches only its predecessor and its successor.
    Chain,
    /// All nodes reach only the hub.
    Star { hub: usize },
    /// These links are blocked, in both directions.
    Links(Vec<(usize, usize)>),
}

impl Partition {
    /// For each of `nodes` nodes: the number of its side. A bridge is side 1, between 0 and 2.
    pub fn sides(&self, nodes: usize) -> Vec<usize> {
        let side = |node: usize| match self {
            Self::Split(groups) => {
                groups.iter().rposition(|group| group.contains(&node)).unwrap_or(groups.len())
            }
            Self::Oneway { from, .. } if from.contains(&node) => 0,
            Self::Oneway { to, .. } => 1 + usize::from(!to.contains(&node)),
            Self::Bridge { bridge, .. } if node == *bridge => 1,
            Self::Bridge { side, .. } => usize::from(!side.contains(&node)) * 2,
            Self::Star { hub } => usize::from(node != *hub),
            Self::Ring { .. } | Self::Chain | Self::Links(_) => 0,
        };
        (0..nodes).map(side).collect()
    }
}

/// State of the disk when a process restarts.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFate {
    /// All written data, as after a crash of the process.
    Keep,
    /// Only synced data and some of the rest, as after a power failure.
    PowerLoss,
    /// Nothing. The process is a new node at the old address.
    Lose,
    /// The data of this long ago.
    Old(Duration),
    /// A copy of another node's disk.
    CloneOf(usize),
    /// The machine is gone with its disk. It answers no packet, and the healing does not start it.
    Destroyed,
}

/// How a disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskTrouble {
    /// Each write takes this long to be durable.
    Slow(Duration),
    /// Writes fail.
    Full,
    /// The writes of a broker with replicas or homes do not return.
    Hangs,
    /// The same for its work on the replicas of the first topic alone.
    TopicHangs,
    /// Probability that a power failure leaves half of a write.
    Torn(f64),
    /// fsync succeeds, but nothing is durable.
    FsyncLies,
    /// Every second fsync fails. As on Linux, the next one succeeds without the lost data.
    FsyncFails,
    /// Each second a bit flips, or a block turns to zeros, in one of the broker's files.
    Rot,
}
