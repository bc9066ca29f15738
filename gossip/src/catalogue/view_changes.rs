//! Keeps the lookup view up to date, at a cost that depends only on what has changed.
//!
//! Each live key [contributes](Contribution) something to the row of its topic. Before the
//! catalogue changes, it withdraws the contributions of the keys concerned, and afterwards it adds
//! them anew. `Catalogue::row` makes the same row from all keys, and tests compare the two.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_protocol::{is_ephemeral, is_grapevine_version};

use super::Catalogue;
use super::rows::record_of;
use crate::NodeId;
use crate::node_state::{Entry, Key, Name, NodeState, ProducerId, Value};
use crate::view::{ChannelHost, Contribution, CountedRow, Listing, RowChange, Rows};

/// What the view does not show yet.
#[derive(Debug, Default)]
pub(super) struct ViewChanges {
    topics: BTreeMap<Name, TopicChange>,
    /// The changes of producers' records, in order.
    producers: Vec<(Direction, Listing)>,
}

#[derive(Debug)]
enum TopicChange {
    /// These steps, in order. The topic's unregistered names may have changed too.
    Steps(Vec<RowChange>),
    /// Any key may count differently, because the topic's change requests have changed.
    Rebuild,
}

#[derive(Clone, Copy, Debug)]
enum Direction {
    Add,
    Remove,
}

/// The keys of one owner whose contributions a change may affect.
#[derive(Debug)]
pub(super) enum Affected {
    /// These keys, each once.
    Keys(Vec<Key>),
    /// All keys, because the owner's standing or epoch changes.
    All,
}

impl Affected {
    /// The keys that are affected if `written` are written to `node_state`.
    pub(super) fn by_writes<'a>(
        node_state: &NodeState,
        written: impl Iterator<Item = &'a Key>,
    ) -> Self {
        let mut keys = Vec::new();
        for key in written {
            keys.push(key.clone());
            if !key.topic.is_empty() {
                continue;
            }
            // Each key of a producer is shown with its record.
            if key.producer == ProducerId::NSQD {
                return Self::All;
            }
            keys.extend(node_state.keys_of_registered_nsqd(key.producer).cloned());
        }
        keys.sort_unstable();
        keys.dedup();
        Self::Keys(keys)
    }
}

impl ViewChanges {
    /// The steps of `topic`; `None` if its row will be rebuilt.
    fn steps(&mut self, topic: &Name) -> Option<&mut Vec<RowChange>> {
        let no_steps = || TopicChange::Steps(Vec::new());
        match self.topics.entry(Arc::clone(topic)).or_insert_with(no_steps) {
            TopicChange::Steps(steps) => Some(steps),
            TopicChange::Rebuild => None,
        }
    }

    fn push(&mut self, topic: &Name, direction: Direction, contribution: Contribution) {
        if topic.is_empty() {
            if let Contribution::Producer(listing) = contribution {
                self.producers.push((direction, listing));
            }
        } else if let Some(steps) = self.steps(topic) {
            steps.push(match direction {
                Direction::Add => RowChange::Add(contribution),
                Direction::Remove => RowChange::Remove(contribution),
            });
        }
    }
}

impl Catalogue {
    /// From now on collects changes for [`publish`](Self::publish). Its first call fills an empty
    /// view.
    pub fn keep_view(&mut self) {
        debug_assert!(self.view_changes.is_none(), "a catalogue has one view");
        self.view_changes = Some(ViewChanges::default());
        let others = Vec::from_iter(self.remote_states.keys().copied());
        for owner in std::iter::once(self.me).chain(others) {
            self.note_contributions(owner, &Affected::All, Direction::Add);
        }
        for topic in self.topics_of_unregistered_names() {
            self.mark_dirty(&topic);
        }
    }

    /// Brings `rows` up to date with what has changed since the last call. Calls `changed` with
    /// each topic whose answer may be another one now.
    pub fn publish(&mut self, rows: &Rows, mut changed: impl FnMut(&str)) {
        let Some(ViewChanges { topics, producers }) =
            self.view_changes.as_mut().map(std::mem::take)
        else {
            return;
        };
        for (topic, change) in topics {
            rows.set_unlisted(&topic, self.has_unlisted(&topic));
            if rows.change_row(&topic, |row| self.update_row(&topic, row, change)) {
                changed(&topic);
            }
        }
        if producers.is_empty() {
            return;
        }
        rows.change_producers(|listings| {
            for (direction, listing) in producers {
                match direction {
                    Direction::Add => listings.insert(listing),
                    Direction::Remove => listings.remove(&listing),
                }
            }
        });
    }

