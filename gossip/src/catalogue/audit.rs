//! The changes that a catalogue reports to an auditor; see [`crate::audit`].

use super::Catalogue;
use crate::audit::Touched;
use crate::node_state::NodeState;

impl Catalogue {
    /// From now on records changes for [`take_touched`](Self::take_touched).
    pub fn begin_audit(&mut self) {
        self.touched.get_or_insert_default();
        self.own.begin_audit();
        for remote in self.remote_states.values_mut() {
            remote.node_state.begin_audit();
        }
    }

    /// The node states that may have changed since the last call, in order of owner. Empty without
    /// [`begin_audit`](Self::begin_audit).
    pub fn take_touched(&mut self) -> Vec<Touched> {
        let Self { touched: Some(owners), me, own, remote_states, .. } = self else {
            return Vec::new();
        };
        let touched = std::iter::from_fn(|| owners.pop_first()).map(|owner| {
            let node_state = if owner == *me {
                Some(&mut *own)
            } else {
                remote_states.get_mut(&owner).map(|remote| &mut remote.node_state)
            };
            Touched { owner, touches: node_state.map(NodeState::take_touches).unwrap_or_default() }
        });
        touched.collect()
    }
}
