//! Sums over the answers of many servers, in the shapes of nsqadmin's JSON.
//!
//! This module sends no requests: answers and the time are arguments. A server that did not answer
//! is left out.

mod cluster;
mod disagreements;
mod latency;
mod lookups;
mod metric;
mod moves;
mod network;
mod nodes;
mod processes;
mod recent;
mod replicas;
mod sides;
mod stats;
mod topics;

pub use self::stats::{Counted, counter};
pub use cluster::{Cluster, MemberRow, PeerStatus, View, cluster};
pub use disagreements::{Disagreement, behind, disagreements};
pub use latency::{LatencySums, PercentileSums};
pub use lookups::{LookupAnswers, LookupRow};
pub(crate) use metric::signed;
pub use metric::{Metric, MetricSource};
pub use moves::{MoveKind, MoveRow};
pub use network::Network;
pub use nodes::{NodeRow, NodeTopic, finish, nodes, tombstoned};
pub use processes::{Process, processes};
pub use recent::{Key, Point, Recent, row};
pub use replicas::{Replicas, ReplicasRow, replicas};
pub use sides::{Side, Sides};
pub use stats::{ChannelSums, ClientRow, HostStats, TopicSums, channel, node, publishers, topic};
pub use topics::{TopicRow, inactive, topic_rows};
