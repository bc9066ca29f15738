//! Stores publishes, and takes the steps that lead to their answers. The shipped [`Durability`]
//! decides each step.

use std::sync::Arc;

use grapevine_broker::{BatchEnd, PublishError};
use grapevine_executor::{
    Durability, DurabilityStep, Executor, Host as _, HostedTopic as _, PublishOutcome, Replicated,
};
use grapevine_replication::{Chapter, Leaving};
use grapevine_storage::{Batch, LogId, Position};

use super::{BrokerEvent, Messages, Result, order};
use crate::broker::forwarding::HomeAnswer;
use crate::broker::homes::Outcome;
use crate::broker::ledger::Deferral;
use crate::broker::process::{Machine, NoLog, Polled, SimulatedTopic};
use crate::broker::publishers::{Publish, TopicOfPublish};
use crate::broker::replication::{Timestamp, own_logs};
use crate::broker::requests::SKEW_NS_MAX;
use crate::broker::{Brokers, LocalTopic, names};
use crate::world::{World, nanos};

/// How far a publish has come.
enum Progress {
    Waits,
    Acknowledged(Option<Replicated>),
    Failed,
}

impl World<'_> {
    /// Notes a batch that a broker without replicas has stored. Its publisher may then wait.
    pub(super) fn stored_in_own_log(
        &mut self,
        b: &mut Brokers,
        local: LocalTopic,
        messages: &Messages,
        end: Position,
        deferral: Deferral,
    ) -> Result {
        let LocalTopic { node: index, topic } = local;
        let now = self.broker_now(index);
        let stored = order::sort_out(b, local, messages, now)?;
        if let Some(&first) = stored.first() {
            b.ledger.stored(local, &stored, deferral, b.is_written());
            b.ledger.stored_at(&stored, now);
            self.note_gaps(b, local, &stored, false);
            b.observer.stored(&stored, &b.ledger.channels(index, topic));
            self.record_broker(index, "publish", first);
        }
        let host = &mut b.hosts[index];
        let Some(core) = host.process.as_ref().and_then(|it| it.topic(topic)) else {
            return Ok(());
        };
        let place = BatchEnd { log_id: LogId::OWN, name: None, end };
        let waits = vec![Durability::new(&core.lock(), &messages.batch, place, None)];
        let numbers = messages.numbers.clone();
        host.publishers.push(Publish { numbers, stored, waits, ..Publish::new(topic, None) });
        self.answer_publishers(b, index)
    }

    /// Stores a batch in a chapter. The publishers then wait for replicas.
    pub(super) fn publish_replicated(
        &mut self,
        b: &mut Brokers,
        local: LocalTopic,
        messages: &mut Messages,
        deliver_at: i64,
    ) -> Result {
        let LocalTopic { node: index, topic } = local;
        let Messages { batch, numbers, ids } = messages;
        let now = self.broker_now(index);
        let is_refused = b.hosts[index].is_draining;
        b.hosts[index].syncs.published(topic, self.now);
        let published = self.on_topic(b, index, topic, |machine, topic| {
            if is_refused { None } else { store(machine, topic, batch, false).ok() }
        });
        let Some(Published { at, chapter, durability }) = published.flatten() else {
            b.counters.refused += numbers.len() as u64;
            self.record_broker(index, "refused", numbers[0]);
            return self.run_replicator(b, index);
        };
        let mut stored = Vec::new();
        let mut repeats = Vec::new();
        for (place, &number) in numbers.iter().enumerate() {
            if batch.repeats().contains(&place) {
                repeats.push(ids[place]);
                continue;
            }
            stored.push(number);
            if let Some(&id) = ids.get(place) {
                let has_jumps = b.hosts[index].has_jumps;
                b.replica_ledger.stored_once(local, number, id, now.wall, has_jumps)?;
            }
        }
        if b.hosts[index].leaving == Leaving::Stops {
            b.hosts[index].stored_in_stop.extend(&stored);
        }
        let Some(process) = &b.hosts[index].process else { return Ok(()) };
        if let Some(chapter) = chapter {
            let due = deferral(now.wall, self.now, deliver_at);
            let first = at.end.seq - stored.len() as u64;
            let mut channels = process.channels(topic);
            if b.reused_ids.contains(&chapter.writer) {
                channels.retain(|&channel| !b.replica_ledger.is_deleted_in(&chapter, channel));
            }
            if b.plan.cluster_requests > 0.0 {
                let is_paused = process.topic(topic).is_some_and(|it| it.lock().is_paused());
                b.requests.stored(&stored, local, self.now, is_paused || channels.is_empty());
            }
            if let Some(year) = &mut b.year {
                year.stored(&stored, topic, self.now);
            }
            b.observer.stored(&stored, &channels);
            self.note_gaps(b, local, &stored, false);
            b.replica_ledger.stored(&stored, local, &chapter, first, &channels, due);
            self.note_replayable(b, local, &stored, deliver_at != 0);
            self.note_retention(b, index, &stored);
            self.record_broker(index, "publish", numbers[0]);
        }
        if !b.is_written() && b.plan.hands_over {
            b.replica_ledger.may_lose_unreplicated(index);
        }
        b.counters.repeats += repeats.len() as u64;
        let numbers = numbers.clone();
        let waits = vec![durability];
        let publish = Publish { numbers, stored, repeats, waits, ..Publish::new(topic, None) };
        b.hosts[index].publishers.push(publish);
        self.run_replicator(b, index)
    }

    /// Tells the ledger how long a policy retains these new messages.
    fn note_retention(&self, b: &mut Brokers, index: usize, numbers: &[u64]) {
        if let Some(retention) = b.rules_at(index).retention {
            // After a failover, the clock of another node ends the retention.
            b.replica_ledger.retain(numbers, self.now + nanos(retention) - SKEW_NS_MAX);
        }
    }

    /// Takes the next steps for all publishers of a node, and answers those that need not wait.
    pub(super) fn answer_publishers(&mut self, b: &mut Brokers, index: usize) -> Result {
        for mut publish in std::mem::take(&mut b.hosts[index].publishers) {
            let waits_since = *publish.waits_since.get_or_insert(self.now);
            match self.advance(b, index, &mut publish) {
                Some(Progress::Waits) => {
                    b.hosts[index].publishers.push(Publish { has_waited: true, ..publish });
                }
                Some(Progress::Acknowledged(replicated)) if b.is_replicated() => {
                    self.has_waited_for_no_sync(b, index, publish.topic, waits_since)?;
                    self.acknowledge_replicated(b, index, &publish, replicated)?;
                }
                Some(Progress::Acknowledged(_)) => self.acknowledge_alone(b, index, &publish)?,
                Some(Progress::Failed) => self.fail_publish(b, index, &publish)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Takes steps until a publish must wait or has its answer. The world steps again after each
    /// event of the replicator and after each sync, so it sets no timers. `None`: the process or
    /// the topic is gone.
    fn advance(&mut self, b: &mut Brokers, node: usize, publish: &mut Publish) -> Option<Progress> {
        let local = LocalTopic { node, topic: publish.topic };
        loop {
            let durability = publish.waits.last_mut()?;
            match self.next_step(b, local, durability)? {
                DurabilityStep::Sync { log_id, end }
                | DurabilityStep::SyncOriginals(BatchEnd { log_id, end, .. }) => {
                    match self.sync_for_publisher(b, local, log_id, end) {
                        Some(Ok(())) => durability.synced(),
                        Some(Err(_)) => return Some(Progress::Failed),
                        None => return Some(Progress::Waits),
                    }
                }
                DurabilityStep::AwaitReplicas { .. }
                | DurabilityStep::AskAgainAt(_)
                | DurabilityStep::Yield => return Some(Progress::Waits),
                DurabilityStep::Acknowledge(replicated) => {
                    publish.waits.pop();
                    if publish.waits.is_empty() {
                        return Some(Progress::Acknowledged(replicated));
                    }
                }
                DurabilityStep::Refuse(_) => return Some(Progress::Failed),
            }
        }
    }

    fn next_step(
        &self,
        b: &mut Brokers,
        local: LocalTopic,
        durability: &mut Durability<Polled>,
    ) -> Option<DurabilityStep<Polled>> {
        let now = self.broker_now(local.node).mono;
        if b.is_replicated() {
            return self.on_topic(b, local.node, local.topic, |machine, topic| {
                let is_fsync = machine.is_fsync();
                durability.step(&TopicOfPublish { topic, machine: Some(machine), is_fsync, now })
            });
        }
        let topic = b.hosts[local.node].process.as_ref()?.topic(local.topic)?;
        Some(durability.step(&TopicOfPublish { topic, machine: None, is_fsync: b.is_fsync(), now }))
    }

    /// Syncs a log up to `end`. That takes time only for brokers without replicas. `None`: the sync
    /// has not ended yet.
    fn sync_for_publisher(
        &mut self,
        b: &mut Brokers,
        local: LocalTopic,
        log_id: LogId,
        end: Position,
    ) -> Option<std::io::Result<()>> {
        let LocalTopic { node: index, topic } = local;
        let is_replicated = b.is_replicated();
        let process = b.hosts[index].process.as_mut()?;
        if is_replicated {
            return Some(process.topic(topic)?.sync(log_id, &NoLog));
        }
        let outcome = process.sync_outcome(topic, end);
        if outcome.is_none() && process.begin_sync(topic) {
            let latency = self.nodes[index].disk.latency();
            self.broker_later(latency, index, BrokerEvent::Synced { topic });
        }
        outcome
    }

    /// Ends a sync that publishers wait for.
    pub(super) fn sync_ended(&mut self, b: &mut Brokers, index: usize, topic: u32) -> Result {
        if let Some(process) = &mut b.hosts[index].process {
            process.end_sync(topic);
        }
        self.answer_publishers(b, index)
    }

    /// Gives `OK` to the publisher of a broker without replicas.
    fn acknowledge_alone(&self, b: &mut Brokers, index: usize, publish: &Publish) -> Result {
        let waiting = &b.hosts[index].publishers;
        let is_unsynced = |first| waiting.iter().any(|it| it.stored.contains(&first));
        for &number in &publish.numbers {
            // After a wait, the last message with the id of a repeat may be a later one.
            if !publish.has_waited {
                b.ledger.repeat_is_safe(number, is_unsynced)?;
            }
            b.counters.acknowledged += 1;
            b.ledger.acknowledged(number);
            b.observer.acknowledged(number, self.now);
        }
        Ok(())
    }

    /// Gives `OK` to the publisher of a broker with replicas.
    fn acknowledge_replicated(
        &mut self,
        b: &mut Brokers,
        index: usize,
        publish: &Publish,
        replicated: Option<Replicated>,
    ) -> Result {
        let name = names::topic(publish.topic);
        let Some(wanted) = self.on_machine(b, index, |it| it.replica_target(&name)) else {
            return Ok(());
        };
        if replicated.is_some_and(|it| it.outcome != PublishOutcome::Replicated) {
            b.observer.under_replicated(&publish.stored);
        }
        self.is_not_alone(b, index, &publish.stored)?;
        let replicas = match b.named {
            Some(_) => usize::from(wanted.factor),
            // An operator may lower the replication factor to 2 later.
            None if b.plan.has_requests() => b.plan.replicas.min(2),
            None => b.plan.replicas,
        };
        let replica_count = replicated.map_or(replicas, |it| it.replicas);
        b.replica_ledger.acknowledged(&publish.stored, replica_count, replicas);
        if let Some(attempt) = publish.attempt {
            for &id in publish.repeats.iter().filter(|_| b.plan.homes.is_some()) {
                b.home_ledger.repeat_is_safe(index, id as usize)?;
            }
            return self.answer_attempt(b, index, attempt, HomeAnswer::Settled(Outcome::Ok));
        }
        b.counters.acknowledged += publish.numbers.len() as u64;
        for &number in &publish.numbers {
            b.observer.acknowledged(number, self.now);
        }
        let local = LocalTopic { node: index, topic: publish.topic };
        let promised = usize::from(wanted.min).max(1).min(replicas);
        for &id in &publish.repeats {
            b.replica_ledger.repeat_acknowledged(local, id, promised)?;
        }
        Ok(())
    }

    /// Gives an error to a publisher whose messages are stored, but not as safely as it wants.
    fn fail_publish(&mut self, b: &mut Brokers, index: usize, publish: &Publish) -> Result {
        let Some(attempt) = publish.attempt else {
            b.counters.refused += publish.numbers.len() as u64;
            for &number in &publish.numbers {
                b.observer.refused(number, self.now);
            }
            return Ok(());
        };
        self.answer_attempt(b, index, attempt, HomeAnswer::Settled(Outcome::Unclear))
    }
}

/// Where a broker has stored a batch.
pub(super) struct Published {
    pub(super) at: BatchEnd,
    /// `None` if the batch had only repeats.
    pub(super) chapter: Option<Chapter>,
    durability: Durability<Polled>,
}

impl Publish {
    /// Lets it wait for these messages too, which a home has just stored.
    pub(super) fn add(&mut self, b: &mut Brokers, messages: &Messages, published: Published) {
        let Messages { batch, numbers, ids } = messages;
        for (place, (&number, &id)) in numbers.iter().zip(ids).enumerate() {
            match batch.repeats().contains(&place) {
                true => self.repeats.push(id),
                false => self.stored.push(number),
            }
        }
        self.numbers.extend(numbers);
        b.counters.repeats += batch.repeats().len() as u64;
        self.waits.push(published.durability);
    }
}

/// Stores a batch in a chapter, or in the own log if it or its topic gets no replicas.
pub(super) fn store(
    machine: &Machine<'_>,
    topic: &Arc<SimulatedTopic>,
    batch: &mut Batch,
    is_unreplicated: bool,
) -> std::result::Result<Published, PublishError> {
    if machine.has_run_full() {
        return Err(PublishError::Disk(std::io::ErrorKind::StorageFull.into()));
    }
    let now = machine.now();
    let mut handle = Executor::new(machine).replication_handle(topic, now);
    let uses_chapters =
        machine.replica_target(topic.name()).factor > 1 || topic.flags().retains_in_chapters();
    let (at, chapter) = if uses_chapters && !is_unreplicated {
        let at = topic.with(|core, wakes| handle.publish(core, batch, wakes))?;
        (at, handle.chapter().cloned())
    } else {
        let end = topic.with(|core, wakes| core.publish(batch, machine.ids(), now, wakes))?;
        let chapter = (!batch.is_empty()).then(|| own_logs(topic.number()));
        (BatchEnd { log_id: LogId::OWN, name: None, end }, chapter)
    };
    topic.appended(batch.len() as u64);
    let durability = Durability::new(&topic.lock(), batch, at, handle.waiters());
    Ok(Published { at, chapter, durability })
}

/// The earliest end of a deferral until `deliver_at`, if that is still to come.
fn deferral(wall: i64, run: u64, deliver_at: i64) -> Option<Timestamp> {
    // A node counts a delay on its monotonic clock, which may run a little fast.
    let delay = (deliver_at - wall).max(0) / 10 * 9;
    (delay > 0).then(|| Timestamp { wall: wall + delay, run: run + delay.unsigned_abs() })
}
