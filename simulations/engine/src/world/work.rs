//! What clients do: they create and delete topics and channels, and look up producers.

use std::rc::Rc;
use std::time::Duration;

use grapevine_gossip::registrar::Registrar;
use grapevine_gossip::{NodeId, ProducerId};
use grapevine_protocol::{ChannelName, Moment};

use super::node::Name;
use super::outputs::{OUTSIDE, Packet};
use super::queue::{Event, Task};
use super::{Action, Cause, World, kind, producer, topic_name};
use crate::oracle::Oracle;
use crate::outcome::Violation;
use crate::rng::{Domain, Draw};

/// How often a stock nsqd sends PING to nsqlookupd: nsqd/lookup.go:34 (nsq 3103474b).
const PING_PERIOD: Duration = Duration::from_secs(15);

/// Share of changes that concern a channel.
const CHANNEL_SHARE: f64 = 0.6;

/// Share of a foreign producer's changes that end its connection.
const HANGUP_SHARE: f64 = 0.1;

/// Numbers of a change's values in its [`Draw`].
mod field {
    pub(super) const PAUSE: u64 = 0;
    pub(super) const NODE: u64 = 1;
    pub(super) const TOPIC: u64 = 2;
    pub(super) const REGISTER: u64 = 3;
    pub(super) const BURST: u64 = 4;
    pub(super) const IS_CHANNEL: u64 = 5;
    pub(super) const CHANNEL: u64 = 6;
    pub(super) const ACTOR: u64 = 7;
    pub(super) const HANGUP: u64 = 8;
    pub(super) const IS_EPHEMERAL: u64 = 9;
}

/// A kind of work. Its number is the first id in the key of its random choices.
#[derive(Clone, Copy)]
enum Work {
    Churn = 0,
    Lookup = 1,
}

/// A node's registrar, with the oracle, which must hear of all that is written there.
pub(super) struct AuditedRegistrar<'a, 'r> {
    pub(super) own: &'a mut Registrar<'r>,
    oracle: &'a mut Oracle,
    index: usize,
    now: Moment,
}

impl AuditedRegistrar<'_, '_> {
    /// Tells the oracle what a client does at the node.
    pub(super) fn did(&mut self, action: Action<'_>) {
        self.oracle.node_states.did(self.index, &action, self.now);
    }

    /// A producer registers a topic, and perhaps a channel in it.
    pub(super) fn register(&mut self, producer: ProducerId, topic: &str, channel: Option<&str>) {
        self.did(Action::Registers { producer, topic, channel });
        self.own.register(producer, topic, channel);
    }

    /// The node's own nsqd has created a topic, and not loaded it.
    pub(super) fn register_new_topic(&mut self, topic: &str) {
        self.did(Action::Registers { producer: ProducerId::NSQD, topic, channel: None });
        self.own.register_new_topic(topic);
    }

    /// The same for a channel.
    pub(super) fn register_new_channel(&mut self, topic: &str, name: &str, lacks: Option<i64>) {
        self.did(Action::Registers { producer: ProducerId::NSQD, topic, channel: Some(name) });
        self.own.register_new_channel(topic, name, lacks);
    }

    /// The node's own nsqd has loaded a topic with these channels.
    pub(super) fn register_loaded_topic(&mut self, topic: &str, channels: &[ChannelName]) {
        for channel in [None].into_iter().chain(channels.iter().map(|it| Some(it.as_str()))) {
            self.did(Action::Registers { producer: ProducerId::NSQD, topic, channel });
        }
        self.own.register_loaded_topic(topic, channels);
    }

    /// The node's own nsqd deletes a topic or a channel.
    pub(super) fn delete(&mut self, topic: &str, channel: Option<&str>) {
        self.did(Action::Deletes { topic, channel });
        self.own.delete(topic, channel);
    }

    /// A producer creates or deletes a topic or channel of the workload.
    pub(super) fn change(&mut self, producer: ProducerId, name: Name, is_created: bool) {
        let topic = &*name.topic_name();
        let channel = name.channel_name();
        let channel = channel.as_deref();
        if is_created {
            self.register(producer, topic, channel);
        } else if producer == ProducerId::NSQD {
            self.delete(topic, channel);
        } else {
            self.did(Action::Unregisters { producer, topic, channel });
            self.own.unregister(producer, topic, channel);
        }
    }
}

