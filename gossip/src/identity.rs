//! The identity of a member in the failure detector.

use std::net::SocketAddr;

use crate::NodeId;
use crate::codec::{Decode, Encode};

/// One run of a node at one address.
///
/// At one address the greater `(epoch, renew, node)` wins, so a restarted node replaces its old
/// identity. A node that was wrongly declared down comes back by raising `renew`. Its node state
/// stays, because only a start of the process changes `epoch`.
#[derive(
    Clone,
    Copy,
    Debug,
    Eq,
    Hash,
    Ord,
    PartialEq,
    PartialOrd,
    Decode,
    Encode,
    serde::Deserialize,
    serde::Serialize,
)]
pub struct Identity {
    /// Its gossip address.
    pub addr: SocketAddr,
    /// The node.
    pub node: NodeId,
    /// Its epoch, which numbers the starts of its process and grows with each. A node takes a
    /// greater one if others already know it.
    pub epoch: u64,
    /// How often it was wrongly declared down since that start.
    pub renew: u32,
}

/// One process of a node: the time from a start to the next one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ProcessId {
    /// The node.
    pub node: NodeId,
    /// The epoch that the process has taken.
    pub epoch: u64,
}

/// The id of a cluster, drawn by one of its first nodes.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Decode, Encode)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// The cluster has no id yet, or the node does not know it.
    pub const NONE: Self = Self(0);

    /// Whether there is an id.
    pub fn is_drawn(self) -> bool {
        self != Self::NONE
    }
}

impl std::fmt::Display for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.is_drawn() { write!(f, "{:016x}", self.0) } else { f.write_str("none") }
    }
}

impl Identity {
    /// The process that has this identity.
    pub const fn process(&self) -> ProcessId {
        ProcessId { node: self.node, epoch: self.epoch }
    }

    /// The greater rank wins between two identities of one address or of one node.
    pub fn rank(&self) -> (u64, u32, NodeId) {
        (self.epoch, self.renew, self.node)
    }
}

/// Largest accepted jump above the known epoch: 35 years of milliseconds.
const EPOCH_JUMP_MAX: u64 = 1 << 40;

/// Jumps are measured from the year 2039 if the known epoch is earlier. The clock may have been at
/// 1970 when a node took that epoch.
const EPOCH_JUMP_BASE_MIN: u64 = 1 << 41;

/// Maximum random step from one epoch to the next: 1 s, as epochs are usually milliseconds.
const START_STEP_MAX: u64 = 1000;

/// Whether `epoch` is too far above `known`, another epoch of the same node, to be accepted.
///
/// A node with an epoch near the maximum of `u64` could never take a greater one.
pub fn is_epoch_jump(epoch: u64, known: u64) -> bool {
    epoch > known.max(EPOCH_JUMP_BASE_MIN).saturating_add(EPOCH_JUMP_MAX)
}

/// Returns the epoch for a new process: above `stored`, the last one on disk, and at least
/// `wall_ms` (since 1970), in case the disk was lost. A large jump of the clock is ignored, because
/// other nodes would refuse the epoch.
///
/// `random` must be a new random number at each start. Otherwise a node could repeat its last
/// epoch, if its clock was set back and its disk lost that epoch.
pub fn next_epoch(stored: Option<u64>, wall_ms: u64, random: u64) -> u64 {
    mutant!(ReusesEpoch, return stored.unwrap_or(wall_ms));
    mutant!(TakesEpochFromClock, return wall_ms);
    let step = 1 + random % START_STEP_MAX;
    match stored {
        Some(stored) if is_epoch_jump(wall_ms, stored) => stored.saturating_add(step),
        _ => stored.unwrap_or(0).saturating_add(step).max(wall_ms),
    }
}

impl foca::Identity for Identity {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        mutant!(NeverRenewsIdentity, return None);
        Some(Self { renew: self.renew.checked_add(1)?, ..*self })
    }

    fn addr(&self) -> SocketAddr {
        self.addr
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        mutant!(PrefersOlderIdentity, return self.rank() < adversary.rank());
        self.rank() > adversary.rank()
    }
}
