//! The keys of a node state, found by key, by producer and by version.
//!
//! Every node holds all node states, so the size of a key decides how large a cluster can be. Each
//! key is stored once, in a log of writes. The indexes have only positions in that log.

use std::collections::BTreeSet;

use super::index::{Cursor, Index};
use super::key::{Entry, Key, Place, ProducerId};

/// A full log grows by this fraction. Doubling would leave a third of all memory unused.
const GROWTH_DIVISOR: usize = 4;

/// The least number of writes by which a log grows. Most node states have only a few keys.
const GROWTH_MIN: usize = 2;

/// Keys with their last writes.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    /// In the order of versions. At most half of these writes are outdated.
    log: Vec<Write>,
    len: usize,
    /// All keys, in their own order.
    by_key: Index,
    /// The keys of registered nsqds, ordered by producer first.
    by_producer: Index,
    /// The positions of deletions.
    deletions: BTreeSet<u32>,
}

#[derive(Clone, Debug)]
struct Write {
    /// `None` if the key has been removed or written again.
    key: Option<Key>,
    entry: Entry,
}

impl Keys {
    /// Number of keys, deletions included.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// The last write of the key at `place`.
    pub(super) fn at(&self, place: Place<'_>) -> Option<&Entry> {
        let (key, entry) = self.first_from(place)?;
        (key.place() == place).then_some(entry)
    }

    /// The first key at `place` or after it.
    pub(super) fn first_from(&self, place: Place<'_>) -> Option<(&Key, &Entry)> {
        self.by_key.get(self.seek(place)).map(|position| self.pair(position))
    }

