//! The publishers of named topics. They send steadily, and repeat a message until it gets its `OK`.
//!
//! Their batches take the same way as those of `keyed_publishers`, also in a topic without a home.

use std::time::Duration;

use grapevine_replication::{HomeReport, HomeRole};

use super::homes::role_name;
use super::{BrokerEvent, Result};
use crate::broker::forwarding::SentBatch;
use crate::broker::homes::{Outcome, Sent};
use crate::broker::named::{NamedTopics, RETRY_PAUSE};
use crate::broker::{Brokers, LocalTopic};
use crate::plan::DiskFate;
use crate::trace::What;
use crate::world::{World, pause};

impl World<'_> {
    pub(super) fn schedule_named_topics(&mut self) {
        let Some(named) = self.brokers.as_ref().and_then(|b| b.named.as_ref()) else { return };
        let topics = 0..named.deployment().topics.len() as u32;
        let busy = topics.filter(|topic| named.scale(*topic).rate() > 0.0);
        let begins = Vec::from_iter(busy.map(|topic| (topic, named.traffic_begins(topic))));

        self.broker_after(NamedTopics::backlog_begins(), BrokerEvent::Backlogs);
        for (topic, at) in begins {
            self.broker_after(at, BrokerEvent::NewMessage { topic, turn: 0 });
        }
    }

    /// Gives a node all named topics and their channels, as clients would.
    pub(super) fn create_named_topics(&mut self, b: &mut Brokers, index: usize) -> Result {
        for topic in 0..b.topics {
            let Some(named) = &b.named else { break };
            let at = LocalTopic { node: index, topic };
            let channels = named.channels(topic);
            if self.has_or_creates_topic(b, at)? {
                for channel in channels {
                    self.create_channel(b, index, topic, channel);
                }
            }
        }
        Ok(())
    }

    /// Gives the publishers of each node the backlogs of that node.
    pub(super) fn make_backlogs(&mut self, b: &mut Brokers) -> Result {
        for node in 0..self.nodes.len() {
            self.create_named_topics(b, node)?;

            for topic in 0..b.topics {
                self.make_backlog(b, LocalTopic { node, topic });
            }
        }
        Ok(())
    }

    fn make_backlog(&mut self, b: &mut Brokers, at: LocalTopic) {
        for message in b.named.as_ref().map(|it| it.backlog(at)).unwrap_or_default() {
            let number = self.make(b, at.topic, message.turn, message.weight);
            if let Some((named, number)) = b.named.as_mut().zip(number)
                && message.is_unreplicated
            {
                named.set_unreplicated(number);
            }
        }
    }

    /// Makes the next message of a topic's steady traffic.
    pub(super) fn make_message(&mut self, b: &mut Brokers, topic: u32, turn: u32) {
        let Some(named) = b.named.as_ref().filter(|_| !self.has_load_ended(b)) else { return };
        let scale = named.scale(topic);
        let next = BrokerEvent::NewMessage { topic, turn: turn.wrapping_add(1) };
        self.broker_after(pause(1.0 / scale.rate()), next);
        let own_node =
            named.deployment().places.only_node_of(named.publisher(topic, turn as usize));
        // A local publisher goes with its machine.
        let is_gone = own_node
            .map(|node| &self.nodes[node])
            .is_some_and(|node| node.is_being_replaced || node.fate == Some(DiskFate::Destroyed));
        if !is_gone {
            self.make(b, topic, turn as usize, scale.weight());
        }
    }

    /// Gives a publisher a new message, and returns its number.
    fn make(&mut self, b: &mut Brokers, topic: u32, turn: usize, weight: f64) -> Option<u64> {
        let named = b.named.as_mut()?;
        let publisher = named.publisher(topic, turn);
        let number = named.make(&mut b.observer, publisher, weight, self.now);
        b.counters.published += 1;
        if named.queue(publisher).len() == 1 {
            self.broker_after(Duration::ZERO, BrokerEvent::Send { publisher });
        }
        Some(number)
    }

    /// Lets a publisher send its oldest message to a node that takes publishes.
    pub(super) fn send_next(&mut self, b: &mut Brokers, publisher: u32) {
        let Some(named) = &b.named else { return };
        let Some(&number) = named.queue(publisher).front() else { return };
        let topic = named.topic_of(publisher);
        b.observer.sent(number, self.now);
        let delay = b.delay_of(number);
        if let Some(workers) = &mut b.workers {
            workers.sent(number, delay, self.now);
        }
        let places = &named.deployment().places;
        let entry = named.choices(publisher).into_iter().find(|&node| {
            self.client_reaches(places.of_publisher(publisher), node)
                && self.takes_publishes(b, node)
        });
        b.observer.sent_to(number, entry.or(places.only_node_of(publisher)));
        let Some(entry) = entry else {
            return self.answer_publisher(b, publisher, Outcome::Refused);
        };
        let batch = SentBatch {
            entry,
            topic,
            key: Some(publisher),
            messages: vec![Sent { id: number as usize, number }],
            after: None,
            forward: None,
            attempt: None,
            step_at: None,
            sent_at: self.now,
        };
        let batch_number = b.forwarding.next_number();
        b.forwarding.batches.insert(batch_number, batch);
        self.step_soon(b, batch_number);
    }

    /// Gives a publisher the answer for its oldest message.
    pub(super) fn answer_publisher(&mut self, b: &mut Brokers, publisher: u32, outcome: Outcome) {
        let Some(named) = &mut b.named else { return };
        let Some(&oldest) = named.queue(publisher).front() else { return };
        if outcome != Outcome::Ok {
            named.refused(&mut b.observer, publisher, self.now);
            b.counters.refused += 1;
            return self.broker_after(RETRY_PAUSE, BrokerEvent::Send { publisher });
        }
        named.acknowledged(&mut b.observer, publisher, self.now);
        b.counters.acknowledged += 1;
        if let Some(workers) = &mut b.workers {
            workers.acknowledged(oldest, self.now);
        }
        if !named.queue(publisher).is_empty() {
            self.broker_after(Duration::ZERO, BrokerEvent::Send { publisher });
        }
    }

    /// Lets the batches at a node go on when its role for a named topic has changed.
    pub(super) fn follow_home(&mut self, b: &mut Brokers, at: LocalTopic, report: &HomeReport) {
        let Some(named) = &mut b.named else { return };
        if !named.set_role(at, report.role) {
            return;
        }
        self.record(Some(at.node), What::Home { topic: at.topic, role: role_name(report.role) });
        if report.role == HomeRole::Serves
            && let Some(before) = named.replace_home(at)
        {
            self.note_takeover(b, at.node, before);
        }
        self.step_all_at(b, at.node);
    }
}
