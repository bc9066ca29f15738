//! The exact description of a run, as [`World`](crate::World) executes it.
//!
//! A scenario may say "3 to 9 nodes"; a [`Plan`] has the values that a seed chose. Indices are
//! those of nodes. Times count from the start of the run. Each random choice has its own key
//! instead of a common stream (see [`crate::rng`]). So removing a fault or a topic changes no
//! other choice.

mod broker;
mod check;
mod deployment;
mod everything;
mod expect;
mod fault;
mod jobs;
mod link;
mod places;
pub mod renumber;
mod replays;
mod stock;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use broker::{BrokerPlan, Durability, HomePolicy, QueuePolicy, node_timeouts};
pub use deployment::{
    Deployment, NamedTopic, NodeSettings, SIMULATED_BACKLOG_MAX, SIMULATED_RATE_MAX, Scale,
};
pub use everything::Everything;
pub use expect::Expect;
pub use fault::{Class, DiskFate, DiskTrouble, Fault, Partition, Severity, TimedFault};
pub use jobs::JobPlan;
pub use link::{Burst, Delay, Link, LinkRule};
pub use places::{CLIENT_STALL_MAX, ClientPlaces, next_retransmission};
pub use replays::ReplayPlan;
pub use stock::{STOCK_POLL, StockConsumers, named_max_in_flight};

pub use check::{NODES_MAX, Problem, check, problem};

/// One run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Name of the scenario.
    pub name: String,
    /// Seed of all random choices: network, disks, clocks, workload, nodes.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// Nodes whose addresses all nodes know from the start.
    pub seeds: Vec<usize>,
    /// Whether the nodes know only the address of a load balancer in front of the seeds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_balancer: bool,
    /// When each node first starts, by index. `None`: a fault starts it.
    pub starts: Vec<Option<Duration>>,
    /// Nodes that are configured with another cluster's name.
    pub strangers: Vec<usize>,
    /// Nodes that run with `-gossip-profile=wan`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wan_nodes: Vec<usize>,
    /// When the nodes begin to change their key. `None`: gossip is not encrypted.
    #[serde(default)]
    pub change_key: Option<Duration>,
    /// Names of regions with their nodes, for display and links.
    pub regions: Vec<(String, Vec<usize>)>,
    /// Names of zones with their nodes. A node prefers other zones for its replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<(String, Vec<usize>)>,
    /// The name of each node, by index. Empty: nodes go by their numbers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// Protocol parameters that differ from the defaults.
    pub knobs: Knobs,
    /// Quality of all links, unless a rule or a fault changes it.
    pub link: Link,
    /// Links with another quality. The last matching rule applies.
    pub link_rules: Vec<LinkRule>,
    /// Number of topics in the workload: `t000`, `t001`, ...
    pub topics: usize,
    /// Activity of the nodes' clients.
    pub workload: Workload,
    /// Faults, ordered by start time.
    pub faults: Vec<TimedFault>,
    /// When partitions, links, pauses, clock rates and disks are repaired. Dead nodes start again
    /// unless they left for good. `None`: no repair, only safety is checked.
    pub heal_at: Option<Duration>,
    /// Liveness mode: only these nodes are repaired at `heal_at`, and they must agree. All others
    /// keep their faults.
    pub core: Option<Vec<usize>>,
    /// End of the run.
    pub end: Duration,
    /// Settings of the brokers; `None`: nodes run no brokers.
    pub broker: Option<BrokerPlan>,
    /// Promises in addition to the rules that always hold.
    pub expect: Expect,
}

impl Plan {
    /// A plan without faults and clients: the nodes start together on a quiet LAN and run for a
    /// minute.
    pub fn calm(nodes: usize, seed: u64) -> Self {
        Self {
            name: "calm".to_owned(),
            seed,
            nodes,
            seeds: (0..nodes.min(2)).collect(),
            has_balancer: false,
            starts: vec![Some(Duration::ZERO); nodes],
            strangers: Vec::new(),
            wan_nodes: Vec::new(),
            change_key: None,
            regions: Vec::new(),
            zones: Vec::new(),
            names: Vec::new(),
            knobs: Knobs::default(),
            link: Link::LAN,
            link_rules: Vec::new(),
            topics: 6,
            workload: Workload::default(),
            faults: Vec::new(),
            heal_at: None,
            core: None,
            end: Duration::from_secs(60),
            broker: None,
            expect: Expect::default(),
        }
    }

