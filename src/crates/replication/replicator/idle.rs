//! Leaves idle copies out of the rounds, so that the work of a node does not grow with them.
//!
//! A copy is idle if it is replicated, saved and served as it should be, and nothing is due by
//! time. Any event about its chapter makes it active, and any event about a node makes all of them
//! active. Beyond that each copy gets a round now and then, in which it asks the other nodes.

use std::collections::BTreeSet;
use std::ops::Bound;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
use super::copies::Copies;
use super::copy::{Copy, Role};
use super::handover::Handover;
use crate::chapter::Chapter;
use crate::events::{Input, Leaving};

/// Number of rounds in which each idle copy is visited once.
const SWEEP_ROUNDS: usize = 64;

/// The chapters that the next round visits.
#[derive(Debug, Default)]
pub(super) struct ActiveSet {
    chapters: BTreeSet<Chapter>,
    /// Whether all other chapters are active too.
    has_all: bool,
    /// Whether that has happened since the replicas of open chapters were last reviewed.
    have_nodes_changed: bool,
    /// The last chapter that the sweep over all copies has visited.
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
    pub(super) const fn takes_change_of_nodes(&mut self) -> bool {
        std::mem::replace(&mut self.have_nodes_changed, false)
    }

    /// Returns the chapters of this round: the active ones, and the next ones of the sweep.
    pub(super) fn begin_round(&mut self, copies: &Copies) -> Vec<Chapter> {
        if std::mem::take(&mut self.has_all) {
            self.chapters = copies.keys().cloned().collect();
        }
        let after = self.swept.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = copies.range((after, Bound::Unbounded));
        for (chapter, _) in next.take(copies.len().div_ceil(SWEEP_ROUNDS)) {
            self.insert(chapter);
            self.swept = Some(chapter.clone());
        }
        self.chapters.iter().cloned().collect()
    }
}

impl Replicator {
    /// Makes the copies active that `input` concerns. A frame does so when it has been decoded.
    pub(super) fn activate_for(&mut self, input: &Input<'_>) {
        match input {
            Input::SetAside { chapter, .. }
            | Input::Assumed { chapter, .. }
            | Input::Damaged { chapter, .. }
            | Input::Repaired { chapter, .. }
            | Input::Verified(chapter)
            | Input::Answered(chapter)
            | Input::Salvaged { chapter, .. }
            | Input::Appended { chapter, .. }
            | Input::Ended { chapter, .. }
            | Input::Read { chapter, .. }
            | Input::Written { chapter, .. }
            | Input::Saved { chapter, .. }
            | Input::Finished { chapter, .. }
            | Input::Tried { chapter, .. }
            | Input::NotServed(chapter)
            | Input::ServeAgain(chapter)
            | Input::Served(chapter)
            | Input::Keep(chapter)
            | Input::WantedBack(chapter) => self.active.insert(chapter),
            Input::Opened { .. } | Input::Dead(_) | Input::Forget(_) | Input::Leaving(_) => {
                self.active.insert_all();
            }
            // These may change nothing, or name their chapters in other ways.
            Input::Members(_)
            | Input::Lost(_)
            | Input::Frame { .. }
            | Input::Found { .. }
            | Input::LastRecord { .. }
            | Input::Fetched { .. }
            | Input::Diverged { .. }
            | Input::Deleted(_)
            | Input::Order(..)
            | Input::FactorSetting { .. }
            | Input::Wake => {}
        }
    }

    /// All copies that may not be idle.
    pub(super) fn active_copies(&self) -> impl Iterator<Item = (&Chapter, &Copy)> {
        let all = self.active.has_all.then(|| self.copies.iter());
        let some = (!self.active.has_all).then(|| self.active.chapters.iter());
        let some = some.into_iter().flatten().filter_map(|it| self.copies.get_key_value(it));
        all.into_iter().flatten().chain(some)
    }

    /// Takes the idle ones of `chapters` out of the rounds.
    pub(super) fn end_round(&mut self, now: Moment, chapters: &[Chapter]) {
        for chapter in chapters {
            if let Some(copy) = self.copies.get(chapter) {
                copy.assert_sound(chapter.writer == self.me);
                if !self.is_idle(now, chapter, copy) {
                    continue;
                }
            }
            self.active.chapters.remove(chapter);
            if let Some(copy) = self.copies.get_mut(chapter) {
                copy.ask_rarely(now);
            }
        }
    }

    fn is_idle(&self, now: Moment, chapter: &Chapter, copy: &Copy) -> bool {
        let is_stored = copy.saving.has(copy.version)
            && copy.saving.is_on_disk()
            && copy.next == copy.end
            && copy.repair.is_none()
            && copy.damage.is_settled(&copy.state)
            && copy.handover == Handover::default();
        let is_due =
            copy.ask_at <= now || copy.is_old || copy.wanted_since.is_some() || copy.is_over();
        if !is_stored || is_due || self.members.is_none() || self.leaving != Leaving::No {
            return false;
        }
        let claim = copy.state.claim;
        match copy.role {
            Role::Asking => false,
            Role::Holder => {
                let is_served = claim.node != self.me
                    && copy.void != Some(claim)
                    && self.streams.contains_key(&claim.node)
                    // A server that gossip has lost must be asked often, to notice its silence.
                    && self.members.as_ref().is_some_and(|all| all.contains_key(&claim.node))
                    && self.is_alive(claim.node, claim.epoch);
                is_served && !copy.is_written && copy.is_in_step_with_peers()
            }
            Role::Serving => {
                let candidates = self.candidates(now);
                let is_replica = |node| candidates.contains(node) && copy.has_all_at(*node);
                copy.is_given
                    && copy.settled >= copy.end.seq
                    && copy.in_sync.len() + 1 >= self.factor_of(chapter, copy)
                    && copy.in_sync.iter().all(is_replica)
                    && !self.is_apart(now, chapter, copy)
                    && copy.is_in_step_with_peers()
            }
        }
    }
}

impl Copy {
    fn has_all_at(&self, node: NodeId) -> bool {
        self.peers.get(&node).and_then(|peer| peer.has).is_some_and(|has| has.seq >= self.end.seq)
    }

    /// Whether no other node is being sent records, has refused some, or is dropping its copy.
    fn is_in_step_with_peers(&self) -> bool {
        self.peers.values().all(|peer| !peer.is_reading && !peer.has_refused && !peer.is_leaving)
    }
}
