//! Finds what is wrong with the network between this node and members that are alive.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use super::Cluster;
use crate::NodeId;
use crate::identity::Identity;

/// Stalled streams of one member that are worth a warning. One may be a stall of its process.
const STALLS_MIN: u32 = 2;

/// Stalls are forgotten after this time without another. A node that lacks something asks again
/// within seconds, and a stream stalls for ten.
const STALLS_REMEMBERED: Duration = Duration::from_secs(30);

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

/// For each member whose streams have stalled: when the last one did, and how many have.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<NodeId, (Moment, u32)>);

impl Stalls {
    pub(super) fn note(&mut self, member: NodeId, now: Moment) {
        let (last, count) = self.0.entry(member).or_default();
        *last = now;
        *count = count.saturating_add(1);
    }

    pub(super) fn forget(&mut self, member: NodeId) {
        self.0.remove(&member);
    }

    pub(super) fn expire(&mut self, now: Moment) {
        self.0.retain(|_, (last, _)| now.since(*last) < STALLS_REMEMBERED);
    }

    fn members(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, (_, count))| *count >= STALLS_MIN).map(|(&node, _)| node)
    }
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
        let patience = SUSPICIONS_REFUTED_MIN * self.boot.timings.suspicion;
        let unreachable = paths.unreachable(now, patience).filter_map(member);
        troubles.extend(unreachable.map(PathTrouble::Unreachable));
        troubles.extend(self.stalls.members().filter_map(member).map(PathTrouble::StreamsStall));
        troubles
    }
}
