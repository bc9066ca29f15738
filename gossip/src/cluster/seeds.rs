//! What calls to the seeds have led to, for operators. No decision depends on it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::Cluster;

/// Why a seed is no way into the cluster.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum SeedTrouble {
    /// Its name has no address.
    Nameless,
    /// It takes no connection.
    Silent,
    /// It takes connections, and ends them without letting this node in.
    Refuses,
}

/// The seeds whose names were looked up, by their place among the flags.
#[derive(Debug, Default)]
pub(super) struct Seeds(BTreeMap<usize, Seed>);

#[derive(Debug, Default)]
struct Seed {
    addrs: Vec<SocketAddr>,
    /// The result of the last call that failed.
    failure: Option<SeedTrouble>,
    /// Whether it was a member once. From then on the list of members tells its state.
    was_met: bool,
}

impl Seeds {
    pub(super) fn resolved(&mut self, seed: usize, addrs: &[SocketAddr]) {
        let seed = self.0.entry(seed).or_default();
        seed.addrs = addrs.to_vec();
        seed.failure.take_if(|it| *it == SeedTrouble::Nameless);
        if addrs.is_empty() {
            seed.failure = Some(SeedTrouble::Nameless);
        }
    }

    pub(super) fn failed(&mut self, addr: SocketAddr, has_refused: bool) {
        let trouble = if has_refused { SeedTrouble::Refuses } else { SeedTrouble::Silent };
        self.at(addr).for_each(|seed| seed.failure = Some(trouble));
    }

    pub(super) fn met(&mut self, addr: SocketAddr) {
        self.at(addr).for_each(|seed| (seed.was_met, seed.failure) = (true, None));
    }

    /// Notes a new member. It may be any silent seed under another address; the next call shows it.
    pub(super) fn member_came(&mut self, addr: SocketAddr) {
        self.met(addr);
        for seed in self.0.values_mut() {
            seed.failure.take_if(|it| *it != SeedTrouble::Refuses);
        }
    }

    fn at(&mut self, addr: SocketAddr) -> impl Iterator<Item = &mut Seed> {
        self.0.values_mut().filter(move |seed| seed.addrs.contains(&addr))
    }
}

impl Cluster {
    /// Seeds that refuse this node or were never met, by their place among the flags.
    pub fn seed_troubles(&self) -> Vec<(usize, SeedTrouble)> {
        let is_member =
            |addr: &SocketAddr| self.membership.active().values().any(|id| id.addr == *addr);
        let is_own = |addr: &SocketAddr| self.join.own_addrs.contains(addr);
        let troubles = self.join.seeds.0.iter().filter_map(|(&index, seed)| {
            let is_here = seed.addrs.iter().any(is_member)
                || !seed.addrs.is_empty() && seed.addrs.iter().all(is_own)
                || seed.failure == Some(SeedTrouble::Silent) && seed.addrs.iter().any(is_own);
            let trouble = seed.failure.filter(|it| !seed.was_met || *it == SeedTrouble::Refuses)?;
            (!is_here).then_some((index, trouble))
        });
        troubles.collect()
    }
}
