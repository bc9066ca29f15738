//! Replays, and the retention that they need.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// What operators do with the retained messages of the random load. Zero turns a setting off.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct ReplayPlan {
    /// The `retention` of all topics.
    pub retention: Duration,
    /// When an operator sets that policy. Zero: the nodes start with it.
    pub retention_at: Duration,
    /// Seeks per second in the whole cluster, to the oldest message or to a time.
    pub seeks: f64,
    /// Further channels of each topic, which operators create with `from=oldest`.
    pub late_channels: usize,
    /// The size of the largest disk in bytes, until the healing. The others have at least half.
    pub disk_size: u64,
}

impl ReplayPlan {
    /// Whether topics retain messages. All other settings need that.
    pub const fn has_retention(&self) -> bool {
        !self.retention.is_zero()
    }
}
