//! Leaves idle replicas out of the rounds, so that the work of a node does not grow with them.
//!
//! A replica is idle if it is replicated, saved and delivered as it should be, and nothing is due
//! by time. Any event about its chapter makes it active, and any event about a node makes all of
//! them active. Beyond that each replica gets a round now and then, in which it asks the other
//! nodes.

use std::collections::BTreeSet;
use std::ops::Bound;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
use super::handover::Handover;
use super::replica::{Replica, Role};
use super::replica_map::ReplicaMap;
use crate::chapter::Chapter;
use crate::events::{Input, Leaving};

/// Number of rounds in which each idle replica is visited once.
const SWEEP_ROUNDS: usize = 64;

/// The chapters that the next round visits.
#[derive(Debug, Default)]
pub(super) struct ActiveSet {
    chapters: BTreeSet<Chapter>,
    /// Whether all other chapters are active too.
    has_all: bool,
    /// Whether that has happened since the replicas of open chapters were last reviewed.
    have_nodes_changed: bool,
    /// The last chapter that the sweep over all replicas has visited.
    swept: Option<Chapter>,
}

impl ActiveSet {
    pub(super) fn insert(&mut self, chapter: &Chapter) {
        if !self.chapters.contains(chapter) {
            self.chapters.insert(chapter.clone());
        }
    }

    /// Makes all chapters active, because something about a node has changed.
    pub(super) const fn insert_all(&mut self) {
        self.has_all = true;
        self.have_nodes_changed = true;
    }

    /// Returns `true` once after [`insert_all`](Self::insert_all).
    pub(super) const fn take_change_of_nodes(&mut self) -> bool {
        std::mem::replace(&mut self.have_nodes_changed, false)
    }

    /// Returns the chapters of this round: the active ones, and the next ones of the sweep.
    pub(super) fn begin_round(&mut self, replicas: &ReplicaMap) -> Vec<Chapter> {
        if std::mem::take(&mut self.has_all) {
            self.chapters = replicas.keys().cloned().collect();
        }
        let after = self.swept.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = replicas.range((after, Bound::Unbounded));
        for (chapter, _) in next.take(replicas.len().div_ceil(SWEEP_ROUNDS)) {
            self.insert(chapter);
            self.swept = Some(chapter.clone());
        }
        self.chapters.iter().cloned().collect()
    }
}

impl Replicator {
    /// Activates the replicas that `input` concerns. For a frame that happens after it is decoded.
    pub(super) fn activate_for(&mut self, input: &Input<'_>) {
        match input {
            Input::SetAside { chapter, .. }
            | Input::Assumed { chapter, .. }
            | Input::Damaged { chapter, .. }
            | Input::Repaired { chapter, .. }
            | Input::Verified(chapter)
            | Input::Suspended(chapter)
            | Input::Salvaged { chapter, .. }
            | Input::Appended { chapter, .. }
            | Input::Ended { chapter, .. }
            | Input::Read { chapter, .. }
            | Input::Written { chapter, .. }
            | Input::Saved { chapter, .. }
            | Input::Finished { chapter, .. }
            | Input::Attempts { chapter, .. }
            | Input::DeliveryFailed(chapter)
            | Input::RetryDelivery(chapter)
            | Input::DeliveryStarted(chapter)
            | Input::MustSave(chapter)
            | Input::NoConsumers(chapter)
            | Input::Failback(chapter) => {
                self.active.insert(chapter);
                self.homes.mark_if_unsettled(&chapter.topic);
            }
            Input::StreamOpened { .. } | Input::Dead(_) | Input::Forget(_) | Input::Leaving(_) => {
                self.active.insert_all();
            }
            // These may change nothing, or name their chapters in other ways.
            Input::Members(_)
            | Input::StreamLost(_)
            | Input::Frame { .. }
            | Input::Found { .. }
            | Input::LastRecord { .. }
            | Input::Fetched { .. }
            | Input::Diverged { .. }
            | Input::Deleted(_)
            | Input::Setting(..)
            | Input::FactorSetting { .. }
            | Input::HomeProgress(..)
            | Input::Stalled(_)
            | Input::Wake => {}
        }
    }

    /// All replicas that may not be idle.
    pub(super) fn active_replicas(&self) -> impl Iterator<Item = (&Chapter, &Replica)> {
        let all = self.active.has_all.then(|| self.replicas.iter());
        let some = (!self.active.has_all).then(|| self.active.chapters.iter());
        let some = some.into_iter().flatten().filter_map(|it| self.replicas.get_key_value(it));
        all.into_iter().flatten().chain(some)
    }

    /// Takes the idle ones of `chapters` out of the rounds.
    pub(super) fn end_round(&mut self, now: Moment, chapters: &[Chapter]) {
        for chapter in chapters {
            if let Some(replica) = self.replicas.get(chapter) {
                replica.assert_invariants(chapter.writer == self.me);
                if !self.is_idle(now, chapter, replica) {
                    continue;
                }
            }
            self.active.chapters.remove(chapter);
            if let Some(replica) = self.replicas.get_mut(chapter) {
                replica.ask_rarely(now);
            }
        }
    }

    fn is_idle(&self, now: Moment, chapter: &Chapter, replica: &Replica) -> bool {
        let is_stored = replica.state_file.has(replica.version)
            && replica.state_file.is_on_disk()
            && replica.next == replica.end
            && replica.repair.is_none()
            && replica.damage.is_settled(&replica.state)
            && replica.handover == Handover::default();
        let is_due = replica.ask_at <= now
            || replica.is_stale
            || replica.failback_since.is_some()
            || replica.is_finished();
        if !is_stored || is_due || self.members.is_none() || self.leaving != Leaving::No {
            return false;
        }
        let term = replica.state.term;
        match replica.role {
            Role::Candidate => false,
            Role::Secondary => {
                let is_served = term.primary != self.me
                    && replica.vacant_term != Some(term)
                    && self.streams.contains_key(&term.primary)
                    // A primary that gossip has lost must be asked often, to notice its silence.
                    && self.members.as_ref().is_some_and(|all| all.contains_key(&term.primary))
                    && self.is_alive(term.primary, term.epoch);
                is_served && !replica.is_open && replica.is_in_step_with_peers()
            }
            Role::Primary => {
                let available_nodes = self.available_nodes(now);
                let is_replica = |node| available_nodes.contains(node) && replica.has_all_at(*node);
                replica.is_delivering
                    && replica.acknowledged >= replica.end.seq
                    && replica.in_sync.len() + 1 >= self.factor_of(chapter, replica)
                    && replica.in_sync.iter().all(is_replica)
                    && !self.breaks_colocation(now, chapter, replica)
                    && replica.is_in_step_with_peers()
            }
        }
    }
}

impl Replica {
    fn has_all_at(&self, node: NodeId) -> bool {
        self.peers.get(&node).and_then(|peer| peer.has).is_some_and(|has| has.seq >= self.end.seq)
    }

    /// Whether no other node is being sent records, has refused some, or is dropping its replica.
    fn is_in_step_with_peers(&self) -> bool {
        self.peers.values().all(|peer| !peer.is_reading && !peer.has_refused && !peer.is_leaving)
    }
}
