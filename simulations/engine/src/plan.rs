//! The exact description of a run, as [`World`](crate::World) executes it.
//!
//! A scenario may say "3 to 9 nodes"; a [`Plan`] has the values that a seed chose. Indices are
//! those of nodes. Times count from the start of the run. Each random choice has its own key
//! instead of a common stream (see [`crate::rng`]). So removing a fault or a topic changes no
//! other choice.

mod check;
mod deployment;
mod everything;
mod expect;
mod fault;
mod jobs;
mod link;
pub mod renumber;
mod replays;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use deployment::{
    Deployment, NamedTopic, NodeSettings, SIMULATED_BACKLOG_MAX, SIMULATED_RATE_MAX, Scale,
};
pub use everything::Everything;
pub use expect::Expect;
pub use fault::{Class, DiskFate, DiskTrouble, Fault, Partition, Severity, TimedFault};
pub use jobs::JobPlan;
pub use link::{Burst, Delay, Link, LinkRule};
pub use replays::ReplayPlan;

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

/// What an acknowledged message survives.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Durability {
    /// Only a clean stop.
    Memory,
    /// A power failure.
    Fsync,
    /// `kill -9`. Any other name, such as `os`, is read as this.
    #[serde(other)]
    Kernel,
}

impl Durability {
    /// The levels among which `any` chooses. Another order would give each seed another plan.
    pub const ANY: [Self; 3] = [Self::Memory, Self::Kernel, Self::Fsync];
}

/// A policy for all queues.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueuePolicy {
    /// A full queue refuses publishes.
    Reject,
    /// A full queue drops its oldest messages.
    DropOldest,
    /// Messages expire.
    MessageTtl,
    /// Finished messages are retained for a time.
    Retention,
    /// Messages that always fail become dead letters.
    MaxAttempts,
    /// Messages of one key are delivered in order, and publishes are deduplicated.
    Order,
    /// No policy. Any other name is read as this.
    #[default]
    #[serde(rename = "", other)]
    None,
}

impl QueuePolicy {
    /// The policies among which `any` chooses. Another order would give each seed another plan.
    pub const ANY: [Self; 5] =
        [Self::Reject, Self::DropOldest, Self::MessageTtl, Self::Retention, Self::MaxAttempts];
}

/// The policies that give each topic a home.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HomePolicy {
    /// Messages of one key are delivered in order.
    InOrder,
    /// Publishes are deduplicated.
    Once,
    /// Both of them.
    Both,
}

impl HomePolicy {
    /// The policies among which `any` chooses. Another order would give each seed another plan.
    pub const ANY: [Self; 6] =
        [Self::InOrder, Self::InOrder, Self::Once, Self::Both, Self::Both, Self::Both];
}

/// Time for consumers to find every node and take all messages.
const CATCH_UP: Duration = Duration::from_secs(15);

/// Settings of the simulated brokers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BrokerPlan {
    /// `--durability`.
    pub durability: Durability,
    /// Messages published per second by all nodes together.
    pub publish: f64,
    /// Share of deferred messages.
    pub deferred: f64,
    /// Longest deferral.
    pub defer_max: Duration,
    /// Consumers of each channel.
    pub consumers: usize,
    /// Channels of each topic.
    pub channels: usize,
    /// Share of deliveries that are requeued.
    pub requeue: f64,
    /// Share of deliveries that get no answer.
    pub timeout: f64,
    /// `--msg-timeout`.
    pub msg_timeout: Duration,
    /// Size of a message body in bytes.
    pub body_bytes: usize,
    /// The policy of all queues.
    #[serde(default)]
    pub policy: QueuePolicy,
    /// `--replicas`: number of nodes that have each message.
    #[serde(default = "one")]
    pub replicas: usize,
    /// `--min-replicas`: the fewest replicas with which a message is acknowledged.
    #[serde(default = "one")]
    pub min_replicas: usize,
    /// `--takeover-after`.
    #[serde(default)]
    pub takeover_after: Duration,
    /// `--drain-on-stop`: longest time in which a leaving node gives its messages to others.
    #[serde(default)]
    pub drain_on_stop: Duration,
    /// Time that the disk takes for each batch of work on replicas.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub disk_delay: Duration,
    /// Time that each sync in that work takes, in addition.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub sync_time: Duration,
    /// `--repair-after`.
    #[serde(default = "first_repair_after", skip_serializing_if = "is_first_repair_after")]
    pub repair_after: Duration,
    /// `--forget-after` of the first node; see `forget_after_at`. `None`: the default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forget_after: Option<Duration>,
    /// Whether `min_replicas` comes from `--safety`, which fits it to the size of the cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_safety: bool,
    /// Number of zones, over which the nodes are spread in turn; 0: none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub zones: usize,
    /// Requests of operators per second: pauses, deletions, drains and the like.
    #[serde(default, skip_serializing_if = "is_default")]
    pub operations: f64,
    /// Requests to the whole cluster per second: pausing, creating, emptying and deleting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cluster_requests: f64,
    /// Whether draining nodes hand their messages over even if these have no replicas.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hands_over: bool,
    /// Whether an operator follows the manual's procedures, one right after the other.
    #[serde(default, skip_serializing_if = "is_default")]
    pub procedures: bool,
    /// The length of a week, if the run stands for months of a cluster's life. The procedures then
    /// follow that calendar.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub week: Duration,
    /// `None`: each node stores and delivers what its own publishers send.
    #[serde(default, skip_serializing_if = "is_default")]
    pub homes: Option<HomePolicy>,
    /// Whether consumers connect to a gateway, instead of to each node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gateway: bool,
    /// Jobs that fail for good, and the policies that pace deliveries.
    #[serde(default, skip_serializing_if = "is_default")]
    pub jobs: JobPlan,
    /// Replays, and the retention that they need.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replays: ReplayPlan,
    /// Topics by name with real policies. They replace the random load that the other fields
    /// describe.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deployment: Option<Deployment>,
    /// Set if operators and workers use all features on those topics.
    #[serde(default, skip_serializing_if = "is_default")]
    pub everything: Option<Everything>,
}

