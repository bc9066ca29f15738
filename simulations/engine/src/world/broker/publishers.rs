//! Publishes with replicas, and their answers.

use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{PublishError, Stored};
use grapevine_executor::{Executor, Host as _, HostedTopic, Originals};
use grapevine_replication::{Chapter, Leaving};
use grapevine_storage::{Batch, LogId};

use super::{Messages, Result};
use crate::broker::forwarding::HomeAnswer;
use crate::broker::homes::Outcome;
use crate::broker::process::{Machine, NoLog, SimulatedTopic};
use crate::broker::publishers::Publish;
use crate::broker::replication::{Timestamp, own_logs};
use crate::broker::{Brokers, LocalTopic, names};
use crate::world::{World, nanos};

/// Longest wait of a publisher; see `src/node/replication/waiters.rs`.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

impl World<'_> {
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
        let is_refused = is_draining(b, index);
        let published = self.on_topic(b, index, topic, |machine, topic| {
            if is_refused { None } else { store(machine, topic, batch, false).ok() }
        });
        let Some(Published { at, chapter, waiters, is_synced }) = published.flatten() else {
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
            b.observer.stored(&stored, &channels);
            b.replica_ledger.stored(&stored, local, &chapter, first, &channels, due);
            self.record_broker(index, "publish", numbers[0]);
        }
        if !b.is_written() && b.plan.hands_over {
            b.replica_ledger.may_lose_unreplicated(index);
        }
        b.counters.repeats += repeats.len() as u64;
        let originals = process.topic(topic).filter(|_| !repeats.is_empty());
        let publish = Publish {
            topic,
            numbers: numbers.clone(),
            stored,
            replicas: waiters.map(|waiters| (waiters, at.end.seq)),
            repeats,
            repeated_ids: batch.repeated_ids().to_vec(),
            originals: originals.map(|it| it.lock().firsts_of_repeats()).unwrap_or_default(),
            deadline: self.now + nanos(ANSWER_WAIT),
            attempt: None,
        };
        match is_synced {
            true => b.hosts[index].publishers.push(publish),
            false => b.counters.refused += numbers.len() as u64,
        }
        self.run_replicator(b, index)
    }

    /// Answers the publishers of a node that need not wait any longer.
    pub(super) fn answer_publishers(&mut self, b: &mut Brokers, index: usize) -> Result {
        for mut publish in std::mem::take(&mut b.hosts[index].publishers) {
            let name = names::topic(publish.topic);
            if !publish.originals.is_empty() {
                self.poll_originals(b, index, &mut publish);
            }
            let Some(replica_count) =
                publish.replica_count().filter(|_| publish.originals.is_empty())
            else {
                match self.now < publish.deadline {
                    true => b.hosts[index].publishers.push(publish),
                    false => self.fail_publish(b, index, &publish)?,
                }
                continue;
            };
            let Some(wanted) = self.on_machine(b, index, |machine| machine.replica_target(&name))
            else {
                continue;
            };
            let min = usize::from(wanted.min).max(1);
            if replica_count < min {
                self.fail_publish(b, index, &publish)?;
                continue;
            }
            if replica_count < usize::from(wanted.factor) {
                b.observer.under_replicated(&publish.stored);
            }
            let replicas = match b.named {
                Some(_) => usize::from(wanted.factor),
                // An operator may lower the replication factor to 2 later.
                None if b.plan.operations > 0.0 => b.plan.replicas.min(2),
                None => b.plan.replicas,
            };
            b.replica_ledger.acknowledged(&publish.stored, replica_count, replicas);
            if let Some(attempt) = publish.attempt {
                for id in publish.repeats.into_iter().filter(|_| b.plan.homes.is_some()) {
                    b.home_ledger.repeat_is_safe(index, id as usize)?;
                }
                self.answer_attempt(b, index, attempt, HomeAnswer::Settled(Outcome::Ok))?;
                continue;
            }
            b.counters.acknowledged += (publish.stored.len() + publish.repeats.len()) as u64;
            for &number in &publish.numbers {
                b.observer.acknowledged(number, self.now);
            }
            let local = LocalTopic { node: index, topic: publish.topic };
            for id in publish.repeats {
                b.replica_ledger.repeat_acknowledged(local, id, min.min(replicas))?;
            }
        }
        Ok(())
    }

    /// Gives an error to a publisher whose messages are stored, but not as safely as it wants.
    fn fail_publish(&mut self, b: &mut Brokers, index: usize, publish: &Publish) -> Result {
        let Some(attempt) = publish.attempt else {
            b.counters.refused += (publish.stored.len() + publish.repeats.len()) as u64;
            for &number in &publish.numbers {
                b.observer.refused(number, self.now);
            }
            return Ok(());
        };
        self.answer_attempt(b, index, attempt, HomeAnswer::Settled(Outcome::Unclear))
    }

    /// Takes the logs out of a publish whose originals are safe.
    fn poll_originals(&self, b: &mut Brokers, index: usize, publish: &mut Publish) {
        self.on_topic(b, index, publish.topic, |machine, topic| {
            publish.originals.retain(|first| {
                match Executor::new(machine).originals(topic, *first, &publish.repeated_ids) {
                    Ok(Originals::Durable(place)) => {
                        let is_synced =
                            !machine.is_fsync() || topic.lock().is_synced(place.log_id, place.end);
                        !is_synced && topic.sync(place.log_id, &NoLog).is_err()
                    }
                    Ok(Originals::Searching | Originals::AwaitingDurability) | Err(_) => true,
                }
            });
        });
    }
}

