//! Takes a greater epoch if others know this one or the address changes, and stops a node whose id
//! is in use.

use std::net::SocketAddr;

use grapevine_protocol::Moment;
use rand::RngExt;

use super::{Cluster, ClusterEvent, Output};
use crate::NodeId;
use crate::identity::{Identity, is_epoch_jump};
use crate::message::Purpose;

/// Largest random step to a greater epoch: 17 minutes where epochs are milliseconds. Other nodes
/// may not know the highest epoch that a lost disk had. An epoch must not be used twice.
const EPOCH_STEP_MAX: u64 = 1 << 20;

/// Claims that this node has a greater epoch than this are ignored. Otherwise this node could run
/// out of greater epochs.
const OWN_EPOCH_MAX: u64 = 1 << 62;

impl Cluster {
    /// Handles a refusal because `epoch` is already known for this node. Before the join, this node
    /// has lost its disk. Later, another process has appeared.
    pub(super) fn epoch_taken(&mut self, now: Moment, epoch: u64) {
        if !self.join.is_synced() {
            self.take_greater_epoch(now, epoch);
        } else if epoch >= self.membership.me().epoch {
            self.own_id_elsewhere(now, epoch);
        }
    }

    /// Takes an epoch above `epoch`, which others hold for this node or its address.
    pub(super) fn take_greater_epoch(&mut self, now: Moment, epoch: u64) {
        mutant!(TakesEpochFromClock, return);
        if epoch > OWN_EPOCH_MAX || is_epoch_jump(epoch, self.membership.me().epoch) {
            sometimes!("epoch_jump_refused");
            return self.count("dropped_epoch_jump");
        }
        // An address that this node has lost may well belong to another.
        if self.own_identity.pending_address().is_none() {
            self.call_own_address(now);
        }
        self.persist_epoch_above(epoch);
    }

    fn persist_epoch_above(&mut self, epoch: u64) {
        let floor = epoch.max(self.membership.me().epoch);
        if self.own_identity.pending_epoch().is_none_or(|pending| pending <= floor) {
            let epoch = floor.saturating_add(self.rng.random_range(1..=EPOCH_STEP_MAX));
            self.own_identity.begin_change(epoch);
            self.outputs.push_back(Output::Persist(epoch));
        }
    }

    /// Begins to advertise `addr`. Without a new epoch, others would see two nodes with one id.
    pub(super) fn moved(&mut self, addr: SocketAddr) {
        mutant!(AdvertisesLostAddress, return);
        let is_known = self.own_identity.pending_address().unwrap_or(self.boot.addr) == addr;
        if !is_known && !self.is_stopped && !self.membership.has_left() {
            sometimes!("address_changed");
            self.own_identity.move_to(addr);
            self.persist_epoch_above(0);
        }
    }

    /// Starts to use `epoch`, which is on disk by now.
    pub(super) fn epoch_persisted(&mut self, now: Moment, epoch: u64) {
        if self.own_identity.pending_epoch().is_none_or(|pending| pending != epoch) {
            return;
        }
        sometimes!("epoch_bumped");
        let moved_to = self.own_identity.finish_change();
        self.boot.addr = moved_to.unwrap_or(self.boot.addr);
        let identity = Identity { addr: self.boot.addr, node: self.boot.node, epoch, renew: 0 };
        self.membership.change_identity(now, identity);
        self.catalogue.set_own_epoch(epoch);
        self.broadcast_queue.add(self.boot.node, 0, None, now);
        if moved_to.is_some() {
            // Behind NAT, datagrams of a new identity are dropped until a stream has introduced it.
            for member in self.some_members(1) {
                self.open_exchange(now, member.addr, Purpose::Sync);
            }
        }
        if self.boot.seeds > 0 || !self.join.peers().is_empty() {
            self.join.schedule_round(now);
        }
    }

    /// Checks whether others hold a version of this node's state that was written elsewhere.
    pub(super) fn check_duplicate_id(&mut self, now: Moment, epoch: u64, ver: u64) {
        let own = self.catalogue.own();
        if (epoch, ver) > (own.epoch, own.ver) {
            self.own_id_elsewhere(now, epoch);
        }
    }

    /// Handles another process with this node's id and an `epoch` not below the own. The first two
    /// times, the cause may be a forgotten earlier start: this node takes a greater epoch. The
    /// third time within a minute, the other process really runs: this node leaves and stops.
    #[cold]
    pub(super) fn own_id_elsewhere(&mut self, now: Moment, epoch: u64) {
        if self.own_identity.is_changing() || self.is_stopped || self.membership.has_left() {
            return;
        }
        // No start leads to such an epoch: the claim is false.
        if is_epoch_jump(epoch, self.membership.me().epoch) {
            sometimes!("epoch_jump_refused");
            return self.count("dropped_epoch_jump");
        }
        self.count("own_id_elsewhere");
        sometimes!("own_id_elsewhere");
        if !self.own_identity.note_conflict(now) {
            return self.take_greater_epoch(now, epoch);
        }
        self.stop_as_rival(now);
    }

    /// Calls this node's own address, to find out whether another node answers there.
    fn call_own_address(&mut self, now: Moment) {
        self.open_exchange(now, self.boot.addr, Purpose::Sync);
    }

    /// Stops gossip because another node answers at this node's address, which was configured
    /// wrongly. This node says that it leaves, so that the other node is not disturbed.
    pub(super) fn own_address_elsewhere(&mut self, now: Moment, rival: Identity) {
        self.own_identity.set_address_rival(rival);
        self.stop_as_rival(now);
    }

    /// Whether gossip has stopped, because another node has this id or address.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped && !self.membership.has_left()
    }

    /// The other node at this node's own address, if gossip stopped because of it.
    pub fn address_rival(&self) -> Option<Identity> {
        self.own_identity.address_rival()
    }

    fn stop_as_rival(&mut self, now: Moment) {
        self.send_leave(now);
        sometimes!("twin_detected");
        self.is_stopped = true;
        // A stopped node updates no remote states, so it answers only for itself.
        let owners: Vec<NodeId> = self.membership.active().keys().copied().collect();
        for owner in owners {
            self.catalogue.member_down(owner, now);
        }
        self.event(ClusterEvent::NodeIdConflict);
    }
}
