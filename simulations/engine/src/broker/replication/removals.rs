//! What the removal of a machine excuses.

use std::collections::BTreeSet;

use super::{Readable, ReplicaLedger};

impl ReplicaLedger {
    /// Notes that a machine is about to be removed. `at_risk` has the messages that may be lost
    /// with it. Its other unreplicated messages have moved to other nodes, and are still owed.
    pub(crate) fn machine_removed(&mut self, node: usize, at_risk: &BTreeSet<u64>) {
        for (number, message) in self.messages.iter_mut().filter(|(_, it)| it.is_unreplicated()) {
            message.is_in_chapters |= message.local.node == node;
            if at_risk.contains(number) {
                message.lost = message.lost.max(message.promised).max(1);
                message.was_unreadable = true;
            }
        }
    }

    /// Notes that other nodes must have replaced these replicas, so that the loss of their disk
    /// excuses nothing.
    pub(crate) fn replicas_replaced(&mut self, replicas: &Readable) {
        for (_, number) in replicas {
            if let Some(message) = self.messages.get_mut(number).filter(|it| it.promised > 0) {
                message.promised += 1;
            }
        }
    }

    /// Whether faults have destroyed a message, and were allowed to.
    pub(crate) fn may_be_lost(&self, number: u64) -> bool {
        self.messages.get(&number).is_some_and(|it| it.was_unreadable && it.lost >= it.promised)
    }

    /// Whether a message needs a second disk for its `OK`: a channel has yet to finish it, and no
    /// fault has destroyed a replica of it.
    pub(crate) fn needs_replica(&self, number: u64) -> bool {
        self.messages
            .get(&number)
            .is_some_and(|it| it.lost == 0 && !it.channels.is_subset(&it.finished))
    }
}
