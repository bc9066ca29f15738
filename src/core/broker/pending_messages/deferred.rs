//! The messages of a channel that wait for their time.
//!
//! A channel may have millions of them. A tree with one entry for each would store each key twice,
//! and leave half of its nodes empty. So the tree has short sorted lists, which are nearly full.

use std::collections::{BTreeMap, VecDeque};

use grapevine_protocol::Moment;
use grapevine_storage::LogId;

use super::record_filter::RecordFilter;
use crate::clock::Due;
use crate::in_flight::PendingMessage;

/// The length at which a list is split in two.
const LIST_LEN_MAX: usize = 64;

/// The number of places by which a full list grows.
const GROWTH: usize = 4;

/// The due time, the log and the seq. The id would not do, since two logs may have the same one.
pub(super) type Key = (Moment, LogId, u64);

const LOWEST_KEY: Key = (Moment(0), LogId::OWN, 0);

type Entry = (PendingMessage, Due);

pub(super) const fn key_of((pending, due): &Entry) -> Key {
    (due.moment(), pending.log_id, pending.position.seq)
}

/// Some messages, sorted by their keys.
#[derive(Debug, Default)]
struct List {
    entries: VecDeque<Entry>,
    /// The records of all messages that it has had since it was made.
    records: RecordFilter,
}

impl List {
    fn of(entries: VecDeque<Entry>) -> Self {
        let mut records = RecordFilter::default();
        for (pending, _) in &entries {
            records.add(pending.position.seq);
        }
        Self { entries, records }
    }
}

/// Deferred messages, ordered by their keys.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// Each list has the messages from its key up to the key of the next list. None is empty.
    lists: BTreeMap<Key, List>,
    len: usize,
}

impl Deferred {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// The key of the list that a message belongs to. The lowest list may not exist.
    fn start_of(&self, key: Key) -> Key {
        self.lists.range(..=key).next_back().map_or(LOWEST_KEY, |(start, _)| *start)
    }

    /// Adds a message. Returns the one that had the same key.
    pub(super) fn insert(&mut self, entry: Entry) -> Option<Entry> {
        let key = key_of(&entry);
        let whole = self.lists.entry(self.start_of(key)).or_default();
        whole.records.add(entry.0.position.seq);
        let list = &mut whole.entries;
        let index = match list.binary_search_by_key(&key, key_of) {
            Ok(index) => return Some(std::mem::replace(&mut list[index], entry)),
            Err(index) => index,
        };
        if list.len() == list.capacity() {
            list.reserve_exact(GROWTH);
        }
        list.insert(index, entry);
        self.len += 1;

        if list.len() == LIST_LEN_MAX {
            let upper = list.split_off(LIST_LEN_MAX / 2);
            // An allocator may keep the whole block of a list that only shrinks.
            let mut lower = VecDeque::with_capacity(list.len());
            lower.append(list);
            *whole = List::of(lower);
            self.lists.insert(key_of(&upper[0]), List::of(upper));
        }
        None
    }

    pub(super) fn get(&self, key: Key) -> Option<&Entry> {
        let (_, List { entries: list, .. }) = self.lists.range(..=key).next_back()?;
        list.get(list.binary_search_by_key(&key, key_of).ok()?)
    }

