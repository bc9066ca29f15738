//! Finds what is wrong with the network between this node and members that are alive.

use grapevine_protocol::Moment;

use super::Cluster;
use crate::NodeId;
use crate::identity::Identity;

/// A member that answers no probe is down after at most two suspicions' time. If it is still a
/// member after this many, it refutes the suspicions by some other way.
const SUSPICIONS_REFUTED_MIN: u32 = 3;

/// A fault of the network that gossip works around, or cannot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PathTrouble {
    /// All members answer this node only over TCP.
    NoUdp,
    /// This member answers only over TCP.
    NoUdpTo(Identity),
    /// This member is alive, but does not answer at the address that it advertises.
    Unreachable(Identity),
    /// Streams between this member and this node open, and do not finish.
    StreamsStall(Identity),
}

impl Cluster {
    /// What is wrong between this node and its members.
    pub fn path_troubles(&self, now: Moment) -> Vec<PathTrouble> {
        let active = self.membership.active();
        let paths = self.membership.paths();
        let member = |node: NodeId| active.get(&node).copied();
        let mut troubles = Vec::new();
        if paths.surely_lacks_udp() && !active.is_empty() {
            troubles.push(PathTrouble::NoUdp);
        } else {
            troubles.extend(paths.stream_only().filter_map(member).map(PathTrouble::NoUdpTo));
        }
        let timeout = SUSPICIONS_REFUTED_MIN * self.boot.timings.suspicion;
        let unreachable = paths.unreachable(now, timeout).filter_map(member);
        troubles.extend(unreachable.map(PathTrouble::Unreachable));
        troubles.extend(self.stalls.members().filter_map(member).map(PathTrouble::StreamsStall));
        troubles
    }
}
