//! The settings of a run's brokers, and of their clients.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    CLIENT_STALL_MAX, Deployment, Everything, JobPlan, ReplayPlan, StockConsumers, is_default,
};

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
    /// `None`: consumers use gateways, or are fast ones. These poll within seconds, call a lost
    /// node again at once, and have RDY at each node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stock: Option<StockConsumers>,
    /// How long publishers go on after the healing.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub load_after_heal: Duration,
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

    /// The `--forget-after` of a node. With a random load, every second one has twice the time. So
    /// the rules tell the value that a node has announced from that of the node that waits for it.
    pub(crate) fn forget_after_at(&self, node: usize) -> Duration {
        match self.forget_after {
            Some(time) if node.is_multiple_of(2) || self.has_users_topics() => time,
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
        self.has_requests() || self.procedures || self.replays.has_retention() || self.gateway
    }

    pub(crate) const fn has_weeks(&self) -> bool {
        !self.week.is_zero()
    }

    /// Whether the scenario names its topics. `everything` draws one instead.
    pub const fn has_users_topics(&self) -> bool {
        self.deployment.is_some() && self.everything.is_none()
    }

    /// `--stop-wait`.
    pub fn stop_wait(&self) -> Duration {
        let given = self.deployment.as_ref().map(|it| it.stop_wait);
        self.everything.as_ref().map(Everything::stop_wait).or(given).unwrap_or_default()
    }

    /// Whether channels begin in the middle of the run, with the first subscription of a service.
    pub(crate) fn has_services(&self) -> bool {
        self.stock.is_some_and(|stock| stock.has_services)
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

    /// Time after the healing by which failovers are over, and consumers that are connected have
    /// caught up. Replicas may still be missing then.
    pub fn failover_time(&self) -> Duration {
        let lag = self.deployment.as_ref().map_or(Duration::ZERO, |it| it.consumer_lag);
        let timeouts = if self.timeout > 0.0 { 4 * self.msg_timeout } else { Duration::ZERO };
        self.load_after_heal + CATCH_UP + self.takeover_after + lag + timeouts
    }

    /// The same for all consumers, some of which find a node only by their next poll.
    pub fn catch_up_time(&self) -> Duration {
        // Other stock consumers have become fast ones by then.
        let stock = self.stock.filter(|_| self.has_users_topics());
        let is_placed = self.deployment.as_ref().is_some_and(|it| !it.places.consumers.is_empty());
        let stall = if is_placed { CLIENT_STALL_MAX } else { Duration::ZERO };
        self.failover_time() + stock.map_or(Duration::ZERO, |it| it.poll).max(stall)
    }

    /// Time after the healing by which consumers must have got all messages.
    pub fn settle_time(&self) -> Duration {
        /// Time for failovers and repairs, of which the settings of short runs are a part.
        const REPAIR_MIN: Duration = Duration::from_secs(40);
        const REPAIR_WORK: Duration = Duration::from_secs(20);
        let repair = self.takeover_after + self.repair_after + REPAIR_WORK;
        let repair = if self.homes.is_some() { repair } else { repair.max(REPAIR_MIN) };
        let repair = if self.is_replicated() { repair } else { Duration::ZERO };
        let jobs = self.defer_max + 4 * self.msg_timeout + 8 * self.jobs.backoff;
        self.load_after_heal + CATCH_UP + jobs + repair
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

/// Default for plans that older builds saved without replicas.
const fn one() -> usize {
    1
}
