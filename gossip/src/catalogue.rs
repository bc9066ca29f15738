//! All node states that a node holds, and the rows of the lookup view that follow from them.
//!
//! Only an owner writes its node state. If the lookup API changes another owner's registrations,
//! the change is a [`ChangeRequest`]. This node applies a change request to its own rows at once,
//! and sends it until the owner's node state shows the effect.
//!
//! The states of other nodes may be behind their owners, but never ahead. `Catalogue::row` leaves
//! out the producers of dead nodes, and `TopicRow::lookup` those that are silent or tombstoned.

mod audit;
mod capacity;
mod creations;
mod former_topics;
mod name_pool;
mod names;
mod owners;
mod remote_state;
mod rows;
mod unlisted;
mod view_changes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::Moment;

use self::creations::Creations;
use self::former_topics::FormerTopics;
use self::name_pool::NamePool;
use self::names::Names;
use self::owners::Inactive;
use self::view_changes::{Affected, ViewChanges};
use crate::NodeId;
use crate::change_request::{Audience, ChangeRequest, ChangeRequests};
use crate::config::Timings;
use crate::node_state::{Applied, Delta, Key, Name, NodeState, ProducerId, Quota, Snapshot, Value};
use crate::repair::Digest;
use owners::Owners;

pub use self::creations::MissedChannel;
pub use self::names::{INHERITED_MAX, NAMES_FILE_BYTES_MAX, StoredNames, Witness};
pub(crate) use self::remote_state::HeadOf;
pub use remote_state::RemoteState;

/// Most keys kept in the node states of all owners that are down; about 40 MB.
pub const DETACHED_KEYS_MAX: usize = 400_000;

/// All node states that one node holds: its own, and a [`RemoteState`] for each other owner.
#[derive(Debug)]
pub struct Catalogue {
    me: NodeId,
    own: NodeState,
    remote_states: BTreeMap<NodeId, RemoteState>,
    inactive: Inactive,
    /// Digest of the heads of this node's state and of active owners' node states.
    digest: Digest,
    /// The value of this node's own head in `digest`.
    own_counted: u32,
    owners_of: BTreeMap<Name, Owners>,
    deletion_retention: Duration,
    detached_retention: Duration,
    /// Time and version of this node's deletions, oldest first, until they are forgotten.
    deletions: VecDeque<(Moment, u64)>,
    /// Time, version and key of this node's tombstones, oldest first.
    tombstones: VecDeque<(Moment, u64, Key)>,
    change_requests: ChangeRequests,
    /// `None` while no view is kept, as in most simulations.
    view_changes: Option<ViewChanges>,
    /// The quotas that have refused a key.
    exhausted: BTreeSet<Quota>,
    /// The keys of this node's nsqd that a lookup port has deleted.
    unlisted: BTreeSet<Key>,
    name_pool: NamePool,
    names: Names,
    creations: Creations,
    former_topics: FormerTopics,
    /// Owners whose node states may have changed since the auditor last asked; `None` without an
    /// audit.
    touched: Option<BTreeSet<NodeId>>,
}

impl Catalogue {
    /// The catalogue of node `me` in `epoch`, without other owners.
    pub fn new(me: NodeId, epoch: u64, timings: &Timings) -> Self {
        Self {
            me,
            own: NodeState::new(epoch),
            remote_states: BTreeMap::new(),
            inactive: Inactive::default(),
            digest: Digest::new(0),
            own_counted: 0,
            owners_of: BTreeMap::new(),
            deletion_retention: timings.deletion_retention,
            detached_retention: timings.detached_retention,
            deletions: VecDeque::new(),
            tombstones: VecDeque::new(),
            change_requests: ChangeRequests::default(),
            view_changes: None,
            exhausted: BTreeSet::new(),
            unlisted: BTreeSet::new(),
            name_pool: NamePool::default(),
            names: Names::default(),
            creations: Creations::default(),
            former_topics: FormerTopics::default(),
            touched: None,
        }
    }

    /// This node.
    #[inline]
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// This node's own state.
    #[inline]
    pub fn own(&self) -> &NodeState {
        &self.own
    }

    /// The node state of `owner`, this node's own included.
    pub fn node_state(&self, owner: NodeId) -> Option<&NodeState> {
        if owner == self.me {
            return Some(&self.own);
        }
        self.remote_states.get(&owner).map(|remote| &remote.node_state)
    }

    /// This node's copy of the state of `owner`; `None` if that is this node.
    pub fn remote_state(&self, owner: NodeId) -> Option<&RemoteState> {
        self.remote_states.get(&owner)
    }

