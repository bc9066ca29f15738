//! A node state: everything that one node, its *owner*, says about itself. That is its address, its
//! topics and channels, and the stock nsqds that have registered there. No other node ever writes
//! to it.
//!
//! A node state is a map of keys, each with the version of its last write. Versions number the
//! writes, and begin at 0 with each process. So equal epoch and version mean equal content. The
//! *floor* is the highest version whose deletion has been forgotten.
//!
//! The rules by which another node updates its copy:
//!
//! 1. A node state of a newer epoch replaces the copy whole, and only from its beginning.
//! 2. A delta that begins above the copy's version leaves a gap and is not applied.
//! 3. Otherwise operations above the copy's version are applied, in order of version.
//! 4. Below the owner's floor deletions have been forgotten, so only a snapshot is served.
//! 5. A snapshot of the same epoch is merged: it may come from a copy that is itself behind.

mod entries;
mod index;
mod key;
mod keys;
mod limits;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::audit::{Touch, entry_hash};
use crate::producer::ProducerRecord;

use entries::Entries;
use key::Place;
use limits::Totals;

pub use key::{Applied, Delta, Entry, Key, Name, Op, ProducerId, Snapshot, Value};
pub use limits::{
    NODE_STATE_BYTES_MAX, NODE_STATE_KEYS_MAX, NODE_STATE_TOPICS_MAX, Quota, REGISTRATIONS_MAX,
};

/// Initial room for the writes of a delta: a new topic, or a node's record and its topic.
const OPS_USUAL: usize = 2;

/// Keys of one owner, in one epoch, up to one version.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct NodeState {
    /// The owner's epoch: one for each start of its process.
    pub epoch: u64,
    /// Version of the last known write. All earlier writes are known too.
    pub ver: u64,
    /// Highest version whose deletion has been forgotten.
    pub floor: u64,
    entries: Entries,
    /// Changes that the auditor has not taken yet.
    unreported: Option<Box<Unreported>>,
    is_audited: bool,
}

/// Changes of keys, in order.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct Unreported {
    touches: Vec<Touch>,
}

impl NodeState {
    /// An empty node state of `epoch`.
    pub fn new(epoch: u64) -> Self {
        Self { epoch, ..Self::default() }
    }

    /// Records every change of a key from now on, for [`take_touches`](Self::take_touches).
    pub fn begin_audit(&mut self) {
        if !self.is_audited {
            self.is_audited = true;
            let hashes = self.entries.iter().map(|(key, entry)| entry_hash(key, entry));
            self.entries.live_hash = hashes.fold(0, |all, hash| all ^ hash);
        }
    }

    /// Takes the changes since the last call, in order. Empty without an audit.
    pub fn take_touches(&mut self) -> Vec<Touch> {
        self.unreported.take().map(|unreported| unreported.touches).unwrap_or_default()
    }

    /// A hash of the live keys: equal for equal sets. `None` without an audit.
    #[inline]
    pub fn live_hash(&self) -> Option<u64> {
        self.is_audited.then_some(self.entries.live_hash)
    }

    /// Writes `key` as the owner; `None` deletes it. Returns false if nothing changes, a name is
    /// not valid in NSQ, or the key's [`Quota`] is used up.
    pub fn write(&mut self, key: Key, value: Option<Value>) -> bool {
        if !key.is_valid() || self.get(&key) == value.as_ref() {
            return false;
        }
        if value.is_some() && self.get(&key).is_none() {
            let needed = Totals::of(&key, value.as_ref());
            if !self.is_within_quota(Quota::of(key.producer), needed) {
                return false;
            }
            // The quotas leave out deletions, but the largest snapshot does not.
            if !(self.entries.totals() + needed).is_within(Totals::STATE) {
                self.forget_deletions(self.ver);
            }
        }
        self.ver += 1;
        self.put(key, Entry { ver: self.ver, value });
        true
    }

