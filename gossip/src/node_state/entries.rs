//! The keys of a node state, with their total size.

use std::ops::Deref;

use super::key::{self, Entry, Key};
use super::keys::Keys;

/// How much a node state holds, deletions included.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) keys: usize,
    pub(super) topics: usize,
    pub(super) bytes: usize,
}

/// Keys with their last writes.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    keys: Keys,
    /// Size of the keys as a snapshot, and number of topics. Both include deletions.
    bytes: usize,
    topics: usize,
    /// Hash of the live keys; 0 without an audit.
    pub(super) live_hash: u64,
}

/// Readers get the keys themselves. Only the methods below write, so the totals stay right.
impl Deref for Entries {
    type Target = Keys;

    fn deref(&self) -> &Keys {
        &self.keys
    }
}

impl Entries {
    pub(super) fn totals(&self) -> Totals {
        Totals { keys: self.keys.len(), topics: self.topics, bytes: self.bytes }
    }

    /// Writes `key`, and returns its old entry.
    pub(super) fn put(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        self.update_totals(&key, &entry, true);
        let key_size = key::key_size(&key);
        let topics = usize::from(key.is_topic());
        let old = self.keys.put(key, entry);
        if let Some(old) = &old {
            self.bytes -= key_size + key::value_size(old.value.as_ref());
            self.topics -= topics;
        }
        old
    }

    /// Removes `key`, and returns its entry.
    pub(super) fn remove(&mut self, key: &Key) -> Option<Entry> {
        let old = self.keys.remove(key)?;
        self.update_totals(key, &old, false);
        Some(old)
    }

    /// Removes and returns the deletions up to version `floor`.
    pub(super) fn take_deletions(&mut self, floor: u64) -> Vec<(Key, Entry)> {
        let taken = self.keys.take_deletions(floor);
        for (key, old) in &taken {
            self.update_totals(key, old, false);
        }
        taken
    }

    /// Updates the totals after `entry` was added or removed.
    fn update_totals(&mut self, key: &Key, entry: &Entry, comes: bool) {
        let bytes = key::size(key, entry.value.as_ref());
        let topics = usize::from(key.is_topic());
        if comes {
            self.bytes += bytes;
            self.topics += topics;
        } else {
            self.bytes -= bytes;
            self.topics -= topics;
        }
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        // The other fields follow from the keys.
        self.live_hash == other.live_hash
            && self.len() == other.len()
            && self.iter().eq(other.iter())
    }
}

impl Eq for Entries {}
