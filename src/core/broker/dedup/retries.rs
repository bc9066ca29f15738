//! Remembers the records that a home has stored while nodes were missing.
//!
//! That an id is known does not prove that a [late message](super::late) is a repeat: the same
//! record may have brought the id, from another replica or from before a compaction. So these
//! records are remembered with their times, and with the channels that get them.
//!
//! They go wherever the ids go: into the id files, to the replicas, and to the next home. So, like
//! an id, none is anywhere before its message is safe.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{Retries, Retry};
use rustc_hash::FxHashMap;

use super::{RecordId, Source};

/// Most records that are noted after a node has gone missing. Retries come soon after a failover.
pub(super) const RECORDS_MAX: usize = 100_000;

/// What homes have stored while nodes were missing.
#[derive(Debug, Default)]
pub(super) struct StoredMeanwhile {
    /// By the id of the message and its dedup id.
    records: BTreeMap<(u64, u128), Noted>,
    /// Since when the latest of the missing nodes is missing.
    missing_since: Option<Moment>,
    /// How many more records are noted for that node.
    room: usize,
    /// Whether any were noted since [`take_has_new`](Self::take_has_new).
    has_new: bool,
    /// The highest id that [`note_others`](Self::note_others) has got for each key.
    last_others: FxHashMap<Option<u32>, u64>,
}

/// One of those records.
#[derive(Debug)]
pub(super) struct Noted {
    retry: Retry,
    chapter: Source,
    channels: Arc<[ChannelName]>,
    /// Whether it is from another node, and not in the id files.
    is_foreign: bool,
}

impl Noted {
    pub(super) const fn retry(&self) -> &Retry {
        &self.retry
    }

    pub(super) const fn chapter(&self) -> Source {
        self.chapter
    }

    pub(super) const fn channels(&self) -> &Arc<[ChannelName]> {
        &self.channels
    }
}

impl StoredMeanwhile {
    pub(super) fn set_missing_since(&mut self, since: Option<Moment>) {
        if since > self.missing_since {
            self.room = RECORDS_MAX;
        }
        self.missing_since = since;
    }

    /// Whether new records are to be noted.
    pub(super) const fn has_room(&self) -> bool {
        self.missing_since.is_some() && self.room > 0
    }

    /// Forgets all records, because the topic has forgotten its ids.
    pub(super) fn clear(&mut self) {
        *self = Self { missing_since: self.missing_since, room: RECORDS_MAX, ..Self::default() };
    }

    /// Keeps at most `count` records. Those from before the wall time `oldest` stay only while a
    /// node is missing.
    pub(super) fn expire(&mut self, oldest: i64, count: usize) {
        while let Some((_, first)) = self.records.first_key_value()
            && (self.records.len() > count
                || self.missing_since.is_none() && first.retry.wall < oldest)
        {
            self.records.pop_first();
        }
    }

    /// Notes records that this node has just stored as the home.
    pub(super) fn note(
        &mut self,
        chapter: Source,
        channels: Vec<ChannelName>,
        records: impl Iterator<Item = RecordId>,
    ) {
        let records = Vec::from_iter(records.take(self.room).map(|record| {
            let RecordId { seq, message_id, wall, id, key } = record;
            Retry { id, message_id, wall, seq, key, last_other: None }
        }));
        self.room -= records.len();
        self.has_new |= !records.is_empty();
        let last = self.records.last_key_value().map(|(_, last)| &last.channels);
        let shared = last.filter(|last| ***last == *channels).map(Arc::clone);
        let channels = shared.unwrap_or_else(|| channels.into());
        self.add(&Retries { chapter, channels, records }, false);
    }

    pub(super) fn take_has_new(&mut self) -> bool {
        std::mem::take(&mut self.has_new)
    }

    /// Adds records from the id files, or (`is_foreign`) from another node.
    pub(super) fn add(&mut self, retries: &Retries, is_foreign: bool) {
        for retry in &retries.records {
            let noted = self.records.entry((retry.message_id, retry.id)).or_insert_with(|| Noted {
                retry: *retry,
                chapter: retries.chapter,
                channels: Arc::clone(&retries.channels),
                is_foreign,
            });
            let other = self.last_others.get(&retry.key).filter(|id| **id < retry.message_id);
            noted.retry.last_other =
                noted.retry.last_other.max(retry.last_other).max(other.copied());
        }
    }

    /// Notes messages that have come from other nodes, and are delivered because they have no
    /// retry. Each is given by its key and its id.
    pub(super) fn note_others(&mut self, mut others: Vec<(Option<u32>, u64)>) {
        for &(key, message_id) in &others {
            if self.last_others.len() < RECORDS_MAX || self.last_others.contains_key(&key) {
                let last = self.last_others.entry(key).or_default();
                *last = message_id.max(*last);
            }
        }
        if self.records.is_empty() || others.is_empty() {
            return;
        }
        others.sort_unstable();
        for Noted { retry, .. } in self.records.values_mut() {
            let older = &others[..others.partition_point(|it| *it < (retry.key, retry.message_id))];
            let last = older.last().filter(|(key, _)| *key == retry.key);
            retry.last_other = retry.last_other.max(last.map(|(_, message_id)| *message_id));
        }
    }

    /// Frees the memory of those messages, when no more can come late.
    pub(super) fn forget_others(&mut self) {
        self.last_others = FxHashMap::default();
    }

    pub(super) fn get(&self, message_id: u64, id: u128) -> Option<&Noted> {
        self.records.get(&(message_id, id))
    }

    /// The latest record with each dedup id.
    pub(super) fn latest(&self) -> FxHashMap<u128, &Retry> {
        let mut latest = FxHashMap::default();
        for Noted { retry, .. } in self.records.values() {
            let known: &mut &Retry = latest.entry(retry.id).or_insert(retry);
            if known.wall < retry.wall {
                *known = retry;
            }
        }
        latest
    }

    /// At most `count` records from the message id `first` on, for another node.
    pub(super) fn export(&self, first: u64, count: usize) -> Vec<Retries> {
        lists(self.records.range((first, 0)..).take(count).map(|(_, noted)| noted))
    }

    /// Those of `records` that are noted, for the id files.
    pub(super) fn among(&self, records: &[RecordId]) -> Vec<Retries> {
        lists(records.iter().filter_map(|record| self.get(record.message_id, record.id)))
    }

    /// The records of other nodes that the id files lack.
    pub(super) fn take_foreign(&mut self) -> Vec<Retries> {
        let all = self.records.values_mut();
        lists(all.filter_map(|noted| std::mem::take(&mut noted.is_foreign).then_some(&*noted)))
    }
}

fn lists<'a>(all: impl Iterator<Item = &'a Noted>) -> Vec<Retries> {
    let mut lists = Vec::<Retries>::new();
    for Noted { retry, chapter, channels, .. } in all {
        match lists.last_mut() {
            Some(list) if list.chapter == *chapter && list.channels == *channels => {
                list.records.push(*retry);
            }
            _ => lists.push(Retries {
                chapter: *chapter,
                channels: Arc::clone(channels),
                records: vec![*retry],
            }),
        }
    }
    lists
}
