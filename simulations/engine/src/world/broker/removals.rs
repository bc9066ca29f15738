//! Decides which messages a machine may take with it when it is replaced.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_gossip::cluster::Cluster;

use super::results::stored;
use crate::broker::Brokers;
use crate::broker::replication::readable;
use crate::plan::Fault;
use crate::world::{World, nanos};

/// For how long after its end a fault may still keep a drain from finding another node.
const AFTERMATH: Duration = Duration::from_secs(15);

/// The shortest `drain_on_stop` that is enough, beyond the time for which consumers hold a message.
const DRAIN_MIN: Duration = Duration::from_secs(5);

impl World<'_> {
    /// Tells the ledgers that `fault` is about to destroy the disk of a node.
    pub(in crate::world) fn note_removal(&mut self, fault: usize, index: usize) {
        let Some(mut b) = self.brokers.take() else { return };
        let timed = &self.plan.faults[fault];
        let is_graceful = matches!(timed.fault, Fault::Replace { is_graceful: true, .. });
        let began = nanos(timed.at);
        let host = &b.hosts[index];
        let has_enough_nodes = self.has_enough_nodes(&b, began, index);
        let must_have_moved_all = is_graceful
            && (host.has_left_nothing || has_enough_nodes && self.could_drain(&b, began, index));

        let at_risk =
            if must_have_moved_all { BTreeSet::new() } else { stored(&host.store).collect() };
        b.replica_ledger.machine_removed(index, &at_risk);
        // With too few nodes, a drain ends when those that remain have the messages.
        if must_have_moved_all && (has_enough_nodes || b.most_replicas() == 1) {
            b.replica_ledger.replicas_replaced(&readable(&host.store));
        }
        b.requests.machine_removed(index);
        self.brokers = Some(b);
    }

    /// Whether other nodes for all replicas have been in reach of a stop since it `began`.
    fn has_enough_nodes(&self, b: &Brokers, began: u64, index: usize) -> bool {
        // A new machine whose seeds are all beyond a partition has met nobody on its own side.
        let has_met_it = |cluster: &Cluster| {
            let (members, id) = (cluster.membership(), self.nodes[index].id);
            members.active().contains_key(&id) || members.left().contains_key(&id)
        };
        let is_usable = |other: &usize| {
            let host = &b.hosts[*other];
            self.nodes[*other].is_up()
                && !self.nodes[*other].is_stranger
                && self.network.connects(index, *other)
                && self.nodes[*other].cluster.as_ref().is_some_and(has_met_it)
                && !host.is_draining
                && host.up_since + nanos(DRAIN_MIN) < began
        };
        let healed_at = self.disturbed_until(0);
        let has_just_healed =
            (1..=self.now).contains(&healed_at) && began < healed_at + nanos(AFTERMATH);
        let others = (0..self.nodes.len()).filter(is_usable).count();
        // A node finds no other one that its seeds do not lead to.
        let may_be_apart = self.has_fault(|fault| matches!(fault, Fault::StaleDns { .. }));
        !has_just_healed && !may_be_apart && others >= b.most_replicas().max(b.factor())
    }

    /// Whether a stop has had enough time since it `began`, and no fault in its way.
    fn could_drain(&self, b: &Brokers, began: u64, index: usize) -> bool {
        let is_disturbed = self.plan.faults.iter().any(|timed| {
            let lasts = match timed.fault {
                Fault::Replace { is_graceful: true, .. } | Fault::Burst { .. } => return false,
                Fault::Replace { .. } => Some(Duration::ZERO),
                Fault::Crash { restart, .. } | Fault::Leave { restart, .. } => restart,
                _ => timed.lasts,
            };
            nanos(timed.at) <= self.now
                && lasts.is_none_or(|lasts| began < nanos(timed.at + lasts + AFTERMATH))
        });
        b.is_replicated()
            && b.plan.drain_on_stop >= DRAIN_MIN + 2 * b.plan.msg_timeout
            && b.hosts[index].up_since + nanos(DRAIN_MIN) < began
            && !is_disturbed
    }

    /// Whether a fault will remove this machine, perhaps before it has passed a request on.
    pub(super) fn will_be_replaced(&self, index: usize) -> bool {
        self.nodes[index].is_being_replaced
            || self.plan.faults.iter().any(|timed| {
                matches!(timed.fault, Fault::Replace { node, .. } if node == index)
                    && nanos(timed.at) >= self.now
            })
    }
}
