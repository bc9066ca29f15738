//! `GET /history`: what one node has recorded.

use serde::{Deserialize, Serialize};

use super::{Event, Samples};

/// The history of a topic, of a channel or of all queues, at one node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct NodeHistory {
    /// The node's clock in Unix seconds. A reader corrects the other times by its difference.
    pub now: i64,
    /// Seconds between two samples.
    pub step: i64,
    /// The time of the last sample, in Unix seconds.
    pub end: i64,
    /// Empty if the node has no such topic, and no history of it.
    pub samples: Samples,
    /// Oldest first.
    pub events: Vec<Event>,
    /// Those of the requested queues for which the node has no memory.
    pub left_out: LeftOut,
}

/// Topics and channels without history, because a node has reached its memory limit.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct LeftOut {
    /// How many there are.
    pub count: usize,
    /// The first of them, as `topic` or `topic/channel`.
    pub names: Vec<String>,
}

impl LeftOut {
    /// Most names in a [`NodeHistory`]. `GET /history/usage` has more.
    pub const NAMES_MAX: usize = 10;
}
