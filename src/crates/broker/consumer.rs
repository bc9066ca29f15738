//! What a connection tells a channel when it subscribes.

use std::sync::Arc;
use std::time::Duration;

use crate::steps::step;

/// Identifies a connection within its node. Never reused.
#[derive(Clone, Copy, Debug, Eq)]
pub struct ConsumerId(pub u64);

impl std::hash::Hash for ConsumerId {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl PartialEq for ConsumerId {
    fn eq(&self, other: &Self) -> bool {
        step();
        self.0 == other.0
    }
}

impl Ord for ConsumerId {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        step();
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for ConsumerId {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Reaches a consumer's connection. Called after all locks are released.
pub trait Signal: Send + Sync {
    /// Wakes the connection: there may be messages to pull.
    fn wake(&self);
    /// Closes the connection: the channel is gone.
    fn close(&self);
}

/// How near a consumer is, for topology-aware delivery. Nearer sorts first.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum Locality {
    /// Same zone as the node.
    Zone,
    /// Same region as the node.
    Region,
    /// Elsewhere, or topology-aware delivery is off.
    #[default]
    Global,
}

/// Settings of a connection that subscribes.
pub struct ConsumerSettings {
    /// The connection.
    pub id: ConsumerId,
    /// Wakes and closes it.
    pub signal: Arc<dyn Signal>,
    /// Time it has to answer a message.
    pub msg_timeout: Duration,
    /// Percentage of messages it wants; 0 means all.
    pub sample_rate: u8,
    /// How near it is.
    pub locality: Locality,
    /// Seed of the sampling draw.
    pub seed: u64,
}
