//! What this node knows of its seeds: which node each address leads to, and why one fails.
//!
//! A seed is matched by the id of the node that answers. Its address may differ from the one that
//! the node advertises, and may lead to another node at each call, as a load balancer's does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;

use super::Boot;
use crate::NodeId;
use crate::identity::Identity;

/// Calls in a row that must lead back to this node before it takes itself for the first one. Behind
/// a load balancer with one other node, that happens by chance in one start of 256.
const OWN_ANSWERS_MIN: u32 = 8;

/// How long older nodes may need to find this one through a name that has just got an address. They
/// may have its last answer in a cache, and the name may now lead only to new nodes.
const NEW_NAME_FOR: Duration = Duration::from_secs(120);

/// Why this node cannot join through a seed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum SeedTrouble {
    /// Its name has no address.
    Unresolved,
    /// It takes no connection, or does not answer on it.
    Silent,
    /// It takes connections, and ends them without a reason.
    Closes,
    /// It answers in HTTP.
    Http,
    /// It answers in some other protocol.
    NotGossip,
    /// It has another key, or only one of the two nodes has a key.
    OtherKey,
    /// It has another cluster name.
    OtherName,
    /// It is too old for this node, or this node for it.
    OtherVersion,
    /// Its cluster has the same name, but another id.
    OtherCluster,
}

impl SeedTrouble {
    /// Whether something answers there, so that waiting does not help.
    pub const fn is_refusal(self) -> bool {
        !matches!(self, Self::Unresolved | Self::Silent)
    }
}

/// A seed that fails.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SeedFailure {
    /// Its place among the flags.
    pub seed: usize,
    /// The address of the last call that failed.
    pub addr: Option<SocketAddr>,
    /// The cause.
    pub trouble: SeedTrouble,
}

/// The seeds whose names were looked up.
#[derive(Debug, Default)]
pub(super) struct Seeds {
    /// By their place among the flags.
    seeds: BTreeMap<usize, Seed>,
    /// By each address of a seed at which a node has answered.
    answers: BTreeMap<SocketAddr, Answer>,
    /// Until when older nodes may still have the last answer for a seed's name.
    new_name_until: Moment,
}

#[derive(Debug, Default)]
struct Seed {
    addrs: Vec<SocketAddr>,
    /// The result of the last call that failed.
    failure: Option<SeedFailure>,
    /// Whether it was a member once. From then on the list of members tells its state.
    was_met: bool,
}

impl Seed {
    fn failure_to_report(&self) -> Option<SeedFailure> {
        // A member that stops closes its connections too.
        let refuses = |trouble: SeedTrouble| trouble.is_refusal() && trouble != SeedTrouble::Closes;
        self.failure.filter(|it| !self.was_met || refuses(it.trouble))
    }
}

/// The node that has last answered at an address.
#[derive(Clone, Copy, Debug)]
struct Answer {
    node: NodeId,
    /// Calls in a row that it has answered.
    count: u32,
    /// Whether another node has answered there before.
    is_shared: bool,
}

/// Where an address leads.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Destination {
    /// To one member, or it is this node's own gossip address. It needs no call.
    Settled,
    /// To this node, at every call so far. Other nodes may yet come behind it.
    Own,
    /// To several nodes, of which the last was this node or a member. The others may have formed a
    /// separate cluster.
    Shared,
    /// To no known member.
    Unknown,
}

impl Seeds {
    pub(super) fn resolved(&mut self, now: Moment, index: usize, addrs: &[SocketAddr]) {
        let seed = self.seeds.entry(index).or_default();
        seed.addrs = addrs.to_vec();
        seed.failure.take_if(|it| it.trouble == SeedTrouble::Unresolved);
        if addrs.is_empty() {
            let trouble = SeedTrouble::Unresolved;
            seed.failure = Some(SeedFailure { seed: index, addr: None, trouble });
            if !seed.was_met {
                self.note_new_name(now, NEW_NAME_FOR);
            }
        }
        self.answers.retain(|addr, _| self.seeds.values().any(|seed| seed.addrs.contains(addr)));
    }

    pub(super) fn failed(&mut self, addr: SocketAddr, trouble: SeedTrouble) {
        for (&index, seed) in self.seeds.iter_mut().filter(|(_, it)| it.addrs.contains(&addr)) {
            seed.failure = Some(SeedFailure { seed: index, addr: Some(addr), trouble });
        }
    }

    /// Notes that `node` has answered a call to `addr`.
    pub(super) fn answered(&mut self, addr: SocketAddr, node: NodeId) {
        if !self.seeds.values().any(|seed| seed.addrs.contains(&addr)) {
            return;
        }
        let answer =
            self.answers.entry(addr).or_insert(Answer { node, count: 0, is_shared: false });
        if answer.node != node {
            *answer = Answer { node, count: 0, is_shared: true };
        }
        answer.count = answer.count.saturating_add(1);
    }

    /// Whether `node` has answered at `addr`, but not often enough to be the only node there.
    pub(super) fn may_hide_others(&self, addr: SocketAddr, node: NodeId) -> bool {
        mutant!(NeverRedialsOwnAddress, return false);
        self.answers.get(&addr).is_some_and(|it| it.node == node && it.count < OWN_ANSWERS_MIN)
    }

