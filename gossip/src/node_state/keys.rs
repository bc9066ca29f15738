//! The keys of a node state, found by key and by version.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::key::{Entry, Key, Place, ProducerId};

/// Most keys kept in a sorted vector instead of maps. Every node holds all node states, and most
/// have few keys: two take 144 bytes in a vector, 1,500 in maps. A vector of 32 is searched as fast
/// as a map, and written faster than three maps.
const FEW_MAX: usize = 32;

/// Number of keys by which a full vector grows.
const FEW_MORE: usize = 2;

/// Keys with their last writes, in order.
#[derive(Clone, Debug)]
pub(super) enum Keys {
    /// In the order of keys.
    Few(Vec<(Key, Entry)>),
    /// There were once more than [`FEW_MAX`] keys.
    Many(Box<Maps>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Maps {
    keys: BTreeMap<Key, Entry>,
    by_ver: BTreeMap<u64, Key>,
    dead: BTreeSet<u64>,
}

impl Default for Keys {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl Keys {
    /// Number of keys, deletions included.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Few(pairs) => pairs.len(),
            Self::Many(maps) => maps.keys.len(),
        }
    }

    /// The vector and the maps. One of the two is empty.
    fn parts(&self) -> (&[(Key, Entry)], Option<&Maps>) {
        match self {
            Self::Few(pairs) => (pairs, None),
            Self::Many(maps) => (&[], Some(maps)),
        }
    }

    /// The last write of the key at `place`.
    pub(super) fn at(&self, place: &dyn Place) -> Option<&Entry> {
        match self {
            Self::Few(pairs) => find(pairs, place).ok().map(|at| &pairs[at].1),
            Self::Many(maps) => maps.keys.get(place),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        let (pairs, maps) = self.parts();
        let pairs = pairs.iter().map(|(key, entry)| (key, entry));
        pairs.chain(maps.into_iter().flat_map(|maps| &maps.keys))
    }

    /// The keys of `topic`, in order.
    pub(super) fn topic<'a, 't>(
        &'a self,
        topic: &'t str,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> + use<'a, 't> {
        let (pairs, maps) = self.parts();
        let pairs = &pairs[pairs.partition_point(|(key, _)| *key.topic < *topic)..];
        let end = pairs.iter().position(|(key, _)| *key.topic != *topic).unwrap_or(pairs.len());
        let pairs = pairs[..end].iter().map(|(key, entry)| (key, entry));
        let first: &dyn Place = &(topic, ProducerId(0), "");
        let bounds = (Bound::Included(first), Bound::Unbounded);
        let maps = maps.map(|maps| maps.keys.range::<dyn Place, _>(bounds));
        let maps = maps.map(|keys| keys.take_while(move |(key, _)| *key.topic == *topic));
        pairs.chain(maps.into_iter().flatten())
    }

    /// The keys written with `ver` or later, by version.
    pub(super) fn since(&self, ver: u64) -> impl Iterator<Item = (&Key, &Entry)> {
        let (pairs, maps) = self.parts();
        let mut by_ver = [None; FEW_MAX];
        let mut count = 0;
        for (key, entry) in pairs.iter().filter(|(_, entry)| entry.ver >= ver) {
            by_ver[count] = Some((key, entry));
            count += 1;
        }
        by_ver[..count].sort_unstable_by_key(|pair| pair.map(|(_, entry)| entry.ver));
        let maps = maps.into_iter().flat_map(move |maps| {
            let keys = maps.by_ver.range(ver..).map(|(_, key)| key);
            keys.filter_map(|key| Some((key, maps.keys.get(key)?)))
        });
        by_ver.into_iter().take(count).flatten().chain(maps)
    }

    /// Version of the last deletion at or below `ver`.
    pub(super) fn last_deletion(&self, ver: u64) -> Option<u64> {
        match self {
            Self::Few(pairs) => {
                let dead = pairs.iter().filter(|(_, entry)| entry.value.is_none());
                dead.map(|(_, entry)| entry.ver).filter(|&at| at <= ver).max()
            }
            Self::Many(maps) => maps.dead.range(..=ver).next_back().copied(),
        }
    }

    /// Writes `key`, and returns its old entry.
    pub(super) fn put(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let pairs = match self {
            Self::Few(pairs) => pairs,
            Self::Many(maps) => return maps.put(key, entry),
        };
        match find(pairs, &key) {
            Ok(at) => return Some(std::mem::replace(&mut pairs[at].1, entry)),
            Err(at) if pairs.len() < FEW_MAX => {
                if pairs.len() == pairs.capacity() {
                    pairs.reserve_exact(FEW_MORE);
                }
                pairs.insert(at, (key, entry));
                return None;
            }
            Err(_) => {}
        }
        let mut maps = Box::<Maps>::default();
        for (key, entry) in std::mem::take(pairs) {
            maps.put(key, entry);
        }
        maps.put(key, entry);
        *self = Self::Many(maps);
        None
    }

    /// Removes `key`, and returns its entry.
    pub(super) fn remove(&mut self, key: &Key) -> Option<Entry> {
        match self {
            Self::Few(pairs) => find(pairs, key).ok().map(|at| pairs.remove(at).1),
            Self::Many(maps) => maps.remove(key),
        }
    }

    /// Removes and returns the deletions up to version `floor`, by version.
    pub(super) fn take_deletions(&mut self, floor: u64) -> Vec<(Key, Entry)> {
        let pairs = match self {
            Self::Few(pairs) => pairs,
            Self::Many(maps) => return maps.take_deletions(floor),
        };
        let is_over = |(_, entry): &mut (_, Entry)| entry.value.is_none() && entry.ver <= floor;
        let mut taken: Vec<_> = pairs.extract_if(.., is_over).collect();
        taken.sort_unstable_by_key(|(_, entry)| entry.ver);
        taken
    }
}

/// The index of `place` in `pairs`, or the index at which to insert it.
fn find(pairs: &[(Key, Entry)], place: &dyn Place) -> Result<usize, usize> {
    pairs.binary_search_by(|(key, _)| (key as &dyn Place).cmp(place))
}

impl Maps {
    fn put(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let ver = entry.ver;
        if entry.value.is_none() {
            self.dead.insert(ver);
        }
        let old = self.keys.insert(key.clone(), entry);
        if let Some(old) = &old {
            self.forget(old.ver);
        }
        self.by_ver.insert(ver, key);
        old
    }

    fn remove(&mut self, key: &Key) -> Option<Entry> {
        let old = self.keys.remove(key)?;
        self.forget(old.ver);
        Some(old)
    }

    fn forget(&mut self, ver: u64) {
        self.by_ver.remove(&ver);
        self.dead.remove(&ver);
    }

    fn take_deletions(&mut self, floor: u64) -> Vec<(Key, Entry)> {
        let later_deletions = self.dead.split_off(&(floor + 1));
        let dead = std::mem::replace(&mut self.dead, later_deletions);
        let taken = dead.into_iter().filter_map(|ver| {
            let key = self.by_ver.remove(&ver)?;
            let old = self.keys.remove(&key)?;
            Some((key, old))
        });
        taken.collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::node_state::{ProducerId, Value};

    fn key(number: u8) -> Key {
        let channel = ["", "a", "b", "c"][usize::from(number % 4)];
        Key::new(ProducerId::NSQD, &format!("t{}", number / 4), channel)
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn few_and_many_are_maps_by_key_and_by_version(
            limit in 1..60_u8,
            steps in prop::collection::vec((0..60_u8, 0..8_u8), 1..120),
        ) {
            let mut keys = Keys::default();
            let mut model: BTreeMap<Key, Entry> = BTreeMap::new();
            for (ver, (number, step)) in (1..).zip(steps) {
                let key = key(number % limit);
                match step {
                    0 => prop_assert_eq!(keys.remove(&key), model.remove(&key)),
                    1 => {
                        let floor = ver / 2;
                        let is_over = |entry: &Entry| entry.value.is_none() && entry.ver <= floor;
                        let mut over: Vec<_> =
                            model.extract_if(.., |_, entry| is_over(entry)).collect();
                        over.sort_by_key(|(_, entry)| entry.ver);
                        let last = over.last().map(|(_, entry)| entry.ver);
                        prop_assert_eq!(keys.last_deletion(floor), last);
                        prop_assert_eq!(keys.take_deletions(floor), over);
                    }
                    _ => {
                        let value = (step > 3).then_some(Value::REGISTERED);
                        let entry = Entry { ver, value };
                        prop_assert_eq!(
                            keys.put(key.clone(), entry.clone()),
                            model.insert(key.clone(), entry)
                        );
                    }
                }
                prop_assert_eq!(keys.len(), model.len());
                prop_assert_eq!(keys.at(&key), model.get(&key));
                prop_assert!(keys.iter().eq(&model));
                let of_topic = model.iter().filter(|(other, _)| other.topic == key.topic);
                prop_assert!(keys.topic(&key.topic).eq(of_topic));
                for since in [0, ver / 2, ver + 1] {
                    let mut later: Vec<_> =
                        model.iter().filter(|(_, entry)| entry.ver >= since).collect();
                    later.sort_by_key(|(_, entry)| entry.ver);
                    prop_assert!(keys.since(since).eq(later));
                }
            }
        }
    }
}
