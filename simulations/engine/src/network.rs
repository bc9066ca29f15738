//! The network between the nodes: which links are blocked, how good the others are, and which
//! datagrams arrive.

mod blocked_links;
mod components;
mod delay;

use std::collections::VecDeque;

use rustc_hash::FxHashMap;

use crate::plan::{Burst, Fault, Link, Plan};
use crate::rng::{Domain, Draw};

pub use blocked_links::BlockedLinks;
pub(crate) use components::Components;

pub(crate) use delay::NORMAL_P99;
use delay::delay_ns;

/// Time between retransmissions on a stream, in ns: the smallest timeout of Linux.
pub(crate) const RETRY_NS: u64 = 200_000_000;

/// Numbers of a datagram's values in its [`Draw`]. Delays take two values each.
mod field {
    pub(super) const LOSS: u64 = 0;
    pub(super) const DELAY: u64 = 1;
    pub(super) const DUP: u64 = 3;
    pub(super) const DUP_DELAY: u64 = 4;
    pub(super) const REORDER: u64 = 6;
    pub(super) const REORDER_BY: u64 = 7;
    pub(super) const CORRUPT: u64 = 8;
    pub(super) const CORRUPT_AT: u64 = 9;
    pub(super) const TRUNCATE: u64 = 10;
    pub(super) const TRUNCATE_AT: u64 = 11;
    pub(super) const BURST: u64 = 12;
    pub(super) const BURST_STEP: u64 = 13;
    pub(super) const DUP_REORDER: u64 = 14;
    pub(super) const DUP_REORDER_BY: u64 = 15;
}

/// The outcome for a datagram.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fate {
    /// The datagram is lost, for this reason.
    Lost(&'static str),
    /// The datagram arrives after this many ns. `again`: the delay of a copy, which may come first.
    Arrives { after: u64, again: Option<u64>, damage: Damage },
}

/// Changes to a datagram's bytes on its way.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Damage {
    /// Flips the bit at this share of the length.
    pub(crate) flip: Option<f64>,
    /// Keeps only this share of the bytes.
    pub(crate) keep: Option<f64>,
}

impl Damage {
    /// Changes the bytes.
    pub(crate) fn apply(&self, bytes: &mut Vec<u8>) {
        if let Some(share) = self.keep {
            bytes.truncate((bytes.len() as f64 * share) as usize);
        }
        if let Some(share) = self.flip {
            let bit = ((bytes.len() * 8) as f64 * share) as usize;
            if let Some(byte) = bytes.get_mut(bit / 8) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }
}

/// Links between nodes, each direction separately.
#[derive(Debug)]
pub(crate) struct Network {
    nodes: usize,
    datagram_rng: Domain,
    stream_rng: Domain,
    /// Datagrams and stream items sent so far on each link, `from * nodes + to`.
    sent: Vec<u32>,
    streamed: FxHashMap<usize, u32>,
    blocked: BlockedLinks,
    /// The plan's link, then those of its rules, then those of faults.
    qualities: Vec<Link>,
    /// By link: index into `qualities`. Empty while all links have the first.
    quality_of: Vec<u16>,
    /// Links in the bad state of [`Burst`].
    bad: FxHashMap<usize, bool>,
    /// When each datagram that waits for a link with a rate will have left.
    departures: FxHashMap<usize, VecDeque<u64>>,
    /// Nodes whose links to each other ignore all faults.
    healed: Option<Vec<usize>>,
}

impl Network {
    /// The network of `plan`, before any fault.
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut network = Self {
            nodes: plan.nodes,
            datagram_rng: Domain::new(plan.seed, "net"),
            stream_rng: Domain::new(plan.seed, "stream"),
            sent: vec![0; plan.nodes * plan.nodes],
            streamed: FxHashMap::default(),
            blocked: BlockedLinks::new(plan.nodes),
            qualities: Vec::new(),
            quality_of: Vec::new(),
            bad: FxHashMap::default(),
            departures: FxHashMap::default(),
            healed: None,
        };
        network.update(plan, std::iter::empty());
        network
    }

