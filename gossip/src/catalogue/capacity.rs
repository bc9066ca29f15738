//! Decides whether this node's state can take another key, and remembers what it has refused.

use std::sync::Arc;

use super::Catalogue;
use crate::node_state::{ProducerId, Quota};
use crate::producer::ProducerRecord;

impl Catalogue {
    /// Whether `quota` can take `count` more registrations, however long their names are.
    pub fn has_capacity_for(&self, quota: Quota, count: usize) -> bool {
        self.own.has_capacity_for(quota, count)
    }

    /// The quotas that have refused a key, and are still used up.
    pub fn exhausted_quotas(&self) -> impl Iterator<Item = Quota> {
        self.exhausted.iter().copied().filter(|quota| !self.has_capacity_for(*quota, 1))
    }

    /// The records of the nsqlookupd members that cannot take another registration. Nobody
    /// asks such a member for its troubles, so the node with the lowest id reports them.
    pub fn full_nsqlookupds(&self) -> Vec<Arc<ProducerRecord>> {
        let mut full = Vec::new();
        for owner in self.remote_states.keys() {
            let Some(node_state) = self.running_node_state(*owner) else { continue };
            let Some(record) = node_state.record(ProducerId::NSQD) else { continue };
            if record.producer.stores_messages() {
                if *owner < self.me {
                    return Vec::new();
                }
            } else if !node_state.has_capacity_for(Quota::Registered, 1) {
                full.push(Arc::clone(record));
            }
        }
        full
    }

    /// Notes that a new key was refused, and logs the first one.
    pub(super) fn note_refusal(&mut self, quota: Quota) {
        if self.exhausted.insert(quota) {
            tracing::warn!(?quota, "too many topics and channels; /lookup does not list new ones");
        }
    }

    /// Forgets the refusals of quotas that are below their limits again.
    pub(super) fn review_refusals(&mut self) {
        self.exhausted = self.exhausted_quotas().collect();
    }
}