/// Where a broker has stored a batch.
pub(super) struct Published {
    pub(super) at: Stored,
    /// `None` if the batch had only repeats.
    pub(super) chapter: Option<Chapter>,
    waiters: Option<Arc<<SimulatedTopic as HostedTopic>::Waiters>>,
    pub(super) is_synced: bool,
}

impl Publish {
    /// The wait of a batch that a home is about to store at `now` (ns of the run).
    pub(super) fn of_attempt(topic: u32, attempt: u32, now: u64) -> Self {
        Self {
            topic,
            numbers: Vec::new(),
            stored: Vec::new(),
            replicas: None,
            repeats: Vec::new(),
            repeated_ids: Vec::new(),
            originals: Vec::new(),
            deadline: now + nanos(ANSWER_WAIT),
            attempt: Some(attempt),
        }
    }

    /// Lets it wait for these messages too, which node `index` has just stored.
    pub(super) fn add(
        &mut self,
        b: &mut Brokers,
        index: usize,
        messages: &Messages,
        published: Published,
    ) {
        let Messages { batch, numbers, ids } = messages;
        for (place, (&number, &id)) in numbers.iter().zip(ids).enumerate() {
            match batch.repeats().contains(&place) {
                true => self.repeats.push(id),
                false => self.stored.push(number),
            }
        }
        self.numbers.extend(numbers);
        b.counters.repeats += batch.repeats().len() as u64;
        self.repeated_ids.extend(batch.repeated_ids());
        if let Some(waiters) = published.waiters {
            self.replicas = Some((waiters, published.at.end.seq));
        }
        let topic = b.hosts[index].process.as_ref().and_then(|it| it.topic(self.topic));
        if let Some(topic) = topic.filter(|_| !batch.repeats().is_empty()) {
            self.originals = topic.lock().firsts_of_repeats();
        }
    }
}

/// Stores a batch in a chapter, or in the own log if it or its topic gets no replicas.
pub(super) fn store(
    machine: &Machine<'_>,
    topic: &Arc<SimulatedTopic>,
    batch: &mut Batch,
    is_unreplicated: bool,
) -> std::result::Result<Published, PublishError> {
    let now = machine.now();
    let mut handle = Executor::new(machine).replication_handle(topic, now);
    let (at, chapter) = if machine.replica_target(topic.name()).factor > 1 && !is_unreplicated {
        let at = topic.with(|core, wakes| handle.publish(core, batch, wakes))?;
        (at, handle.chapter().cloned())
    } else {
        let end = topic.with(|core, wakes| core.publish(batch, machine.ids(), now, wakes))?;
        let chapter = (!batch.is_empty()).then(|| own_logs(topic.number()));
        (Stored { log_id: LogId::OWN, name: None, end }, chapter)
    };
    topic.appended(batch.len() as u64);
    let is_synced = !machine.is_fsync() || topic.sync(at.log_id, &NoLog).is_ok();
    Ok(Published { at, chapter, waiters: handle.waiters(), is_synced })
}

/// Whether a node refuses publishes before it asks the executor; see `src/node/topic/publisher.rs`.
fn is_draining(b: &Brokers, index: usize) -> bool {
    match b.hosts[index].leaving {
        Leaving::No => false,
        Leaving::Drains => true,
        Leaving::Stops => !b.plan.drain_on_stop.is_zero(),
    }
}

/// The earliest end of a deferral until `deliver_at`, if that is still to come.
fn deferral(wall: i64, run: u64, deliver_at: i64) -> Option<Timestamp> {
    // A node counts a delay on its monotonic clock, which may run a little fast.
    let delay = (deliver_at - wall).max(0) / 10 * 9;
    (delay > 0).then(|| Timestamp { wall: wall + delay, run: run + delay.unsigned_abs() })
}