    /// Whether `quota` can take `count` more registrations, however long their names are.
    pub fn has_capacity_for(&self, quota: Quota, count: usize) -> bool {
        self.is_within_quota(quota, Totals::of_registrations(count))
    }

    fn is_within_quota(&self, quota: Quota, needed: Totals) -> bool {
        (self.entries.used(quota) + needed).is_within(quota.limit())
    }

    /// The owner forgets every deletion at or below `ver`.
    pub fn forget_deletions(&mut self, ver: u64) {
        mutant!(ForgetsTombstonesSilently, return self.drop_dead(ver));
        if let Some(last) = self.entries.last_deletion(ver) {
            self.drop_dead(last);
            self.floor = self.floor.max(last);
        }
    }

    /// Applies rules 1 to 3.
    pub fn apply_delta(&mut self, delta: &Delta) -> Applied {
        if let Some(refused) = self.refuses(delta) {
            return refused;
        }
        let newer_epoch = delta.epoch != self.epoch;
        let in_range = |ops: &[Op]| {
            ops.iter().all(|op| delta.from < op.ver && op.ver <= delta.to && op.is_valid())
                && ops.is_sorted_by(|a, b| a.ver < b.ver)
        };
        // Until the delta is applied, this copy has keys that the owner has deleted and forgotten.
        let held = if newer_epoch { Totals::default() } else { self.entries.totals() };
        if !in_range(&delta.ops)
            || !is_bounded(held, &delta.ops, Totals::SNAPSHOT + Totals::SNAPSHOT)
        {
            return Applied::Invalid;
        }
        let mut changed = Vec::new();
        if newer_epoch {
            changed = self.begin_epoch(delta.epoch);
        }
        let have = self.ver;
        for op in delta.ops.iter().filter(|op| op.ver > have) {
            self.put(op.key.clone(), Entry { ver: op.ver, value: op.value.clone() });
            changed.push(op.key.clone());
        }
        self.ver = delta.to;
        self.raise_floor(delta.floor);
        Applied::Changed(changed)
    }

    /// The reason why rules 1 and 2 refuse `delta`; `None` if they allow it.
    fn refuses(&self, delta: &Delta) -> Option<Applied> {
        mutant!(AppliesDeltaOverGap, return None);
        let have = if delta.epoch == self.epoch { self.ver } else { 0 };
        if delta.epoch < self.epoch || (delta.epoch == self.epoch && delta.to <= have) {
            return Some(Applied::Stale);
        }
        (delta.from > have).then_some(Applied::Gap { have })
    }

    /// Applies rules 1 and 5.
    pub fn apply_snapshot(&mut self, snapshot: &Snapshot) -> Applied {
        mutant!(ReplacesStateBySnapshot, drop(self.begin_epoch(snapshot.epoch)));
        if snapshot.epoch < self.epoch || (snapshot.epoch == self.epoch && snapshot.ver <= self.ver)
        {
            return Applied::Stale;
        }
        let ops = &snapshot.ops;
        if !is_bounded(Totals::default(), ops, Totals::SNAPSHOT)
            || !ops.iter().all(|op| op.ver <= snapshot.ver && op.is_valid())
            || !ops.is_sorted_by(|a, b| a.ver < b.ver)
        {
            return Applied::Invalid;
        }
        let mut changed = Vec::new();
        if snapshot.epoch > self.epoch {
            changed = self.begin_epoch(snapshot.epoch);
        }
        let present: BTreeSet<&Key> = ops.iter().map(|op| &op.key).collect();
        let absent: Vec<Key> = self
            .entries
            .iter()
            .filter(|(key, entry)| entry.ver <= snapshot.floor && !present.contains(key))
            .map(|(key, _)| key.clone())
            .collect();
        for key in absent {
            self.remove(&key);
            changed.push(key);
        }
        let have = self.ver;
        for op in ops.iter().filter(|op| op.ver > have) {
            self.put(op.key.clone(), Entry { ver: op.ver, value: op.value.clone() });
            changed.push(op.key.clone());
        }
        self.ver = snapshot.ver;
        self.raise_floor(snapshot.floor);
        Applied::Changed(changed)
    }

