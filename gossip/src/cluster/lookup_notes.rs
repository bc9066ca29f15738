//! Carries the notes about the lookups of consumers to the nodes of their topics.
//!
//! A note is sent once, and is no part of any node state. Its loss only costs a consumer its legs.

use grapevine_protocol::Moment;

use super::Cluster;
use crate::NodeId;
use crate::message::{LOOKUP_NOTES_MAX, LookupNote, Message};

/// Most notes that wait for the caller.
const RECEIVED_MAX: usize = 4_096;

impl Cluster {
    /// Sends notes to a node that [takes them](crate::view::Rows::nodes_for_legs), or to this one.
    pub fn send_lookup_notes(&mut self, now: Moment, to: NodeId, notes: &[LookupNote]) {
        if to == self.boot.node {
            return self.receive_lookup_notes(notes.to_vec());
        }
        let Some(member) = self.membership.active().get(&to).copied() else { return };
        for some in notes.chunks(LOOKUP_NOTES_MAX) {
            self.send_to_member(now, member, Message::LookupNotes(some.to_vec()));
        }
    }

    pub(super) fn receive_lookup_notes(&mut self, notes: Vec<LookupNote>) {
        let room = RECEIVED_MAX - self.lookup_notes.len();
        self.lookup_notes.extend(notes.into_iter().take(room));
    }

    /// Whether [`take_lookup_notes`](Self::take_lookup_notes) has any.
    pub const fn has_lookup_notes(&self) -> bool {
        !self.lookup_notes.is_empty()
    }

    /// The notes that have come since the last call.
    pub fn take_lookup_notes(&mut self) -> Vec<LookupNote> {
        std::mem::take(&mut self.lookup_notes)
    }
}
