//! Disks whose syncs take time: the work that goes on beside a broker's driver, and the rules that
//! keep syncs away from publishers.

use std::time::Duration;

use grapevine_executor::{Executor, Host as _};
use grapevine_replication::Output;

use super::incarnations::SYNC_TIMEOUT;
use super::{BrokerEvent, Result};
use crate::broker::homes::HANGING_TOPIC;
use crate::broker::{Brokers, names};
use crate::oracle::violation;
use crate::plan::{BrokerPlan, Link};
use crate::world::{World, nanos};

/// Time until a thread begins the bookkeeping, even on a fast disk. Other outputs pass it.
const BOOKKEEPING_DELAY: Duration = Duration::from_millis(20);

/// With quicker syncs, R17 could not tell them from the round trip to a replica.
const SLOW_SYNC_MIN: Duration = Duration::from_millis(50);

/// A new channel holds its topic up for so many syncs: those of two saves at each replica.
const NEW_CHANNEL_SYNCS: u32 = 12;

/// Time that the disk takes for a durable save, which syncs a file and its folder.
fn save_time(plan: &BrokerPlan) -> Duration {
    plan.disk_delay + plan.sync_time * 2
}

impl World<'_> {
    /// Carries out work of the driver. If that has synced anything, later outputs wait for the time
    /// of these syncs.
    pub(super) fn as_driver(
        &mut self,
        b: &mut Brokers,
        index: usize,
        work: impl FnOnce(&mut Self, &mut Brokers) -> Result,
    ) -> Result {
        if b.plan.sync_time.is_zero() {
            return work(self, b);
        }
        let before = b.hosts[index].store.syncs();
        work(self, b)?;
        let syncs = b.hosts[index].store.syncs().saturating_sub(before);
        if syncs > 0 && b.hosts[index].io_batch.is_empty() {
            b.hosts[index].io_batch.push(Vec::new()); // the work is done, and only its time is left
            let time = b.plan.sync_time * u32::try_from(syncs).unwrap_or(u32::MAX);
            self.broker_later(time, index, BrokerEvent::IoBatchEnded);
        }
        Ok(())
    }

    /// Takes the saves out of a batch that the replicator lets other topics pass.
    pub(super) fn let_topics_pass(
        &mut self,
        b: &mut Brokers,
        index: usize,
        jobs: &mut Vec<Vec<Output>>,
    ) {
        let time = save_time(&b.plan);
        if time.is_zero() || jobs.is_empty() {
            return;
        }
        let slow =
            self.on_machine(b, index, |it| it.replicator().take_slow_saves(it.now().mono, jobs));
        if let Some(slow) = slow.filter(|slow| !slow.is_empty()) {
            b.hosts[index].passed_saves.push_back(slow);
            self.broker_later(time, index, BrokerEvent::PassedSavesEnded);
        }
    }

    /// Carries out the oldest of these batches, and lets its topics go on.
    pub(super) fn passed_saves_ended(&mut self, b: &mut Brokers, index: usize) -> Result {
        let jobs = b.hosts[index].passed_saves.pop_front().unwrap_or_default();
        let topics = Vec::from_iter(jobs.iter().flatten().filter_map(Output::topic).cloned());
        self.do_jobs(b, index, jobs)?;
        for topic in topics {
            self.on_machine(b, index, |it| it.replicator().unblock_topic(it.now().mono, &topic));
        }
        self.run_replicator(b, index)
    }

    /// Lets the disk do the bookkeeping that waits, after a while.
    pub(super) fn schedule_bookkeeping(&mut self, b: &mut Brokers, index: usize) {
        if b.hosts[index].is_bookkeeping_due {
            return;
        }
        if self.on_machine(b, index, |it| Executor::new(it).waiting_bookkeeping()) > Some(0) {
            b.hosts[index].is_bookkeeping_due = true;
            let time = BOOKKEEPING_DELAY + save_time(&b.plan);
            self.broker_later(time, index, BrokerEvent::Bookkeeping);
        }
    }

    pub(super) fn do_bookkeeping(&mut self, b: &mut Brokers, index: usize) -> Result {
        b.hosts[index].is_bookkeeping_due = false;
        let hanging = self.topic_hangs(index).then(|| names::topic(HANGING_TOPIC));
        let is_left = self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            while executor.take_bookkeeping().is_some() {}
            // Threads end in any order. The last chapters do here, as in a batch.
            for chapter in executor.chapters_with_bookkeeping().iter().rev() {
                if hanging.as_ref() != Some(&chapter.topic) {
                    executor.finish_bookkeeping(chapter);
                }
            }
            !executor.chapters_with_bookkeeping().is_empty()
        });
        if is_left == Some(true) {
            b.hosts[index].is_bookkeeping_due = true;
            self.broker_later(BOOKKEEPING_DELAY, index, BrokerEvent::Bookkeeping);
        }
        self.run_replicator(b, index)
    }

    /// Does all bookkeeping of a broker that stops.
    pub(super) fn finish_bookkeeping(&self, b: &mut Brokers, index: usize) {
        self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            executor.queue_last_progress();
            for chapter in executor.chapters_with_bookkeeping() {
                executor.finish_bookkeeping(&chapter);
            }
            for replica in executor.replica_logs() {
                replica.write_end_mark();
            }
        });
    }

    /// Syncs the replicas that belong to no topic of the node.
    pub(super) fn sync_replicas(&self, b: &mut Brokers, index: usize) {
        self.on_machine(b, index, |machine| {
            let executor = Executor::new(machine);
            for chapter in executor.take_unsynced_replicas() {
                executor.sync_replica(&chapter);
            }
        });
    }

    /// Whether publishers have asked for no syncs.
    fn is_ordinary_day(b: &Brokers) -> bool {
        b.is_replicated() && !b.is_fsync() && b.named.is_none() && !b.plan.has_requests()
    }

    /// R17: checks a publish that gets its `OK` now, and has waited for it `since` then.
    pub(super) fn has_waited_for_no_sync(
        &self,
        b: &Brokers,
        index: usize,
        topic: u32,
        since: u64,
    ) -> Result {
        let sync_time = b.plan.sync_time;
        let is_measurable = sync_time >= SLOW_SYNC_MIN
            && b.plan.disk_delay.is_zero()
            && self.plan.link.delay == Link::LAN.delay;
        let waited = self.now - since;
        let is_ordinary = Self::is_ordinary_day(b) && self.is_calm_since(b, since);
        if !is_measurable || !is_ordinary || waited < nanos(sync_time) {
            return Ok(());
        }
        // Another writer's chapter of the topic holds it up too, where it has a replica.
        let then = since.saturating_sub(nanos(sync_time * NEW_CHANNEL_SYNCS));
        if b.hosts.iter().any(|host| host.syncs.has_added_channel_since(topic, then)) {
            return Ok(());
        }
        let what = format!("topic={} waited-ms={}", names::topic(topic), waited / 1_000_000);
        Err(violation("R17", "waits-for-no-sync", index, what))
    }

    /// R18: checks the syncs of a node in the last `-sync-timeout`.
    pub(super) fn has_few_syncs(&self, b: &mut Brokers, index: usize) -> Result {
        if !Self::is_ordinary_day(b) {
            return Ok(());
        }
        let is_calm = self.is_calm_since(b, self.now.saturating_sub(nanos(SYNC_TIMEOUT)));
        let host = &mut b.hosts[index];
        let busy = host.syncs.count(host.store.syncs_by_folder());
        let Some((folder, syncs)) = busy.filter(|_| is_calm) else { return Ok(()) };
        Err(violation("R18", "few-syncs", index, format!("folder={folder} syncs={syncs}")))
    }
}
