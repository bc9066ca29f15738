//! The connections of stock consumers that have matched the note of a lookup. The shipped
//! [`wanted_nodes`](grapevine_gateway::wanted_nodes()) says which legs each gets.

use std::collections::BTreeMap;

use grapevine_gateway::{LookupConsumer, LookupNotes, MemberId};

use super::gateways::SessionKey;
use super::{LocalTopic, Subscription};

/// One such connection. Times are in ns of the run.
#[derive(Debug)]
pub(crate) struct LookupConnection {
    /// Its subscription at the node that it is connected to.
    pub(crate) own: Subscription,
    /// `None`: the consumer has become a fast one, which needs no legs.
    pub(crate) consumer: Option<LookupConsumer>,
    /// The topic's other nodes, each with its epoch.
    pub(crate) others: Vec<(MemberId, u64)>,
    /// The client's RDY, and the part of it that its own subscription has.
    pub(crate) ready: u64,
    pub(crate) own_ready: u64,
    /// When its RDY or its topic's nodes last changed.
    pub(crate) changed_at: u64,
    /// The number of each message that the client has got, and until when it surely holds that.
    pub(crate) held: Vec<(u64, u64)>,
}

/// The lookup consumers of all nodes. Times are in ns of the run.
#[derive(Debug, Default)]
pub(crate) struct LookupConsumers {
    /// By node.
    pub(crate) notes: BTreeMap<usize, LookupNotes>,
    pub(crate) connections: BTreeMap<SessionKey, LookupConnection>,
    /// By consumer: until when it may have a job.
    pub(crate) busy_until: BTreeMap<u32, u64>,
    /// Since when a channel of a node has had waiting messages, and has delivered none.
    pub(crate) waiting_since: BTreeMap<(LocalTopic, u32), u64>,
}
