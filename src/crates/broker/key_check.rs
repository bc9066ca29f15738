//! Finds the records whose stored key is not the one that the policy `key` gives today.
//!
//! A record keeps the hash that it got when it was published. If the pointer has changed since, a
//! newer message of the same customer has another hash and would pass it. Neither a start nor a
//! failover knows the pointers of the past, so the body of the record decides.

use std::sync::{Arc, Weak};

use grapevine_storage::{Batch, Record};

use crate::{IdSource, KeyExtractor, Pointer};

/// The pointer `key` of a topic, and which messages are known to be published under it.
#[derive(Debug, Default)]
pub(crate) struct KeyCheck {
    pointer: Option<Pointer>,
    /// Whether the topic has had any pointer in this process.
    is_used: bool,
    /// The first message that this process has stored under `pointer`.
    first: Option<First>,
    /// The marker of the pointer before. Publishers may still have batches that it has marked.
    previous: Weak<KeyExtractor>,
}

#[derive(Clone, Copy, Debug)]
struct First {
    id: u64,
    timestamp: i64,
}

impl KeyCheck {
    /// Follows a change of the topic's marker. Returns whether the pointer has changed.
    pub(crate) fn change(
        &mut self,
        old: Option<&Arc<KeyExtractor>>,
        new: Option<&KeyExtractor>,
    ) -> bool {
        let pointer = new.and_then(|extractor| extractor.fields.key.as_ref());
        if pointer == self.pointer.as_ref() {
            return false;
        }
        let previous = old.map(Arc::downgrade).unwrap_or_default();
        *self = Self { pointer: pointer.cloned(), is_used: true, first: None, previous };
        true
    }

    /// Notes a batch that was just appended.
    #[inline] // for each publish
    pub(crate) fn note_stored(&mut self, batch: &Batch) {
        if self.is_used && self.first.is_none() && self.previous.strong_count() == 0 {
            let message = batch.messages().next();
            self.first = message.map(|it| First { id: it.id, timestamp: it.timestamp });
        }
    }

    /// Whether a message may have been published under another pointer.
    pub(crate) fn may_be_outdated(&self, id: u64, timestamp: i64) -> bool {
        let is_newer = |first: First| {
            let is_of_this_node = id % IdSource::STEP == first.id % IdSource::STEP;
            is_of_this_node && id >= first.id && timestamp >= first.timestamp
        };
        self.is_used && !self.first.is_some_and(is_newer)
    }

    /// Whether the key of a record says nothing about the newer messages that belong to it.
    pub(crate) fn is_outdated(&self, record: &Record<'_>) -> bool {
        let stored = record.keys().key;
        if stored.is_some() && !self.may_be_outdated(record.id, record.timestamp) {
            return false;
        }
        let today = self.pointer.as_ref().and_then(|pointer| pointer.key_of(record.body));
        match stored {
            // A batch that was under way when the first pointer came has no keys either. A message
            // that has none today is in the right line already.
            None => today.is_some(),
            // A key that no pointer can have found was named by the publisher, and is still right.
            Some(key) => today != Some(key) && Pointer::any_gives(key, record.body),
        }
    }
}