    /// The writes after `have`: at most `ops_max` of them, and about `bytes_max` bytes. `None` if
    /// only a snapshot can serve them (rule 4).
    pub fn delta_since(&self, have: u64, ops_max: usize, bytes_max: usize) -> Option<Delta> {
        if have < self.floor {
            return None;
        }
        let ops = Vec::with_capacity(OPS_USUAL);
        let mut delta =
            Delta { epoch: self.epoch, from: have, to: self.ver, floor: self.floor, ops };
        let mut bytes = 0;
        for (key, entry) in self.entries.since(have.saturating_add(1)) {
            let op = op(key, entry);
            bytes += op.size();
            if delta.ops.len() == ops_max || (bytes > bytes_max && !delta.ops.is_empty()) {
                sometimes!("delta_cut");
                delta.to = delta.ops.last().map_or(have, |op| op.ver);
                break;
            }
            delta.ops.push(op);
        }
        Some(delta)
    }

    /// The whole node state.
    pub fn snapshot(&self) -> Snapshot {
        let ops = self.entries.since(0).map(|(key, entry)| op(key, entry)).collect();
        Snapshot { epoch: self.epoch, ver: self.ver, floor: self.floor, ops }
    }

    /// How many writes a delta from `have` would carry, counted up to `limit`.
    pub fn ops_since(&self, have: u64, limit: usize) -> usize {
        self.entries.since(have.saturating_add(1)).take(limit).count()
    }

    /// The value of a key that is live.
    pub fn get(&self, key: &Key) -> Option<&Value> {
        self.entry(key)?.value.as_ref()
    }

    /// The record of one of the owner's producers.
    pub fn record(&self, producer: ProducerId) -> Option<&Arc<ProducerRecord>> {
        match self.entries.at(("", producer, ""))?.value.as_ref()? {
            Value::Producer(record) => Some(record),
            Value::Registered { .. } => None,
        }
    }

    /// The last write of `key`, deletions included.
    pub fn entry(&self, key: &Key) -> Option<&Entry> {
        self.entries.at(key.place())
    }

    /// Live keys of `topic` with their entries, in order.
    pub fn topic<'a, 't>(
        &'a self,
        topic: &'t str,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> + use<'a, 't> {
        self.topic_with_deletions(topic).filter(|(_, entry)| entry.value.is_some())
    }

    fn topic_with_deletions<'a, 't>(
        &'a self,
        topic: &'t str,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> + use<'a, 't> {
        let from_first = self.entries.iter_from((topic, ProducerId::NSQD, ""));
        from_first.take_while(move |(key, _)| *key.topic == *topic)
    }

    /// Whether any key of `topic` is live.
    pub fn has_topic(&self, topic: &str) -> bool {
        // Nsqds that are gone leave their deletions before the live keys, and the name after them.
        self.is_live((topic, ProducerId::NAMES, "")) || self.topic(topic).next().is_some()
    }

    /// The live keys that `producer` has in `topic`, in order.
    pub fn topic_of(&self, producer: ProducerId, topic: &str) -> impl Iterator<Item = &Key> {
        let from_first = self.entries.iter_from((topic, producer, ""));
        from_first
            .take_while(move |(key, _)| key.producer == producer && *key.topic == *topic)
            .filter_map(|(key, entry)| entry.value.is_some().then_some(key))
    }

    /// The live keys of a [registered nsqd](ProducerId::is_registered_nsqd), its record first.
    pub fn keys_of_registered_nsqd(&self, producer: ProducerId) -> impl Iterator<Item = &Key> {
        let keys = self.entries.of_registered_nsqd(producer);
        keys.filter_map(|(key, entry)| entry.value.is_some().then_some(key))
    }

