//! The description of a real cluster: all that decides what an outage does to its messages.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::plan::Durability;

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
    pub backlog: Vec<u64>,
    /// The replication factor at each node.
    pub replicas: Vec<usize>,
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

    /// Changes the replication factor of each topic at each node.
    pub(crate) fn change_replicas(&mut self, change: impl Fn(usize) -> usize) {
        for factor in self.topics.iter_mut().flat_map(|topic| &mut topic.replicas) {
            *factor = change(*factor);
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
