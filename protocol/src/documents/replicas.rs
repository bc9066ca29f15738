//! `GET /replicas`: the replicas of messages that a node has. NSQ's nsqd has no such document.

use serde::{Deserialize, Serialize};

/// All replicas of one node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct ReplicasDocument {
    /// Id of the node.
    pub node: String,
    /// Number of messages served here that have fewer replicas than wanted.
    pub copies_missing: u64,
    /// The replicas, by topic.
    pub chapters: Vec<ChapterDocument>,
}

/// A part of a topic that one node wrote between two starts.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct ChapterDocument {
    /// The topic.
    pub topic: String,
    /// Id of the node that wrote it.
    pub writer: String,
    /// Epoch of that node when it wrote the chapter.
    pub epoch: u64,
    /// Number of the chapter within that epoch.
    pub number: u32,
    /// `serving`, `asking` (about to serve), or `holder`.
    pub role: String,
    /// Id of the node that delivers the chapter to consumers.
    pub server: String,
    /// Number of nodes that should have the chapter.
    pub replicas: u64,
    /// Whether the replica waits for an operator, because the node was away for longer than
    /// `-forget-after`.
    pub old: bool,
    /// Whether the replica waits for an operator, because its topic was deleted after its last
    /// message.
    pub deleted: bool,
    /// Number of messages written.
    pub messages: u64,
    /// Number of messages before the first unfinished one.
    pub finished: u64,
    /// Number of messages with fewer replicas than wanted, at the node that serves them. Those
    /// whose publishers still wait do not count.
    pub copies_missing: u64,
    /// The other nodes that may have a replica.
    pub holders: Vec<HolderDocument>,
}

/// A replica at another node, as known to the node that answers.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct HolderDocument {
    /// Id of the node.
    pub node: String,
    /// Whether there is a connection to it.
    pub in_reach: bool,
    /// Number of messages in that replica; `None` (`null`) until the node reports it.
    pub messages: Option<u64>,
}

impl ChapterDocument {
    /// Messages that some channel may need.
    pub fn unfinished(&self) -> u64 {
        self.messages.saturating_sub(self.finished)
    }
}
