//! The clients of a plan's named topics, for a run on real nodes.
//!
//! They decide and count with the code of the simulated ones, so the figures of both runs mean the
//! same. The caller has the connections and the clock. Times count from the start of the run.

use std::time::Duration;

use crate::broker::named::NamedTopics;
pub use crate::broker::named::RETRY_PAUSE;
use crate::broker::observer::{Observer, Place, Received};
use crate::broker::{self, LocalTopic};
use crate::plan::{BrokerPlan, NamedTopic, Plan, named_max_in_flight};
use crate::results::Results;
use crate::rng::Domain;
use crate::world::nanos;

/// Most messages per second that real clients publish. Any machine keeps up with that.
pub const REAL_RATE_MAX: f64 = 1_000.0;

/// A consumer of one channel.
#[derive(Clone, Copy, Debug)]
pub struct Consumer {
    /// The index of its topic.
    pub topic: u32,
    /// The index of its channel in that topic.
    pub channel: u32,
    /// Its RDY on each connection.
    pub ready: u64,
    /// The node beside which it runs. `None`: it reaches every node.
    pub place: Option<usize>,
}

/// The next attempt of a publisher.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The index of its topic.
    pub topic: u32,
    /// The number of the message, which its body must carry.
    pub number: u64,
    /// The nodes to ask. If one is down or out of reach, the next one is asked.
    pub choices: Vec<usize>,
    /// The node beside which the publisher runs. `None`: it reaches every node.
    pub place: Option<usize>,
}

/// All publishers and consumers of a run, and what they have seen.
#[derive(Debug)]
pub struct RealClients {
    named: NamedTopics,
    observer: Observer,
    broker: BrokerPlan,
    consumers: Vec<Consumer>,
}

impl RealClients {
    /// `None` if the plan has no named topics.
    pub fn new(plan: &Plan) -> Option<Self> {
        let broker = plan.broker.clone()?;
        let deployment = broker.deployment.as_ref()?;
        let rng = Domain::new(plan.seed, "broker");
        let simulated = broker::clients(deployment.topics.len() as u32, plan.nodes, &broker, rng);
        // A library shares its `max_in_flight` among its connections.
        let stock =
            broker.stock.map(|it| it.max_in_flight.unwrap_or(named_max_in_flight(plan.nodes)));
        let ready = stock.map(|max_in_flight| (max_in_flight / plan.nodes).max(1) as u64);
        let consumers = simulated.consumers.iter().map(|it| Consumer {
            topic: it.topic,
            channel: it.channel,
            ready: ready.unwrap_or(it.rdy),
            place: it.place,
        });
        Some(Self {
            named: NamedTopics::new(plan, deployment).with_rate_max(REAL_RATE_MAX),
            observer: Observer::default(),
            consumers: consumers.collect(),
            broker,
        })
    }

    /// The topics, by their indexes.
    pub fn topics(&self) -> &[NamedTopic] {
        &self.named.deployment().topics
    }

    /// The number of publishers. They count from 0, and each has its number as its ordering key.
    pub const fn publisher_count(&self) -> usize {
        self.named.publisher_count()
    }

    /// All consumers.
    pub fn consumers(&self) -> &[Consumer] {
        &self.consumers
    }

    /// When the backlogs are published.
    pub const fn backlogs_begin() -> Duration {
        NamedTopics::backlog_begins()
    }

    /// Gives the publishers the backlogs of all nodes.
    pub fn make_backlogs(&mut self, now: Duration) {
        for node in 0..self.named.deployment().nodes.len() {
            for topic in 0..self.topics().len() as u32 {
                for message in self.named.backlog(LocalTopic { node, topic }) {
                    let publisher = self.named.publisher(topic, message.turn);
                    self.named.make(&mut self.observer, publisher, message.weight, nanos(now));
                }
            }
        }
    }

