//! The publishers of topics with a home, and their batches on the way to it.

use std::collections::BTreeMap;

use grapevine_replication::{Forward, ForwardAnswer};

use super::homes::{Outcome, Sent};
use super::order::key_of;

/// A publish of several messages, such as an MPUB.
#[derive(Clone, Debug)]
pub(crate) struct SentBatch {
    /// The node that its publisher is connected to.
    pub(crate) entry: usize,
    pub(crate) topic: u32,
    /// The key whose next messages it has. `None`: it only repeats.
    pub(crate) key: Option<u32>,
    pub(crate) messages: Vec<Sent>,
    /// The batch before it on the same connection.
    pub(crate) after: Option<u32>,
    /// `None` until the node has begun with it.
    pub(crate) forward: Option<Forward>,
    /// The attempt whose answer the node waits for.
    pub(crate) attempt: Option<u32>,
    /// When its next step is on the queue (ns of the run).
    pub(crate) step_at: Option<u64>,
    /// When its publisher has sent it (ns of the run).
    pub(crate) sent_at: u64,
}

/// One attempt to get a batch stored.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(crate) batch: u32,
    pub(crate) topic: u32,
    pub(crate) messages: Vec<Sent>,
    /// The node that is to store it.
    pub(crate) home: grapevine_gossip::NodeId,
    /// The streams that it has taken so far. Its answer goes back on them.
    pub(crate) hops: Vec<Hop>,
    /// The answer, once that is on its way back.
    pub(crate) answer: Option<HomeAnswer>,
}

/// A stream between two nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hop {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) stream: u32,
}

/// How an attempt ends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum HomeAnswer {
    /// The home's own answer, which is the publisher's.
    Settled(Outcome),
    Unsettled(ForwardAnswer),
}

/// All publishers of topics with a home.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The batches without an answer, by number.
    pub(crate) batches: BTreeMap<u32, SentBatch>,
    /// By number.
    pub(crate) attempts: BTreeMap<u32, Attempt>,
    /// The messages of each topic and key that have no `OK` yet, in order.
    pub(crate) unacknowledged: BTreeMap<(u32, u32), Vec<usize>>,
    last_batch_or_attempt: u32,
    last_message: u64,
    /// The number under which each message was first sent.
    first_numbers: BTreeMap<usize, u64>,
}

impl Forwarding {
    /// A number for a batch or an attempt.
    pub(crate) const fn next_number(&mut self) -> u32 {
        self.last_batch_or_attempt += 1;
        self.last_batch_or_attempt
    }

    /// Gives a message with this key a new number. The other rules find the key by the number.
    pub(crate) fn number(&mut self, id: usize, key: u32) -> Sent {
        self.last_message += 1;
        while key_of(self.last_message) != key {
            self.last_message += 1;
        }
        self.first_numbers.entry(id).or_insert(self.last_message);
        Sent { id, number: self.last_message }
    }

    /// The number under which a message was first sent.
    pub(crate) fn first_number(&self, sent: Sent) -> u64 {
        self.first_numbers.get(&sent.id).copied().unwrap_or(sent.number)
    }

    /// Whether the publisher of a key waits for an answer.
    pub(crate) fn is_waiting(&self, topic: u32, key: Option<u32>) -> bool {
        self.batches.values().any(|it| (it.topic, it.key) == (topic, key))
    }

    /// Whether each message has got its `OK`.
    pub(crate) fn is_done(&self) -> bool {
        self.batches.is_empty() && self.unacknowledged.values().all(Vec::is_empty)
    }
}