    /// The remote states of all other owners, in order.
    pub fn remote_states(&self) -> impl ExactSizeIterator<Item = (NodeId, &RemoteState)> {
        self.remote_states.iter().map(|(&owner, remote)| (owner, remote))
    }

    /// The remote states of all owners that are not active, in order.
    pub fn inactive(&self) -> impl Iterator<Item = (NodeId, &RemoteState)> {
        let known = |node| self.remote_states.get(&node).map(|remote| (node, remote));
        self.inactive.owners().filter_map(known)
    }

    /// Number of keys in the remote states of owners that are not active; see
    /// [`DETACHED_KEYS_MAX`].
    pub fn inactive_keys(&self) -> usize {
        self.inactive.total()
    }

    /// How long a tombstone hides a producer.
    pub fn set_tombstone_lifetime(&mut self, lifetime: Duration) {
        self.change_requests.tombstone_lifetime = lifetime;
    }

    /// Change requests whose effect the owners' node states do not show yet.
    pub fn change_requests(&self) -> &ChangeRequests {
        &self.change_requests
    }

    /// The same change requests, to be changed.
    pub fn change_requests_mut(&mut self) -> &mut ChangeRequests {
        &mut self.change_requests
    }

    /// Moves this node's state to a newer epoch. Its version continues.
    pub fn set_own_epoch(&mut self, epoch: u64) {
        self.own.epoch = epoch;
        self.touch(self.me);
    }

    /// Writes a key of this node's own state. Returns false if nothing changed.
    pub fn write(&mut self, key: Key, value: Option<Value>, now: Moment) -> bool {
        mutant!(Canary, return false);
        let is_deletion = value.is_none();
        let is_tombstone = key.channel.is_empty() && value.as_ref().and_then(Value::time).is_some();
        let key = self.name_pool.key(&key);
        if !self.write_within_limit(&key, value) {
            return false;
        }
        self.unlisted.remove(&key);
        self.touch(self.me);
        if is_deletion {
            self.deletions.push_back((now, self.own.ver));
        }
        if is_tombstone {
            self.tombstones.push_back((now, self.own.ver, key.clone()));
        }
        self.update_owners(self.me, std::slice::from_ref(&key));
        self.note_own_write(&key, now);
        self.note_own_registration(&key, now);
        true
    }

    /// Returns false if nothing changed.
    fn write_within_limit(&mut self, key: &Key, value: Option<Value>) -> bool {
        if !key.is_valid() || self.own.get(key) == value.as_ref() {
            return false;
        }
        let is_written = self.changing(
            self.me,
            |catalogue| Affected::by_writes(&catalogue.own, std::iter::once(key)),
            |catalogue| catalogue.own.write(key.clone(), value),
        );
        if !is_written {
            self.note_refusal(Quota::of(key.producer));
        }
        is_written
    }

    /// Applies a delta to the remote state of `owner`, which is never this node.
    pub fn apply_delta(&mut self, owner: NodeId, delta: &Delta) -> Applied {
        let delta = Delta { ops: self.name_pool.ops(&delta.ops), ..*delta };
        let affected = |node_state: &NodeState| {
            let new_ops = delta.ops.iter().filter(|op| op.ver > node_state.ver);
            Affected::by_writes(node_state, new_ops.map(|op| &op.key))
        };
        self.apply(owner, delta.epoch, affected, |node_state| node_state.apply_delta(&delta))
    }

    /// As [`apply_delta`](Self::apply_delta), for a whole node state.
    pub fn apply_snapshot(&mut self, owner: NodeId, snapshot: &Snapshot) -> Applied {
        let snapshot = Snapshot { ops: self.name_pool.ops(&snapshot.ops), ..*snapshot };
        let apply = |node_state: &mut NodeState| node_state.apply_snapshot(&snapshot);
        self.apply(owner, snapshot.epoch, |_| Affected::All, apply)
    }

    /// Applies writes of `epoch`. `affected` is asked only if the remote state has that epoch.
    fn apply(
        &mut self,
        owner: NodeId,
        epoch: u64,
        affected: impl FnOnce(&NodeState) -> Affected,
        apply: impl FnOnce(&mut NodeState) -> Applied,
    ) -> Applied {
        debug_assert_ne!(owner, self.me, "only this node writes its own state");
        let before = self.node_state(owner).filter(|it| it.epoch >= epoch).map(|it| it.ver);
        if before.is_none() {
            self.orphan_names_of(owner);
        }
        let affected = |catalogue: &Self| match catalogue.node_state(owner) {
            Some(node_state) if before.is_some() => affected(node_state),
            Some(_) | None => Affected::All,
        };
        let applied =
            self.changing(owner, affected, |it| apply(&mut it.remote_state_mut(owner).node_state));
        self.after_apply(owner, &applied, before);
        applied
    }