    /// All keys, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        self.by_key.iter().map(|position| self.pair(position))
    }

    /// The keys from `place` on, in order.
    pub(super) fn iter_from(
        &self,
        place: Place<'_>,
    ) -> impl Iterator<Item = (&Key, &Entry)> + use<'_> {
        self.by_key.iter_from(self.seek(place)).map(|position| self.pair(position))
    }

    /// The keys of a [registered nsqd](ProducerId::is_registered_nsqd), in order.
    pub(super) fn of_registered_nsqd(
        &self,
        producer: ProducerId,
    ) -> impl Iterator<Item = (&Key, &Entry)> {
        let first = self.by_producer.seek(|position| self.key(position).producer < producer);
        let from_first = self.by_producer.iter_from(first).map(|position| self.pair(position));
        from_first.take_while(move |(key, _)| key.producer == producer)
    }

    /// The keys written with `ver` or later, by version.
    pub(super) fn since(&self, ver: u64) -> impl Iterator<Item = (&Key, &Entry)> {
        let first = self.log.partition_point(|write| write.entry.ver < ver);
        self.log[first..].iter().filter_map(|write| Some((write.key.as_ref()?, &write.entry)))
    }

    /// Version of the last deletion at or below `ver`.
    pub(super) fn last_deletion(&self, ver: u64) -> Option<u64> {
        let position = self.deletions.range(..self.position_after(ver)).next_back()?;
        Some(self.log[*position as usize].entry.ver)
    }

    /// Writes `key` with a version above all others, and returns its old entry.
    pub(super) fn put(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let position = self.log.len() as u32;
        let cursor = self.seek(key.place());
        let old = self.by_key.get(cursor).filter(|old| *self.key(*old) == key);
        let producer_cursor = self.seek_by_producer(&key);
        if old.is_some() {
            self.by_key.set(cursor, position);
            if let Some(cursor) = producer_cursor {
                self.by_producer.set(cursor, position);
            }
        } else {
            self.by_key.insert(cursor, position);
            if let Some(cursor) = producer_cursor {
                self.by_producer.insert(cursor, position);
            }
        }
        self.append(key, entry);
        Some(self.mark_outdated(old?))
    }

    /// Removes `key`, and returns its entry.
    pub(super) fn remove(&mut self, key: &Key) -> Option<Entry> {
        let cursor = self.seek(key.place());
        let position = self.by_key.get(cursor).filter(|found| self.key(*found) == key)?;
        self.by_key.remove(cursor);
        if let Some(cursor) = self.seek_by_producer(key) {
            self.by_producer.remove(cursor);
        }
        Some(self.mark_outdated(position))
    }

    /// Removes and returns the deletions up to version `floor`, by version.
    pub(super) fn take_deletions(&mut self, floor: u64) -> Vec<(Key, Entry)> {
        let positions = self.deletions.range(..self.position_after(floor));
        let keys = Vec::from_iter(positions.map(|position| self.key(*position).clone()));
        keys.into_iter().filter_map(|key| self.remove(&key).map(|old| (key, old))).collect()
    }

    fn pair(&self, position: u32) -> (&Key, &Entry) {
        let write = &self.log[position as usize];
        (write.key.as_ref().expect("no index has an outdated write"), &write.entry)
    }

    fn key(&self, position: u32) -> &Key {
        self.pair(position).0
    }

    fn seek(&self, place: Place<'_>) -> Cursor {
        self.by_key.seek(|position| self.key(position).place() < place)
    }

    /// The place of `key` in `by_producer`; `None` if it does not belong there.
    fn seek_by_producer(&self, key: &Key) -> Option<Cursor> {
        let is_before = |position| {
            let other = self.key(position);
            (other.producer, other) < (key.producer, key)
        };
        key.producer.is_registered_nsqd().then(|| self.by_producer.seek(is_before))
    }

    /// The position of the first write above `ver`.
    fn position_after(&self, ver: u64) -> u32 {
        self.log.partition_point(|write| write.entry.ver <= ver) as u32
    }

    fn append(&mut self, key: Key, entry: Entry) {
        if entry.value.is_none() {
            self.deletions.insert(self.log.len() as u32);
        }
        if self.log.len() == self.log.capacity() {
            self.log.reserve_exact(GROWTH_MIN.max(self.log.len() / GROWTH_DIVISOR));
        }
        self.log.push(Write { key: Some(key), entry });
        self.len += 1;
    }

    /// Takes the entry of a write that has left the indexes. All positions may change.
    fn mark_outdated(&mut self, position: u32) -> Entry {
        self.deletions.remove(&position);
        self.len -= 1;
        let write = &mut self.log[position as usize];
        write.key = None;
        // The version stays, because the log is searched by it.
        let old = Entry { ver: write.entry.ver, value: write.entry.value.take() };
        if self.log.len() > 2 * self.len {
            self.compact();
        }
        old
    }

    /// Removes the outdated writes from the log.
    fn compact(&mut self) {
        let mut new_positions = Vec::with_capacity(self.log.len());
        let mut kept = 0;
        for write in &self.log {
            new_positions.push(kept);
            kept += u32::from(write.key.is_some());
        }
        self.log.retain(|write| write.key.is_some());
        self.log.shrink_to(2 * self.len);
        self.by_key.renumber(&new_positions);
        self.by_producer.renumber(&new_positions);
        self.deletions = self.deletions.iter().map(|old| new_positions[*old as usize]).collect();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::node_state::Value;

    fn key(number: u16) -> Key {
        let channel = ["", "a", "b", "c"][usize::from(number % 4)];
        let producer = [0, 1, 2, u32::MAX][usize::from(number / 4 % 4)];
        Key::new(ProducerId(producer), &format!("t{}", number / 16), channel)
    }

    /// Applies a step to both, and compares what they return.
    fn apply(keys: &mut Keys, model: &mut BTreeMap<Key, Entry>, key: Key, step: u8, ver: u64) {
        match step {
            0 => assert_eq!(keys.remove(&key), model.remove(&key)),
            1 => {
                let floor = ver / 2;
                let is_over = |entry: &Entry| entry.value.is_none() && entry.ver <= floor;
                let mut over: Vec<_> = model.extract_if(.., |_, entry| is_over(entry)).collect();
                over.sort_by_key(|(_, entry)| entry.ver);
                assert_eq!(keys.last_deletion(floor), over.last().map(|(_, entry)| entry.ver));
                assert_eq!(keys.take_deletions(floor), over);
            }
            _ => {
                let entry = Entry { ver, value: (step > 3).then_some(Value::REGISTERED) };
                assert_eq!(keys.put(key.clone(), entry.clone()), model.insert(key, entry));
            }
        }
    }

    fn assert_same(keys: &Keys, model: &BTreeMap<Key, Entry>, key: &Key, ver: u64) {
        assert_eq!(keys.len(), model.len());
        assert!(keys.log.len() <= 2 * keys.len());
        assert_eq!(keys.at(key.place()), model.get(key));
        assert!(keys.iter().eq(model));
        assert!(keys.iter_from(key.place()).eq(model.range(key..)));
        let of_nsqd = model.iter().filter(|(key, _)| key.producer == ProducerId(2));
        assert!(keys.of_registered_nsqd(ProducerId(2)).eq(of_nsqd));
        for since in [0, ver / 2, ver + 1] {
            let mut later: Vec<_> = model.iter().filter(|(_, entry)| entry.ver >= since).collect();
            later.sort_by_key(|(_, entry)| entry.ver);
            assert!(keys.since(since).eq(later));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn keys_are_maps_by_key_by_producer_and_by_version(
            limit in 1..60_u16,
            steps in prop::collection::vec((0..60_u16, 0..8_u8), 1..120),
        ) {
            let mut keys = Keys::default();
            let mut model = BTreeMap::new();
            for (ver, (number, step)) in (1..).zip(steps) {
                let key = key(number % limit);
                apply(&mut keys, &mut model, key.clone(), step, ver);
                assert_same(&keys, &model, &key, ver);
            }
        }
    }

    #[test]
    fn thousands_of_keys_stay_in_order_while_they_come_and_go() {
        let mut keys = Keys::default();
        let mut model = BTreeMap::new();
        for ver in 1..=12_000 {
            let key = key((ver * 389 % 2_003) as u16);
            let step = if ver > 9_500 { 0 } else { 2 + (ver % 6) as u8 };
            apply(&mut keys, &mut model, key.clone(), step, ver);
            if ver % 500 == 0 {
                apply(&mut keys, &mut model, key.clone(), 1, ver);
                assert_same(&keys, &model, &key, ver);
            }
        }
        assert!(keys.log.is_empty());
    }
}