    /// The live keys with the topic and the channel of `name`, one for each producer that has it.
    pub fn registrations(&self, name: &Key) -> impl Iterator<Item = (&Key, &Entry)> {
        let mut next = Some(ProducerId::NSQD);
        // Goes from one producer of the topic to the next, and skips their other channels.
        std::iter::from_fn(move || {
            loop {
                let producer = next?;
                let (key, entry) =
                    self.entries.first_from((&name.topic, producer, &name.channel))?;
                if key.topic != name.topic {
                    return None;
                }
                if key.producer > producer {
                    next = Some(key.producer);
                    continue;
                }
                next = producer.0.checked_add(1).map(ProducerId);
                if key.channel == name.channel && entry.value.is_some() {
                    return Some((key, entry));
                }
            }
        })
    }

    /// Whether one of the owner's nsqds has the topic or channel that `name` names.
    pub fn hosts(&self, name: &Key) -> bool {
        let mut producers = self.registrations(name).map(|(key, _)| key.producer);
        producers.any(|producer| producer == ProducerId::NSQD || self.record(producer).is_some())
    }

    /// Whether the node state has the channel of the topic, or still records its deletion.
    pub fn remembers(&self, topic: &str, channel: &str) -> bool {
        self.topic_with_deletions(topic).any(|(key, _)| &*key.channel == channel)
    }

    fn is_live(&self, place: Place<'_>) -> bool {
        self.entries.at(place).is_some_and(|entry| entry.value.is_some())
    }

    /// All live keys with their entries, in order.
    pub fn live(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.iter().filter(|(_, entry)| entry.value.is_some())
    }

    /// All keys with their entries, deletions included, in order.
    pub fn entries(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.iter()
    }

    /// Number of keys held, deletions included.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether it holds no key at all.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn put(&mut self, key: Key, entry: Entry) {
        if !self.is_audited {
            self.entries.put(key, entry);
            return;
        }
        let old = self.entries.put(key.clone(), entry.clone());
        self.note(key, old.as_ref(), Some(entry));
    }

    fn remove(&mut self, key: &Key) {
        if let Some(old) = self.entries.remove(key) {
            self.note(key.clone(), Some(&old), None);
        }
    }

    /// Records for the auditor that `key` changed from `before` to `after`.
    fn note(&mut self, key: Key, before: Option<&Entry>, after: Option<Entry>) {
        if !self.is_audited {
            return;
        }
        let entries = before.into_iter().chain(&after);
        self.entries.live_hash ^= entries.fold(0, |hash, entry| hash ^ entry_hash(&key, entry));
        let touch = Touch { key, before: before.map(|entry| entry.ver), after };
        self.unreported.get_or_insert_default().touches.push(touch);
    }

    fn begin_epoch(&mut self, epoch: u64) -> Vec<Key> {
        mutant!(KeepsStateOfOldEpoch, self.epoch = epoch; return Vec::new());
        if self.epoch > 0 {
            sometimes!("new_epoch_replaces");
        }
        let is_audited = self.is_audited;
        let old = std::mem::replace(self, Self { is_audited, ..Self::new(epoch) });
        old.entries.iter().map(|(key, _)| key.clone()).collect()
    }

    fn raise_floor(&mut self, floor: u64) {
        let floor = floor.min(self.ver);
        if floor > self.floor {
            self.floor = floor;
            self.drop_dead(floor);
        }
    }

    fn drop_dead(&mut self, floor: u64) {
        if self.entries.last_deletion(floor).is_some() {
            for (key, old) in self.entries.take_deletions(floor) {
                self.note(key, Some(&old), None);
            }
        }
    }
}

fn op(key: &Key, entry: &Entry) -> Op {
    Op { ver: entry.ver, key: key.clone(), value: entry.value.clone() }
}

/// Whether a node state that holds `held` stays within `limit` if it takes `ops` too.
fn is_bounded(held: Totals, ops: &[Op], limit: Totals) -> bool {
    let amounts = ops.iter().map(|op| Totals::of(&op.key, op.value.as_ref()));
    amounts.fold(held, |sum, amount| sum + amount).is_within(limit)
}
