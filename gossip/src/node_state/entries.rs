//! The keys of a node state, with their total size.

use std::ops::{Add, Deref, Sub};

use super::key::{Entry, Key};
use super::keys::Keys;
use super::limits::{Quota, Totals};

/// Keys with their last writes.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    keys: Keys,
    /// All keys, deletions included.
    totals: Totals,
    /// The live keys of each [`Quota`].
    used: [Totals; 3],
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
    /// The amount of all keys, deletions included.
    pub(super) const fn totals(&self) -> Totals {
        self.totals
    }

    /// The amount of live keys that count against `quota`.
    pub(super) const fn used(&self, quota: Quota) -> Totals {
        self.used[quota as usize]
    }

    /// Writes `key`, and returns its old entry.
    pub(super) fn put(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        self.update_totals(&key, &entry, Totals::add);
        let old = self.keys.put(key.clone(), entry)?;
        self.update_totals(&key, &old, Totals::sub);
        Some(old)
    }

    /// Removes `key`, and returns its entry.
    pub(super) fn remove(&mut self, key: &Key) -> Option<Entry> {
        let old = self.keys.remove(key)?;
        self.update_totals(key, &old, Totals::sub);
        Some(old)
    }

    /// Removes and returns the deletions up to version `floor`.
    pub(super) fn take_deletions(&mut self, floor: u64) -> Vec<(Key, Entry)> {
        let taken = self.keys.take_deletions(floor);
        for (key, old) in &taken {
            self.update_totals(key, old, Totals::sub);
        }
        taken
    }

    /// Adds `entry` to the totals, or subtracts it.
    fn update_totals(&mut self, key: &Key, entry: &Entry, update: fn(Totals, Totals) -> Totals) {
        let amount = Totals::of(key, entry.value.as_ref());
        self.totals = update(self.totals, amount);
        if entry.value.is_some() {
            let used = &mut self.used[Quota::of(key.producer) as usize];
            *used = update(*used, amount);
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
