//! Finds the records whose stored key is not the one that the policy `key` gives today.
//!
//! A record keeps the hash that it got when it was published. If the pointer has changed since, a
//! newer message of the same customer has a different hash and could overtake it. Neither a start
//! nor a failover knows the earlier pointers, so the check uses the body of the record.
//!
//! Only the records that this process has stored since the pointer last changed are trusted. While
//! a channel holds one with an outdated key, all keys share one queue.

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
    /// The key extractor of the previous pointer. Publishers may still hold batches whose keys it
    /// has extracted.
    previous: Weak<KeyExtractor>,
}

#[derive(Clone, Copy, Debug)]
struct First {
    id: u64,
    timestamp: i64,
}

impl KeyCheck {
    /// Applies a change of the topic's key extractor. Returns whether the pointer has changed.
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

    /// Whether a record's stored key differs from the one that related newer messages get.
    pub(crate) fn is_outdated(&self, record: &Record<'_>) -> bool {
        let stored = record.keys().key;
        if stored.is_some() && !self.may_be_outdated(record.id, record.timestamp) {
            return false;
        }
        let current = self.pointer.as_ref().and_then(|pointer| pointer.key_of(record.body));
        match stored {
            // A batch that was under way when the first pointer was set has no keys either. A
            // message that still has no key under the current pointer is already in the right key
            // queue.
            None => current.is_some(),
            // If no pointer can produce the key, the publisher named it, and it is still valid.
            Some(key) => current != Some(key) && Pointer::any_gives(key, record.body),
        }
    }
}
