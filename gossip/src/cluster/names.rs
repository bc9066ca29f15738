//! Decides when this node inherits names, and when it registers those of its last run.

use std::time::Duration;

use grapevine_protocol::Moment;

use super::{Cluster, ClusterTime};
use crate::catalogue::{StoredNames, Witness};

/// Number of members that inherit names at once: those with the lowest ids.
const HEIRS: usize = 3;

/// How long the next members by id wait for the heirs before them. Those may be gone too, be full,
/// or run a build that inherits less.
const HEIR_PATIENCE: Duration = Duration::from_secs(3);

/// How long stored names wait for a witness after the join. The first node that answers may have
/// just started too.
const WITNESS_PATIENCE: Duration = Duration::from_secs(2);

/// This node's turn to inherit.
#[derive(Debug, Default)]
pub(super) struct Inheritance {
    /// Since when names wait for an heir.
    waiting_since: Option<Moment>,
    /// Whether a node has just asked to join. It learns only names that are in a node state.
    pub(super) has_newcomer: bool,
    /// Whether this node has just got all node states that another one has.
    pub(super) has_compared: bool,
    /// Since when stored names wait for a witness.
    synced_at: Option<Moment>,
}

impl Cluster {
    /// Takes the names that the last run has stored.
    pub fn restore_names(&mut self, now: ClusterTime, stored: StoredNames) {
        self.catalogue.restore_names(stored);
        self.keep_names(now.at);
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
    pub(super) fn keep_names(&mut self, now: Moment) {
        let before = self.catalogue.own().ver;
        self.register_stored_if_due(now);
        if self.catalogue.has_orphans() && self.is_turn_to_inherit(now) {
            self.catalogue.inherit_orphans(now);
        }
        self.catalogue.review_names(now);
        if !self.catalogue.has_orphans() {
            self.inheritance.waiting_since = None;
        }
        self.inheritance.has_newcomer = false;
        self.inheritance.has_compared = false;
        self.own_changed(before, now);
    }

    fn is_turn_to_inherit(&mut self, now: Moment) -> bool {
        let waited = now.since(*self.inheritance.waiting_since.get_or_insert(now));
        let turns = usize::try_from(waited.as_millis() / HEIR_PATIENCE.as_millis()).unwrap_or(0);
        let mut lower = self.membership.active().range(..self.boot.node);
        // A node that leaves stores the names, because the heirs may be leaving too.
        self.inheritance.has_newcomer
            || self.membership.has_left()
            || lower.nth((turns + 1) * HEIRS - 1).is_none()
    }

    fn register_stored_if_due(&mut self, now: Moment) {
        let Some(witnesses) = self.catalogue.stored_witnesses() else { return };
        let mut members = self.membership.active().values();
        let has_witness = members.any(|it| witnesses.contains(&Witness::new(it.node, it.epoch)));
        let is_due = if witnesses.is_empty() {
            true
        } else if self.join.is_synced {
            let waited = now.since(*self.inheritance.synced_at.get_or_insert(now));
            let is_clear = self.inheritance.has_compared && (has_witness || self.has_met_all());
            is_clear || waited >= WITNESS_PATIENCE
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
        self.has_all_seeds() && self.join.peers.iter().copied().all(is_member)
    }
}