    /// Applies `faults`, and no others.
    pub(crate) fn update<'a>(&mut self, plan: &'a Plan, faults: impl Iterator<Item = &'a Fault>) {
        self.blocked = BlockedLinks::new(self.nodes);
        self.qualities.clear();
        self.add_quality(&plan.link);
        self.quality_of.clear();
        for rule in &plan.link_rules {
            let quality = self.add_quality(&rule.link);
            self.set(&rule.from, &rule.to, quality);
            if rule.both {
                self.set(&rule.to, &rule.from, quality);
            }
        }
        let usual = self.quality_of.clone();
        for fault in faults {
            match fault {
                Fault::Partition(partition) => self.blocked.add(partition),
                Fault::Link { from, to, link } => {
                    let quality = self.add_quality(link);
                    self.set(from, to, quality);
                }
                _ => {}
            }
        }
        if let Some(core) = &self.healed {
            self.blocked.heal(core);
            if !self.quality_of.is_empty() {
                for &from in core {
                    for &to in core {
                        let at = from * self.nodes + to;
                        self.quality_of[at] = usual.get(at).copied().unwrap_or(0);
                    }
                }
            }
        }
    }

    /// Restores the planned links between these nodes for the rest of the run.
    pub(crate) fn heal(&mut self, nodes: &[usize]) {
        self.healed = Some(nodes.to_vec());
    }

    fn add_quality(&mut self, link: &Link) -> u16 {
        self.qualities.push(link.clone());
        u16::try_from(self.qualities.len() - 1).unwrap_or(0)
    }

    fn set(&mut self, from: &[usize], to: &[usize], quality: u16) {
        if self.quality_of.is_empty() {
            self.quality_of = vec![0; self.nodes * self.nodes];
        }
        let all: Vec<usize> = (0..self.nodes).collect();
        let or_all = |some: &[usize]| if some.is_empty() { all.clone() } else { some.to_vec() };
        let to = or_all(to);
        for from in or_all(from) {
            for &to in &to {
                if let Some(place) = self.quality_of.get_mut(from * self.nodes + to) {
                    *place = quality;
                }
            }
        }
    }

    /// Whether datagrams from `from` reach `to`.
    pub(crate) fn reaches(&self, from: usize, to: usize) -> bool {
        !self.blocked.contains(from, to)
    }

    /// Whether a stream gets through, which needs both directions. Retransmission does not help on
    /// a link that drops every packet.
    pub(crate) fn connects(&self, one: usize, other: usize) -> bool {
        let passes = |from: usize, to: usize| {
            self.reaches(from, to) && self.link(from * self.nodes + to).loss < 1.0
        };
        passes(one, other) && passes(other, one)
    }

    /// Whether the receiver sees another source address than the sender has.
    pub(crate) fn translates(&self, from: usize, to: usize) -> bool {
        self.link(from * self.nodes + to).nat
    }

    fn link(&self, at: usize) -> &Link {
        let quality = self.quality_of.get(at).copied().unwrap_or(0);
        &self.qualities[usize::from(quality)]
    }

    /// Sends a datagram of `len` bytes at `now`. Its randomness depends on the link and on the
    /// number of datagrams before it.
    pub(crate) fn carry(&mut self, from: usize, to: usize, len: usize, now: u64) -> Fate {
        let at = from * self.nodes + to;
        let number = self.sent[at];
        self.sent[at] = number.wrapping_add(1);
        let draw = self.datagram_rng.draw(&[from as u64, to as u64, u64::from(number)]);
        if !self.reaches(from, to) {
            return Fate::Lost("cut");
        }
        let Link { loss, burst, mtu, blocks_udp, .. } = *self.link(at);
        if blocks_udp {
            return Fate::Lost("firewall");
        }
        if mtu.is_some_and(|mtu| len > mtu) {
            return Fate::Lost("mtu");
        }
        if burst.is_some_and(|burst| self.is_lost_in_burst(at, &burst, draw))
            || draw.chance(field::LOSS, loss)
        {
            return Fate::Lost("loss");
        }
        let Some(waits) = self.queue(at, len, now) else { return Fate::Lost("queue") };
        let link = self.link(at);
        let takes = |delay, is_late, by| {
            let is_late = draw.chance(is_late, link.reorder);
            let late =
                if is_late { link.reorder_by.as_nanos() as f64 * draw.unit(by) } else { 0.0 };
            waits + delay_ns(&link.delay, draw, delay) + late as u64
        };
        let after = takes(field::DELAY, field::REORDER, field::REORDER_BY);
        // Each copy has its own delay: one may arrive at once, and the other a minute later.
        let again = draw
            .chance(field::DUP, link.dup)
            .then(|| takes(field::DUP_DELAY, field::DUP_REORDER, field::DUP_REORDER_BY));
        let flip = draw.chance(field::CORRUPT, link.corrupt);
        let is_truncated = draw.chance(field::TRUNCATE, link.truncate);
        let damage = Damage {
            flip: flip.then(|| draw.unit(field::CORRUPT_AT)),
            keep: is_truncated.then(|| draw.unit(field::TRUNCATE_AT)),
        };
        Fate::Arrives { after, again, damage }
    }

    /// Time that a link with a rate needs for `len` bytes, in ns.
    pub(crate) fn stream_sending(&self, from: usize, to: usize, len: usize) -> u64 {
        let link = self.link(from * self.nodes + to);
        link.rate.map_or(0, |rate| sending_ns(len, rate))
    }

    /// Delay of an item on a stream, in ns. Lost packets are retransmitted.
    pub(crate) fn stream_delay(&mut self, from: usize, to: usize) -> u64 {
        const RETRIES_MAX: u64 = 5;
        let at = from * self.nodes + to;
        let number = self.streamed.entry(at).or_default();
        let draw = self.stream_rng.draw(&[from as u64, to as u64, u64::from(*number)]);
        *number = number.wrapping_add(1);
        let link = self.link(at);
        let lost = (0..RETRIES_MAX)
            .take_while(|retry| draw.chance(field::BURST_STEP + 1 + retry, link.loss))
            .count() as u64;
        delay_ns(&link.delay, draw, field::DELAY) + lost * RETRY_NS
    }

    fn is_lost_in_burst(&mut self, at: usize, burst: &Burst, draw: Draw) -> bool {
        let bad = self.bad.entry(at).or_default();
        let flips = if *bad { burst.exit } else { burst.enter };
        *bad ^= draw.chance(field::BURST_STEP, flips);
        *bad && draw.chance(field::BURST, burst.loss)
    }

    /// Time that a datagram needs to leave over a link with a rate. `None`: the queue is full.
    fn queue(&mut self, at: usize, len: usize, now: u64) -> Option<u64> {
        let Link { rate: Some(rate), queue: capacity, .. } = *self.link(at) else { return Some(0) };
        let waiting = self.departures.entry(at).or_default();
        while waiting.front().is_some_and(|&departs| departs <= now) {
            waiting.pop_front();
        }
        if waiting.len() >= capacity {
            return None;
        }
        let departs = waiting.back().copied().unwrap_or(now).max(now) + sending_ns(len, rate);
        waiting.push_back(departs);
        Some(departs - now)
    }
}

