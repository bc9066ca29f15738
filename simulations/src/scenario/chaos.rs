//! `[chaos]`: random faults that a seed adds.
//!
//! A little of every fault in every run would hide bugs. So each class is off in half of the seeds,
//! and its intensity is drawn on a logarithmic scale. Each fault has its own key, so removing one
//! does not change the others.

mod class;

use std::time::Duration;

pub(super) use self::class::ChaosClass;
use self::class::USUAL;
use crate::plan::{Burst, Delay, DiskFate, DiskTrouble, Fault, Knobs, Link, Partition, TimedFault};
use crate::scenario::drawn::{PlanRng, rounded};
use crate::scenario::error::Checked;
use crate::scenario::expand::{Context, with_a_seed};
use crate::scenario::key::Key;
use crate::scenario::nodes::NodeSet;

/// First group number of random faults. Lower numbers are those of the file.
pub(super) const GROUPS: u32 = 1_000;
/// Number of group numbers per class.
const GROUPS_PER_CLASS: u32 = 100;
/// Maximum number of faults of one class in a run.
const FAULTS_MAX: f64 = 8.0;
/// Time per fault of one class at the highest intensity.
const FAULT_PAUSE_S: f64 = 8.0;
/// Shortest duration of a fault, and the longest at the highest intensity.
const LASTS_MIN_S: f64 = 0.3;
const LASTS_MAX_S: f64 = 20.0;

/// Everything that the random choices add to a plan.
#[derive(Debug, Default)]
pub(super) struct Drawing {
    /// Faults.
    pub faults: Vec<TimedFault>,
    /// Protocol parameters. The file's own values take precedence.
    pub knobs: Knobs,
    /// Number of stock nsqds per node.
    pub foreign: usize,
    /// Nodes that are repaired in liveness mode.
    pub core: Option<Vec<usize>>,
    /// Whether the seeds are behind a load balancer.
    pub has_balancer: bool,
}

/// Random choices for one class, or for one fault of it.
struct ChaosRng<'a> {
    class: ChaosClass,
    /// From 0 to 1.
    intensity: f64,
    /// Number of the fault within its class.
    number: u64,
    context: &'a Context,
    rng: PlanRng,
    node_set: &'a NodeSet,
}

/// Draws the faults and parameters of `[chaos]`.
pub(super) fn draw(context: &Context, table: &Key<'_>) -> Checked<Drawing> {
    let rng = context.node_set.rng;
    let mut drawing = Drawing::default();
    let mut everywhere = context.link.clone();
    let mut names = Vec::new();
    let intensity = table.get("intensity");
    let classes_key = table.get("classes");
    intensity.must_be_share()?;
    let (least, most) = intensity.range().unwrap_or((0.1, 1.0));
    let classes = classes_key.value().and_then(|all| all.clone().try_into().ok());
    let classes: Vec<ChaosClass> = classes.unwrap_or_else(|| USUAL.to_vec());
    classes_key.require(!classes.is_empty(), "name a class, or leave it out for all")?;
    for class in classes.into_iter().filter(|_| table.is_there()) {
        let ids = [class as u64];
        if rng.share("chaos.on", &ids) < 0.5 {
            continue;
        }
        let intensity = rng.log(least, most, "chaos.intensity", &ids);
        let intensity = intensity.clamp(0.0, 1.0);
        let chaos_rng =
            ChaosRng { class, intensity, number: 0, context, rng, node_set: &context.node_set };
        if let Some(name) = chaos_rng.worsen(&mut everywhere) {
            names.push(name);
            continue;
        }
        match class {
            ChaosClass::Knobs => chaos_rng.knobs(&mut drawing.knobs),
            ChaosClass::Buggify => drawing.knobs.buggify = 0.25,
            ChaosClass::Balancer => drawing.has_balancer = true,
            ChaosClass::Foreign => drawing.foreign = 1 + chaos_rng.index(3, "foreign"),
            ChaosClass::Core => {
                let seeds: Vec<usize> = (0..context.node_set.nodes.min(2)).collect();
                drawing.core =
                    Some(with_a_seed(context.node_set.random("run.liveness.core", &[]), &seeds));
            }
            _ => drawing.faults.extend(chaos_rng.timeline()),
        }
    }
    if !names.is_empty() {
        let (from, to) = context.window;
        drawing.faults.push(TimedFault {
            at: from,
            lasts: Some(to.saturating_sub(from)),
            fault: Fault::Link { from: Vec::new(), to: Vec::new(), link: everywhere },
            group: GROUPS,
            label: names.join(", "),
        });
    }
    Ok(drawing)
}