impl World<'_> {
    pub(super) fn schedule_work(&mut self) {
        self.churn_later(0);
        self.lookup_later(0);
    }

    fn work_draw(&self, work: Work, number: u32) -> Draw {
        self.workload.draw(&[work as u64, u64::from(number)])
    }

    fn churn_later(&mut self, number: u32) {
        let rate = self.plan.workload.churn;
        if rate > 0.0 && self.plan.topics > 0 {
            let pause = self.work_draw(Work::Churn, number).exponential(field::PAUSE, 1.0 / rate);
            self.after(super::pause(pause), Event::Churn { number });
        }
    }

    fn lookup_later(&mut self, number: u32) {
        let rate = self.plan.workload.lookups;
        if rate > 0.0 && self.plan.topics > 0 {
            let pause = self.work_draw(Work::Lookup, number).exponential(field::PAUSE, 1.0 / rate);
            self.after(super::pause(pause), Event::Lookup { number });
        }
    }

    /// Clients of one node change something. Changes stop at the healing.
    pub(super) fn churn(&mut self, number: u32) -> Result<(), Violation> {
        if self.is_healed {
            return Ok(());
        }
        self.churn_later(number + 1);
        let draw = self.work_draw(Work::Churn, number);
        let index = draw.pick(field::NODE, self.nodes.len());
        if !self.nodes[index].is_up() {
            return Ok(());
        }
        let workload = &self.plan.workload;
        let topic = draw.pick(field::TOPIC, self.plan.topics) as u32;
        let is_channel = workload.channels > 0 && draw.chance(field::IS_CHANNEL, CHANNEL_SHARE);
        let channel = is_channel.then(|| draw.pick(field::CHANNEL, workload.channels) as u32);
        let is_ephemeral = draw.chance(field::IS_EPHEMERAL, workload.ephemeral);
        let channel = channel.map(|it| if is_ephemeral { Name::EPHEMERAL + it } else { it });
        let name = Name { topic, channel };
        let is_burst = draw.chance(field::BURST, workload.bursts);
        let registers = draw.chance(field::REGISTER, workload.register);
        let steps: &[bool] = match (is_burst, registers) {
            (false, true) => &[true],
            (false, false) => &[false],
            (true, true) => &[true, false, true],
            (true, false) => &[false, true, false],
        };
        let now = self.now;
        let node = &mut self.nodes[index];
        let (producer, had) = match draw.pick(field::ACTOR, 1 + node.foreign.len()).checked_sub(1) {
            None => (Some(ProducerId::NSQD), &mut node.inventory),
            Some(at) if draw.chance(field::HANGUP, HANGUP_SHARE) => return self.hang_up(index, at),
            Some(at) => (node.foreign[at].producer, &mut node.foreign[at].inventory),
        };
        let Some(producer) = producer else {
            self.connect_foreign(index);
            return self.after_local(index);
        };
        // All steps happen at one instant.
        for &is_created in steps.iter() {
            had.change(now, name, is_created);
        }
        self.local(index, |registrar| {
            for &is_created in steps {
                registrar.change(producer, name, is_created);
            }
        })
    }

    /// The connection of a foreign producer ends.
    fn hang_up(&mut self, index: usize, number: usize) -> Result<(), Violation> {
        let Some(producer) = self.nodes[index].foreign[number].producer.take() else {
            return Ok(());
        };
        self.local(index, |registrar| {
            registrar.did(Action::HangsUp { producer });
            registrar.own.producer_gone(producer);
        })
    }

    /// Connects the foreign producers that are not connected, and registers their topics.
    pub(super) fn connect_foreign(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if node.cluster.is_none() || node.foreign.is_empty() {
            return;
        }
        let mut all = std::mem::take(&mut node.foreign);
        let is_first = all.iter().all(|foreign| foreign.producer.is_none());
        self.register(index, |registrar| {
            for (number, foreign) in (1..).zip(&mut all).filter(|(_, it)| it.producer.is_none()) {
                let what = producer(index, number);
                let id = registrar.own.producer_connected(what.clone());
                registrar.did(Action::Describes { producer: id, what: &what });
                foreign.producer = Some(id);
                for &name in foreign.inventory.items.iter() {
                    registrar.change(id, name, true);
                }
            }
        });
        self.nodes[index].foreign = all;
        if is_first {
            self.later(PING_PERIOD, index, Task::Ping);
        }
    }

    pub(super) fn ping(&mut self, index: usize) -> Result<(), Violation> {
        self.later(PING_PERIOD, index, Task::Ping);
        if !self.nodes[index].is_up() {
            return Ok(());
        }
        let foreign = self.nodes[index].foreign.iter();
        let producers: Vec<ProducerId> = foreign.filter_map(|foreign| foreign.producer).collect();
        self.local(index, |registrar| {
            for producer in producers {
                registrar.did(Action::Pings { producer });
                registrar.own.producer_seen(producer);
            }
        })
    }

    /// Gives a new node its first topics.
    pub(super) fn make_initial(&mut self, index: usize) {
        let count = self.plan.workload.initial;
        let topics = self.plan.topics;
        if topics == 0 || self.nodes[index].starts > 1 {
            return;
        }
        let draw = Domain::new(self.plan.seed, "initial").draw(&[index as u64]);
        let first = draw.pick(0, topics);
        for number in 0..count.min(topics) {
            let topic = ((first + number) % topics) as u32;
            self.nodes[index].inventory.note(self.now, Name { topic, channel: None }, true);
        }
    }

    /// Clients of a node create many topics at once, or delete them again.
    pub(super) fn burst(
        &mut self,
        index: usize,
        topics: usize,
        channels: usize,
        is_created: bool,
    ) -> Result<(), Violation> {
        let topics = 0..u32::try_from(topics).unwrap_or(u32::MAX);
        let channels = 0..u32::try_from(channels).unwrap_or(u32::MAX);
        let all: Vec<Name> = topics
            .flat_map(|topic| {
                let topic = Name::BURST + topic;
                let whole = std::iter::once(Name { topic, channel: None });
                whole.chain(channels.clone().map(move |c| Name { topic, channel: Some(c) }))
            })
            .collect();
        let now = self.now;
        let node = &mut self.nodes[index];
        if !node.is_up() {
            return Ok(());
        }
        for &name in &all {
            node.inventory.note(now, name, is_created);
        }
        let all = all.into_iter().filter(|name| is_created || name.channel.is_none());
        self.local(index, |registrar| {
            for name in all {
                registrar.change(ProducerId::NSQD, name, is_created);
            }
        })
    }

    /// An operator asks node `at` to hide node `of`'s producer of a topic.
    pub(super) fn tombstone(
        &mut self,
        at: usize,
        of: usize,
        topic: usize,
    ) -> Result<(), Violation> {
        let topic = topic_name(topic);
        let node = self.nodes[of].nsqd().node();
        self.oracle.node_states.did(of, &Action::Hides { topic: &topic }, Moment(self.now));
        self.local(at, |registrar| registrar.own.tombstone(&topic, &node))
    }

    /// Writes into a node's state, if its process runs. The outputs of the core stay in it.
    pub(super) fn register(
        &mut self,
        index: usize,
        write: impl FnOnce(&mut AuditedRegistrar<'_, '_>),
    ) {
        let node = &mut self.nodes[index];
        let oracle = &mut self.oracle;
        let now = Moment(self.now);
        let Some(cluster) = node.cluster.as_mut() else { return };
        cluster.local(node.clock.read(self.now), |own| {
            write(&mut AuditedRegistrar { own, oracle, index, now })
        });
    }

    /// Writes local facts into a node's state, unless its process is paused or down.
    pub(super) fn local(
        &mut self,
        index: usize,
        write: impl FnOnce(&mut AuditedRegistrar<'_, '_>),
    ) -> Result<(), Violation> {
        let outside = self.note_progress(Some(index as u32));
        if !self.nodes[index].is_up() {
            return Ok(());
        }
        self.register(index, write);
        let done = self.after_local(index);
        self.note_progress(outside);
        done
    }

    /// Lets the gossip of a node check a member at once.
    pub(super) fn check_member(&mut self, index: usize, member: NodeId) -> Result<(), Violation> {
        let now = self.nodes[index].clock.read(self.now).at;
        if let Some(cluster) = self.nodes[index].cluster.as_mut() {
            cluster.check_member(now, member);
        }
        self.local(index, |_| ())
    }

    fn after_local(&mut self, index: usize) -> Result<(), Violation> {
        let Some(cluster) = self.nodes[index].cluster.as_ref() else { return Ok(()) };
        let own = cluster.catalogue().own();
        let epoch = own.epoch;
        let ver = own.ver;
        self.link(kind::LOCAL, index, epoch ^ ver);
        self.take_outputs(index, Cause::Local)
    }

    /// A client asks one node for the producers of a topic.
    pub(super) fn lookup(&mut self, number: u32) -> Result<(), Violation> {
        self.lookup_later(number + 1);
        let draw = self.work_draw(Work::Lookup, number);
        let index = draw.pick(field::NODE, self.nodes.len());
        let node = &self.nodes[index];
        let Some(cluster) = node.cluster.as_ref().filter(|_| node.is_up()) else { return Ok(()) };
        let topic = topic_name(draw.pick(field::TOPIC, self.plan.topics));
        self.check_answer(index, &topic)?;
        self.oracle.views.lookup(index, &topic, cluster)
    }

    /// Sends a datagram from outside the cluster.
    pub(super) fn send_from_outside(&mut self, to: usize, bytes: Vec<u8>) {
        let source = std::net::SocketAddr::from(([192, 0, 2, 7], 4162));
        let packet = Packet { tag: self.tag(OUTSIDE), source, moves: self.nodes[to].moves, bytes };
        self.queue.add(self.now, Event::Datagram { to: to as u32, packet: Rc::new(packet) });
    }
}
