//! The description of a real cluster: all that decides what an outage does to its messages.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::plan::Durability;

/// Simulated backlogs are published with the replication factor that is tried.
pub(super) const NEW_MESSAGES_ONLY: &str = "A new replication factor helps as shown once the \
    present backlog has its replicas; `grapevine status -wait` returns then.";

/// The levels of `-safety`.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub enum Safety {
    /// A message survives a crash of the process.
    Process,
    /// It survives the loss of one machine.
    Machine,
    /// It also survives a power failure of all machines.
    Power,
}

/// A cluster with its load.
#[derive(Clone, Debug, PartialEq)]
pub struct Cluster {
    /// The nodes that store messages. There is at least one.
    pub nodes: Vec<Node>,
    /// There is at least one.
    pub topics: Vec<Topic>,
    /// The text of its policies.
    pub policies: String,
    /// The settings that a simulation has once for all nodes.
    pub settings: Settings,
    /// What was assumed or left out, one sentence each.
    pub notes: Vec<String>,
    /// Names the nodes with messages that cannot be simulated, if there are any.
    pub left_out: Option<String>,
}

/// One node.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// No other node has this name.
    pub name: String,
    /// `-topology-zone`; may be empty.
    pub zone: String,
    /// `-durability`.
    pub durability: Durability,
    /// `-min-replicas`.
    pub min_replicas: usize,
    /// Whether it has `-gossip-profile=wan`.
    pub is_wan: bool,
    /// Whether it has a gateway. If any node has one, consumers are taken to use gateways.
    pub has_gateway: bool,
}

/// One topic, or several that are alike.
#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Number of topics that it stands for.
    pub count: u64,
    /// Messages per second in the whole cluster.
    pub rate: f64,
    /// Average size of a message in bytes.
    pub body_bytes: u64,
    /// The names of its channels; may be empty.
    pub channels: Vec<String>,
    /// Unfinished messages at each node.
    pub backlog: Vec<Backlog>,
    /// The index of its home, if it has one.
    pub home: Option<usize>,
    /// The replication factor at each node.
    pub replicas: Vec<usize>,
}

/// The unfinished messages of a topic at one node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Backlog {
    /// All of them.
    pub messages: u64,
    /// Those that no other node has, although new messages get replicas.
    pub unreplicated: u64,
    /// Those that have replicas, but none outside this node's zone.
    pub in_one_zone: u64,
}

impl Backlog {
    pub(super) const fn add(&mut self, other: Self) {
        self.messages = self.messages.saturating_add(other.messages);
        self.unreplicated = self.unreplicated.saturating_add(other.unreplicated);
        self.in_one_zone = self.in_one_zone.saturating_add(other.in_one_zone);
    }

    /// Whether any of them are less safe than new messages.
    pub(super) const fn lacks_replicas(&self) -> bool {
        self.unreplicated > 0 || self.in_one_zone > 0
    }
}

/// The flags of nodes with the same names.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Settings {
    /// `-takeover-after`.
    pub takeover_after: Duration,
    /// `-repair-after`.
    pub repair_after: Duration,
    /// `-replication-timeout`.
    pub replication_timeout: Duration,
    /// `-drain-on-stop`.
    pub drain_on_stop: Duration,
    /// `-stop-wait`.
    pub stop_wait: Duration,
    /// `-mem-queue-size`.
    pub mem_queue_size: u64,
}

impl Cluster {
    /// The nodes of each zone that has a name.
    pub(crate) fn zones(&self) -> BTreeMap<&str, Vec<usize>> {
        let mut zones: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, it)| !it.zone.is_empty()) {
            zones.entry(&node.zone).or_default().push(index);
        }
        zones
    }

    pub(crate) fn has_gateway(&self) -> bool {
        self.nodes.iter().any(|node| node.has_gateway)
    }

    /// The nodes beside which consumers run: those with gateways, or else the first of each zone.
    pub(crate) fn places_of_consumers(&self) -> Vec<usize> {
        let has_gateway = self.has_gateway();
        let has_consumers = |index: &usize| match &self.nodes[*index] {
            node if has_gateway => node.has_gateway,
            node => self.nodes[..*index].iter().all(|earlier| earlier.zone != node.zone),
        };
        (0..self.nodes.len()).filter(has_consumers).collect()
    }

    /// Gives each node a gateway, or takes them all away.
    pub(crate) fn set_gateways(&mut self, has_gateway: bool) {
        for node in &mut self.nodes {
            node.has_gateway = has_gateway;
        }
    }

    /// Changes the replication factor of each topic at each node.
    pub(crate) fn change_replicas(&mut self, change: impl Fn(usize) -> usize) {
        for factor in self.topics.iter_mut().flat_map(|topic| &mut topic.replicas) {
            *factor = change(*factor);
        }
        let is_noted = self.notes.iter().any(|note| note == NEW_MESSAGES_ONLY);
        if !is_noted && self.topics.iter().any(|topic| topic.unfinished() > 0) {
            self.notes.push(NEW_MESSAGES_ONLY.to_owned());
        }
    }

    /// Raises the settings of all nodes, as `-safety` does.
    pub(crate) fn raise_to(&mut self, safety: Safety) {
        if safety == Safety::Process {
            return;
        }
        let least = self.nodes.len().min(2);
        self.change_replicas(|factor| factor.max(least));
        for node in &mut self.nodes {
            node.min_replicas = node.min_replicas.max(least);
            if safety == Safety::Power {
                node.durability = Durability::Fsync;
            } else if node.durability == Durability::Memory {
                node.durability = Durability::Kernel;
            }
        }
    }

    pub(crate) fn set_durability(&mut self, durability: Durability) {
        for node in &mut self.nodes {
            node.durability = durability;
        }
    }

    pub(crate) fn set_min_replicas(&mut self, min_replicas: usize) {
        for node in &mut self.nodes {
            node.min_replicas = min_replicas;
        }
    }
}

impl Topic {
    /// Number of unfinished messages at all nodes.
    pub(crate) fn unfinished(&self) -> u64 {
        self.backlog.iter().fold(0, |sum, it| sum.saturating_add(it.messages))
    }

    /// `orders`, or `orders (with 41 similar topics)`.
    pub(crate) fn label(&self) -> String {
        match self.count {
            1 => self.name.clone(),
            count => format!(
                "{} (with {})",
                self.name,
                grapevine_format::counted(count - 1, "similar topic")
            ),
        }
    }
}
