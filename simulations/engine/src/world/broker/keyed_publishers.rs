//! The publishers of topics with a home. Each has one key, and sends its messages to any node.
//!
//! A publisher sends the next message after the `OK` for the one before it, or behind that one on
//! the same connection. After an error it repeats all messages without an `OK`.

use std::ops::Range;

use grapevine_replication::Leaving;

use super::{BrokerEvent, Result};
use crate::broker::forwarding::SentBatch;
use crate::broker::homes::{Outcome, Sent};
use crate::broker::observer::NewMessage;
use crate::broker::order::REPEAT_SHARE;
use crate::broker::{Brokers, PUBLISH};
use crate::rng::Draw;
use crate::world::{World, pause};

/// The keys of each topic, out of those that `key_of` gives.
const KEYS: Range<u32> = 2..6;

/// Most messages of a key that have no `OK`.
const UNACKNOWLEDGED_MAX: usize = 3;

/// Share of the messages that begin a new batch on their connection.
const NEW_BATCH_SHARE: f64 = 0.5;

/// A repeat is of one of so many of the last messages.
const RECENT: usize = 60;

impl World<'_> {
    /// Lets one publisher send, unless it waits for an answer. After the healing they only repeat.
    pub(super) fn publish_next_of_key(&mut self, b: &mut Brokers, number: u32) -> Result {
        if self.has_load_ended(b) && b.forwarding.is_done() || b.plan.publish <= 0.0 {
            return Ok(());
        }
        let draw = b.rng.draw(&[PUBLISH, u64::from(number)]);
        let next = BrokerEvent::Publish { number: number + 1 };
        self.broker_after(pause(draw.exponential(0, 1.0 / b.plan.publish)), next);
        let topic = draw.pick(1, b.topics as usize) as u32;
        if let Some(progress) = b.progress.as_ref().filter(|_| !self.is_healed) {
            progress.check(topic, self.now)?;
        }
        let only_repeats = b.rules.once.is_some() && draw.chance(3, REPEAT_SHARE);
        let key = (!only_repeats).then(|| KEYS.start + draw.pick(4, KEYS.len()) as u32);
        let entry = self.node_for_publisher(b, draw.pick(2, self.nodes.len()));
        let Some(entry) = entry.filter(|_| !b.forwarding.is_waiting(topic, key)) else {
            return Ok(());
        };
        let ids = self.messages_to_send(b, topic, key, draw);
        let mut batches: Vec<u32> = Vec::new();
        for (place, id) in (0..).zip(ids) {
            if batches.is_empty() || draw.chance(10 + place, NEW_BATCH_SHARE) {
                let batch = SentBatch {
                    entry,
                    topic,
                    key,
                    messages: Vec::new(),
                    after: batches.last().copied(),
                    forward: None,
                    attempt: None,
                    step_at: None,
                    sent_at: self.now,
                };
                let number = b.forwarding.next_number();
                b.forwarding.batches.insert(number, batch);
                batches.push(number);
            }
            let sent = b.forwarding.number(id, b.home_ledger.key_of(id));
            self.observe_attempt(b, topic, sent);
            if let Some(mut last) = b.forwarding.batches.last_entry() {
                last.get_mut().messages.push(sent);
            }
            b.counters.published += 1;
        }
        for batch in batches {
            self.step_soon(b, batch);
        }
        Ok(())
    }

    /// The first node from `first` on that takes publishes, as a load balancer finds it.
    pub(super) fn node_for_publisher(&self, b: &Brokers, first: usize) -> Option<usize> {
        let count = self.nodes.len();
        (0..count).map(|step| (first + step) % count).find(|node| self.takes_publishes(b, *node))
    }

    pub(super) fn takes_publishes(&self, b: &Brokers, node: usize) -> bool {
        let host = &b.hosts[node];
        let stays = host.leaving == Leaving::No && host.stop.is_none();
        // A node's own port is open while the consumers of its gateway end their jobs.
        let stays = stays || !host.is_draining && self.awaits_consumers(b, node);
        let is_ready = host.process.as_ref().is_some_and(|it| {
            it.may_create() && it.replicator().is_none_or(|it| !it.has_stepped_down())
        });
        self.nodes[node].is_up() && stays && is_ready && !self.disk_hangs(node)
    }

    fn observe_attempt(&self, b: &mut Brokers, topic: u32, sent: Sent) {
        let number = sent.number;
        let first = b.forwarding.first_number(sent);
        if first == number {
            let key = Some(u64::from(b.home_ledger.key_of(sent.id)));
            b.observer.add(NewMessage { number, topic, key, weight: 1.0 }, self.now);
            b.observer.sent(number, self.now);
        } else {
            b.observer.add_again(number, first);
        }
    }

    fn messages_to_send(
        &self,
        b: &mut Brokers,
        topic: u32,
        key: Option<u32>,
        draw: Draw,
    ) -> Vec<usize> {
        let Some(key) = key else {
            let recent = Vec::from_iter(b.home_ledger.acknowledged(topic).take(RECENT));
            let repeated = recent.get(draw.pick(5, recent.len().max(1)));
            return Vec::from_iter(repeated.copied().filter(|_| !self.has_load_ended(b)));
        };
        let wanted = if self.has_load_ended(b) { 0 } else { 1 + draw.pick(5, UNACKNOWLEDGED_MAX) };
        let unacknowledged = b.forwarding.unacknowledged.entry((topic, key)).or_default();
        while unacknowledged.len() < wanted {
            unacknowledged.push(b.home_ledger.add_message(topic, key));
        }
        unacknowledged.clone()
    }

    /// Gives a publisher the answer to a batch. An error closes the connection, so the node does
    /// not begin with the batches behind it.
    pub(super) fn settle_batch(
        &mut self,
        b: &mut Brokers,
        number: u32,
        outcome: Outcome,
    ) -> Result {
        let Some(batch) = b.forwarding.batches.remove(&number) else { return Ok(()) };
        if let Some(publisher) = batch.key.filter(|_| b.named.is_some()) {
            self.answer_publisher(b, publisher, outcome);
            return Ok(());
        }
        for sent in &batch.messages {
            match outcome {
                Outcome::Ok => b.observer.acknowledged(sent.number, self.now),
                Outcome::Refused | Outcome::Unclear => b.observer.refused(sent.number, self.now),
            }
        }
        b.home_ledger.answered(batch.entry, number, &batch.messages, outcome)?;
        let count = batch.messages.len() as u64;
        let op = match outcome {
            Outcome::Ok => "acknowledge",
            Outcome::Refused => "refused",
            Outcome::Unclear => "unclear",
        };
        self.record_broker(batch.entry, op, batch.messages[0].number);
        if outcome == Outcome::Ok {
            b.counters.acknowledged += count;
            let of_key =
                batch.key.and_then(|key| b.forwarding.unacknowledged.get_mut(&(batch.topic, key)));
            if let Some(ids) = of_key {
                ids.retain(|id| batch.messages.iter().all(|sent| sent.id != *id));
            }
        } else {
            b.counters.refused += count;
        }
        self.check_wait(b, &batch)?;
        if let Some(progress) = &mut b.progress {
            progress.answered(
                batch.entry,
                batch.topic,
                outcome == Outcome::Ok,
                batch.sent_at,
                self.now,
            )?;
        }
        let next = b.forwarding.batches.iter().find(|(_, it)| it.after == Some(number));
        match next.map(|(next, it)| (*next, it.forward.is_some())) {
            Some((next, _)) if outcome == Outcome::Ok => self.step_soon(b, next),
            Some((next, true)) => self.settle_batch(b, next, Outcome::Unclear)?,
            Some((next, false)) => self.settle_batch(b, next, Outcome::Refused)?,
            None => {}
        }
        Ok(())
    }

    /// Ends the publishers' connections to a process that has ended. They get no answers.
    pub(super) fn end_publishers(&mut self, b: &mut Brokers, index: usize) {
        let ended = b.forwarding.batches.extract_if(.., |_, batch| batch.entry == index);
        for (_, batch) in Vec::from_iter(ended) {
            if let Some(publisher) = batch.key.filter(|_| b.named.is_some()) {
                self.answer_publisher(b, publisher, Outcome::Unclear);
                continue;
            }
            b.counters.refused += batch.messages.len() as u64;
            for sent in &batch.messages {
                b.observer.refused(sent.number, self.now);
            }
        }
    }
}