    /// When the message of a topic's steady traffic is due that has this turn. `None`: never.
    pub fn message_due(&self, topic: u32, turn: usize) -> Option<Duration> {
        let after =
            Duration::try_from_secs_f64(turn as f64 / self.named.scale(topic).rate()).ok()?;
        Some(self.named.traffic_begins(topic) + after)
    }

    /// The only node that the publisher of that message uses, if it is a local one.
    pub fn only_node_of(&self, topic: u32, turn: usize) -> Option<usize> {
        self.named.deployment().places.only_node_of(self.named.publisher(topic, turn))
    }

    /// Gives that message to a publisher, and returns the publisher.
    pub fn make_message(&mut self, topic: u32, turn: usize, now: Duration) -> u32 {
        let publisher = self.named.publisher(topic, turn);
        let weight = self.named.scale(topic).weight();
        self.named.make(&mut self.observer, publisher, weight, nanos(now));
        publisher
    }

    /// Begins an attempt with a publisher's oldest message, if it has any.
    pub fn begin_attempt(&mut self, publisher: u32, now: Duration) -> Option<Attempt> {
        let &number = self.named.queue(publisher).front()?;
        self.observer.sent(number, nanos(now));
        Some(Attempt {
            topic: self.named.topic_of(publisher),
            number,
            choices: self.named.choices(publisher),
            place: self.named.deployment().places.of_publisher(publisher),
        })
    }

    /// Notes the answer to that attempt.
    pub fn end_attempt(&mut self, publisher: u32, is_acknowledged: bool, now: Duration) {
        if is_acknowledged {
            self.named.acknowledged(&mut self.observer, publisher, nanos(now));
        } else {
            self.named.refused(&mut self.observer, publisher, nanos(now));
        }
    }

    /// When a consumer begins to take messages.
    pub fn consumer_begins(&self, consumer: Consumer) -> Duration {
        Duration::from_nanos(self.named.consumers_begin(consumer.topic))
    }

    /// The time until a consumer next looks for nodes, if it polls as rarely as stock clients do.
    pub fn slow_poll(&self, now: Duration) -> Option<Duration> {
        self.named.slow_poll(nanos(now))
    }

    /// Notes that a consumer gets a message. Returns how long it works on that.
    pub fn delivered(&mut self, consumer: Consumer, number: u64, now: Duration) -> Duration {
        let Consumer { topic, channel, .. } = consumer;
        let received = Received {
            number,
            channel,
            is_ordered: self.named.is_ordered(topic, channel),
            will_finish: true,
            consumers_since: self.named.consumers_begin(topic),
        };
        self.observer.delivered(received, nanos(now));
        let work = self.named.work_time(number, channel, self.broker.gateway, nanos(now));
        work.min(self.broker.msg_timeout / 2)
    }

    /// Notes that a consumer has sent its FIN on a connection that is still open.
    pub fn finished(&mut self, consumer: Consumer, number: u64, now: Duration) {
        self.observer.finished(number, consumer.channel, nanos(now));
    }

    /// The number of acknowledged messages that a channel has not finished.
    pub fn count_missing(&self, topic: u32, channel: u32) -> usize {
        self.observer.missing(topic, channel).len()
    }

    /// Notes how many messages the nodes still have for a channel at the end, and how many of its
    /// messages policies have dropped.
    pub fn note_rest(&mut self, topic: u32, channel: u32, stored: usize, dropped: u64) {
        // Nodes only tell the numbers. Policies drop the oldest, so the newest are still there.
        let newest = self.observer.missing(topic, channel).into_iter().rev().take(stored);
        self.observer.found(newest, Place::Channel(channel));
        self.observer.dropped(topic, Some(channel), dropped);
    }

    /// Sums up a run that has ended at this time.
    pub fn results(&mut self, end: Duration) -> Results {
        let names = self.topics().iter().map(|topic| topic.name.clone()).collect();
        self.observer.results(names, nanos(end))
    }
}
