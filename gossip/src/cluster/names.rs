//! Decides when this node inherits names, and when it registers those of its last run.

use grapevine_protocol::Moment;

use super::{Cluster, ClusterTime};
use crate::catalogue::{StoredNames, Witness};

impl Cluster {
    /// Takes the names that the last run has stored.
    pub fn restore_names(&mut self, now: ClusterTime, stored: StoredNames) {
        self.catalogue.restore_names(stored);
        self.update_names(now.at);
    }

    /// The names to store for the next start.
    pub fn names_to_store(&self, now: Moment) -> StoredNames {
        self.catalogue.names_to_store(self.witnesses(now), self.membership.has_left())
    }

    /// The members that know all names of this node, in order.
    pub fn witnesses(&self, now: Moment) -> impl Iterator<Item = Witness> {
        let are_known = self.membership.has_left() || self.catalogue.are_names_known(now);
        let members = self.membership.active().values().take_while(move |_| are_known);
        members.map(|member| Witness::new(member.node, member.epoch))
    }

    /// Runs after every input.
    pub(super) fn update_names(&mut self, now: Moment) {
        let before = self.catalogue.own().ver;
        self.register_stored_if_due(now);
        if self.catalogue.has_orphans() && self.is_turn_to_inherit(now) {
            self.catalogue.inherit_orphans(now);
        }
        self.catalogue.review_names(now);
        self.inheritance.end_input(self.catalogue.has_orphans());
        self.own_changed(before, now);
    }

    fn is_turn_to_inherit(&mut self, now: Moment) -> bool {
        let heirs = self.inheritance.heirs(now);
        let mut lower = self.membership.active().range(..self.boot.node);
        // A node that leaves stores the names, because the heirs may be leaving too.
        self.inheritance.has_newcomer()
            || self.membership.has_left()
            || lower.nth(heirs - 1).is_none()
    }

    fn register_stored_if_due(&mut self, now: Moment) {
        let Some(witnesses) = self.catalogue.stored_witnesses() else { return };
        let mut members = self.membership.active().values();
        let has_witness = members.any(|it| witnesses.contains(&Witness::new(it.node, it.epoch)));
        let is_due = if witnesses.is_empty() {
            true
        } else if self.join.is_synced() {
            let is_overdue = self.inheritance.is_witness_overdue(now);
            let is_clear = self.inheritance.has_compared() && (has_witness || self.has_met_all());
            is_clear || is_overdue
        } else {
            false
        };
        if is_due {
            self.catalogue.register_stored(has_witness, now);
        }
    }

    /// Whether all seeds, and all members of the last run, are members.
    fn has_met_all(&self) -> bool {
        let is_member = |addr| self.membership.active().values().any(|id| id.addr == addr);
        self.has_all_seeds() && self.join.peers().iter().copied().all(is_member)
    }
}
