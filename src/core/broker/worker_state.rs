//! What a gateway tells a node about the worker behind one of its legs.

use grapevine_leases::Disconnect;

/// The state of a gateway's worker. The node cannot see it, because the worker's RDY and its
/// messages are spread over all nodes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum WorkerState {
    /// It asks for messages.
    Ready {
        /// Lower for a worker that has been connected for longer. All nodes get the same number.
        seniority: u64,
    },
    /// It has RDY 0, or is closing.
    NotReady,
    /// Its connection has ended while it had exactly one message.
    LostWithOne,
    /// Its connection has ended while it had another number of messages.
    Lost,
    /// It has sent CLS, or the gateway has closed its connection because the gateway stops.
    Dismissed,
}

impl WorkerState {
    /// What it means if the connection ends in this state.
    pub const fn disconnect(self) -> Disconnect {
        match self {
            Self::LostWithOne => Disconnect::WorkerWithOne,
            Self::Lost => Disconnect::WorkerWithSeveral,
            Self::Ready { .. } | Self::NotReady => Disconnect::Gateway,
            Self::Dismissed => Disconnect::Stop,
        }
    }
}
