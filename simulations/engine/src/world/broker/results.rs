//! Collects what an operator wants to know of a run with brokers.

use std::time::Duration;

use grapevine_replication::Chapter;

use super::Result;
use crate::broker::observer::{NewMessage, Place, seconds};
use crate::broker::order::key_of;
use crate::broker::policies::{compacted, on_disk};
use crate::broker::process::Process;
use crate::broker::replication::readable;
use crate::broker::store::Store;
use crate::broker::{Brokers, LocalTopic, names};
use crate::oracle::violation;
use crate::plan::{DiskFate, Durability, Fault};
use crate::results::{Results, Takeover};
use crate::world::{CHECK_PERIOD, World, nanos};

/// The numbers of the messages in a node's own logs and chapters, finished ones too.
pub(super) fn originals(store: &Store) -> impl Iterator<Item = u64> {
    let topics = store.topics().into_iter();
    let own = topics.flat_map(|topic| on_disk(store, topic).unwrap_or_default());
    own.chain(readable(store).into_iter().map(|(_, number)| number))
}

/// The same with the copies in its compacted logs.
pub(super) fn stored(store: &Store) -> impl Iterator<Item = u64> {
    let topics = store.topics().into_iter();
    let copies = topics.flat_map(|topic| compacted(store, topic).unwrap_or_default());
    originals(store).chain(copies)
}

