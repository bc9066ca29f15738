//! One entry of the cluster's settings: what it is about, and what it says.

use std::sync::Arc;

use grapevine_gossip::NodeId;

use super::{Queue, Replay};

/// What an entry is about.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Subject {
    /// The policies of all topics.
    Policies,
    /// One aspect of a topic or a channel.
    Queue(Queue, Aspect),
}

impl Subject {
    /// The queue that it is about.
    pub const fn queue(&self) -> Option<&Queue> {
        match self {
            Self::Queue(queue, _) => Some(queue),
            Self::Policies => None,
        }
    }
}

/// The settings of a queue. Each names the values that it can have.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Aspect {
    /// The last request to pause or resume it in the cluster: `Paused`, `Released` or `Resumed`.
    Pause,
    /// The last such request at a single node, with nsqd's routes: `Paused` or `Resumed`.
    NodePause,
    /// The last request to give a channel to all nodes: `Created` or `Released`.
    Creation,
    /// The last time that a node had it again after its deletion: `Recreated`.
    Recreation,
    /// The last request to empty it in the cluster: `DropsBefore`.
    Emptying,
    /// The last request to delete it in the cluster: `DropsBefore`.
    Deletion,
    /// The last deletion of a topic at a single node: `Deleted` or `Kept`.
    NodeDeletion,
    /// The replication factor of a topic: `Factor`.
    Factor,
    /// The replay of a channel that was requested at this wall time, in nanoseconds: `Replay`.
    Replay(i64),
}

impl Aspect {
    /// The one that sorts first.
    pub(super) const FIRST: Self = Self::Pause;
}

/// What an entry says. An amendment sorts after the value that it amends.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Value {
    /// The queue is paused.
    Paused,
    /// Each node that has the topic creates the channel.
    Created,
    /// The cluster's pause or creation has ended, because the name was deleted, or the queue was
    /// unpaused at one node. Each node keeps what it has, and a new queue begins unpaused.
    Released,
    /// The queue is resumed.
    Resumed,

    /// A node has the queue again after its deletion. No other node needs to create it.
    Recreated,
    /// The request covers the messages from before this time, in Unix milliseconds. That is the
    /// clock of the node that got it, whereas the entry's time may have been raised.
    DropsBefore(u64),
    /// The topic was deleted at that node.
    Deleted,
    /// Another node, which delivers messages of the topic, has kept it.
    Kept,
    /// The number of nodes that should have each message; 0: as policies and flags say.
    Factor(u8),
    /// The policies.
    Policies(Arc<PolicyText>),
    /// The channel gets retained messages again.
    Replay(Replay),
}

/// The policies as the user has written them.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct PolicyText {
    text: String,
    origin: String,
}

impl PolicyText {
    /// Longest origin, in bytes. The encoding has one byte for its length.
    const ORIGIN_BYTES_MAX: usize = 255;

    /// Policies in TOML, and where they were changed. A long `origin` is cut.
    pub fn new(text: String, origin: &str) -> Self {
        let origin = origin[..origin.floor_char_boundary(Self::ORIGIN_BYTES_MAX)].to_owned();
        Self { text, origin }
    }

    /// The policies in TOML.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Where they were changed.
    pub fn origin(&self) -> &str {
        &self.origin
    }
}

/// A value with its version. Of two entries for one subject, the greater one wins.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Entry {
    at: u64,
    node: NodeId,
    value: Value,
}

impl Entry {
    /// An entry with a given version. Requests get theirs from
    /// [`new_entry`](super::ClusterSettings::new_entry).
    pub const fn new(at: u64, node: NodeId, value: Value) -> Self {
        Self { at, node, value }
    }

    /// The time of the request in Unix milliseconds, but after those that its node knew.
    pub const fn at(&self) -> u64 {
        self.at
    }

    /// The node that got the request.
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// What it says.
    pub const fn value(&self) -> &Value {
        &self.value
    }

    /// The same request with a greater value.
    #[must_use]
    pub fn amended(&self, value: Value) -> Self {
        assert!(value > self.value, "an amendment must win against its request");
        Self { value, ..*self }
    }

    /// For an emptying or a deletion, the time before which it drops messages.
    pub const fn drops_before(&self) -> Option<u64> {
        match self.value {
            Value::DropsBefore(time) => Some(time),
            _ => None,
        }
    }

    /// The policies, if it has any.
    pub fn policies(&self) -> Option<&PolicyText> {
        match &self.value {
            Value::Policies(policies) => Some(policies),
            _ => None,
        }
    }

    /// Whether all nodes need it, and not only those that were away when it was made.
    pub(super) const fn is_in_force(&self, subject: &Subject) -> bool {
        matches!(
            (subject, &self.value),
            (Subject::Policies, _)
                | (Subject::Queue(_, Aspect::Pause), Value::Paused)
                | (_, Value::Factor(1..))
        )
    }
}
