//! An operator's cluster in a plan: topics by name, real policies, and the settings of each node.
//!
//! A plan has the real rates and backlogs. A run sends fewer messages, each of which stands for
//! several real ones; [`Scale`] says how many.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClientPlaces, Durability, is_default};

/// Most messages per second that a run publishes to all named topics together, unless
/// `RATE_PER_NODE_MIN` asks for more.
pub const SIMULATED_RATE_MAX: f64 = 20.0;

/// Fewest messages per second that a run publishes to a topic at each node. With fewer, a node
/// could happen to have no unfinished message when it fails, and a loss would go unnoticed.
const RATE_PER_NODE_MIN: f64 = 2.0;

/// Most messages that a run publishes for the backlog of a topic at one node.
pub const SIMULATED_BACKLOG_MAX: u64 = 50;

/// What the nodes and clients of a real cluster do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Deployment {
    /// The topics. There is at least one.
    pub topics: Vec<NamedTopic>,
    /// The text of a policy file.
    pub policies: String,
    /// The settings of each node, by index.
    pub nodes: Vec<NodeSettings>,
    /// How far consumers stay behind the publishers. At a gateway, each job takes this long.
    pub consumer_lag: Duration,
    /// `--replication-timeout`.
    pub replication_timeout: Duration,
    /// `--mem-queue-size`.
    pub mem_queue_size: u64,
    /// `--stop-wait`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_wait: Duration,
    /// Where the clients run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub places: ClientPlaces,
    /// The keys of the nodes' settings that the scenario has, and that no run follows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ignored: Vec<String>,
}

/// The settings in which nodes may differ.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeSettings {
    /// `--durability`.
    pub durability: Durability,
    /// `--min-replicas`.
    pub min_replicas: usize,
    /// Whether the node has no gateway, although consumers use those of other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_gateway: bool,
}

impl NodeSettings {
    /// The settings of a node that has a gateway if consumers use gateways.
    pub const fn new(durability: Durability, min_replicas: usize) -> Self {
        Self { durability, min_replicas, lacks_gateway: false }
    }
}

/// A topic with its real load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NamedTopic {
    /// Its name, which policies match.
    pub name: String,
    /// The names of its channels. There is at least one.
    pub channels: Vec<String>,
    /// Number of similar topics that it stands for. Rate and backlog are those of all of them.
    pub count: u64,
    /// Messages per second in the whole cluster.
    pub rate: f64,
    /// Size of a message in bytes, for limits in bytes.
    pub body_bytes: u64,
    /// Messages that wait at each node when the first fault begins.
    pub backlog: Vec<u64>,
    /// How many of those have no replica, because they are older than the replication factor.
    pub unreplicated: Vec<u64>,
    /// The node that is its home at first, if it needs one. `None`: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<usize>,
    /// The replication factor at each node.
    pub replicas: Vec<usize>,
}

/// How the load of a topic is scaled for a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scale {
    /// Simulated messages per second.
    rate: f64,
    /// Real messages for each simulated one.
    weight: f64,
    /// The greatest real backlog at any node.
    backlog: u64,
    /// Number of real topics.
    count: u64,
}

impl Deployment {
    /// The scale of one of its topics.
    pub fn scale(&self, topic: &NamedTopic) -> Scale {
        self.scale_within(topic, SIMULATED_RATE_MAX)
    }

    /// The same for a run that publishes about `rate_max` messages a second at most.
    pub fn scale_within(&self, topic: &NamedTopic, rate_max: f64) -> Scale {
        let least = RATE_PER_NODE_MIN * self.nodes.len() as f64;
        let most = least.max(rate_max / self.topics.len() as f64);
        let is_idle = topic.rate == 0.0;
        let rate = if is_idle { 0.0 } else { topic.rate.clamp(least, most) };
        Scale {
            rate,
            weight: if is_idle { 1.0 } else { topic.rate / rate },
            backlog: topic.backlog.iter().copied().max().unwrap_or(0),
            count: topic.count,
        }
    }
}

impl Scale {
    /// Simulated messages per second.
    pub const fn rate(&self) -> f64 {
        self.rate
    }

    /// Number of real messages that a simulated one stands for, outside the backlog.
    pub const fn weight(&self) -> f64 {
        self.weight
    }

    /// Number of simulated messages for a real backlog at one node.
    pub(crate) fn of_backlog(messages: u64) -> u64 {
        messages.min(SIMULATED_BACKLOG_MAX)
    }

    /// Converts a limit on the messages of a real queue. The simulated queue takes as long to reach
    /// the result, beginning with its backlog.
    pub(crate) fn of_limit(&self, messages: u64) -> u64 {
        let limit = messages.saturating_mul(self.count) as f64;
        let backlog = self.backlog as f64;
        let share_of_backlog = if limit < backlog { limit / backlog } else { 1.0 };
        let for_backlog = Self::of_backlog(self.backlog) as f64 * share_of_backlog;
        (for_backlog + (limit - backlog).max(0.0) / self.weight).ceil() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scale(rate: f64, backlog: u64) -> Scale {
        let topic = NamedTopic {
            name: "orders".to_owned(),
            channels: vec!["billing".to_owned()],
            count: 1,
            rate,
            body_bytes: 100,
            backlog: vec![0, backlog, 0],
            unreplicated: vec![0; 3],
            home: None,
            replicas: vec![1; 3],
        };
        let deployment = Deployment {
            topics: vec![topic.clone()],
            policies: String::new(),
            nodes: vec![NodeSettings::new(Durability::Kernel, 1); 3],
            consumer_lag: Duration::from_secs(1),
            replication_timeout: Duration::from_secs(1),
            ..Deployment::default()
        };
        deployment.scale(&topic)
    }

    #[test]
    fn simulated_messages_add_up_to_the_real_rate() {
        for (real, simulated) in [(0.5, 6.0), (20.0, 20.0), (60_000.0, 20.0), (0.0, 0.0)] {
            let scale = scale(real, 0);
            assert_eq!(scale.rate(), simulated);
            assert!((scale.rate() * scale.weight() - real).abs() < 1e-9, "{scale:?}");
        }
    }

    #[test]
    fn a_limit_leaves_as_many_seconds_of_room_as_the_real_one() {
        assert_eq!(scale(2_000.0, 0).of_limit(12_000), 120);
        assert_eq!(scale(2_000.0, 1_000_000).of_limit(1_012_000), 50 + 120);
        assert_eq!(scale(2_000.0, 1_000_000).of_limit(500_000), 25);
        assert_eq!(scale(2_000.0, 0).of_limit(1), 1);
    }
}
