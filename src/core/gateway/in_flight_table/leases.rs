//! The client's messages that have moved to another node. The gateway takes their
//! [leases](grapevine_leases) over, so that they outlast their legs.

use grapevine_leases::{Answer, Disconnect, JobLease, Owner};
use grapevine_protocol::{MessageId, Moment};

use super::{InFlightTable, Source, Step};
use crate::credits::NodeId;

impl InFlightTable {
    /// Takes a lease that a node has made of a delivery.
    pub fn leased(&mut self, node: NodeId, lease: JobLease, now: Moment) {
        let id = MessageId::from_u64(lease.id());
        let delivered = self.delivered.get_mut(&id).filter(|it| it.source == Source::Node(node));
        if let Some(delivered) = delivered {
            delivered.source = Source::Lost { has_replicas: true };
            self.lost += 1;
            self.leases.insert(lease);
            self.lease_reports.push(lease.with_owner(Owner::Here));
            self.credits.answered(node, 1, now);
            return self.returns.push(Step::TakeLease(node, id));
        }
        // If it does not wait here either, the client's answer is on its way to the node.
        let index = self.waiting.iter().position(|it| it.node == node && it.message.id == id);
        if let Some(waiting) = index.and_then(|index| self.waiting.remove(index)) {
            let step = self.give_back(&waiting, now);
            self.returns.push(step);
        }
    }

    /// Whether the client has any message with a lease.
    pub fn has_leases(&self) -> bool {
        !self.leases.is_empty()
    }

    /// Takes the client's answer to such a message. Returns `false` for any other message.
    pub fn answer_lease(&mut self, id: MessageId, answer: Answer, now: Moment) -> bool {
        let Some(lease) = id.as_u64().and_then(|id| self.leases.answer(id, answer, now)) else {
            return false;
        };
        self.lease_reports.push(lease);
        match answer {
            Answer::Touch(_) => self.touched(id, now),
            Answer::End(_) => self.answered(id, now),
        };
        true
    }

    /// Ends all leases, because the client is gone.
    pub fn lose_leases(&mut self, why: Disconnect, now: Moment) {
        self.lease_reports.extend(self.leases.lose(why, now));
    }

    /// Takes the states of leases that all nodes must get.
    pub fn take_lease_reports(&mut self) -> Vec<JobLease> {
        std::mem::take(&mut self.lease_reports)
    }

    /// Forgets a message that belongs to no leg.
    pub(super) fn forget_lost(&mut self, id: MessageId) {
        self.lost -= 1;
        if let Some(id) = id.as_u64() {
            self.leases.remove(id);
        }
    }
}
