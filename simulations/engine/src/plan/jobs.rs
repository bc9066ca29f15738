//! Jobs that fail for good, and the policies that pace deliveries.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// What the random load has of a job queue. Zero turns a setting off.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct JobPlan {
    /// Share of the messages that workers reject.
    pub reject: f64,
    /// Share of the messages that crash their workers. Channels then have `max_attempts = 3`.
    pub poison: f64,
    /// The backoff after a first failure. Later ones are twice as long.
    pub backoff: Duration,
    /// The `max_rate` of each channel, in deliveries a second.
    pub max_rate: usize,
    /// The `max_in_flight` of each channel.
    pub max_in_flight: usize,
    /// After so many single publishes, as many come at once at one node.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub burst: usize,
}