    /// The name of a node, or else its number.
    pub fn name_of(&self, node: usize) -> String {
        self.names.get(node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// The scenario's name for a topic in gossip, where topics by name have only numbers.
    pub fn shown_topic<'a>(&'a self, in_gossip: &'a str) -> &'a str {
        let named = || {
            let number = crate::broker::names::topic_number(in_gossip)?;
            self.broker.as_ref()?.deployment.as_ref()?.topics.get(number as usize)
        };
        named().map_or(in_gossip, |topic| &topic.name)
    }

    /// The name of a node's zone, if it is in one that has a name.
    pub fn zone_of(&self, node: usize) -> Option<&str> {
        let zone = self.zones.iter().find(|(_, nodes)| nodes.contains(&node));
        zone.map(|(name, _)| name.as_str())
    }

    /// The `topology_zone` of a node. It is empty if the plan has no zone for it.
    pub fn topology_zone(&self, node: usize) -> String {
        match self.broker.as_ref().map_or(0, |broker| broker.zones) {
            0 => self.zone_of(node).unwrap_or_default().to_owned(),
            zones => format!("z{}", node % zones + 1),
        }
    }

    /// Whether two nodes are in one zone.
    pub(crate) fn is_same_zone(&self, one: usize, other: usize) -> bool {
        match self.broker.as_ref().map_or(0, |broker| broker.zones) {
            0 => self.zone_of(one).is_some_and(|zone| self.zone_of(other) == Some(zone)),
            zones => one % zones == other % zones,
        }
    }

    /// When publishers stop.
    pub fn load_ends_at(&self) -> Duration {
        let after_heal = self.broker.as_ref().map_or(Duration::ZERO, |it| it.load_after_heal);
        self.heal_at.map_or(self.end, |heal| heal + after_heal)
    }

    /// Whether the nodes run replication.
    pub(crate) fn is_replicated(&self) -> bool {
        self.broker.as_ref().is_some_and(BrokerPlan::is_replicated)
    }

    /// Whether its topics have homes.
    pub(crate) fn has_homes(&self) -> bool {
        self.broker.as_ref().is_some_and(|broker| broker.homes.is_some())
    }

    /// Whether two processes may use copies of the same disk.
    pub(crate) fn has_clones(&self) -> bool {
        let mut faults = self.faults.iter().map(|timed| &timed.fault);
        faults.any(|it| matches!(it, Fault::Crash { disk: DiskFate::CloneOf(_), .. }))
    }
}

/// Protocol parameters; `None`: the default of [`grapevine_gossip::config::Timings`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Knobs {
    /// Time between two probes. All fields: [`grapevine_gossip::config::Timings`].
    pub probe_period: Option<Duration>,
    /// Time that a probed member has before other nodes probe it.
    pub probe_rtt: Option<Duration>,
    /// Time that a suspect has to refute the suspicion.
    pub suspicion: Option<Duration>,
    /// Time between two rounds of broadcasts.
    pub spread_period: Option<Duration>,
    /// Time between two digests.
    pub digest_period: Option<Duration>,
    /// Time between two attempts to reach dead nodes.
    pub reconnect_period: Option<Duration>,
    /// How long deletions are kept.
    pub deletions_kept: Option<Duration>,
    /// How long node states of dead nodes are kept.
    pub detached_kept: Option<Duration>,
    /// Time from the start of a node until it draws an id for its cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_draw_after: Option<Duration>,
    /// Probability that a `buggify!` site is active in a run, and that an active site fires.
    pub buggify: f64,
}

/// Activity of all clients together.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Workload {
    /// Registrations and deletions per second.
    pub churn: f64,
    /// Share of registrations in [`Self::churn`].
    pub register: f64,
    /// Share of changes that come in groups at one instant: register, unregister, register again.
    pub bursts: f64,
    /// Number of channels per topic that churn uses.
    pub channels: usize,
    /// Share of the changes of channels that concern ephemeral ones.
    #[serde(skip_serializing_if = "is_default")]
    pub ephemeral: f64,
    /// `/lookup` requests per second, at random nodes. Each answer is checked.
    pub lookups: f64,
    /// Foreign producers (stock nsqds that register over TCP) per node.
    pub foreign: usize,
    /// Topics that each node registers at its start.
    pub initial: usize,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
