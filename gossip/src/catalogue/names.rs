//! Keeps the durable names of topics and channels while no running node has them.
//!
//! When a member leaves, goes down or starts anew, its names become *orphans*. A few members, the
//! *heirs*, register them in their own node states under [`ProducerId::NAMES`]. Every other node
//! shows its orphans until a running member has them, and inherits them itself if none does. So a
//! name is never missing from a node's view. An inherited name is released when a running nsqd has
//! it again, or when it is deleted.
//!
//! ```text
//! Catalogue::orphan_names_of   finds the member's durable names that no running nsqd has
//! Cluster::update_names        the three lowest ids inherit them at once, and the next three
//!                              after 3 s if no running member has them
//! Catalogue::review_names      drops a name that its last running nsqd, or the member that it
//!                              came from, has deleted
//! Catalogue::release_names     releases a name that a running nsqd has had again for 10 s
//! Catalogue::register_stored   at a start, registers the names of `gossip.names`
//! ```
//!
//! A deletion for a member that is down goes to all members.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::Moment;

use super::Catalogue;
use crate::NodeId;
use crate::change_request::{Audience, ChangeRequest};
use crate::node_state::{Key, Name, NodeState, ProducerId, Value};

pub use self::stored::{NAMES_FILE_BYTES_MAX, StoredNames, Witness};

/// Most names that one node inherits. A topic counts once, and so does each of its channels.
pub const INHERITED_MAX: usize = 20_000;

/// Most names that wait for an heir at one node.
const ORPHANS_MAX: usize = 100_000;

/// How long a running nsqd must have a name before its heir releases it. By then every node knows
/// of that nsqd's registration.
const RELEASE_AFTER: Duration = Duration::from_secs(10);

/// The names that this node keeps for others. All keys have the producer [`ProducerId::NAMES`].
#[derive(Debug, Default)]
pub(super) struct Names {
    orphans: BTreeMap<Key, Source>,
    /// The inherited names in this node's state. Those of the last run have no source.
    inherited: BTreeMap<Key, Option<Source>>,
    /// Inherited names that a running nsqd has again, and since when.
    hosted: BTreeMap<Key, Moment>,
    /// The names of the last run, until it is known whether they were deleted meanwhile.
    stored: StoredNames,
    /// Names that an nsqd has deleted since the last review.
    deleted: Vec<Key>,
    /// Topics with orphans or inherited names that have changed since the last review.
    changed: BTreeSet<Name>,
    /// Whether a whole node state has come, so that any name may be concerned.
    has_new_node_state: bool,
    /// Names that were dropped at a limit, and are not logged yet.
    refused: usize,
    /// Counts the changes of what is stored for the next start.
    revision: u64,
    /// Counts the changes of the durable names that running members have, and this node lacks.
    seen_revision: u64,
    /// When this node last registered a name that no other node had.
    created_at: Option<Moment>,
    /// When a durable key of this node's state was last written.
    written_at: Option<Moment>,
}

/// The write from which this node knows a name.
#[derive(Clone, Copy, Debug)]
struct Source {
    owner: NodeId,
    epoch: u64,
    ver: u64,
    /// The time of creation that a channel had there.
    created_at: Option<i64>,
}

impl Catalogue {
    /// Whether names wait for an heir.
    pub(crate) fn has_orphans(&self) -> bool {
        !self.names.orphans.is_empty()
    }

    /// Number of inherited names; see [`INHERITED_MAX`].
    pub fn inherited_count(&self) -> usize {
        self.names.inherited.len()
    }

    /// The names that this node keeps for members that are gone: a topic, and perhaps a channel.
    pub fn inherited_names(&self) -> Vec<(Name, Option<Name>)> {
        let Names { orphans, inherited, stored, .. } = &self.names;
        let names = orphans.keys().chain(inherited.keys()).chain(stored.of_others()).cloned();
        names.map(|key| (key.topic, Some(key.channel).filter(|it| !it.is_empty()))).collect()
    }

