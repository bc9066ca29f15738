//! Brokers whose disk hangs, or that take no connections. Gossip finds nothing wrong with them.

use std::time::Duration;

use grapevine_executor::{DISK_WATCH_PERIOD, Executor, Host as _};
use grapevine_replication::Output;

use super::{BrokerEvent, Result};
use crate::broker::homes::{HANGING_TOPIC, Outcome};
use crate::broker::{Brokers, names};
use crate::plan::{DiskTrouble, Fault};
use crate::world::World;

impl BrokerEvent {
    /// Whether the event waits for the disk, or belongs to the driver, which does.
    const fn needs_disk(self) -> bool {
        matches!(
            self,
            Self::Round
                | Self::Sync
                | Self::Synced { .. }
                | Self::ReplicationTick { .. }
                | Self::IoBatchEnded
                | Self::PassedSavesEnded
                | Self::Bookkeeping
                | Self::StopStep
                | Self::Settings { .. }
                | Self::Step { .. }
                | Self::Forwarded { .. }
                | Self::StoreAgain { .. }
                | Self::Gather
        )
    }
}

impl World<'_> {
    /// Whether a fault that `is_meant` selects is in force.
    pub(super) fn has_fault(&self, is_meant: impl Fn(&Fault) -> bool) -> bool {
        self.active.iter().any(|index| is_meant(&self.plan.faults[*index].fault))
    }

    pub(super) fn disk_hangs(&self, node: usize) -> bool {
        self.has_fault(|fault| *fault == Fault::Disk { node, trouble: DiskTrouble::Hangs })
    }

    pub(super) fn topic_hangs(&self, node: usize) -> bool {
        self.has_fault(|fault| *fault == Fault::Disk { node, trouble: DiskTrouble::TopicHangs })
    }

    /// Takes the jobs that hang out of a batch. Their topic is blocked, as a real node does it.
    pub(super) fn let_jobs_hang(&self, b: &mut Brokers, index: usize, jobs: &mut Vec<Vec<Output>>) {
        if !self.topic_hangs(index) {
            return;
        }
        let topic = names::topic(HANGING_TOPIC);
        let hanging = Vec::from_iter(jobs.extract_if(.., |job| job[0].topic() == Some(&topic)));
        if !hanging.is_empty() {
            b.hosts[index].hanging_jobs.extend(hanging);
            self.on_machine(b, index, |it| it.replicator().block_topic(it.now().mono, &topic));
        }
    }

    /// Ends these jobs, if the fault is over.
    pub(super) fn end_hanging_jobs(&mut self, b: &mut Brokers, index: usize) -> Result {
        if b.hosts[index].hanging_jobs.is_empty() || self.topic_hangs(index) {
            return Ok(());
        }
        let jobs = std::mem::take(&mut b.hosts[index].hanging_jobs);
        self.do_jobs(b, index, jobs)?;
        let topic = names::topic(HANGING_TOPIC);
        self.on_machine(b, index, |it| it.replicator().unblock_topic(it.now().mono, &topic));
        Ok(())
    }

    pub(super) fn takes_connections(&self, node: usize) -> bool {
        !self.has_fault(|fault| *fault == Fault::Firewall { node })
    }

    /// Whether an event of a node's broker must wait, because its disk hangs.
    pub(in crate::world) fn waits_for_disk(&self, node: usize, event: BrokerEvent) -> bool {
        event.needs_disk() && self.disk_hangs(node)
    }

    /// Begins to watch a disk, if the fault lets it hang.
    pub(in crate::world) fn begin_hang(&mut self, fault: usize) {
        if let Fault::Disk { node, trouble: DiskTrouble::Hangs | DiskTrouble::TopicHangs } =
            self.plan.faults[fault].fault
        {
            self.broker_later(DISK_WATCH_PERIOD, node, BrokerEvent::DiskWatch { periods: 1 });
        }
    }

    /// Does what the task of a real node does, for a disk that has hung for so many `periods`.
    pub(super) fn watch_disk(&mut self, b: &mut Brokers, index: usize, periods: u32) -> Result {
        let mut waited = Duration::ZERO;
        if self.disk_hangs(index) || self.topic_hangs(index) {
            let has_begun = self.disk_hangs(index) || !b.hosts[index].hanging_jobs.is_empty();
            let periods = if has_begun { periods } else { 0 };
            waited = DISK_WATCH_PERIOD * periods;
            self.broker_later(
                DISK_WATCH_PERIOD,
                index,
                BrokerEvent::DiskWatch { periods: periods + 1 },
            );
        }
        let has_changed = self.on_machine(b, index, |machine| {
            Executor::new(machine).renew_lease();
            Executor::new(machine).note_disk_wait(waited)
        });
        if has_changed == Some(true) {
            for other in b.streams.of(index) {
                b.streams.close(index, other);
                self.tell_of_end(index, other);
            }
            // Its own publishers give up.
            let own = b.forwarding.batches.iter().filter(|(_, it)| it.entry == index);
            for batch in Vec::from_iter(own.map(|(number, _)| *number)) {
                self.settle_batch(b, batch, Outcome::Unclear)?;
            }
        }
        self.run_replicator(b, index)
    }
}