    /// The caller must not change the message's position.
    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut PendingMessage> {
        let (_, List { entries: list, .. }) = self.lists.range_mut(..=key).next_back()?;
        let index = list.binary_search_by_key(&key, key_of).ok()?;
        Some(&mut list[index].0)
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Entry> {
        let (&start, List { entries: list, .. }) = self.lists.range_mut(..=key).next_back()?;
        let entry = list.remove(list.binary_search_by_key(&key, key_of).ok()?)?;
        if list.is_empty() {
            self.lists.remove(&start);
        }
        self.len -= 1;
        Some(entry)
    }

    /// The key of the message with this record. That looks into few of the lists.
    pub(super) fn find(&self, log_id: LogId, seq: u64) -> Option<Key> {
        let wanted = RecordFilter::place_of(seq);
        let lists = self.lists.values().filter(|list| list.records.may_have(wanted));
        let mut keys = lists.flat_map(|list| &list.entries).map(key_of);
        keys.find(|key| (key.1, key.2) == (log_id, seq))
    }

    /// The key of the message that is due first.
    pub(super) fn first_key(&self) -> Option<Key> {
        self.lists.first_key_value()?.1.entries.front().map(key_of)
    }

    /// Takes out the messages that `is_taken` selects.
    pub(super) fn take_all(
        &mut self,
        is_taken: impl Fn(&PendingMessage) -> bool,
    ) -> Vec<PendingMessage> {
        let mut taken = Vec::new();
        self.lists.retain(|_, List { entries: list, .. }| {
            let before = taken.len();
            taken.extend(list.iter().map(|(it, _)| it).filter(|it| is_taken(it)).cloned());
            if taken.len() > before {
                list.retain(|(pending, _)| !is_taken(pending));
                list.shrink_to_fit();
            }
            !list.is_empty()
        });
        self.len -= taken.len();
        taken
    }

    /// Gives each message another due time.
    pub(super) fn change_times(&mut self, change: impl Fn(Due) -> Due) {
        for (pending, due) in std::mem::take(self).lists.into_values().flat_map(|it| it.entries) {
            self.insert((pending, change(due)));
        }
    }

    /// The messages after the key `last`, or all of them.
    pub(super) fn after(&self, last: Option<Key>) -> impl Iterator<Item = &Entry> {
        let start = last.map_or(LOWEST_KEY, |key| self.start_of(key));
        let all = self.lists.range(start..).flat_map(|(_, list)| &list.entries);
        all.skip_while(move |entry| Some(key_of(entry)) <= last)
    }

    /// The caller must not change their positions.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PendingMessage> {
        self.lists.values_mut().flat_map(|list| &mut list.entries).map(|(pending, _)| pending)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use grapevine_storage::{Position, SavedMessage};
    use rand::rngs::SmallRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::edge_tests::NOW;

    fn entry(seq: u64, delay_ms: u64) -> Entry {
        let saved = SavedMessage { position: Position { seq, offset: seq }, ..Default::default() };
        (PendingMessage::saved(&saved), NOW.after(Duration::from_millis(delay_ms)))
    }

    #[test]
    fn messages_keep_their_order_whatever_is_added_and_removed() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut deferred = Deferred::default();
        let mut model = BTreeSet::new();
        for _ in 0..20_000 {
            let entry = entry(rng.random_range(0..20), rng.random_range(0..100));
            let key = key_of(&entry);
            assert_eq!(deferred.get(key).is_some(), model.contains(&key));
            match rng.random_range(0..100) {
                0 => {
                    deferred.take_all(|it| it.position.seq == key.2);
                    model.retain(|it: &Key| it.2 != key.2);
                }
                1..20 => {
                    let first = deferred.first_key().and_then(|key| deferred.remove(key));
                    assert_eq!(first.as_ref().map(key_of), model.pop_first());
                }
                20..40 => assert_eq!(deferred.remove(key).is_some(), model.remove(&key)),
                _ => assert_eq!(deferred.insert(entry).is_none(), model.insert(key)),
            }
            let next = model.range(key..).copied().find(|it| *it > key);
            assert_eq!(deferred.after(Some(key)).next().map(key_of), next);
            assert_eq!(deferred.len(), model.len());
            let of_record = model.iter().copied().find(|it| it.2 == key.2);
            assert_eq!(deferred.find(key.1, key.2), of_record);
        }
        assert!(deferred.lists.len() > 3);
        assert!(deferred.after(None).map(key_of).eq(model));
    }

    #[test]
    fn a_message_takes_about_a_hundred_bytes_with_equal_delays_and_with_jitter() {
        let mut rng = SmallRng::seed_from_u64(1);
        for jitter in [1, 100_000] {
            let mut deferred = Deferred::default();
            for seq in 0..10_000 {
                deferred.insert(entry(seq, rng.random_range(0..jitter)));
            }
            let places: usize = deferred.lists.values().map(|it| it.entries.capacity()).sum();
            let bytes = places * size_of::<Entry>() + deferred.lists.len() * size_of::<List>();
            assert!(bytes <= 100 * deferred.len(), "{bytes}");
        }
    }
}
