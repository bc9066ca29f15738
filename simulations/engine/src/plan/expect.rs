//! What a scenario expects of its runs.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Promises of a scenario, in addition to the rules that always hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Expect {
    /// Maximum time from the healing until all agree on the members.
    pub membership_agree: Option<Duration>,
    /// Maximum time from the healing until all agree on every topic.
    pub lookups_agree: Option<Duration>,
    /// Maximum median time for a change to reach all nodes.
    pub staleness_p50: Option<Duration>,
    /// The same for the 99th percentile.
    pub staleness_p99: Option<Duration>,
    /// The same for the slowest change.
    pub staleness_max: Option<Duration>,
    /// Whether those three limits also apply to the changes during faults.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub staleness_during_faults: bool,
    /// Maximum time that a producer is listed after it is gone or unreachable.
    pub phantom_max: Option<Duration>,
    /// Maximum number of live members declared down although no heavy fault touches them.
    pub false_down: Option<u64>,
    /// Maximum bytes per node and second, on average while idle.
    pub bytes_idle: Option<u64>,
    /// The same for the 99th percentile of all seconds.
    pub bytes_p99: Option<u64>,
    /// The most acknowledged messages that may be lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
    /// The most messages that may be delivered twice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivered_twice: Option<u64>,
    /// The most messages that may be delivered out of order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub out_of_order: Option<u64>,
    /// The most messages whose publisher may get an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<u64>,
    /// Maximum time from a publisher's first attempt to its last answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publisher_wait: Option<Duration>,
    /// Maximum time from a message's `OK` until a consumer gets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_wait: Option<Duration>,
    /// Coverage points that some run must reach; see [`crate::coverage`].
    pub sometimes: Vec<String>,
    /// Number of runs from which on these points are required.
    pub sometimes_runs: u64,
}