impl ChaosRng<'_> {
    fn ids(&self) -> [u64; 2] {
        [self.class as u64, self.number]
    }

    fn place(what: &str) -> String {
        format!("chaos.{what}")
    }

    fn share(&self, what: &str) -> f64 {
        self.rng.share(&Self::place(what), &self.ids())
    }

    fn index(&self, count: usize, what: &str) -> usize {
        self.rng.index(count, &Self::place(what), &self.ids())
    }

    fn log(&self, low: f64, high: f64, what: &str) -> f64 {
        self.rng.log(low, high, &Self::place(what), &self.ids())
    }

    fn seconds(&self, low: f64, high: f64, what: &str) -> Duration {
        let us = (self.log(low, high, what) * 1e6) as u64;
        // Rounded to whole ms from 10 ms on, for readability.
        Duration::from_micros(if us < 10_000 { us } else { us / 1_000 * 1_000 })
    }

    fn node(&self) -> usize {
        self.index(self.node_set.nodes, "node")
    }

    fn other(&self, node: usize) -> usize {
        (node + 1 + self.index(self.node_set.nodes.saturating_sub(1), "other"))
            % self.node_set.nodes
    }

    fn some(&self, count: usize, what: &str) -> Vec<usize> {
        self.node_set.some(count, &Self::place(what), &self.ids())
    }

    /// Makes all links worse if the class does that. Returns the name of the change.
    fn worsen(&self, link: &mut Link) -> Option<&'static str> {
        let bad = |most: f64| rounded(most * self.intensity);
        Some(match self.class {
            ChaosClass::Loss => {
                link.loss = link.loss.max(bad(0.3));
                "loss"
            }
            ChaosClass::BurstLoss => {
                let exit = self.log(0.05, 0.5, "burst");
                link.burst = Some(Burst { enter: bad(0.02), exit, loss: 0.9 });
                "burst loss"
            }
            ChaosClass::Delay => {
                link.delay = self.delay();
                "delay"
            }
            ChaosClass::Dup => {
                link.dup = bad(0.3);
                "duplicates"
            }
            ChaosClass::Reorder => {
                link.reorder = bad(0.2);
                link.reorder_by = self.seconds(0.01, 60.0, "reorder_by");
                "reordering"
            }
            ChaosClass::Corrupt => {
                link.corrupt = bad(0.05);
                "corruption"
            }
            ChaosClass::Truncate => {
                link.truncate = bad(0.05);
                "truncation"
            }
            ChaosClass::Rate => {
                link.rate = Some((16_384.0 / self.intensity.max(0.01)) as u64);
                link.queue = 10 + self.index(200, "queue");
                "little bandwidth"
            }
            ChaosClass::Mtu => {
                link.mtu = Some([548, 800, 1_200][self.index(3, "mtu")]);
                "small MTU"
            }
            _ => return None,
        })
    }

    fn delay(&self) -> Delay {
        let typical = self.seconds(0.0005, 0.2 * self.intensity.max(0.01), "delay");
        match self.index(5, "delay.kind") {
            0 => Delay::Const(typical),
            1 => Delay::Uniform(typical / 4, typical * 2),
            2 => Delay::Exp { min: typical / 4, mean: typical },
            3 => Delay::Lognormal { median: typical, p99: typical * 8 },
            _ => {
                let slow = typical * 20;
                Delay::Bimodal { fast: typical, slow, p_slow: rounded(0.1 * self.intensity) }
            }
        }
    }

    /// All faults of this class.
    fn timeline(mut self) -> Vec<TimedFault> {
        let (from, to) = self.context.window;
        let window = to.saturating_sub(from).as_secs_f64();
        let most = (window / FAULT_PAUSE_S * self.intensity).ceil().clamp(1.0, FAULTS_MAX);
        let count = 1 + self.index(most as usize, "count");
        // Each snapshot costs another run up to its time.
        let count = if self.class == ChaosClass::Snapshot { 1 } else { count };
        let mut faults = Vec::new();
        for number in 0..count as u64 {
            self.number = number;
            let at = from + Duration::from_millis((window * self.share("at") * 1e3) as u64);
            let longest = (LASTS_MAX_S * self.intensity).max(LASTS_MIN_S * 2.0);
            let lasts = self.log(LASTS_MIN_S, longest, "for");
            let lasts = Duration::from_millis((lasts * 1e3) as u64);
            let group = GROUPS + 1 + self.class as u32 * GROUPS_PER_CLASS + number as u32;
            let pieces = self.faults(lasts).into_iter().filter(|(after, ..)| at + *after < to);
            faults.extend(pieces.map(|(after, lasts, fault, label)| {
                let label = label.to_owned();
                TimedFault { at: at + after, lasts, fault, group, label }
            }));
        }
        faults
    }

    /// One fault of this class, which may consist of several parts.
    fn faults(&self, lasts: Duration) -> Vec<(Duration, Option<Duration>, Fault, &'static str)> {
        let node = self.node();
        let zero = Duration::ZERO;
        let with_duration = |fault: Fault, label| vec![(zero, Some(lasts), fault, label)];
        let event = |fault: Fault, label| vec![(zero, None, fault, label)];
        match self.class {
            ChaosClass::Partition => with_duration(Fault::Partition(self.split()), "partition"),
            ChaosClass::Oneway => with_duration(Fault::Partition(self.oneway()), "one way"),
            ChaosClass::Shapes => with_duration(Fault::Partition(self.shape()), "odd partition"),
            ChaosClass::Flap => self.flap(lasts),
            ChaosClass::Swizzle => self.swizzle(lasts),
            ChaosClass::Link => with_duration(self.bad_link(node), "bad link"),
            ChaosClass::NoUdp => {
                let faults = self.firewall(node).into_iter();
                faults.map(|fault| (zero, Some(lasts), fault, "no UDP")).collect()
            }
            ChaosClass::NewAddress => event(Fault::NewAddress { node }, "new address"),
            ChaosClass::Rot => {
                with_duration(Fault::Disk { node, trouble: DiskTrouble::Rot }, "disk rot")
            }
            ChaosClass::Snapshot => {
                event(Fault::Snapshot { node, age: self.seconds(0.2, 10.0, "age") }, "snapshot")
            }
            ChaosClass::Pause => with_duration(Fault::Pause { node }, "pause"),
            ChaosClass::SlowCpu => {
                let per_input = self.seconds(0.0001, 0.05 * self.intensity.max(0.01), "per_input");
                with_duration(Fault::SlowCpu { node, per_input }, "slow cpu")
            }
            ChaosClass::Leave => {
                let is_back = self.share("back") < 0.6 || self.context.seeds.first() == Some(&node);
                let restart = is_back.then(|| self.seconds(0.05, 10.0, "down"));
                event(Fault::Leave { node, restart }, "leave")
            }
            ChaosClass::Clock => {
                let (fault, label) = self.clock(node);
                with_duration(fault, label)
            }
            ChaosClass::Disk => {
                let trouble = match self.index(4, "trouble") {
                    0 => DiskTrouble::Slow(self.seconds(0.001, 2.0, "slow")),
                    1 => DiskTrouble::Full,
                    2 => DiskTrouble::Torn(rounded(self.share("torn"))),
                    _ if self.share("fsync") < 0.5 => DiskTrouble::FsyncLies,
                    _ => DiskTrouble::FsyncFails,
                };
                with_duration(Fault::Disk { node, trouble }, "disk")
            }
            ChaosClass::Wire => with_duration(Fault::Wire { node, version: 0x7f }, "wire version"),
            ChaosClass::Junk => {
                let per_second = self.log(1.0, 1.0 + 50.0 * self.intensity, "per_second");
                with_duration(Fault::Junk { node, per_second }, "junk")
            }
            ChaosClass::Burst => {
                let topics = self.log(2.0, 2.0 + 200.0 * self.intensity, "topics") as usize;
                let channels = self.index(4, "channels");
                let delete_after = (self.share("delete") < 0.7).then_some(lasts);
                event(Fault::Burst { node, topics, channels, delete_after }, "topic burst")
            }
            ChaosClass::Tombstone => {
                let topic = self.index(self.context.topics.max(1), "topic");
                event(Fault::Tombstone { at: node, of: self.other(node), topic }, "tombstone")
            }
            _ => event(self.crash(node), "crash"),
        }
    }

    /// A firewall that drops the datagrams to `node`, those from it, both, or those of all nodes.
    fn firewall(&self, node: usize) -> Vec<Fault> {
        let link = Link { blocks_udp: true, ..self.context.link.clone() };
        let between = |from: &[usize], to: &[usize]| Fault::Link {
            from: from.to_vec(),
            to: to.to_vec(),
            link: link.clone(),
        };
        match self.index(4, "way") {
            0 => vec![between(&[], &[node])],
            1 => vec![between(&[node], &[])],
            2 => vec![between(&[], &[node]), between(&[node], &[])],
            _ => vec![between(&[], &[])],
        }
    }

    fn crash(&self, node: usize) -> Fault {
        let disk = match self.class {
            ChaosClass::PowerLoss => DiskFate::PowerLoss,
            ChaosClass::DiskLoss => DiskFate::Lose,
            ChaosClass::Rollback => DiskFate::Old(self.seconds(0.1, 20.0, "age")),
            ChaosClass::Clone => DiskFate::CloneOf(self.other(node)),
            _ => DiskFate::Keep,
        };
        let restart = (self.share("back") < 0.8).then(|| self.seconds(0.02, 15.0, "down"));
        Fault::Crash { node, restart, disk, moves: self.class == ChaosClass::Move }
    }

    fn split(&self) -> Partition {
        let nodes = self.node_set.nodes;
        let count = match self.index(3, "kind") {
            0 => nodes / 2,
            1 => 1,
            _ => 1 + self.index(nodes.saturating_sub(1), "size"),
        };
        let first = self.some(count, "who");
        if nodes > 4 && self.share("three") < 0.2 {
            let second = self.some(nodes / 3, "second");
            let second: Vec<usize> = second.into_iter().filter(|n| !first.contains(n)).collect();
            if !second.is_empty() {
                return Partition::Split(vec![first, second]);
            }
        }
        Partition::Split(vec![first])
    }

    fn oneway(&self) -> Partition {
        let few = self.some(1 + self.index(self.node_set.nodes.div_ceil(2), "size"), "who");
        let rest = self.node_set.others(&few);
        match self.index(3, "way") {
            0 => Partition::Oneway { from: few, to: rest },
            1 => Partition::Oneway { from: rest, to: few },
            _ => {
                let node = self.node();
                Partition::Oneway { from: vec![node], to: vec![self.other(node)] }
            }
        }
    }

    fn shape(&self) -> Partition {
        let nodes = self.node_set.nodes;
        match self.index(5, "shape") {
            0 => {
                let bridge = self.node();
                let count = (nodes - 1).div_ceil(2);
                let ids = [self.class as u64];
                self.node_set.bridge(bridge, count, &Self::place("side"), &ids)
            }
            1 => Partition::Ring { reach: 1 + self.index(nodes.div_ceil(4), "reach") },
            2 => Partition::Chain,
            3 => Partition::Star { hub: self.node() },
            _ => {
                let p = 0.2 + 0.6 * self.share("p");
                self.node_set.block_links(p, "chaos.cut", &self.ids())
            }
        }
    }

    fn flap(&self, lasts: Duration) -> Vec<(Duration, Option<Duration>, Fault, &'static str)> {
        let period = self.seconds(0.3, 8.0, "period");
        let on = period.mul_f64(0.2 + 0.6 * self.share("duty"));
        let on = Duration::from_millis(on.as_millis().max(1) as u64);
        let count = (lasts.as_secs_f64() / period.as_secs_f64()).ceil().clamp(1.0, 20.0) as u32;
        let fault = Fault::Partition(self.split());
        (0..count).map(|i| (period * i, Some(on), fault.clone(), "flapping")).collect()
    }

    fn swizzle(&self, lasts: Duration) -> Vec<(Duration, Option<Duration>, Fault, &'static str)> {
        let nodes = self.some(self.node_set.nodes.div_ceil(2), "who");
        let there = self.rng.shuffled(&nodes, &Self::place("cut"), &self.ids());
        let back = self.rng.shuffled(&nodes, &Self::place("heal"), &self.ids());
        let step = lasts / (2 * nodes.len().max(1)) as u32;
        let pieces = there.iter().enumerate().map(|(i, &node)| {
            let place = back.iter().position(|&other| other == node).unwrap_or(0);
            let healed = lasts / 2 + step * (place + 1) as u32;
            let at = step * i as u32;
            let fault = Fault::Partition(Partition::Split(vec![vec![node]]));
            (at, Some(healed.saturating_sub(at)), fault, "swizzle")
        });
        pieces.collect()
    }

    fn bad_link(&self, node: usize) -> Fault {
        let link = Link {
            loss: rounded(self.intensity * (0.2 + 0.8 * self.share("loss"))),
            delay: self.delay(),
            ..self.context.link.clone()
        };
        match self.index(3, "ends") {
            0 => Fault::Link { from: vec![node], to: Vec::new(), link },
            1 => Fault::Link { from: Vec::new(), to: vec![node], link },
            _ => Fault::Link { from: vec![node], to: vec![self.other(node)], link },
        }
    }

    fn clock(&self, node: usize) -> (Fault, &'static str) {
        if self.share("kind") < 0.5 {
            let ms = (self.log(0.01, 7_200.0, "jump") * 1e3) as i64;
            let wall_jump_ms = if self.share("back") < 0.5 { -ms } else { ms };
            return (Fault::Clock { node, wall_jump_ms, rate: 1.0 }, "clock jump");
        }
        let rate = 1.0 + (self.share("rate") - 0.5) * 0.4 * self.intensity;
        (Fault::Clock { node, wall_jump_ms: 0, rate: rounded(rate) }, "clock rate")
    }

    /// Draws unusual but valid parameters.
    fn knobs(&self, knobs: &mut Knobs) {
        let one = |choices: &[u64], what: &str| {
            let index = self.index(choices.len() + 1, what);
            choices.get(index).map(|&ms| Duration::from_millis(ms))
        };
        knobs.deletions_kept = one(&[1_000, 5_000, 15_000, 40_000], "deletions_kept");
        knobs.detached_kept = one(&[5_000, 10_000, 25_000], "detached_kept");
        knobs.digest_period = one(&[500, 1_000, 2_000], "digest_period");
        knobs.spread_period = one(&[50, 200], "spread_period");
        knobs.suspicion = one(&[2_000, 4_000, 6_000], "suspicion");
        knobs.reconnect_period = one(&[1_000, 4_000], "reconnect_period");
        knobs.probe_period = one(&[400, 1_000], "probe_period");
    }
}