    /// Returns whether the answer may have changed.
    fn update_row(&self, topic: &str, row: &mut CountedRow, change: TopicChange) -> bool {
        let mut is_visible = false;
        let steps = match change {
            TopicChange::Steps(steps) => steps,
            TopicChange::Rebuild => {
                *row = CountedRow::default();
                is_visible = true;
                self.all_contributions(topic).map(RowChange::Add).collect()
            }
        };
        for step in steps {
            is_visible |= row.apply(step);
        }
        let unregistered = self.unregistered_names(topic).map(|name| Arc::clone(&name.channel));
        is_visible |= row.set_unregistered(unregistered.collect());
        is_visible
    }

    /// Runs `change`, which may alter the contributions of the `affected` keys of `owner`, but no
    /// others.
    pub(super) fn changing<T>(
        &mut self,
        owner: NodeId,
        affected: impl FnOnce(&Self) -> Affected,
        change: impl FnOnce(&mut Self) -> T,
    ) -> T {
        if self.view_changes.is_none() {
            return change(self);
        }
        let affected = affected(self);
        self.note_contributions(owner, &affected, Direction::Remove);
        let result = change(self);
        self.note_contributions(owner, &affected, Direction::Add);
        result
    }

    /// Notes that the unregistered or unlisted names of `topic` may have changed.
    pub(super) fn mark_dirty(&mut self, topic: &Name) {
        if let Some(changes) = &mut self.view_changes {
            changes.steps(topic);
        }
    }

    /// Notes that the change requests of `topic` have changed.
    pub(super) fn mark_for_rebuild(&mut self, topic: Name) {
        if let Some(changes) = &mut self.view_changes {
            changes.topics.insert(topic, TopicChange::Rebuild);
        }
    }

    fn note_contributions(&mut self, owner: NodeId, affected: &Affected, direction: Direction) {
        let Some(mut changes) = self.view_changes.take() else { return };
        if let Some(node_state) = self.node_state(owner) {
            let mut note = |key: &Key, entry: &Entry| {
                if let Some(contribution) = self.contribution(owner, node_state, key, entry) {
                    changes.push(&key.topic, direction, contribution);
                }
            };
            match affected {
                Affected::All => {
                    for (key, entry) in node_state.live() {
                        note(key, entry);
                    }
                }
                Affected::Keys(keys) => {
                    for key in keys {
                        if let Some(entry) = node_state.entry(key) {
                            note(key, entry);
                        }
                    }
                }
            }
        }
        self.view_changes = Some(changes);
    }

    fn all_contributions(&self, topic: &str) -> impl Iterator<Item = Contribution> {
        let owners = self.owners(topic).filter_map(|owner| Some((owner, self.node_state(owner)?)));
        owners.flat_map(move |(owner, node_state)| {
            let keys = node_state.topic(topic);
            keys.filter_map(move |(key, entry)| self.contribution(owner, node_state, key, entry))
        })
    }

    /// What a key adds to the view. A producer's record adds itself to the list of all producers.
    fn contribution(
        &self,
        owner: NodeId,
        node_state: &NodeState,
        key: &Key,
        entry: &Entry,
    ) -> Option<Contribution> {
        let value = entry.value.as_ref()?;
        let requests = &self.change_requests;
        let value =
            requests.with_requests_applied(owner, node_state.epoch, key, entry.ver, value)?;
        let is_shown = self.shows(owner);
        if !is_shown && (is_ephemeral(&key.topic) || is_ephemeral(&key.channel)) {
            return None;
        }
        let record = if is_shown { record_of(node_state, key.producer) } else { None };
        if !key.channel.is_empty() {
            let host = match record {
                None => ChannelHost::Nobody,
                Some(record) if is_grapevine_version(&record.producer.version) => ChannelHost::Node,
                Some(_) => ChannelHost::StockNsqd,
            };
            return Some(Contribution::Channel(Arc::clone(&key.channel), host));
        }
        let Some(record) = record else { return Some(Contribution::Name) };
        let is_tombstoned = matches!(value, Value::Registered { tombstoned_at_ns: Some(_) });
        let listing = Listing::new(owner, key.producer, record);
        Some(Contribution::Producer(listing.tombstoned(is_tombstoned)))
    }
}

#[cfg(test)]
mod tests;