impl World<'_> {
    /// Notes a publish of the random load. Its messages are in order at their node, unless they are
    /// deferred.
    pub(super) fn observe_publish(
        &self,
        b: &mut Brokers,
        at: LocalTopic,
        numbers: &[u64],
        is_deferred: bool,
    ) {
        for &number in numbers {
            let key = (!is_deferred).then(|| (at.node as u64) << 32 | u64::from(key_of(number)));
            b.observer.add(NewMessage { number, topic: at.topic, key, weight: 1.0 }, self.now);
            b.observer.sent(number, self.now);
            b.observer.sent_to(number, Some(at.node));
        }
    }

    /// Notes what a process that ends has dropped, and what it still has.
    pub(super) fn observe_end(&self, b: &mut Brokers, index: usize, process: &mut Process) {
        b.observer.process_ended(self.now);
        if b.named.is_none() {
            return;
        }
        for topic in 0..b.topics {
            for (channel, count) in process.count_dropped(topic) {
                b.observer.dropped(topic, channel, count);
                if let Some(workers) = &mut b.workers {
                    workers.counted_drops(channel, self.now);
                }
            }
        }
        for (place, numbers) in process.unfinished(self.broker_now(index)) {
            b.observer.hit(numbers.iter().copied(), index, self.now);
            b.observer.add_at_risk(numbers, place);
        }
    }

    /// Notes the messages on a disk that a fault is about to damage.
    pub(in crate::world) fn observe_disk(&mut self, index: usize) {
        if let Some(b) = self.brokers.as_deref_mut().filter(|b| b.plan.has_users_topics()) {
            b.observer.hit(stored(&b.hosts[index].store), index, self.now);
        }
    }

    /// Counts the replicas of all messages. This is called every [`CHECK_PERIOD`].
    pub(in crate::world) fn sample_replicas(&mut self) {
        let Some(b) = self.brokers.as_deref_mut() else { return };
        b.observer.find_destroyed(|| b.hosts.iter().flat_map(|host| stored(&host.store)).collect());
        let replicators =
            b.hosts.iter().flat_map(|host| &host.process).flat_map(Process::replicator);
        let reports = Vec::from_iter(replicators.flat_map(|replicator| replicator.report()));
        b.redundancy.sample(&reports, CHECK_PERIOD);
    }

    /// Notes that a node begins to deliver a chapter.
    pub(super) fn note_primary(&self, b: &mut Brokers, index: usize, chapter: &Chapter) {
        let before = b.redundancy.replace_primary(chapter, index);
        if let Some(from) = before.or_else(|| self.oracle.views.node_of(chapter.writer)) {
            self.note_takeover(b, index, from);
        }
    }

    /// Notes that `node` does the work that `from` has done, if that is another node.
    pub(super) fn note_takeover(&self, b: &mut Brokers, node: usize, from: usize) {
        if node != from {
            let is_failover = !self.nodes[from].is_up() || !self.network.connects(from, node);
            b.redundancy.add_takeover(Takeover {
                at_s: seconds(self.now),
                node,
                from,
                is_failover,
            });
        }
    }

    /// Whether all faults have healed, and consumers have had time for all that can be delivered.
    pub(super) fn has_caught_up(&self, b: &Brokers) -> bool {
        let time = if b.named.is_some() { b.plan.catch_up_time() } else { b.plan.settle_time() };
        let heal = self.plan.heal_at.filter(|_| self.plan.core.is_none());
        b.plan.consumers > 0 && heal.is_some_and(|heal| nanos(heal + time) <= self.now)
    }

    /// Looks for the messages that consumers have not finished.
    fn find_unfinished(&self, b: &mut Brokers) {
        let has_caught_up = self.has_caught_up(b);
        for index in 0..self.nodes.len() {
            let now = self.broker_now(index);
            let host = &b.hosts[index];
            let process = host.process.as_ref().filter(|process| !process.is_exiting);
            for (place, numbers) in process.into_iter().flat_map(|it| it.unfinished(now)) {
                b.observer.found(numbers, place);
            }
            // A replica may still fail over, and a node that is down may start.
            let may_deliver_more = process.is_none() || b.is_replicated() && !has_caught_up;
            if !may_deliver_more || self.nodes[index].fate == Some(DiskFate::Lose) {
                continue;
            }
            b.observer.found(stored(&host.store), Place::Disk);
        }
    }

    /// Sums up the run, at its end.
    pub(super) fn sum_up(&mut self, b: &mut Brokers) -> Result {
        if b.is_replicated() && b.plan.homes.is_none() && b.named.is_none() {
            b.observer.excuse(|number, channel| b.replica_ledger.is_deleted(number, channel));
        }
        if let Some(workers) = &b.workers {
            b.observer.excuse(|number, channel| {
                let channel = channel.unwrap_or(0);
                workers.may_be_dropped_on_request(number, channel)
                    || workers.may_have_taken_late_fin(number, channel)
            });
        }
        if b.observer.misses_any() {
            self.find_unfinished(b);
        }
        let lost_jobs = if self.may_destroy_messages(b) { Vec::new() } else { self.lost_jobs(b) };
        // The observer knows only how many messages a policy has dropped, and not whether it might.
        b.observer.note_lost(lost_jobs.iter().map(|(number, _)| *number));

        let name_of = |topic| match &b.named {
            Some(named) => named.topic(topic).name.clone(),
            None => names::topic(topic).to_string(),
        };
        let topics = Vec::from_iter((0..b.topics).map(name_of));
        let single_replica = (b.most_replicas() > 1).then(|| b.redundancy.single_replica());
        let mut results = Results {
            single_replica_s: single_replica.as_ref().map(Duration::as_secs_f64),
            takeovers: b.redundancy.takeovers().to_vec(),
            ..b.observer.results(topics.clone(), self.now)
        };
        results.incidents = b.observer.incidents(&topics, &self.plan.expect);
        let lost = results.total.lost;
        self.stats.results = Some(results);
        if let Some((_, violation)) = lost_jobs.into_iter().next() {
            return Err(violation);
        }
        // The ledgers check this more closely, but do not follow named topics. W4 excuses any job
        // that a policy might have dropped, and only this asks whether a node has counted the drop.
        if lost > 0 && b.named.is_some() && !self.may_destroy_messages(b) {
            return Err(violation("R2", "kept", 0, format!("lost={lost} without-a-cause")));
        }
        Ok(())
    }

    /// Whether any fault of the plan can take an acknowledged message from a node.
    fn may_destroy_messages(&self, b: &Brokers) -> bool {
        self.plan.faults.iter().any(|timed| match timed.fault {
            Fault::Crash { node, disk: DiskFate::Keep, .. } => {
                b.durability_at(node) == Durability::Memory
            }
            Fault::Crash { node, disk: DiskFate::PowerLoss, .. } => {
                b.durability_at(node) != Durability::Fsync
            }
            Fault::Crash { .. }
            | Fault::Replace { .. }
            | Fault::Disk { .. }
            | Fault::Snapshot { .. } => true,
            _ => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use grapevine_storage::Batch;

    use super::*;
    use crate::broker::policies::open_to_read;

    #[test]
    fn a_compacted_message_is_still_stored() {
        let mut store = Store::new(false);
        let dir = store.create_dir(0).unwrap();
        for (number, disk) in [(1_u64, dir.main), (2, dir.compacted)] {
            let mut batch = Batch::default();
            batch.push(&number.to_le_bytes(), 0);
            open_to_read(disk).unwrap().append(&mut batch, number, 1, 0).unwrap();
        }
        assert_eq!(Vec::from_iter(stored(&store)), [1, 2]);
    }
}