    pub(super) fn met(&mut self, addr: SocketAddr) {
        for seed in self.seeds.values_mut().filter(|seed| seed.addrs.contains(&addr)) {
            seed.was_met = true;
            seed.failure = None;
        }
    }

    /// Notes a new member. It may be any silent seed under another address; the next call shows it.
    pub(super) fn member_came(&mut self, addr: SocketAddr) {
        self.met(addr);
        for seed in self.seeds.values_mut() {
            seed.failure.take_if(|it| !it.trouble.is_refusal());
        }
    }

    /// Where `addr` leads, as far as this node knows.
    pub(super) fn destination(
        &self,
        addr: SocketAddr,
        boot: &Boot,
        active: &BTreeMap<NodeId, Identity>,
    ) -> Destination {
        if addr == boot.addr || active.values().any(|id| id.addr == addr) {
            return Destination::Settled;
        }
        let Some(answer) = self.answers.get(&addr) else { return Destination::Unknown };
        if answer.node == boot.node {
            return if self.may_hide_others(addr, answer.node) {
                Destination::Shared
            } else {
                Destination::Own
            };
        }
        match (active.contains_key(&answer.node), answer.is_shared) {
            (true, false) => Destination::Settled,
            (true, true) => Destination::Shared,
            (false, _) => Destination::Unknown,
        }
    }

    /// Whether a seed has led to another member, or all seeds lead only to this node.
    pub(super) fn has_reached_any(&self, boot: &Boot, active: &BTreeMap<NodeId, Identity>) -> bool {
        let destination = |addr: &SocketAddr| self.destination(*addr, boot, active);
        let is_own =
            |addr: &SocketAddr| *addr == boot.addr || destination(addr) == Destination::Own;
        let is_member =
            |addr: &SocketAddr| !is_own(addr) && destination(addr) != Destination::Unknown;
        let is_only_own = |seed: &Seed| !seed.addrs.is_empty() && seed.addrs.iter().all(is_own);
        self.seeds.values().any(|seed| seed.was_met || seed.addrs.iter().any(is_member))
            || self.seeds.len() == boot.seeds && self.seeds.values().all(is_only_own)
    }

    /// Whether a seed has never answered. It may be beyond a partition or a wrong DNS answer, with
    /// a cluster of which no member is known here.
    pub(super) fn has_silent(&self, boot: &Boot, active: &BTreeMap<NodeId, Identity>) -> bool {
        let is_unknown =
            |addr: &SocketAddr| self.destination(*addr, boot, active) == Destination::Unknown;
        self.seeds.values().any(|seed| {
            let has_answered =
                seed.was_met || seed.failure.is_some_and(|it| it.trouble.is_refusal());
            !has_answered && seed.addrs.iter().all(is_unknown)
        })
    }

    /// Notes that a name without an address, here or at a member, stays new for `time`.
    pub(super) fn note_new_name(&mut self, now: Moment, time: Duration) {
        self.new_name_until = self.new_name_until.max(now + time.min(NEW_NAME_FOR));
    }

    /// For how much longer a name counts as new. `None`: no name has just got its first address.
    pub(super) fn new_name_for(&self, now: Moment) -> Option<Duration> {
        (now < self.new_name_until).then(|| self.new_name_until.since(now))
    }

    /// Seeds that refuse this node or were never met.
    pub(super) fn troubles(
        &self,
        boot: &Boot,
        active: &BTreeMap<NodeId, Identity>,
    ) -> Vec<SeedFailure> {
        let destination = |addr: &SocketAddr| self.destination(*addr, boot, active);
        let is_own =
            |addr: &SocketAddr| *addr == boot.addr || destination(addr) == Destination::Own;
        let is_member =
            |addr: &SocketAddr| !is_own(addr) && destination(addr) != Destination::Unknown;
        let troubles = self.seeds.values().filter_map(|seed| {
            let failure = seed.failure_to_report()?;
            let is_here = seed.addrs.iter().any(is_member)
                || !seed.addrs.is_empty() && seed.addrs.iter().all(|it| *it == boot.addr)
                || failure.trouble == SeedTrouble::Silent && seed.addrs.iter().any(is_own);
            (!is_here).then_some(failure)
        });
        troubles.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_new_for_a_while_after_its_first_address() {
        let addr = SocketAddr::from(([10, 0, 0, 1], 4162));
        let mut seeds = Seeds::default();
        seeds.resolved(Moment(0), 0, &[]);
        seeds.resolved(Moment(1), 0, &[addr]);
        seeds.met(addr);
        assert!(seeds.new_name_for(Moment(2)).is_some());

        let later = Moment(0) + NEW_NAME_FOR;
        seeds.resolved(later, 0, &[]);
        assert_eq!(seeds.new_name_for(later), None);
    }

    #[test]
    fn a_seed_that_was_a_member_is_reported_only_if_it_gives_a_reason() {
        let is_reported = |was_met, trouble| {
            let failure = Some(SeedFailure { seed: 0, addr: None, trouble });
            Seed { failure, was_met, ..Seed::default() }.failure_to_report().is_some()
        };
        assert!(is_reported(false, SeedTrouble::Closes) && !is_reported(true, SeedTrouble::Closes));
        assert!(is_reported(true, SeedTrouble::OtherKey));
    }
}