    /// Marks `owner` as active in `epoch`.
    pub fn member_up(&mut self, owner: NodeId, epoch: u64) {
        mutant!(
            HidesReturningMember && self.remote_state_mut(owner).detached_at().is_some(),
            return
        );
        mutant!(RewindsRemoteVersion, self.remote_state_mut(owner).node_state.ver /= 2);
        if self.remote_state_mut(owner).node_state.epoch < epoch {
            self.orphan_names_of(owner);
        }
        let remote = self.remote_state_mut(owner);
        if remote.active_epoch() != Some(epoch) {
            if remote.detached_at().is_some() && remote.node_state.epoch == epoch {
                sometimes!("detached_section_kept");
                self.creations.note_return();
            }
            self.creations.note_newcomer(owner, epoch);
            self.changing(
                owner,
                |_| Affected::All,
                |it| it.remote_state_mut(owner).activate(epoch),
            );
            self.inactive.remove(owner);
            self.note_new_node_state();
            self.touch(owner);
        }
    }

    /// Marks `owner` as down. Its producers are hidden, and its node state is kept for a while.
    pub fn member_down(&mut self, owner: NodeId, now: Moment) {
        self.orphan_names_of(owner);
        if let Some(remote) = self.remote_states.get(&owner)
            && remote.active_epoch().is_some()
        {
            self.inactive.went_down(owner, remote.node_state.len(), now);
            self.changing(owner, |_| Affected::All, |it| it.remote_state_mut(owner).detach(now));
            self.touch(owner);
        }
    }

    /// Removes the node state of `owner`, which left or was down for too long. Its names stay.
    pub fn forget(&mut self, owner: NodeId) {
        mutant!(BumpsVersionOnForget, self.own.ver += 1);
        self.orphan_names_of(owner);
        let removed = self.changing(owner, |_| Affected::All, |it| it.remote_states.remove(&owner));
        if let Some(remote) = removed {
            let _none = self.digest.replace(owner, remote.counted, None);
            self.inactive.remove(owner);
            self.touch(owner);
            let keys: Vec<Key> = remote.node_state.entries().map(|(key, _)| key.clone()).collect();
            self.update_owners(owner, &keys);
        }
    }

    /// Removes what has expired: deletions, tombstones, change requests, and node states of owners
    /// that are down. `seed` seeds the deviations of a simulation.
    pub fn collect(&mut self, now: Moment, seed: u64) {
        let mut floor = 0;
        let is_early = buggify!("deletions_forgotten_early", seed, now.0);
        while let Some(&(at, ver)) = self.deletions.front()
            && (now.since(at) >= self.deletion_retention || is_early)
        {
            floor = ver;
            self.deletions.pop_front();
        }
        if floor > 0 {
            self.own.forget_deletions(floor);
            sometimes!("deletions_forgotten");
            self.touch(self.me);
        }
        self.end_tombstones(now);
        self.forget_detached(now, seed);
        self.release_names(now);
        self.review_refusals();
        for topic in self.change_requests.expire(now) {
            sometimes!("wish_expired");
            self.mark_for_rebuild(topic);
        }
    }

    /// Forgets owners that have been down for too long. If the others have too many keys, those
    /// that have been down longest go too.
    fn forget_detached(&mut self, now: Moment, seed: u64) {
        mutant!(KeepsDeadOwnersForEver, return);
        let is_old = |since| now.since(since) >= self.detached_retention;
        let is_large = self.inactive.total() > DETACHED_KEYS_MAX;
        let is_early = is_armed!("detached_forgotten_early");
        if !self.inactive.since().is_some_and(is_old) && !is_large && !is_early {
            return;
        }
        let mut detached: Vec<(Moment, NodeId, usize)> = self
            .inactive()
            .filter_map(|(node, r)| r.detached_at().map(|at| (at, node, r.node_state.len())))
            .collect();
        detached.sort_unstable();
        self.inactive.set_since(detached.first().map(|&(at, ..)| at));
        let mut keys = self.inactive.total();
        for (at, node, len) in detached {
            let is_over = now.since(at) >= self.detached_retention;
            let is_early = buggify!("detached_forgotten_early", seed, now.0, node.0);
            if is_over || keys > DETACHED_KEYS_MAX || is_early {
                if is_over {
                    sometimes!("detached_forgotten_by_age");
                } else {
                    sometimes!("detached_forgotten_by_cap");
                }
                keys -= len;
                self.forget(node);
            }
        }
    }

