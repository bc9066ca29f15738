//! Carries batches to the home of their topic, and the answers back. The shipped [`Forward`]
//! decides each step.

use std::time::Duration;

use grapevine_broker::PublishError;
use grapevine_executor::Executor;
use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_replication::{
    Arrival, Forward, ForwardAnswer, ForwardStep, NODES_CHECK_PERIOD, Peers,
};

use super::publishers::{Published, store};
use super::{BrokerEvent, Messages, Result};
use crate::broker::forwarding::{Attempt, HomeAnswer};
use crate::broker::homes::{Outcome, Sent, StoredRecord};
use crate::broker::publishers::Publish;
use crate::broker::{Brokers, LocalTopic, names};
use crate::network::RETRY_NS;
use crate::world::World;

const NOT_HOME: HomeAnswer = HomeAnswer::Unsettled(ForwardAnswer::NotHome);

/// What one node knows about the others.
struct KnownPeers {
    alive: Vec<NodeId>,
    connected: Vec<NodeId>,
}

impl Peers for KnownPeers {
    fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    fn has_stream(&self, node: NodeId) -> bool {
        self.connected.contains(&node)
    }

    fn connected(&self) -> Vec<NodeId> {
        self.connected.clone()
    }
}

impl World<'_> {
    fn peers_of(&self, b: &Brokers, index: usize) -> KnownPeers {
        let cluster = self.nodes[index].cluster.iter();
        let replicator = b.hosts[index].process.as_ref().and_then(|it| it.replicator());
        let works = |node: &NodeId| replicator.as_ref().is_none_or(|it| !it.is_hanging(*node));
        let alive = cluster.flat_map(|it| it.membership().active().keys()).copied();
        let reached = b.streams.of(index).into_iter().filter(|it| self.takes_connections(*it));
        KnownPeers {
            alive: alive.filter(works).collect(),
            connected: reached.map(|it| self.nodes[it].id).filter(works).collect(),
        }
    }

    /// Lets the node of a batch take its next step now.
    pub(super) fn step_soon(&mut self, b: &mut Brokers, number: u32) {
        self.step_at(b, number, self.now);
    }

    /// The same for all batches at a node.
    pub(super) fn step_all_at(&mut self, b: &mut Brokers, node: usize) {
        let waiting = b.forwarding.batches.iter().filter(|(_, it)| it.entry == node);
        for batch in Vec::from_iter(waiting.map(|(number, _)| *number)) {
            self.step_soon(b, batch);
        }
    }

    fn step_at(&mut self, b: &mut Brokers, number: u32, at: u64) {
        let Some(batch) = b.forwarding.batches.get_mut(&number) else { return };
        if batch.step_at.is_none_or(|planned| at < planned) {
            batch.step_at = Some(at);
            let delay = Duration::from_nanos(at - self.now);
            self.broker_later(delay, batch.entry, BrokerEvent::Step { batch: number });
        }
    }

    /// Takes the next step with a batch, at the node of its publisher.
    pub(super) fn step(&mut self, b: &mut Brokers, index: usize, number: u32) -> Result {
        let batches = &b.forwarding.batches;
        let is_due = |at: u64| at <= self.now;
        let Some(batch) = batches.get(&number).filter(|it| it.step_at.is_some_and(is_due)) else {
            return Ok(());
        };
        let topic = batch.topic;
        let is_new = batch.forward.is_none();
        let before = batch.after.and_then(|before| batches.get(&before));
        let is_blocked =
            before.is_some_and(|it| it.forward.is_none_or(|it| it.blocks_next_batch()));
        let hops = batch.attempt.and_then(|it| b.forwarding.attempts.get(&it)).map(|it| &it.hops);
        let is_lost = hops.into_iter().flatten().any(|hop| !b.streams.has(*hop));
        b.forwarding.batches.entry(number).and_modify(|it| it.step_at = None);
        if is_blocked {
            return Ok(());
        }
        if is_new && !self.has_or_creates_topic(b, LocalTopic { node: index, topic })? {
            return self.settle_batch(b, number, Outcome::Refused);
        }
        let role =
            self.on_machine(b, index, |it| Executor::new(it).home_role(&names::topic(topic)));
        let peers = self.peers_of(b, index);
        let now = self.broker_now(index).mono;
        let Some(batch) = b.forwarding.batches.get_mut(&number) else { return Ok(()) };
        let forward = batch.forward.get_or_insert_with(|| Forward::new(now));
        if is_lost {
            batch.attempt = None;
            forward.answered(ForwardAnswer::Lost, now);
        }
        match forward.step(role.unwrap_or_default().route(), &peers, now) {
            ForwardStep::Store => {
                let attempt = self.begin_attempt(b, number, self.nodes[index].id);
                self.store_attempt(b, index, attempt)?;
            }
            ForwardStep::Send { home, next_hop } => {
                let attempt = self.begin_attempt(b, number, home);
                self.send_attempt(b, attempt, index, next_hop);
                self.step_soon(b, number);
            }
            ForwardStep::Wait(until) => {
                self.step_at(b, number, self.nodes[index].clock.when(until).max(self.now + 1));
            }
            ForwardStep::Refuse => self.settle_batch(b, number, Outcome::Refused)?,
            ForwardStep::Unclear => self.settle_batch(b, number, Outcome::Unclear)?,
        }
        Ok(())
    }

    /// Returns whether a node has a topic now.
    pub(super) fn has_or_creates_topic(&mut self, b: &mut Brokers, at: LocalTopic) -> Result<bool> {
        match &b.hosts[at.node].process {
            Some(process) if process.is_exiting => Ok(false),
            Some(process) if process.has_topic(at.topic) => Ok(true),
            Some(process) if process.may_create() => {
                let is_created = self.create_topic(b, at.node, at.topic)?;
                self.run_replicator(b, at.node).map(|()| is_created)
            }
            Some(_) | None => Ok(false),
        }
    }

    fn begin_attempt(&self, b: &mut Brokers, number: u32, home: NodeId) -> u32 {
        let attempt = b.forwarding.next_number();
        if let Some(batch) = b.forwarding.batches.get_mut(&number) {
            batch.attempt = Some(attempt);
            let begun = Attempt {
                batch: number,
                topic: batch.topic,
                messages: batch.messages.clone(),
                home,
                hops: Vec::new(),
                answer: None,
            };
            b.forwarding.attempts.insert(attempt, begun);
        }
        attempt
    }

    fn send_attempt(&mut self, b: &mut Brokers, number: u32, from: usize, to: NodeId) {
        let hop = self.index_of_id(to).and_then(|to| b.streams.hop(from, to));
        if let Some((attempt, hop)) = b.forwarding.attempts.get_mut(&number).zip(hop) {
            attempt.hops.push(hop);
            self.carry(number, from, hop.to);
        }
    }

    fn carry(&mut self, attempt: u32, from: usize, to: usize) {
        let delay = Duration::from_nanos(self.network.stream_delay(from, to));
        self.broker_later(delay, to, BrokerEvent::Forwarded { attempt, from: from as u32 });
    }

    /// Handles a batch or its answer that arrives from another node. A batch that is on its way
    /// when its stream ends may still arrive, and be stored after its publisher has given up.
    pub(super) fn forwarded(
        &mut self,
        b: &mut Brokers,
        index: usize,
        number: u32,
        from: usize,
    ) -> Result {
        let Some(attempt) = b.forwarding.attempts.get(&number) else { return Ok(()) };
        let is_open = attempt.hops.iter().all(|hop| b.streams.has(*hop));
        if !self.network.connects(from, index) {
            if is_open {
                let again = BrokerEvent::Forwarded { attempt: number, from: from as u32 };
                self.broker_later(Duration::from_nanos(RETRY_NS), index, again);
            }
            return Ok(());
        }
        if let Some(answer) = attempt.answer {
            return if is_open { self.answer_attempt(b, index, number, answer) } else { Ok(()) };
        }
        let home = attempt.home;
        let at = LocalTopic { node: index, topic: attempt.topic };
        match Arrival::of(home, self.nodes[index].id, &self.peers_of(b, index)) {
            Arrival::Store if self.has_or_creates_topic(b, at)? => {
                self.store_attempt(b, index, number)
            }
            Arrival::PassOn => {
                self.send_attempt(b, number, index, home);
                Ok(())
            }
            Arrival::Store | Arrival::Refuse => self.answer_attempt(b, index, number, NOT_HOME),
        }
    }

    /// Sends the answer to an attempt one hop back, or gives it to the batch's own node.
    pub(super) fn answer_attempt(
        &mut self,
        b: &mut Brokers,
        index: usize,
        number: u32,
        answer: HomeAnswer,
    ) -> Result {
        let Some(attempt) = b.forwarding.attempts.get_mut(&number) else { return Ok(()) };
        attempt.answer = Some(answer);
        if let Some(hop) = attempt.hops.iter().find(|hop| hop.to == index) {
            self.carry(number, index, hop.from);
            return Ok(());
        }
        let batch_number = attempt.batch;
        b.forwarding.attempts.remove(&number);
        let batch = b.forwarding.batches.get_mut(&batch_number);
        let Some(batch) = batch.filter(|it| it.attempt == Some(number)) else { return Ok(()) };
        batch.attempt = None;
        match answer {
            HomeAnswer::Settled(outcome) => return self.settle_batch(b, batch_number, outcome),
            HomeAnswer::Unsettled(answer) => {
                if let Some(forward) = &mut batch.forward {
                    forward.answered(answer, self.broker_now(index).mono);
                }
            }
        }
        self.step_soon(b, batch_number);
        Ok(())
    }

    /// Stores a batch, if the topic's gate lets it in. Its publisher then waits for replicas.
    pub(super) fn store_attempt(&mut self, b: &mut Brokers, index: usize, number: u32) -> Result {
        let Some(Attempt { batch, topic, messages, .. }) =
            b.forwarding.attempts.get(&number).cloned()
        else {
            return Ok(());
        };
        let at = LocalTopic { node: index, topic };
        let part_len = if mutant!(SplitsBatch) { 1 } else { messages.len() };
        let mut publish = Publish::new(topic, Some(number));
        for (place, part) in messages.chunks(part_len).enumerate() {
            let is_unreplicated =
                b.named.as_ref().is_some_and(|it| it.is_unreplicated(part[0].number));
            let mut part = Messages::of_keys(b, at, part, self.broker_now(index).wall);
            let before = self.sample_queues(b, at);
            let bytes = part.batch.bytes();
            let stored = self.on_topic(b, index, topic, |machine, topic| {
                if place > 0 {
                    Executor::new(machine).end_chapters(topic);
                }
                store(machine, topic, &mut part.batch, is_unreplicated)
            });
            let stored = stored.unwrap_or(Err(PublishError::Exiting));
            self.check_publish_limits(b, at, (&before, bytes), stored.as_ref().err())?;
            let answer = match stored {
                Ok(published) => {
                    if place == 0 && b.named.is_none() {
                        b.home_ledger.batch_accepted(index, batch)?;
                    }
                    self.note_stored(b, at, batch, &part, &published)?;
                    publish.add(b, &part, published);
                    continue;
                }
                Err(_) if place > 0 => HomeAnswer::Settled(Outcome::Unclear),
                Err(PublishError::NotHome) => NOT_HOME,
                Err(PublishError::TooFew) if self.may_wait_for_nodes(b, index) => {
                    let again = BrokerEvent::StoreAgain { attempt: number };
                    self.broker_later(NODES_CHECK_PERIOD, index, again);
                    return self.run_replicator(b, index);
                }
                Err(_) => HomeAnswer::Settled(Outcome::Refused),
            };
            self.answer_attempt(b, index, number, answer)?;
            return self.run_replicator(b, index);
        }
        b.hosts[index].publishers.push(publish);
        self.run_replicator(b, index)
    }

    /// Whether a publish waits for more nodes. Only named topics measure that wait.
    fn may_wait_for_nodes(&self, b: &mut Brokers, index: usize) -> bool {
        let now = self.broker_now(index).mono;
        let process = b.hosts[index].process.as_mut().filter(|_| b.named.is_some());
        process.is_some_and(|process| process.shortage.may_wait(now))
    }

    /// Tells the ledgers of the new records of a batch.
    fn note_stored(
        &mut self,
        b: &mut Brokers,
        at: LocalTopic,
        batch: u32,
        messages: &Messages,
        published: &Published,
    ) -> Result {
        if let Some(workers) = &mut b.workers {
            workers.recorded(&messages.numbers, self.now);
        }
        let Some(chapter) = &published.chapter else { return Ok(()) };
        if b.named.is_some() {
            // A topic may get a home or replicas later, and its messages then move.
            self.note_gaps(b, at, &messages.numbers, true);
            return Ok(());
        }
        let reach = self.reach_at_work(b, at)?;
        let channels = b.hosts[at.node].process.iter().flat_map(|it| it.channels(at.topic));
        let channels = Vec::from_iter(channels);
        let has_once = b.rules.once.is_some();
        let first = published.at.end.seq - messages.batch.len() as u64;
        let hashes = Vec::from_iter(messages.batch.messages().filter_map(|it| it.keys.id));
        let mut numbers = Vec::new();
        for (place, (&number, &id)) in messages.numbers.iter().zip(&messages.ids).enumerate() {
            if !messages.batch.repeats().contains(&place) {
                self.record_broker(at.node, "publish", number);
                let seq = first + numbers.len() as u64;
                let wall = self.broker_now(at.node).wall;
                let stored =
                    StoredRecord { batch, chapter, seq, channels: &channels, has_once, wall };
                if let Some(&hash) = hashes.get(numbers.len()) {
                    b.home_ledger.note_hash(id as usize, hash);
                }
                b.home_ledger.stored(&reach, Sent { id: id as usize, number }, stored)?;
                if has_once {
                    b.home_ledger.note_retry(at, number, self.now);
                }
                numbers.push(number);
            }
        }
        b.observer.stored(&numbers, &channels);
        b.replica_ledger.stored(&numbers, at, chapter, first, &channels, None);
        self.note_replayable(b, at, &numbers, false);
        Ok(())
    }
}