impl BrokerPlan {
    /// `repair_after` of plans and scenarios from before it could be set.
    pub const FIRST_REPAIR_AFTER: Duration = Duration::from_secs(8);

    /// The `--forget-after` of a node. Every second one has twice the time, so that the rules tell
    /// the value that a node has announced from that of the node that waits for it.
    pub(crate) fn forget_after_at(&self, node: usize) -> Duration {
        match self.forget_after {
            Some(time) if node.is_multiple_of(2) => time,
            Some(time) => 2 * time,
            None if self.has_weeks() => self.week * crate::broker::year::FORGET_WEEKS,
            None => grapevine_replication::Config::default().forget_after,
        }
    }

    /// Whether the nodes run replication, so that any node may deliver a message.
    pub(crate) const fn is_replicated(&self) -> bool {
        self.replicas > 1
            || self.hands_over
            || self.procedures
            || self.cluster_requests > 0.0
            || self.replays.has_retention()
            || self.may_have_homes()
    }

    /// Whether operators change queues during the run.
    pub(crate) const fn has_requests(&self) -> bool {
        self.operations > 0.0 || self.has_cluster_settings()
    }

    /// Whether operators make requests to the whole cluster that may delete queues.
    pub(crate) const fn has_cluster_settings(&self) -> bool {
        self.cluster_requests > 0.0 || self.has_weeks() || self.everything.is_some()
    }

    /// Whether operators or gateways change the cluster's settings, so that nodes exchange them.
    pub(crate) const fn exchanges_settings(&self) -> bool {
        self.has_cluster_settings() || self.replays.has_retention() || self.gateway
    }

    pub(crate) const fn has_weeks(&self) -> bool {
        !self.week.is_zero()
    }

    /// Whether the nodes look for the homes of their topics.
    pub(crate) const fn may_have_homes(&self) -> bool {
        self.homes.is_some() || self.deployment.is_some()
    }

    /// The highest replication factor of any topic.
    pub fn most_replicas(&self) -> usize {
        let topics = self.deployment.iter().flat_map(|it| &it.topics);
        topics.flat_map(|it| &it.replicas).copied().max().unwrap_or(self.replicas)
    }

    /// Whether consumers can use the gateway of this node.
    pub fn has_gateway_at(&self, node: usize) -> bool {
        self.gateway && self.deployment.as_ref().is_none_or(|it| !it.nodes[node].lacks_gateway)
    }

    /// Time after the healing by which failovers are over and consumers have caught up. Replicas
    /// may still be missing then.
    pub fn catch_up_time(&self) -> Duration {
        let lag = |it: &Deployment| it.consumer_lag + it.consumer_poll.unwrap_or_default();
        let lag = self.deployment.as_ref().map_or(Duration::ZERO, lag);
        let timeouts = if self.timeout > 0.0 { 4 * self.msg_timeout } else { Duration::ZERO };
        CATCH_UP + self.takeover_after + lag + timeouts
    }

    /// Time after the healing by which consumers must have got all messages.
    pub fn settle_time(&self) -> Duration {
        /// Time for failovers and repairs, of which the settings of short runs are a part.
        const REPAIR_MIN: Duration = Duration::from_secs(40);
        const REPAIR_WORK: Duration = Duration::from_secs(20);
        let repair = self.takeover_after + self.repair_after + REPAIR_WORK;
        let repair = if self.homes.is_some() { repair } else { repair.max(REPAIR_MIN) };
        let repair = if self.is_replicated() { repair } else { Duration::ZERO };
        CATCH_UP + self.defer_max + 4 * self.msg_timeout + 8 * self.jobs.backoff + repair
    }
}

/// The defaults of a node for `--msg-timeout`, `--takeover-after` and `--repair-after`.
pub fn node_timeouts() -> (Duration, Duration, Duration) {
    let config = grapevine_replication::Config::default();
    (Duration::from_secs(60), config.takeover_after, config.repair_after)
}

const fn first_repair_after() -> Duration {
    BrokerPlan::FIRST_REPAIR_AFTER
}

fn is_first_repair_after(time: &Duration) -> bool {
    *time == BrokerPlan::FIRST_REPAIR_AFTER
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Default for plans that older builds saved without replicas.
const fn one() -> usize {
    1
}