    /// The names that this node shows for members that are gone: those that it has
    /// [inherited](Self::inherited_names), and those in the states of members that are down.
    pub fn names_of_absent_members(&self) -> BTreeSet<(Name, Option<Name>)> {
        let keys = self.inactive().flat_map(|(_, remote)| remote.node_state.live());
        let of_down = keys.filter(|(key, _)| key.is_durable()).map(|(key, _)| {
            (Arc::clone(&key.topic), (!key.channel.is_empty()).then(|| Arc::clone(&key.channel)))
        });
        of_down.chain(self.inherited_names()).collect()
    }

    /// Whether this node has `key` only because it has inherited the name.
    pub(crate) fn is_inherited(&self, key: &Key) -> bool {
        self.names.inherited.contains_key(key)
    }

    /// When this node last registered or deleted a durable name.
    pub fn names_written_at(&self) -> Option<Moment> {
        self.names.written_at
    }

    /// Registers a name without a producer. It stays until the lookup API deletes it.
    pub(crate) fn create_name(&mut self, name: Key, now: Moment) {
        self.names.hosted.remove(&name);
        if self.names.inherited.remove(&name).is_some() {
            self.names.revision += 1;
        } else if self.own.get(&name).is_none() && self.write(name, Some(Value::REGISTERED), now) {
            self.names.created_at = Some(now);
        }
    }

    /// Registers all orphans in this node's state.
    pub(crate) fn inherit_orphans(&mut self, now: Moment) {
        for (name, source) in std::mem::take(&mut self.names.orphans) {
            self.inherit(name, Some(source), now);
        }
    }

    /// Drops the names that were deleted, and notes those that running members have.
    pub(crate) fn review_names(&mut self, now: Moment) {
        for name in std::mem::take(&mut self.names.deleted) {
            if !self.is_hosted(&name, None) {
                let channel = Some(&*name.channel).filter(|channel| !channel.is_empty());
                self.drop_names(&name.topic, channel, now);
            }
        }
        for topic in std::mem::take(&mut self.names.changed) {
            for name in self.names.of_topic(&topic) {
                self.review(name, now);
            }
        }
    }

    /// The periodic work: releases the names that running nsqds have, and logs those that were
    /// dropped at a limit.
    pub(super) fn release_names(&mut self, now: Moment) {
        if std::mem::take(&mut self.names.has_new_node_state) {
            let all = self.names.orphans.keys().chain(self.names.inherited.keys());
            for name in Vec::from_iter(all.cloned()) {
                self.review(name, now);
            }
        }
        let due = self.names.hosted.iter().filter(|(_, since)| now.since(**since) >= RELEASE_AFTER);
        for name in Vec::from_iter(due.map(|(name, _)| name.clone())) {
            self.names.hosted.remove(&name);
            if self.is_hosted(&name, None) {
                sometimes!("name_released");
                self.drop_name(name, now);
            }
        }
        let dropped = std::mem::take(&mut self.names.refused);
        if dropped > 0 {
            tracing::warn!(
                dropped,
                limit = INHERITED_MAX,
                "too many topics and channels of departed nodes; this node does not keep all their \
                 names"
            );
        }
    }

    /// Drops the orphans, inherited names and stored names of a topic, or of one of its channels.
    pub(crate) fn drop_names(&mut self, topic: &str, channel: Option<&str>, now: Moment) {
        let mut names = self.names.of_topic(topic);
        names.extend(self.names.stored.of_topic(topic).cloned());
        for name in names {
            if channel.is_none_or(|channel| *name.channel == *channel) {
                self.drop_name(name, now);
            }
        }
    }

    /// Applies a deletion that is meant for an owner that is gone. Otherwise this node would show
    /// the deleted names, or keep them for that owner.
    pub(crate) fn apply_relayed(&mut self, change_request: ChangeRequest, now: Moment) {
        for name in self.names.of_topic(&change_request.topic) {
            let is_deleted = self.names.source(&name).is_some_and(|source| {
                (source.owner, source.epoch) == (change_request.owner, change_request.epoch)
                    && change_request.concerns(&name, source.ver)
            });
            if is_deleted {
                self.drop_name(name, now);
            }
        }
        if self
            .remote_state(change_request.owner)
            .is_some_and(|remote| change_request.applies_to(&remote.node_state))
        {
            self.change_request(change_request, Audience::Nobody, now);
        }
    }

