//! Changes of this node's identity that are under way, and conflicts about it.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::identity::Identity;

/// Gossip stops when the own node id is seen elsewhere this often within [`CONFLICTS_PERIOD`].
const CONFLICTS_MAX: usize = 3;

/// Older conflicts than this do not count.
const CONFLICTS_PERIOD: Duration = Duration::from_secs(60);

/// What may change this node's epoch or address.
#[derive(Debug, Default)]
pub(super) struct OwnIdentity {
    /// An epoch that is being written to disk.
    pending_epoch: Option<u64>,
    /// The address that this node takes with that epoch.
    pending_address: Option<SocketAddr>,
    /// When another process was recently seen with this node's id.
    conflicts: Vec<Moment>,
    /// The other node that answers at this node's own address.
    address_rival: Option<Identity>,
}

impl OwnIdentity {
    pub(super) fn is_changing(&self) -> bool {
        self.pending_epoch.is_some()
    }

    pub(super) fn pending_epoch(&self) -> Option<u64> {
        self.pending_epoch
    }

    pub(super) fn pending_address(&self) -> Option<SocketAddr> {
        self.pending_address
    }

    /// Notes that `epoch` is being written to disk.
    pub(super) fn begin_change(&mut self, epoch: u64) {
        self.pending_epoch = Some(epoch);
    }

    /// Notes the address to take with the next epoch.
    pub(super) fn move_to(&mut self, addr: SocketAddr) {
        self.pending_address = Some(addr);
    }

    /// Ends the change. Returns the new address, if there is one.
    pub(super) fn finish_change(&mut self) -> Option<SocketAddr> {
        self.pending_epoch = None;
        self.pending_address.take()
    }

    /// Notes another process with this node's id. Returns whether gossip must stop.
    pub(super) fn note_conflict(&mut self, now: Moment) -> bool {
        self.conflicts.retain(|&at| now.since(at) < CONFLICTS_PERIOD);
        self.conflicts.push(now);
        self.conflicts.len() >= CONFLICTS_MAX
    }

    pub(super) fn address_rival(&self) -> Option<Identity> {
        self.address_rival
    }

    pub(super) fn set_address_rival(&mut self, rival: Identity) {
        self.address_rival = Some(rival);
    }
}
