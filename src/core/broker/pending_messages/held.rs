//! The deferred messages that are running at a worker, which has their leases.

use grapevine_protocol::Moment;

use super::{PendingMessages, Slot};
use crate::in_flight::PendingMessage;

impl PendingMessages {
    pub(crate) fn held_len(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn held(&self, id: u64) -> Option<&PendingMessage> {
        self.deferred.get(*self.held.get(&id)?).map(|(pending, _)| pending)
    }

    pub(crate) fn iter_held(&self) -> impl Iterator<Item = (Slot, &PendingMessage)> {
        self.held.values().filter_map(|&(due, log_id, seq)| {
            let (pending, _) = self.deferred.get((due, log_id, seq))?;
            Some((Slot::Deferred(due, log_id, seq), pending))
        })
    }

    /// The ids of those whose leases have timed out.
    pub(crate) fn held_too_long(&self, now: Moment) -> Vec<u64> {
        self.held.iter().filter(|(_, (due, ..))| *due <= now).map(|(&id, _)| id).collect()
    }

    /// Takes a held message out.
    pub(crate) fn take_held(&mut self, id: u64) -> Option<PendingMessage> {
        let (pending, _) = self.deferred.remove(*self.held.get(&id)?)?;
        // The replicas must not keep its deadline as a delay.
        self.updates.note_attempts(&pending, 0);
        Some(PendingMessage { is_held: false, ..self.left(pending) })
    }
}