    /// Makes orphans of the names of `owner`, whose process has ended or is out of reach.
    pub(super) fn orphan_names_of(&mut self, owner: NodeId) {
        mutant!(DropsNamesWithNode, return);
        let Some(node_state) = self.running_node_state(owner) else { return };
        let mut found = Vec::new();
        // A thousand nsqds of the owner may have the same name.
        let mut hosted = BTreeMap::new();
        for (key, entry) in node_state.live().filter(|(key, _)| key.is_durable()) {
            let Some(value) = &entry.value else { continue };
            let seen = self.change_requests.with_requests_applied(
                owner,
                node_state.epoch,
                key,
                entry.ver,
                value,
            );
            let is_hosted = *hosted
                .entry((&key.topic, &key.channel))
                .or_insert_with(|| self.is_hosted(key, Some(owner)));
            if seen.is_some() && !is_hosted {
                let created_at = value.time().filter(|_| !key.channel.is_empty());
                let source = Source { owner, epoch: node_state.epoch, ver: entry.ver, created_at };
                found.push((name_of(key), source));
            }
        }
        self.names.seen_revision += 1;
        for (name, source) in found {
            self.names.hosted.remove(&name);
            if let Some(known) = self.names.inherited.get_mut(&name) {
                *known = known.and(Some(source));
            } else if self.names.orphans.len() >= ORPHANS_MAX {
                self.names.refused += 1;
            } else if self.own.get(&name).is_none() {
                self.mark_dirty(&name.topic);
                self.names.changed.insert(Arc::clone(&name.topic));
                self.names.orphans.insert(name, source);
            }
        }
    }

    /// The time of creation of a channel that waits for an heir.
    pub(super) fn creation_time_of_orphan(&self, name: &Key) -> Option<i64> {
        self.names.orphans.get(name)?.created_at
    }

    /// Notes that the node state of a member has come, or is shown again.
    pub(super) fn note_new_node_state(&mut self) {
        self.names.has_new_node_state = true;
        self.names.seen_revision += 1;
    }

    /// Notes a write of this node's own state.
    pub(super) fn note_own_write(&mut self, key: &Key, now: Moment) {
        if key.is_durable() {
            self.names.written_at = Some(now);
            self.names.seen_revision += u64::from(!has_name(&self.own, &name_of(key)));
        }
        if key.producer != ProducerId::NAMES {
            return self.note_writes(self.me, std::slice::from_ref(key));
        }
        self.names.revision += 1;
        self.names.orphans.remove(key);
        if self.own.get(key).is_none() {
            self.names.inherited.remove(key);
            self.names.hosted.remove(key);
        }
    }

    /// Notes the latest writes of a node state that this node had already.
    pub(super) fn note_writes(&mut self, owner: NodeId, keys: &[Key]) {
        if self.names.orphans.is_empty() && self.names.inherited.is_empty() {
            return;
        }
        for key in keys.iter().filter(|key| key.is_durable()) {
            self.names.changed.insert(Arc::clone(&key.topic));
            let entry = self.node_state(owner).and_then(|node_state| node_state.entry(key));
            if entry.is_none_or(|entry| entry.value.is_some()) {
                continue;
            }
            if key.producer == ProducerId::NSQD {
                self.names.deleted.push(name_of(key));
            } else if key.producer == ProducerId::NAMES && self.names.orphans.remove(key).is_some()
            {
                // An heir had the name, and this node hears only of its deletion.
                self.mark_dirty(&key.topic);
            }
        }
    }

    /// The names of `topic` that this node shows although they may be in no node state.
    pub(super) fn unregistered_names(&self, topic: &str) -> impl Iterator<Item = &Key> {
        let orphans = of_topic(&self.names.orphans, topic);
        orphans.chain(self.names.stored.of_topic(topic))
    }

    /// The topics that have such names.
    pub(super) fn topics_of_unregistered_names(&self) -> BTreeSet<Name> {
        let names = self.names.orphans.keys().chain(self.names.stored.all());
        names.map(|name| Arc::clone(&name.topic)).collect()
    }

