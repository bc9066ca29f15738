//! Leaves idle replicas out of the rounds, so that the work of a node does not grow with them.
//!
//! A replica is idle if it is replicated, saved and delivered as it should be, and nothing is due
//! by time. Any event about its chapter makes it active, and any event about a node makes all of
//! them active. Beyond that each replica gets a round now and then, in which it asks the other
//! nodes.
//!
//! That sweep visits a 64th of the replicas each second. A chapter that lacks a replica stays
//! active, because what happens to it next depends on timers.

use std::collections::BTreeSet;
use std::ops::Bound;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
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
        // Frames also name chapters of which this node has no replica.
        self.chapters.retain(|chapter| replicas.contains_key(chapter));
        self.chapters.iter().cloned().collect()
    }
}

impl Replicator {
    /// Activates the replicas that `input` concerns. For a frame that happens after it is decoded.
    pub(super) fn activate_for(&mut self, input: &Input<'_>) {
        let chapter = match *input {
            Input::Repaired { chapter, .. }
            | Input::Salvaged { chapter, .. }
            | Input::Read { chapter, .. }
            | Input::Written { chapter, .. } => Some(chapter),
            Input::StreamOpened { .. } | Input::Dead(_) | Input::Forget(_) | Input::Leaving(_) => {
                return self.active.insert_all();
            }
            _ => input.replica(),
        };
        if let Some(chapter) = chapter {
            self.active.insert(chapter);
            self.homes.mark_if_unsettled(&chapter.topic);
        }
    }

    /// All replicas that may not be idle.
    pub(super) fn active_replicas(&self) -> impl Iterator<Item = (&Chapter, &Replica)> {
        let (all, some) = if self.active.has_all {
            (Some(self.replicas.iter()), None)
        } else {
            (None, Some(&self.active.chapters))
        };
        let some = some.into_iter().flatten().filter_map(|it| self.replicas.get_key_value(it));
        all.into_iter().flatten().chain(some)
    }

    /// Takes the idle ones of `chapters` out of the rounds.
    pub(super) fn end_round(&mut self, now: Moment, chapters: &[Chapter]) {
        for chapter in chapters {
            // The round may have removed it.
            if let Some(replica) = self.replicas.get(chapter) {
                replica.assert_invariants(chapter.writer == self.me);
                if !self.is_idle(now, chapter, replica) {
                    continue;
                }
                self.replicas[chapter].ask_rarely(now);
            }
            self.active.chapters.remove(chapter);
        }
    }

    fn is_idle(&self, now: Moment, chapter: &Chapter, replica: &Replica) -> bool {
        if !replica.is_settled(now) || !self.liveness.has_list() || self.leaving != Leaving::No {
            return false;
        }
        // Otherwise only the sweep would end that wait, up to a minute later.
        if replica.waits_to_free_expired_files() {
            return false;
        }
        let term = replica.term();
        match replica.role() {
            Role::Candidate => false,
            Role::Secondary => {
                let is_served = term.primary != self.me
                    && !replica.is_vacant()
                    && self.streams.contains_key(&term.primary)
                    // A primary that gossip has lost must be asked often, to notice its silence.
                    && self.liveness.is_member(term.primary)
                    && self.is_alive(term.primary, term.epoch);
                is_served && !replica.is_open()
            }
            Role::Primary => {
                let available_nodes = self.available_nodes(now);
                let is_replica = |node: &NodeId| {
                    available_nodes.contains(node)
                        && replica.end_at(*node).is_some_and(|has| has.seq >= replica.end().seq)
                };
                replica.is_delivering()
                    && !replica.has_waiting_publishers()
                    && replica.in_sync().len() + 1 >= self.factor_of(chapter, replica)
                    && replica.in_sync().iter().all(is_replica)
                    && !self.breaks_colocation(now, chapter, replica)
            }
        }
    }
}
