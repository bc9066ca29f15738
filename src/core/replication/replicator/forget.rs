//! Gives up on the nodes that have been away for `-forget-after`. It keeps the table of
//! [absences](crate::absences) up to date for that, and sends it on each new stream.

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use super::Replicator;
use crate::absences::{Absences, TimeAway};
use crate::frame::{FrameError, NODES_PER_FRAME_MAX, Payload};
use crate::known_nodes::NodeStatus;

impl Replicator {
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
        if self.streams.contains_key(&node) {
            return false;
        }
        let counted = self.nodes.get(node).and_then(|entry| self.absences.of(node, entry));
        // The table lacks members without a stream, and nodes that only a chapter names.
        let mut times = counted.into_iter().chain(self.absence_of(now, node));
        times.any(|time| time >= self.config.forget_after)
            || self.nodes.status(node) == NodeStatus::Forgotten
    }

    /// Counts the time since the last list of members for the nodes that are not in it.
    pub(super) fn count_absences(&mut self, now: Moment) {
        mutant!(CountsAbsenceFromStart, return);
        let mut absences = std::mem::take(&mut self.absences);
        let absent = self.nodes.iter().filter(|(node, _)| !self.is_present(*node));
        absences.count(now, absent, self.config.forget_after);
        self.absences = absences;
    }

    fn is_present(&self, node: NodeId) -> bool {
        node == self.me || self.streams.contains_key(&node) || self.liveness.is_member(node)
    }

    /// Sends all absences. The receiver must have got the table of known nodes before.
    pub(super) fn send_absences(&mut self, to: NodeId) {
        for some in Vec::from_iter(self.absences.iter()).chunks(NODES_PER_FRAME_MAX) {
            self.send_about_node(to, Payload::Absences(some.to_vec()));
        }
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
