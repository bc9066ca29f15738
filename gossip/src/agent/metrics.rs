//! Metrics of the cluster, and the latest members that came or went.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use super::Handle;
use crate::NodeId;
use crate::counters::COUNTERS;
use crate::identity::Identity;
use crate::message::Liveness;

/// Most members whose downs are counted separately. If more go down, the cause is a common one.
const MEMBERS_MAX: usize = 100;

/// Metrics of the cluster as one node sees it.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// This node.
    pub node: NodeId,
    /// The cluster's name.
    pub cluster_name: String,
    /// Number of members by state. This node counts as alive.
    pub members: [(&'static str, u64); 4],
    /// A hash of the active members and of those that left. Nodes with equal hashes agree.
    pub members_hash: u32,
    /// A hash of all node states' versions. Nodes with equal hashes know the same topics.
    pub topics_hash: u32,
    /// Topics known in the cluster.
    pub topics: usize,
    /// Time since this node last compared its catalogue with another node's.
    pub age: Option<Duration>,
    /// Number of waiters of [`Handle::watch`].
    pub watches: usize,
    /// Datagrams received.
    pub datagrams_in: u64,
    /// All of [`COUNTERS`].
    pub counters: Vec<(&'static str, u64)>,
    /// How often members came up and went down.
    pub transitions: Transitions,
}

/// How often members came up, and how often each went down without leaving.
#[derive(Clone, Debug, Default)]
pub struct Transitions {
    /// How often any member came up, returns included.
    pub ups: u64,
    /// By member: its last address, and how often it went down.
    pub downs: BTreeMap<NodeId, (SocketAddr, u64)>,
    /// How often other members went down, once `downs` is full.
    pub other_downs: u64,
    /// The latest of these events, newest first.
    recent: VecDeque<Transition>,
}

impl Transitions {
    pub(super) fn add_recent(&mut self, at: i64, member: &Identity, kind: TransitionKind) {
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front(Transition { at, node: member.node, address: member.addr, kind });
    }

    pub(super) fn went_down(&mut self, member: &Identity) {
        let address = member.addr;
        let is_full = self.downs.len() >= MEMBERS_MAX;
        match self.downs.get_mut(&member.node) {
            Some(known) => *known = (address, known.1 + 1),
            None if is_full => self.other_downs += 1,
            None => drop(self.downs.insert(member.node, (address, 1))),
        }
    }
}

impl Handle {
    /// The latest transitions, newest first.
    pub fn recent_transitions(&self) -> Vec<Transition> {
        self.shared.transitions.lock().recent.iter().copied().collect()
    }

    /// Collects the metrics. Takes short locks and reads every member.
    pub fn metrics(&self) -> Metrics {
        let shared = &self.shared;
        let mut metrics = Metrics {
            topics: shared.view.topic_count(),
            age: shared.view.gossip_age(),
            watches: shared.watches.count(),
            transitions: shared.transitions.lock().clone(),
            ..Metrics::default()
        };
        let cluster = shared.cluster.lock();
        let membership = cluster.membership();
        let mut alive = 0;
        let mut suspect = 0;
        let mut down = 0;
        let mut left = 0;
        let dead = membership.down();
        let me = membership.me();
        let is_own_past = |id: &Identity| id.node == me.node && *id != me;
        for member in membership.states().into_iter().filter(|it| !is_own_past(&it.identity)) {
            *match member.liveness {
                Liveness::Alive => &mut alive,
                Liveness::Suspect => &mut suspect,
                Liveness::Down if !dead.contains(&member.identity) => &mut left,
                Liveness::Down => &mut down,
            } += 1;
        }
        metrics.members = [("alive", alive), ("suspect", suspect), ("down", down), ("left", left)];
        // Prometheus sees no increase in the first value of a series, so each begins at 0.
        for member in membership.active().values() {
            if metrics.transitions.downs.len() < MEMBERS_MAX {
                metrics.transitions.downs.entry(member.node).or_insert((member.addr, 0));
            }
        }
        metrics.node = membership.me().node;
        metrics.cluster_name = cluster.name().to_owned();
        let hash = membership.view_hash();
        metrics.members_hash = (hash ^ (hash >> 32)) as u32;
        metrics.topics_hash = cluster.catalogue().digest().values(Some(1))[0];
        let counters = cluster.counters();
        drop(cluster);
        let count = |name: &str| counters.get(name).copied().unwrap_or(0);
        metrics.datagrams_in = count("datagrams_in");
        metrics.counters = COUNTERS.iter().map(|name| (*name, count(name))).collect();
        metrics
    }
}

/// Most transitions remembered.
const RECENT_MAX: usize = 32;

/// A member that came or went, as this node noticed it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Transition {
    /// Unix nanoseconds.
    pub at: i64,
    /// The member.
    pub node: NodeId,
    /// Its gossip address.
    pub address: SocketAddr,
    /// What happened to it.
    pub kind: TransitionKind,
}

/// What happened to a member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TransitionKind {
    /// It joined, or came back.
    Up,
    /// It was found to be dead.
    Down,
    /// It has left.
    Left,
}

impl TransitionKind {
    /// Its name in the HTTP API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Left => "left",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, port: u16) -> Identity {
        let addr = SocketAddr::from(([127, 0, 0, 1], port));
        Identity { addr, node: NodeId(node), epoch: 1, renew: 0 }
    }

    #[test]
    fn only_so_many_members_are_counted_one_by_one() {
        let mut transitions = Transitions::default();
        for node in 0..MEMBERS_MAX as u64 + 7 {
            transitions.went_down(&member(node, 1));
        }
        transitions.went_down(&member(3, 2));
        assert_eq!((transitions.downs.len(), transitions.other_downs), (MEMBERS_MAX, 7));
        assert_eq!(transitions.downs[&NodeId(3)], (([127, 0, 0, 1], 2).into(), 2));
    }

    #[test]
    fn only_the_last_transitions_are_remembered_and_the_newest_comes_first() {
        let mut transitions = Transitions::default();
        for epoch in 0..3 * RECENT_MAX as u64 {
            let addr = SocketAddr::from(([127, 0, 0, 1], 1));
            let member = Identity { addr, node: NodeId(epoch), epoch, renew: 0 };
            transitions.add_recent(
                0,
                &member,
                if epoch % 2 == 0 { TransitionKind::Down } else { TransitionKind::Up },
            );
        }
        let last: Vec<_> =
            transitions.recent.iter().map(|it| (it.node.0, it.kind.as_str())).take(2).collect();
        assert_eq!(last, [(95, "up"), (94, "down")]);
        assert_eq!(transitions.recent.len(), RECENT_MAX);
    }
}
