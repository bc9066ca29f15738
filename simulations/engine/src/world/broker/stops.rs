//! Brokers with replicas that drain, and hand their chapters over before they stop.

use std::time::Duration;

use grapevine_executor::{Executor, HAND_OVER_MAX, HOME_MOVE_MAX, Host as _};
use grapevine_gossip::NodeId;
use grapevine_replication::{Leaving, Report, Role};

use super::{BrokerEvent, Result};
use crate::broker::Brokers;
use crate::oracle::violation;
use crate::world::{World, nanos};

/// Time between two polls of a handover; see `src/node/replication/driver.rs`.
const HANDOVER_POLL_PERIOD: Duration = Duration::from_millis(10);

const NS_PER_MS: u64 = 1_000_000;

impl World<'_> {
    /// Lets a leaving node hand its chapters over first. Returns `false` if there is nothing to
    /// hand over, or if that was done.
    pub(in crate::world) fn begin_handover(&mut self, index: usize) -> Result<bool> {
        let mut has_begun = false;
        self.with_brokers(|world, b| {
            let host = &mut b.hosts[index];
            let is_replicated =
                host.process.as_ref().is_some_and(|process| process.replication.is_some());
            has_begun = is_replicated && !std::mem::replace(&mut host.is_stopping, true);
            match b.plan.drain_on_stop {
                _ if !has_begun => Ok(()),
                Duration::ZERO => world.leave_homes(b, index),
                drain => {
                    world.broker_later(drain, index, BrokerEvent::Drained);
                    world.set_draining(b, index, true)
                }
            }
        })?;
        Ok(has_begun)
    }

    pub(super) fn set_draining(&mut self, b: &mut Brokers, index: usize, is_on: bool) -> Result {
        b.hosts[index].leaving = if is_on { Leaving::Drains } else { Leaving::No };
        b.hosts[index].is_draining = is_on;
        self.on_machine(b, index, |machine| Executor::new(machine).set_draining(is_on));
        self.run_replicator(b, index)
    }

    /// Ends the drain of a node that stays.
    pub(super) fn end_drain(&mut self, b: &mut Brokers, index: usize) -> Result {
        if b.hosts[index].is_stopping { Ok(()) } else { self.set_draining(b, index, false) }
    }

    /// Ends the drain of a node that stops.
    pub(super) fn drained(&mut self, b: &mut Brokers, index: usize) -> Result {
        self.is_drained(b, index)?;
        self.leave_homes(b, index)
    }

    /// The first step of a stop: the node's homes move, and it answers the other homes.
    fn leave_homes(&mut self, b: &mut Brokers, index: usize) -> Result {
        if !b.plan.may_have_homes() {
            return self.begin_stop(b, index);
        }
        self.on_machine(b, index, |machine| Executor::new(machine).leave_homes());
        self.await_homes(b, index, (self.now / NS_PER_MS) as u32)
    }

    /// Goes on with the stop if that step, which began at `since` (ms), is over.
    pub(super) fn await_homes(&mut self, b: &mut Brokers, index: usize, since: u32) -> Result {
        self.run_replicator(b, index)?;
        if self.on_machine(b, index, |it| Executor::new(it).has_left_homes()) != Some(false) {
            if b.home_ledger.views.is_any_home(index) {
                self.check_late_stop(b, index, u64::from(since) * NS_PER_MS)?;
            }
            return self.begin_stop(b, index);
        }
        if self.now < u64::from(since) * NS_PER_MS + nanos(HOME_MOVE_MAX) {
            self.broker_later(HANDOVER_POLL_PERIOD, index, BrokerEvent::LeavesHomes { since });
            return Ok(());
        }
        self.check_late_stop(b, index, u64::from(since) * NS_PER_MS)?;
        self.begin_stop(b, index)
    }

    fn begin_stop(&mut self, b: &mut Brokers, index: usize) -> Result {
        b.hosts[index].leaving = Leaving::Stops;
        self.on_machine(b, index, |machine| Executor::new(machine).begin_stop());
        let since = (self.now / NS_PER_MS) as u32;
        self.broker_later(HANDOVER_POLL_PERIOD, index, BrokerEvent::Leaves { since });
        self.tell_replicator(b, index, grapevine_replication::Input::Wake);
        self.run_replicator(b, index)
    }

    /// Lets a node leave if its handover, which began at `since` (ms), is over.
    pub(super) fn end_handover(&mut self, index: usize, since: u32) -> Result {
        let mut is_over = self.now >= u64::from(since) * NS_PER_MS + nanos(HAND_OVER_MAX);
        self.with_brokers(|world, b| {
            let is_done = world.on_machine(b, index, |it| Executor::new(it).is_handed_over());
            is_over |= is_done != Some(false) && b.hosts[index].io_batch.is_empty();
            if is_over {
                world.on_machine(b, index, |machine| Executor::new(machine).sync_replicas());
                // What the node could not hand over fails over, as after a crash.
                let reports = world.on_machine(b, index, |it| it.replicator().report());
                let is_left = |it: &Report| it.role == Role::Primary && it.finished < it.records;
                let has_replica = |it: &Report| !it.replica_nodes.is_empty();
                b.is_planned &= !reports.iter().flatten().any(|it| is_left(it) && has_replica(it));
                let is_away = |id: &NodeId| {
                    world.index_of_id(*id).is_some_and(|other| !b.streams.is_open(index, other))
                };
                for report in reports.iter().flatten().filter(|it| it.finished == it.records) {
                    if report.role == Role::Primary && report.replica_nodes.keys().any(is_away) {
                        b.replica_ledger.left_unreported(&report.chapter);
                    }
                }
            }
            Ok(())
        })?;
        if is_over {
            return self.leave(index, self.nodes[index].has_left);
        }
        self.broker_later(HANDOVER_POLL_PERIOD, index, BrokerEvent::Leaves { since });
        Ok(())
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
        if !is_calm || others.count() < b.most_replicas() || b.plan.operations > 0.0 {
            return Ok(());
        }
        let now = self.broker_now(index);
        let topics = self.on_machine(b, index, |it| it.topics()).unwrap_or_default();
        for topic in topics.iter().filter(|_| b.plan.exports()) {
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
