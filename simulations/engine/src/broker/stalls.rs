//! What waits in the connections between consumers and nodes while a partition cuts them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Subscription;
use super::clients::Reply;
use super::gateways::SessionKey;
use super::process::{Answer, Delivered};

/// A message or an answer on its way.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Traffic {
    Message(Subscription, Delivered),
    Answer(Reply),
    /// The same two for the session with this number.
    MessageOfSession(u32, Delivered),
    AnswerInSession(u32, u64, Answer),
}

/// A connection in which TCP waits for its next retransmission.
#[derive(Debug)]
pub(crate) struct Stall {
    /// Tells it from other stalls between the same two.
    pub(crate) number: u32,
    /// Tells the connection from later ones between the same two.
    pub(crate) connection: (u32, u64),
    /// The time from its start to that retransmission.
    pub(crate) length: Duration,
    pub(crate) waiting: Vec<Traffic>,
}

/// All stalled connections.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    pub(crate) all: BTreeMap<SessionKey, Stall>,
    /// The number of stalls so far.
    pub(crate) count: u32,
}
