//! The answers to `/lookup`, made from the catalogue and readable from any thread.
//!
//! A *row* is the answer for one topic, made from all node states. The *view* has all rows of a
//! node, and the HTTP API reads it. The view's rows change by the key (`counted_row`), and a
//! [`TopicRow`] is made from all keys of its topic.

mod counted_row;
mod listings;
mod rows;
mod topic_row;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use grapevine_protocol::documents::{LookupAnswer, LookupDocument};

use crate::producer::Producer;

pub(crate) use self::counted_row::{ChannelHost, Contribution, CountedRow, RowChange};
pub(crate) use self::listings::Listing;
pub use self::rows::Rows;
pub use self::topic_row::TopicRow;
#[cfg(feature = "agent")]
pub(crate) use self::topic_row::debug_producer;

/// The answer to `/lookup?topic=`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Lookup {
    /// Channel names, sorted.
    pub channels: Vec<String>,
    /// Live producers that are not tombstoned for the topic, sorted by address, each once.
    pub producers: Vec<Arc<Producer>>,
}

impl Lookup {
    /// The same as a document of the HTTP API.
    pub fn into_document(self) -> LookupDocument {
        let producers = self.producers.iter().map(|producer| producer.document()).collect();
        LookupDocument { channels: self.channels, producers }
    }

    /// The same as the body of `/lookup`.
    pub fn into_answer(self) -> LookupAnswer {
        LookupAnswer::new(&self.into_document())
    }
}

/// One producer of `/nodes`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NodeEntry {
    /// The producer.
    pub producer: Arc<Producer>,
    /// Its topics, sorted, and whether it is tombstoned for each.
    pub topics: Vec<(String, bool)>,
}

/// Receives the topics whose answers may have changed.
pub trait TopicListener: std::fmt::Debug + Send + Sync {
    /// The answer for `topic` may have changed; the view shows it already. Must not block.
    fn changed(&self, topic: &str);
}

/// The [`Rows`] of a running node, with their age.
///
/// Only the gossip core writes the view, and readers never wait for the lock of gossip.
#[derive(Debug)]
pub struct LookupView {
    rows: Rows,
    started: Instant,
    /// Nanoseconds from `started` to the last digest exchange; `u64::MAX` before the first.
    exchanged: AtomicU64,
    listener: Arc<dyn TopicListener>,
}

impl Deref for LookupView {
    type Target = Rows;

    fn deref(&self) -> &Rows {
        &self.rows
    }
}

impl LookupView {
    #[cfg_attr(not(feature = "agent"), allow(dead_code, reason = "only the agent makes one"))]
    pub(crate) fn new(started: Instant, listener: Arc<dyn TopicListener>) -> Self {
        Self { rows: Rows::default(), started, exchanged: AtomicU64::new(u64::MAX), listener }
    }

    /// Time since this node last compared its catalogue with another's; `None` before the first.
    pub fn gossip_age(&self) -> Option<Duration> {
        let at = self.exchanged.load(Ordering::Relaxed);
        (at != u64::MAX).then(|| self.started.elapsed().saturating_sub(Duration::from_nanos(at)))
    }

    pub(crate) fn note_change(&self, topic: &str) {
        self.listener.changed(topic);
    }

    pub(crate) fn set_exchanged(&self, nanos: u64) {
        self.exchanged.store(nanos, Ordering::Relaxed);
    }
}
