//! Gives up on the nodes that have been away for the `-forget-after` that each has announced. It
//! keeps the table of [absences](crate::absences) up to date for that, and sends it on each new
//! stream.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use super::Replicator;
use crate::absences::{Absences, TimeAway};
use crate::frame::{FrameError, NODES_PER_FRAME_MAX, Payload};
use crate::known_nodes::NodeStatus;

/// Most forgotten nodes in the table of known nodes, which each new stream carries whole.
pub(super) const FORGOTTEN_NODES_MAX: usize = 128;

impl Replicator {
    /// Takes the `forget_after` that nodes have announced in gossip, each with its epoch. Call this
    /// after the members of that moment were passed in.
    pub fn note_forget_after(&mut self, all: impl IntoIterator<Item = (NodeId, u64, Duration)>) {
        for (node, epoch, forget_after) in all {
            if self.nodes.get(node).is_some() {
                self.absences.note_announced(node, epoch, forget_after);
            }
        }
    }

    /// The time after which `node` is forgotten.
    pub fn forget_after_of(&self, node: NodeId) -> Duration {
        self.absences.limit_of(node, self.config.forget_after)
    }

    /// Whether a known node has been neither a member nor in reach for its `forget_after`.
    pub(super) fn has_outlasted_limit(&self, node: NodeId) -> bool {
        let counted = self.nodes.get(node).and_then(|entry| self.absences.of(node, entry));
        counted.is_some_and(|time| time >= self.forget_after_of(node))
    }

    /// Takes the absences that the last process has saved. Call this before any stream opens.
    pub fn restore_absences(&mut self, saved: &str) {
        self.absences = Absences::parse(saved);
    }

    /// The absences to save for the next process, if a save is due.
    pub fn take_unsaved_absences(&mut self) -> Option<String> {
        self.absences.take_unsaved()
    }

    /// Makes a save of the absences due, because this process is about to end.
    pub const fn save_absences_soon(&mut self) {
        self.absences.save_soon();
    }

    /// Whether this node has given up on the disk of `node`. A node that was drained or replaced
    /// may still come back with old replicas, so finished chapters are remembered for it.
    pub(super) fn is_forgotten(&self, now: Moment, node: NodeId) -> bool {
        // The table lacks members without a stream, and nodes that only a chapter names.
        let is_long_absent = || self.absence_of(now, node) >= Some(self.forget_after_of(node));
        !self.streams.contains_key(&node) && (self.was_given_up(node) || is_long_absent())
    }

    /// Whether the table shows `node` as forgotten. A node that it lacks may simply be new.
    pub(super) fn was_given_up(&self, node: NodeId) -> bool {
        self.has_outlasted_limit(node) || self.nodes.status(node) == NodeStatus::Forgotten
    }

    /// Counts the time since the last list of members for the nodes that are not in it.
    pub(super) fn count_absences(&mut self, now: Moment) {
        mutant!(CountsAbsenceFromStart, return);
        let mut absences = std::mem::take(&mut self.absences);
        let absent = self.nodes.iter().filter(|(node, _)| !self.is_present(*node));
        let expired = absences.count(now, absent, self.config.forget_after);
        self.absences = absences;
        for node in expired {
            self.stop_waiting_for(now, node);
        }
    }

    /// Keeps the table of known nodes small in a fleet that replaces its machines.
    pub(super) fn drop_oldest_forgotten(&mut self, now: Moment) {
        let absent = self.nodes.iter().filter(|(node, _)| !self.is_present(*node));
        let forgotten = absent.filter(|(node, _)| self.is_forgotten(now, *node));
        let forgotten = forgotten.map(|(node, entry)| (entry.epoch(), node));
        // Nodes that were removed must not push out those that count for `-safety`.
        let (counted, removed): (Vec<_>, Vec<_>) =
            forgotten.partition(|(_, node)| self.may_return(*node));
        for mut nodes in [counted, removed] {
            nodes.sort_unstable();
            for (_, node) in nodes.into_iter().rev().skip(FORGOTTEN_NODES_MAX) {
                // An old process may have gone only now, so that chapters still name its node.
                if !self.liveness.is_gone(node) {
                    self.nodes.drop_entry(node);
                }
            }
        }
        self.absences.retain_announced(|node| self.nodes.get(node).is_some());
    }

    fn is_present(&self, node: NodeId) -> bool {
        node == self.me || self.streams.contains_key(&node) || self.liveness.is_member(node)
    }

    /// Sends all absences. The receiver must have got the table of known nodes before.
    pub(super) fn send_absences(&mut self, to: NodeId) {
        // Gossip knows nothing of the nodes that were stopped, or that are forgotten.
        let own = (self.me, self.epoch, self.config.forget_after);
        let announced = Vec::from_iter(self.absences.announced().chain([own]));
        for some in announced.chunks(NODES_PER_FRAME_MAX) {
            self.send_about_node(to, Payload::ForgetAfter(some.to_vec()));
        }
        for some in Vec::from_iter(self.absences.iter()).chunks(NODES_PER_FRAME_MAX) {
            self.send_about_node(to, Payload::Absences(some.to_vec()));
        }
    }

    pub(super) fn receive_forget_after(
        &mut self,
        announced: Vec<(NodeId, u64, Duration)>,
    ) -> Result<(), FrameError> {
        if announced.len() > NODES_PER_FRAME_MAX {
            return Err(FrameError::TooLong);
        }
        let me = self.me;
        self.note_forget_after(announced.into_iter().filter(|(node, ..)| *node != me));
        Ok(())
    }

    pub(super) fn receive_absences(
        &mut self,
        absences: Vec<(NodeId, TimeAway)>,
    ) -> Result<(), FrameError> {
        if absences.len() > NODES_PER_FRAME_MAX {
            return Err(FrameError::TooLong);
        }
        for (node, theirs) in absences {
            let Some(entry) = self.nodes.get(node) else { continue };
            // The sender may have been cut off from a node that this one has seen all the time.
            let may_have_seen_it = self.is_present(node)
                || self.liveness.is_gone(node)
                || entry.status().is_expected() && self.new_until.is_none();
            if !may_have_seen_it {
                self.absences.merge(node, entry, theirs);
            }
        }
        Ok(())
    }
}