    fn inherit(&mut self, name: Key, source: Option<Source>, now: Moment) {
        self.mark_dirty(&name.topic);
        if self.own.get(&name).is_some() {
            return;
        }
        let has_room = self.names.inherited.len() < INHERITED_MAX;
        // A node that is away may learn of the channel only from its heir.
        let created_at = source.and_then(|it| it.created_at).or(self.own_creation_time(&name));
        let value = Value::Registered { tombstoned_at_ns: created_at };
        if has_room && self.write(name.clone(), Some(value), now) {
            sometimes!("name_inherited");
            self.names.changed.insert(Arc::clone(&name.topic));
            self.names.inherited.insert(name, source);
        } else {
            self.names.refused += 1;
        }
    }

    fn review(&mut self, name: Key, now: Moment) {
        if self.names.source(&name).is_some_and(|source| self.has_deleted(source, &name)) {
            self.drop_name(name, now);
        } else if self.names.orphans.contains_key(&name) {
            if self
                .running_node_states(&name.topic)
                .any(|(_, node_state)| has_name(node_state, &name))
            {
                self.mark_dirty(&name.topic);
                self.names.orphans.remove(&name);
            }
        } else if self.is_hosted(&name, None) {
            self.names.hosted.entry(name).or_insert(now);
        } else {
            self.names.hosted.remove(&name);
        }
    }

    /// Whether the process from which this node has `name` was only out of reach, and no longer has
    /// that name.
    fn has_deleted(&self, source: Source, name: &Key) -> bool {
        self.running_node_state(source.owner).is_some_and(|node_state| {
            node_state.epoch == source.epoch
                && node_state.ver > source.ver
                && !has_name(node_state, name)
        })
    }

    fn drop_name(&mut self, name: Key, now: Moment) {
        self.mark_dirty(&name.topic);
        self.former_topics.note_loss(&name.topic);
        self.names.orphans.remove(&name);
        if self.names.stored.remove(&name) {
            self.names.revision += 1;
        }
        if self.is_inherited(&name) {
            self.write(name, None, now);
        }
    }

    /// Whether an nsqd that runs has the name, at an owner other than `except`.
    fn is_hosted(&self, name: &Key, except: Option<NodeId>) -> bool {
        let mut node_states = self.running_node_states(&name.topic);
        node_states.any(|(owner, node_state)| Some(owner) != except && node_state.hosts(name))
    }

    /// The node states of running members that have `topic`, this node's own included.
    fn running_node_states(&self, topic: &str) -> impl Iterator<Item = (NodeId, &NodeState)> {
        self.owners(topic).filter_map(|owner| Some((owner, self.running_node_state(owner)?)))
    }

    /// The node state of `owner`, if the process that has written it runs.
    pub(crate) fn running_node_state(&self, owner: NodeId) -> Option<&NodeState> {
        if owner == self.me {
            return Some(&self.own);
        }
        let remote = self.remote_state(owner)?;
        (remote.active_epoch()? <= remote.node_state.epoch).then_some(&remote.node_state)
    }
}

impl Names {
    /// The orphans and inherited names of a topic.
    fn of_topic(&self, topic: &str) -> Vec<Key> {
        of_topic(&self.orphans, topic).chain(of_topic(&self.inherited, topic)).cloned().collect()
    }

    fn source(&self, name: &Key) -> Option<Source> {
        self.orphans.get(name).copied().or_else(|| *self.inherited.get(name)?)
    }
}

/// The keys of `names` that belong to `topic`.
fn of_topic<'a, V>(names: &'a BTreeMap<Key, V>, topic: &str) -> impl Iterator<Item = &'a Key> {
    // Most nodes keep no names, and then need no key to search with.
    let first = (!names.is_empty()).then(|| Key::new(ProducerId::NAMES, topic, ""));
    let from_first = first.into_iter().flat_map(|first| names.range(first..));
    from_first.map(|(name, _)| name).take_while(move |name| *name.topic == *topic)
}

/// Whether `node_state` has the name, with or without a producer.
fn has_name(node_state: &NodeState, name: &Key) -> bool {
    node_state.get(name).is_some() || node_state.hosts(name)
}

pub(super) fn name_of(key: &Key) -> Key {
    Key { producer: ProducerId::NAMES, ..key.clone() }
}