    fn end_tombstones(&mut self, now: Moment) {
        while let Some((at, ..)) = self.tombstones.front()
            && now.since(*at) >= self.change_requests.tombstone_lifetime
            && let Some((_, ver, key)) = self.tombstones.pop_front()
        {
            if self.own.entry(&key).is_some_and(|entry| entry.ver == ver) {
                sometimes!("tombstone_ended");
                self.write(key, Some(Value::REGISTERED), now);
            }
        }
    }

    /// Owners with a live key of `topic`, in order.
    fn owners(&self, topic: &str) -> impl Iterator<Item = NodeId> {
        self.owners_of.get(topic).into_iter().flat_map(Owners::iter)
    }

    /// Owners other than this node with a live key of `topic`.
    pub fn other_owners(&self, topic: &str) -> Vec<NodeId> {
        self.owners(topic).filter(|&node| node != self.me).collect()
    }

    /// Number of topics in the index that no node state has. Any would make the index grow forever.
    pub fn unowned_topics(&self) -> usize {
        self.owners_of.values().filter(|owners| owners.is_empty()).count()
    }

    /// Queues a change request for another owner. This node's rows show its effect from now on.
    pub fn change_request(
        &mut self,
        change_request: ChangeRequest,
        audience: Audience,
        now: Moment,
    ) {
        self.mark_for_rebuild(Arc::clone(&change_request.topic));
        if let Some(dropped) = self.change_requests.add(change_request, audience, now) {
            self.mark_for_rebuild(dropped);
        }
    }

    /// Carries out another node's change request on this node's state. Returns whether the
    /// node state changed.
    pub fn fulfil(&mut self, change_request: &ChangeRequest, now: Moment) -> bool {
        if change_request.owner != self.me || change_request.epoch != self.own.epoch {
            return false;
        }
        let keys: Vec<(Key, Value)> = self
            .own
            .topic(&change_request.topic)
            .filter(|(key, entry)| change_request.concerns(key, entry.ver))
            .filter_map(|(key, entry)| Some((key.clone(), entry.value.clone()?)))
            .collect();
        let mut any = false;
        for (key, value) in keys {
            any |= self.write(key.clone(), change_request.effect(&value), now);
            if change_request.is_deletion() && key.producer == ProducerId::NSQD {
                self.unlisted.insert(key);
            }
        }
        any
    }

    /// The remote state of `owner`, created if missing. Call [`touch`](Self::touch) after a change.
    fn remote_state_mut(&mut self, owner: NodeId) -> &mut RemoteState {
        self.remote_states.entry(owner).or_insert_with(|| {
            let mut remote = RemoteState::default();
            if let Some(touched) = &mut self.touched {
                remote.node_state.begin_audit();
                touched.insert(owner);
            }
            self.inactive.insert(owner, 0);
            remote
        })
    }

    /// `before` is the version that the remote state had; `None` if it had nothing of this epoch.
    fn after_apply(&mut self, owner: NodeId, applied: &Applied, before: Option<u64>) {
        mutant!(OvercountsRemoteVersion, self.remote_state_mut(owner).node_state.ver += 1);
        let Applied::Changed(keys) = applied else { return };
        self.touch(owner);
        self.update_owners(owner, keys);
        self.note_arrivals(owner, keys, before);
        // The deletions in a node state that is new here may be older than the names that are kept.
        match before {
            None => self.note_new_node_state(),
            Some(before) => {
                self.note_writes(owner, keys);
                self.note_seen_writes(owner, keys, before);
            }
        }
        let node_state = self.remote_states.get(&owner).map(|remote| &remote.node_state);
        if let Some(node_state) = node_state {
            self.change_requests.fulfilled_by(owner, node_state);
        }
    }

    /// Updates `owners_of` after `keys` of `owner` changed.
    fn update_owners(&mut self, owner: NodeId, keys: &[Key]) {
        for same_topic in keys.chunk_by(|one, next| one.topic == next.topic) {
            let key = &same_topic[0];
            if key.topic.is_empty() {
                continue;
            }
            let has_topic = |it: &NodeState| it.get(key).is_some() || it.has_topic(&key.topic);
            if self.node_state(owner).is_some_and(has_topic) {
                self.owners_of.entry(Arc::clone(&key.topic)).or_default().insert(owner);
            } else if let Some(owners) = self.owners_of.get_mut(&key.topic) {
                owners.remove(owner);
                if owners.is_empty() {
                    self.owners_of.remove(&key.topic);
                    self.former_topics.note_loss(&key.topic);
                }
            }
        }
    }
}
