//! Brokers with replicas that drain, and hand their chapters over before they stop.

use std::time::Duration;

use grapevine_executor::{Drain, Executor, Host as _, Stop, StopStep};
use grapevine_gossip::NodeId;
use grapevine_replication::{Input, Leaving, Report, Role};

use super::{BrokerEvent, Result};
use crate::broker::Brokers;
use crate::oracle::violation;
use crate::world::{World, nanos};

/// Time between two looks at the consumers of a gateway that stops.
const ANSWERS_CHECK_PERIOD: Duration = Duration::from_millis(5);

impl World<'_> {
    /// Lets a leaving node hand its chapters over first. Returns `false` if there is nothing to
    /// hand over, or if that was done.
    pub(in crate::world) fn begin_handover(&mut self, index: usize) -> Result<bool> {
        let mut has_begun = false;
        self.with_brokers(|world, b| {
            let host = &mut b.hosts[index];
            let is_replicated =
                host.process.as_ref().is_some_and(|process| process.replication.is_some());
            has_begun = is_replicated && host.stop.is_none();
            if !has_begun {
                return Ok(());
            }
            let stop =
                Stop::begin(world.broker_now(index).mono, b.plan.drain_on_stop, host.is_drained);
            let is_known = world.nodes[index].cluster.as_ref().is_some_and(|it| !it.is_unknown());
            let stop = stop.in_cluster(is_known).with_stop_wait(b.plan.stop_wait());
            host.stop = Some(stop);
            world.broker_later(Duration::ZERO, index, BrokerEvent::StopStep);
            if stop.drains() { world.set_draining(b, index, true) } else { Ok(()) }
        })?;
        Ok(has_begun)
    }

    pub(super) fn set_draining(&mut self, b: &mut Brokers, index: usize, is_on: bool) -> Result {
        let host = &mut b.hosts[index];
        host.leaving = if is_on { Leaving::Drains } else { Leaving::No };
        if is_on && host.machine > 0 && b.plan.cluster_requests > 0.0 {
            b.requests.drained_by_later_machine(super::results::stored(&host.store), host.up_since);
        }
        host.is_draining = is_on;
        if is_on {
            b.absences.note_drain(self.nodes[index].id);
        }
        (host.drain, host.is_drained) = (Drain::default(), false);
        self.on_machine(b, index, |machine| Executor::new(machine).set_draining(is_on));
        self.run_replicator(b, index)
    }

    /// Checks the drain of a node that does not stop yet.
    pub(super) fn check_drain(&self, b: &mut Brokers, index: usize) {
        let host = &b.hosts[index];
        if host.leaving == Leaving::Drains && host.stop.is_none() {
            let mut drain = host.drain;
            let is_drained = self.on_machine(b, index, |it| drain.check(Executor::new(it)));
            (b.hosts[index].drain, b.hosts[index].is_drained) = (drain, is_drained == Some(true));
        }
    }

    /// Ends the drain of a node that stays.
    pub(super) fn end_drain(&mut self, b: &mut Brokers, index: usize) -> Result {
        if b.hosts[index].stop.is_some() { Ok(()) } else { self.set_draining(b, index, false) }
    }

    /// Takes the next step of a stop, and lets the node leave after the last one.
    pub(super) fn step_stop(&mut self, index: usize) -> Result {
        let mut is_over = false;
        self.with_brokers(|world, b| {
            let Some(mut stop) = b.hosts[index].stop else { return Ok(()) };
            if world.awaits_consumers(b, index) || world.await_workers(b, index, &stop) {
                world.broker_later(ANSWERS_CHECK_PERIOD, index, BrokerEvent::StopStep);
                return Ok(());
            }
            let step = world.on_machine(b, index, |machine| stop.step(Executor::new(machine)));
            b.hosts[index].stop = Some(stop);
            if stop.has_ended_leases() {
                world.disconnect(b, index, |conn| conn.leg.is_none());
            }
            let mut next_at = world.now;
            match step {
                Some(StopStep::WaitUntil(at)) => {
                    next_at = world.nodes[index].clock.when(at).max(world.now + 1)
                }
                Some(StopStep::EndDeliveries) => {
                    b.hosts[index].leaves_homes_since = world.now;
                    world.is_drained(b, index)?;
                    world.open_streams_for_leases(b, index)?;
                    world.stop_gateway(b, index, stop.end_of_new_jobs());
                }
                Some(StopStep::ClosePorts) => {
                    world.check_homes_left(b, index)?;
                    world.open_streams_for_leases(b, index)?;
                    b.hosts[index].leaving = Leaving::Stops;
                    world.register(index, |registrar| registrar.own.end_service());
                }
                Some(StopStep::AwaitWorkers) => {}
                Some(StopStep::Exit) | None => is_over = true,
            }
            world.tell_replicator(b, index, Input::Wake);
            world.run_replicator(b, index)?;
            if is_over {
                world.note_exit(b, index);
            } else {
                world.broker_later(
                    Duration::from_nanos(next_at - world.now),
                    index,
                    BrokerEvent::StopStep,
                );
            }
            Ok(())
        })?;
        if is_over { self.leave(index, self.nodes[index].has_left) } else { Ok(()) }
    }

    /// Connects a node with few partners to those that must keep the leases of its running jobs.
    fn open_streams_for_leases(&mut self, b: &mut Brokers, index: usize) -> Result {
        let has_jobs = self.on_machine(b, index, |it| Executor::new(it).may_have_running_jobs());
        if has_jobs != Some(true) || !b.hosts[index].has_few_partners() {
            return Ok(());
        }
        self.on_machine(b, index, |it| it.replicator().need_partners_for_leases());
        self.update_members(b, index)
    }

    /// Whether a stop waits before its handover, because consumers of its gateway are at work.
    pub(super) fn awaits_consumers(&self, b: &Brokers, index: usize) -> bool {
        let host = &b.hosts[index];
        let Some(stop) = host.stop.filter(|it| it.is_closing_ports()) else { return false };
        let replicator = host.process.as_ref().and_then(|it| it.replicator());
        replicator.is_some_and(|it| self.broker_now(index).mono < stop.end_of_ports(&it))
            && !b.gateways.sessions_at(index).is_empty()
    }

    /// The same after the handover. When the time is up, this closes their connections.
    fn await_workers(&mut self, b: &mut Brokers, index: usize, stop: &Stop) -> bool {
        let consumers = b.gateways.sessions_at(index);
        if !stop.awaits_workers() || consumers.is_empty() {
            return false;
        }
        if self.broker_now(index).mono >= stop.end_of_workers() {
            for key in consumers {
                self.close_consumer(b, key);
            }
        }
        true
    }

    fn check_homes_left(&self, b: &mut Brokers, index: usize) -> Result {
        let has_left = self.on_machine(b, index, |it| Executor::new(it).has_left_homes());
        if has_left == Some(false) || b.home_ledger.views.is_any_home(index) {
            self.check_late_stop(b, index, b.hosts[index].leaves_homes_since)?;
        }
        Ok(())
    }

    /// Whether a node says that no message depends on its disk.
    pub(super) fn has_nothing_left(&self, b: &mut Brokers, index: usize) -> bool {
        let is_empty = self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            executor.needs().is_empty() && executor.unfinished().is_empty()
        });
        is_empty == Some(true)
    }

    /// Tells the ledger what a node leaves behind.
    fn note_exit(&self, b: &mut Brokers, index: usize) {
        self.sync_replicas(b, index);
        b.hosts[index].has_left_nothing = self.has_nothing_left(b, index);
        // What the node could not hand over fails over, as after a crash.
        let reports = self.on_machine(b, index, |it| it.replicator().report()).unwrap_or_default();
        let is_left = |it: &Report| it.role == Role::Primary && it.finished < it.records;
        b.is_planned &= !reports.iter().any(|it| is_left(it) && !it.replica_nodes.is_empty());
        let is_away = |id: &NodeId| {
            self.index_of_id(*id).is_some_and(|other| !b.streams.is_open(index, other))
        };
        for report in reports.iter().filter(|it| it.finished == it.records) {
            if report.role == Role::Primary && report.replica_nodes.keys().any(is_away) {
                b.replica_ledger.left_unreported(&report.chapter);
            }
        }
    }

    /// R9: a node that has drained is the primary of nothing that another node could deliver,
    /// unless it waits for consumers.
    fn is_drained(&self, b: &mut Brokers, index: usize) -> Result {
        let others = (0..self.nodes.len()).filter(|&other| {
            let is_there = self.nodes[other].is_up() && b.hosts[other].leaving == Leaving::No;
            other != index && is_there && self.network.connects(index, other)
        });
        // Recent faults, and the drains of operators, may have left the node too little time.
        let is_calm = self.quiet_since.saturating_add(nanos(b.plan.drain_on_stop)) <= self.now;
        let is_calm = is_calm && !b.plan.has_requests() && !b.plan.drain_on_stop.is_zero();
        if !is_calm || others.count() < b.most_replicas().max(b.factor()) {
            return Ok(());
        }
        let now = self.broker_now(index);
        let topics = self.on_machine(b, index, |it| it.topics()).unwrap_or_default();
        for topic in &topics {
            let mut core = topic.lock();
            let channels = core.stats(now, &|_| true).channels;
            let waits = core.is_exporting() || channels.iter().any(|it| it.in_flight_count > 0);
            match core.unexported() {
                0 => {}
                _ if waits => return Ok(()),
                left => {
                    return Err(violation("R9", "drained", index, format!("unexported={left}")));
                }
            }
        }
        let reports = self.on_machine(b, index, |it| it.replicator().report()).unwrap_or_default();
        let is_left =
            |it: &&Report| it.role == Role::Primary && it.finished < it.records && !it.is_suspended;
        reports.iter().find(is_left).map_or(Ok(()), |report| {
            let what = format!("chapter={} finished={}", report.chapter, report.finished);
            Err(violation("R9", "drained", index, what))
        })
    }
}
