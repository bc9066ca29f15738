//! Consumers that behave like NSQ's client libraries.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The time between two lookups of go-nsq and pynsq.
pub const STOCK_POLL: Duration = Duration::from_secs(60);

/// The `max_in_flight` of NSQ's `nsq_tail`, or in a larger cluster one for each node.
pub fn named_max_in_flight(nodes: usize) -> usize {
    nodes.max(200)
}

/// The settings of all consumers of a run that use no gateway.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct StockConsumers {
    /// The time between two lookups.
    pub poll: Duration,
    /// The RDY that a consumer shares among its connections. `None`: consumers of named topics have
    /// [`named_max_in_flight`], and the others draw theirs.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub max_in_flight: Option<usize>,
    /// Share of the consumers that dial fixed addresses, and ask no lookup.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub fixed: f64,
    /// Whether the consumers of each channel start at any moment, some of them in a crash loop, and
    /// operators look at topics with `nsq_tail`.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub has_services: bool,
}
