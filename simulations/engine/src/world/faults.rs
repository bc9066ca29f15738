//! Begins and ends faults, and heals the world.

use std::collections::BTreeSet;
use std::time::Duration;

use super::incarnations::CLUSTER;
use super::node::{Arrival, Node};
use super::outputs::{LEAVE_MAX, WireVersion};
use super::queue::{Event, Task};
use super::{Cause, World, kind, nanos};
use crate::broker::workers::RECOVERY_TIME;
use crate::outcome::Violation;
use crate::plan::{Fault, Plan};
use crate::rng::Domain;
use crate::trace::{ProcessChange, What};
use grapevine_gossip::NodeId;
use grapevine_gossip::codec::encode;
use grapevine_gossip::config::ADDRESS_CHECK_PERIOD;
use grapevine_gossip::envelope::{EnvelopeCodec, Sender};
use grapevine_gossip::message::Datagram;
use grapevine_hooks::coverage;

/// Longest random datagram, in bytes. It is longer than any that a node sends.
const JUNK_BYTES_MAX: usize = 1500;

impl World<'_> {
    pub(super) fn begin_fault(&mut self, index: usize) -> Result<(), Violation> {
        let timed = self.plan.faults[index].clone();
        self.link(kind::BEGIN, 0, index as u64);
        self.active.insert(index);
        self.tell_fault(index, true);
        if let Some(brokers) = &mut self.brokers {
            brokers.is_planned &= matches!(timed.fault, Fault::Leave { .. });
            if let Some(workers) = &mut brokers.workers
                && !matches!(timed.fault, Fault::Start { .. })
            {
                let lasts = match timed.fault {
                    Fault::Crash { restart, .. } => restart,
                    _ => timed.lasts,
                };
                workers.note_fault(self.now, lasts);
                match (&timed.fault, timed.lasts) {
                    (Fault::Partition { .. }, Some(lasts)) => {
                        workers.note_partition(self.now, lasts)
                    }
                    (Fault::Pause { node }, Some(lasts)) => {
                        workers.note_standstill(*node, self.now, lasts)
                    }
                    _ => {}
                }
            }
            brokers.note_fault_for_homes(&timed.fault);
        }
        if let Some(lasts) = timed.lasts {
            self.after(lasts, Event::End { fault: index as u32 });
        }
        self.apply_fault(index, timed.fault)
    }

    fn apply_fault(&mut self, index: usize, fault: Fault) -> Result<(), Violation> {
        let fault_number = index as u32;
        match fault {
            Fault::Partition(_) => {
                self.probe_partition(index);
                self.update_network();
            }
            Fault::Link { .. } => self.update_network(),

            Fault::Crash { node, .. } if self.is_operated(node) => self.end_now(index),
            Fault::Replace { node, .. } if self.is_operated(node) => self.end_now(index),
            Fault::Leave { node, .. } if self.nodes[node].is_being_replaced => self.end_now(index),
            Fault::Replace { node, is_graceful, .. } => {
                return self.begin_replacement(index, node, is_graceful);
            }
            Fault::Crash { node, restart, disk, moves } => {
                self.crash(node, disk, moves);
                self.restart_later(node, restart, fault_number);
            }
            Fault::Start { node } => {
                self.queue.add(self.now, Event::Start { node: node as u32, fault: fault_number });
            }
            Fault::Leave { node, restart } => {
                self.restart_later(node, restart, fault_number);
                if restart.is_none() {
                    self.end_now(index);
                }
                return self.leave(node, restart.is_none());
            }
            Fault::Pause { node } => {
                self.nodes[node].pauses += 1;
                self.record_process(node, ProcessChange::Paused);
                self.regroup();
            }
            Fault::Firewall { .. } => {}
            Fault::StaleDns { ttl } => self.cache_dns_answers(ttl),
            Fault::NewAddress { node } => {
                self.nodes[node].moves = self.nodes[node].moves.wrapping_add(1);
                self.after(ADDRESS_CHECK_PERIOD, Event::End { fault: fault_number });
                return self.break_streams(node);
            }
            Fault::Snapshot { node, age } => {
                self.end_now(index);
                return self.restore_snapshot(node, age);
            }
            Fault::SlowCpu { .. } | Fault::Disk { .. } | Fault::Wire { .. } => {
                self.begin_rot(index);
                self.begin_hang(index);
                return self.update_nodes();
            }
            Fault::Clock { node, wall_jump_ms, rate } => {
                return self.begin_clock_fault(index, node, wall_jump_ms, rate);
            }
            Fault::Junk { .. } => {
                self.queue.add(self.now, Event::Junk { fault: fault_number, number: 0 });
            }
            Fault::Burst { node, topics, channels, delete_after } => {
                match delete_after {
                    Some(after) => self.after(after, Event::End { fault: fault_number }),
                    None => self.end_now(index),
                }
                return self.burst(node, topics, channels, true);
            }
            Fault::Tombstone { at, of, topic } => {
                self.end_now(index);
                return self.tombstone(at, of, topic);
            }
        }
        Ok(())
    }

    fn begin_clock_fault(
        &mut self,
        index: usize,
        node: usize,
        wall_jump_ms: i64,
        rate: f64,
    ) -> Result<(), Violation> {
        self.nodes[node].clock.jump(wall_jump_ms);
        if (rate - 1.0).abs() < f64::EPSILON {
            self.end_now(index);
        }
        self.update_clock(node)
    }

    pub(super) fn end_fault(&mut self, index: usize) -> Result<(), Violation> {
        if !self.active.remove(&index) {
            return Ok(());
        }
        self.link(kind::END, 0, index as u64);
        self.tell_fault(index, false);
        match self.plan.faults[index].fault.clone() {
            Fault::Partition(_) | Fault::Link { .. } => self.update_network(),
            Fault::Pause { node } => {
                self.nodes[node].pauses = self.nodes[node].pauses.saturating_sub(1);
                self.nodes[node].resumed_at = self.now;
                self.record_process(node, ProcessChange::Resumed);
                self.regroup();
                self.go_on(node)?;
                return self.arm(node);
            }
            Fault::SlowCpu { .. } | Fault::Disk { .. } | Fault::Wire { .. } => {
                return self.update_nodes();
            }
            Fault::NewAddress { node } => {
                return self.give(node, Arrival::Moved(self.nodes[node].addr()));
            }
            Fault::StaleDns { .. } => self.dns_stale_until = 0,
            Fault::Clock { node, .. } => return self.update_clock(node),
            Fault::Burst { node, topics, channels, .. } => {
                return self.burst(node, topics, channels, false);
            }
            Fault::Crash { .. }
            | Fault::Start { .. }
            | Fault::Leave { .. }
            | Fault::Replace { .. }
            | Fault::Firewall { .. }
            | Fault::Junk { .. }
            | Fault::Snapshot { .. }
            | Fault::Tombstone { .. } => {}
        }
        Ok(())
    }

    /// Ends all faults, or only those in the plan's core.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.link(kind::HEAL, 0, 0);
        let core = self.plan.core.clone();
        let concerned = core.clone().unwrap_or_else(|| (0..self.nodes.len()).collect());
        self.is_healed = true;
        // Rules after the healing assume a core without deviations.
        coverage::disarm();
        if core.is_some() {
            self.network.heal(&concerned);
        }
        for index in 0..self.plan.faults.len() {
            let fault = &self.plan.faults[index].fault;
            let ends = core.is_none() || fault.node().is_some_and(|of| concerned.contains(&of));
            if ends {
                self.end_fault(index)?;
            }
        }
        self.update_network();
        let now = self.moment();
        self.oracle.views.healed(now);
        self.regroup();
        self.record(None, What::Heal);
        for node in concerned {
            let Node { starts, has_left, .. } = self.nodes[node];
            if starts > 0 && !has_left {
                self.start(node, u32::MAX)?;
            }
        }
        Ok(())
    }

    /// Tells the oracle, the coverage and the recorder that a fault begins or ends.
    fn tell_fault(&mut self, index: usize, begins: bool) {
        let now = self.moment();
        self.oracle.fault(index, &self.plan.faults[index].fault, begins, now);
        self.pairs.set_faults(in_force(&self.plan, &self.active));
        let is_quiet = self.active.is_empty();
        self.quiet_since = if is_quiet { self.now } else { u64::MAX };
        self.record(None, What::Fault { index: index as u32, begins });
    }

    /// The time from which on no fault has touched anything (ns). It may lie in the future.
    pub(super) fn recovered_at(&self) -> u64 {
        match self.quiet_since {
            0 => 0,
            since => since.saturating_add(nanos(RECOVERY_TIME)),
        }
    }

    /// Ends a fault that leaves nothing to undo, if there is such a fault and it is active.
    pub(super) fn end_now(&mut self, index: usize) {
        if self.active.remove(&index) {
            self.tell_fault(index, false);
        }
    }

    /// Whether a procedure or a replacement stops a node or has removed it, so that no other fault
    /// may start or end it.
    pub(super) fn is_operated(&self, node: usize) -> bool {
        let has_procedures = self.brokers.as_ref().is_some_and(|b| b.plan.procedures);
        self.nodes[node].is_being_replaced || self.nodes[node].has_left && has_procedures
    }

    fn restart_later(&mut self, node: usize, restart: Option<Duration>, fault: u32) {
        if let Some(pause) = restart {
            self.after(pause, Event::Start { node: node as u32, fault });
        }
    }

    /// A node leaves the cluster and ends. With replicas, the node first hands its messages over.
    pub(super) fn leave(&mut self, index: usize, for_good: bool) -> Result<(), Violation> {
        let now = self.now;
        let node = &mut self.nodes[index];
        node.has_left = for_good;
        if node.cluster.is_none() {
            // A node that was about to start does not.
            node.is_booting = false;
            node.incarnation += 1;
            return Ok(());
        }
        if !node.is_leaving && !node.is_paused() && self.begin_handover(index)? {
            return Ok(());
        }
        self.later(LEAVE_MAX, index, Task::Gone);
        let node = &mut self.nodes[index];
        if node.is_leaving || node.is_paused() {
            return Ok(());
        }
        node.is_leaving = true;
        self.stop_broker(index);
        let node = &mut self.nodes[index];
        let time = node.clock.read(now);
        if let Some(cluster) = node.cluster.as_mut() {
            cluster.leave(time);
        }
        self.take_outputs(index, Cause::Leave)
    }

    fn update_network(&mut self) {
        self.network.update(&self.plan, in_force(&self.plan, &self.active));
        self.regroup();
    }

    /// Sets the state of each node that results from all active faults.
    pub(super) fn update_nodes(&mut self) -> Result<(), Violation> {
        for index in 0..self.nodes.len() {
            let mut slow = None;
            let mut wire = WireVersion::OWN;
            let mut troubles = Vec::new();
            for fault in in_force(&self.plan, &self.active) {
                match fault {
                    Fault::SlowCpu { node, per_input } if *node == index => {
                        slow = slow.max(Some(nanos(*per_input)));
                    }
                    Fault::Wire { node, version } if *node == index => {
                        wire = WireVersion::other(*version)
                    }
                    Fault::Disk { node, trouble } if *node == index => troubles.push(*trouble),
                    _ => {}
                }
            }
            let node = &mut self.nodes[index];
            node.wire = wire;
            node.disk.set_troubles(troubles.clone());
            let was_slow = std::mem::replace(&mut node.slow, slow).is_some();
            self.trouble_broker(index, &troubles);
            let node = &mut self.nodes[index];
            if was_slow && slow.is_none() {
                node.busy_until = 0;
                self.go_on(index)?;
                self.arm(index)?;
            }
        }
        self.regroup();
        Ok(())
    }

    fn update_clock(&mut self, index: usize) -> Result<(), Violation> {
        let rates = in_force(&self.plan, &self.active).filter_map(|fault| match *fault {
            Fault::Clock { node, rate, .. } if node == index => Some(rate),
            _ => None,
        });
        let rate = rates.last().unwrap_or(1.0);
        let node = &mut self.nodes[index];
        node.clock.set_rate(self.now, rate);
        node.armed_at = u64::MAX;
        self.arm(index)
    }

    /// Sends random bytes to a node from outside, sometimes on a stream.
    pub(super) fn junk(&mut self, fault: usize, number: u32) -> Result<(), Violation> {
        let Fault::Junk { node, per_second } = self.plan.faults[fault].fault else {
            return Ok(());
        };
        if !self.active.contains(&fault) || per_second <= 0.0 {
            return Ok(());
        }
        let group = u64::from(self.plan.faults[fault].group);
        let at = nanos(self.plan.faults[fault].at);
        let draw = Domain::new(self.plan.seed, "junk").draw(&[group, at, u64::from(number)]);
        let pause = draw.exponential(0, 1.0 / per_second);
        let next = Event::Junk { fault: fault as u32, number: number + 1 };
        self.after(super::pause(pause), next);
        let len = (draw.unit(1) * JUNK_BYTES_MAX as f64) as usize;
        let mut bytes: Vec<u8> = (0..len).map(|at| draw.bits(100 + at as u64) as u8).collect();
        // Some have an envelope with the cluster's name, so that they pass the first checks.
        if draw.chance(2, 0.5) {
            let sender = Sender { node: NodeId(draw.bits(5)), epoch: draw.bits(6), counter: 0 };
            if draw.chance(6, 0.5) {
                bytes = encode(&Datagram { swim: &bytes, message: None });
            }
            bytes = EnvelopeCodec::new(CLUSTER).wrap(sender, &bytes);
        }
        self.link(kind::JUNK, node, draw.0);
        if draw.chance(3, 0.8) {
            self.send_from_outside(node, bytes);
        } else {
            self.intrude(node, vec![bytes], draw.chance(4, 0.5));
        }
        Ok(())
    }
}

/// The active faults, in the order of the plan.
fn in_force<'a>(plan: &'a Plan, active: &'a BTreeSet<usize>) -> impl Iterator<Item = &'a Fault> {
    active.iter().map(|index| &plan.faults[*index].fault)
}
