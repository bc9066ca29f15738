//! Disks of brokers that rot, machines that go back to a snapshot, and the rules M10 and M11.

use std::time::Duration;

use super::{BrokerEvent, Result};
use crate::broker::ledger::Survival;
use crate::broker::replication::{Readable, readable, readable_in};
use crate::broker::shared_log::overlooked_loss;
use crate::broker::{Brokers, Host, ROT, names};
use crate::oracle::violation;
use crate::plan::{DiskTrouble, Fault};
use crate::world::{World, nanos};

/// Time between two damaged files on a disk that rots.
const ROT_PERIOD: Duration = Duration::from_secs(1);

/// Time until a restored machine notices that its connections are gone.
const RESET_AFTER: Duration = Duration::from_millis(300);

/// Most snapshots that are restored in one run. Each doubles the time that it takes.
const SNAPSHOTS_MAX: usize = 4;

impl Brokers {
    /// Tells the ledgers that a fault has changed the disk of a node, which had the messages
    /// `before`.
    pub(super) fn disk_changed(&mut self, index: usize, before: &Readable, after: &Readable) {
        self.hosts[index].has_lost_data = true;
        // A drain must have moved these messages, and the ledger of replicas knows if it could not.
        if !self.hosts[index].has_left_nothing {
            self.promises.may_lose_data(index);
        }
        self.replica_ledger.may_lose_unreplicated(index);
        let stores = Vec::from_iter(self.hosts.iter().map(|host| &host.store));
        self.replica_ledger.disk_changed(before, after, &stores);
        self.replica_ledger.may_forget_ids(index, None);
        self.home_ledger.disk_changed(index);
        if !self.dead_ids.contains(&self.hosts[index].last_id) {
            self.home_ledger.views.note_damage();
        }
    }
}

impl Host {
    /// M10 and M11: checks the disk of a process that has just loaded these topics.
    pub(super) fn check_found_files(&mut self, index: usize, topics: &[u32]) -> Result {
        let crashed_log = self.store.take_crashed_log();
        if self.store.was_troubled() {
            return Ok(());
        }
        if let Some(what) = crashed_log.as_ref().and_then(overlooked_loss) {
            return Err(violation("M10", "loss-is-noticed", index, what));
        }
        match topics.iter().find(|topic| self.deleted_topics.contains(topic)) {
            Some(topic) => {
                let what = format!("topic={}", names::topic(*topic));
                Err(violation("M11", "deleted-stays", index, what))
            }
            None => Ok(()),
        }
    }
}

impl World<'_> {
    /// Lets a disk begin to rot, if the fault says so.
    pub(in crate::world) fn begin_rot(&mut self, fault: usize) {
        let rots =
            matches!(self.plan.faults[fault].fault, Fault::Disk { trouble: DiskTrouble::Rot, .. });
        if rots && self.plan.is_replicated() {
            self.broker_after(Duration::ZERO, BrokerEvent::Rot { fault: fault as u32 });
        }
    }

    /// Damages a file, whether its node runs or not.
    pub(super) fn rot(&mut self, b: &mut Brokers, fault: u32) {
        let timed = &self.plan.faults[fault as usize];
        let Some(index) = timed.fault.node().filter(|_| self.active.contains(&(fault as usize)))
        else {
            return;
        };
        let draw = b.rng.draw(&[ROT, u64::from(timed.group), index as u64, self.now]);
        self.broker_after(ROT_PERIOD, BrokerEvent::Rot { fault });
        let store = &b.hosts[index].store;
        let mut before = readable(store);
        let chapter = store.rot(draw);
        before.retain(|(of, _)| Some(of) == chapter.as_ref());
        let after = readable_in(store, chapter);
        b.disk_changed(index, &before, &after);
        b.ledger.crashed(index, Survival::Unknown);
    }

    /// Gives a broker the memory and the disk that it had `age` ago. Its gossip goes on.
    pub(in crate::world) fn restore_snapshot(&mut self, index: usize, age: Duration) -> Result {
        let is_restored = |timed: &&crate::plan::TimedFault| {
            matches!(timed.fault, Fault::Snapshot { .. }) && nanos(timed.at) < self.now
        };
        let then = self.now.saturating_sub(nanos(age).max(1));
        let is_running = |world: &World<'_>| {
            let host = world.brokers.as_ref().map(|b| &b.hosts[index]);
            let is_staying =
                |host: &Host| host.leaving == Default::default() && host.up_since <= then;
            world.nodes[index].is_up()
                && host.is_some_and(|it| it.process.is_some() && is_staying(it))
        };
        let is_too_many = self.plan.faults.iter().filter(is_restored).count() >= SNAPSHOTS_MAX;
        if !self.plan.is_replicated() || !is_running(self) || is_too_many {
            return Ok(());
        }
        let earlier = self.as_it_was(Duration::from_nanos(then))?;
        let Some(mut earlier) = is_running(&earlier).then_some(earlier.brokers).flatten() else {
            return Ok(());
        };
        self.with_brokers(|world, b| {
            world.swap_broker(b, &mut earlier, index);
            Ok(())
        })?;
        self.update_nodes()
    }

    fn swap_broker(&mut self, b: &mut Brokers, earlier: &mut Brokers, index: usize) {
        self.disconnect(b, index, |_| true);
        self.end_replication(b, index);
        let before = readable(&b.hosts[index].store);
        let host = &b.hosts[index];
        let snapshot = &mut earlier.hosts[index];
        if let Some((restored, later)) = snapshot.process.as_mut().zip(host.process.as_ref()) {
            restored.replace(later);
            for (conn, state) in earlier.clients.hang_up(index, |_| true) {
                restored.unsubscribe(state.topic, state.channel, conn, self.broker_now(index));
            }
            for consumer in Vec::from_iter(later.waiting_consumers()) {
                self.give_up_on_node(b, consumer, index);
            }
        }
        let host = &mut b.hosts[index];
        host.process = snapshot.process.take();
        host.store = std::mem::take(&mut snapshot.store);
        host.deleted_topics.clear();
        host.io_batch = std::mem::take(&mut snapshot.io_batch);
        host.hanging_jobs = std::mem::take(&mut snapshot.hanging_jobs);
        host.passed_saves = std::mem::take(&mut snapshot.passed_saves);
        let passed_saves = host.passed_saves.len();
        host.answers.clear();
        host.answers_received.clear();
        host.publishers.clear();
        let after = readable(&host.store);
        b.disk_changed(index, &before, &after);
        b.ledger.crashed(index, Survival::Unknown);
        b.reused_ids.push(self.nodes[index].id);
        self.broker_later(Duration::ZERO, index, BrokerEvent::IoBatchEnded);
        for _ in 0..passed_saves {
            self.broker_later(Duration::ZERO, index, BrokerEvent::PassedSavesEnded);
        }
        for other in (0..self.nodes.len()).filter(|other| *other != index) {
            self.broker_later(RESET_AFTER, index, BrokerEvent::Lost { of: other as u32 });
        }
    }
}