fn sending_ns(len: usize, bytes_per_second: u64) -> u64 {
    (len as u64).saturating_mul(1_000_000_000) / bytes_per_second.max(1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_stream_passes_a_firewall_for_udp_but_no_link_that_drops_everything() {
        let connects = |link: Link| {
            let plan = Plan::calm(2, 1);
            let mut network = Network::new(&plan);
            let fault = Fault::Link { from: vec![0], to: vec![1], link };
            network.update(&plan, std::iter::once(&fault));
            [network.connects(0, 1), network.connects(1, 0)]
        };
        assert_eq!(connects(Link { blocks_udp: true, ..Link::LAN }), [true, true]);
        assert_eq!(connects(Link { loss: 0.9, ..Link::LAN }), [true, true]);
        assert_eq!(connects(Link { loss: 1.0, ..Link::LAN }), [false, false]);
    }

    #[test]
    fn of_a_datagram_that_comes_twice_one_copy_may_be_there_at_once_and_the_other_much_later() {
        let mut plan = Plan::calm(2, 1);
        plan.link.dup = 1.0;
        plan.link.reorder = 0.5;
        plan.link.reorder_by = Duration::from_secs(60);
        let mut network = Network::new(&plan);
        let mut later = 0;
        let mut sooner = 0;
        let at_once = 50_000_000;
        let late = 10_000_000_000;
        for _ in 0..1000 {
            let Fate::Arrives { after, again: Some(again), .. } = network.carry(0, 1, 100, 0)
            else {
                continue;
            };
            later += u32::from(after < at_once && again > late);
            sooner += u32::from(again < at_once && after > late);
        }
        // Half of each pair are late, and five in six of those by more than ten seconds.
        for count in [later, sooner] {
            assert!((150..270).contains(&count), "{later} {sooner}");
        }
    }
}
