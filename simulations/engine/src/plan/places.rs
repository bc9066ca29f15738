//! Where the clients of named topics run, and what a partition does to their connections.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A connection ends when it has stalled for this long. That is two heartbeats for a node, and the
/// read timeout of go-nsq.
pub const CLIENT_STALL_MAX: Duration = Duration::from_secs(60);

/// The smallest retransmission timeout of Linux. It doubles with each attempt.
const FIRST_RETRANSMISSION: Duration = Duration::from_millis(200);

/// When TCP tries again after an attempt at `last`, both counted from the start of a stall. So a
/// cut of 30 s stalls a connection for 51 s.
pub fn next_retransmission(last: Duration) -> Duration {
    (2 * last + FIRST_RETRANSMISSION).min(CLIENT_STALL_MAX)
}

/// The nodes beside which clients run. Such a client reaches what its node's machine would reach.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct ClientPlaces {
    /// Empty: publishers reach every node.
    pub publishers: Vec<usize>,
    /// Whether each publisher uses only the node beside it.
    pub are_publishers_local: bool,
    /// Each channel has consumers beside each of these. Empty: consumers reach every node.
    pub consumers: Vec<usize>,
}

impl ClientPlaces {
    /// The place of the publisher with this number.
    pub fn of_publisher(&self, publisher: u32) -> Option<usize> {
        in_turn(&self.publishers, publisher as usize)
    }

    /// The only node that this publisher uses, if it is a local one.
    pub fn only_node_of(&self, publisher: u32) -> Option<usize> {
        self.of_publisher(publisher).filter(|_| self.are_publishers_local)
    }

    /// The place of the consumer with this number in its channel.
    pub fn of_consumer(&self, number: usize) -> Option<usize> {
        in_turn(&self.consumers, number)
    }
}

fn in_turn(nodes: &[usize], number: usize) -> Option<usize> {
    number.checked_rem(nodes.len()).map(|index| nodes[index])
}
