//! Consumers: they find nodes, connect, take messages and answer.

use std::time::Duration;

use grapevine_gossip::Producer;

use super::{BrokerEvent, Result, unreadable};
use crate::broker::clients::{Conn, Consumer, Link, Reply};
use crate::broker::gateways::SessionKey;
use crate::broker::ledger::Answered;
use crate::broker::process::{Answer, Delivered, Nearness, WaitingRequest};
use crate::broker::stalls::Traffic;
use crate::broker::{Brokers, LocalTopic, POLL, PULL, Subscription, names};
use crate::world::{STANDSTILL, World};

/// Longest time between two polls of a fast consumer.
const POLL_SECONDS: f64 = 4.0;

/// The same with named topics.
const NAMED_POLL_SECONDS: f64 = 1.0;

/// Pause before a fast consumer retries a node that was down. After `ATTEMPTS_MAX` attempts only a
/// new poll can name the node again.
const RECONNECT: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: u32 = 5;

/// Longest delay by the network and a client's scheduler, in ns.
const PULL_DELAY_NS_MAX: f64 = 400_000.0;

/// Time from the delivery of a poisonous job to the crash of its worker.
pub(super) const CRASH_AFTER: Duration = Duration::from_millis(20);

/// The node of an nsqd that a lookup lists.
pub(super) fn node_of(producer: &Producer) -> Option<usize> {
    producer.broadcast_address.get(5..9)?.parse().ok()
}

impl World<'_> {
    pub(super) fn schedule_consumers(&mut self) {
        let Some(b) = self.brokers.take() else { return };
        if b.plan.stock.is_some() {
            self.schedule_stock_consumers(&b);
        } else {
            for consumer in 0..b.clients.consumers.len() as u32 {
                self.broker_after(Duration::ZERO, BrokerEvent::Poll { consumer, number: 0 });
            }
        }
        self.brokers = Some(b);
    }

    /// A fast consumer asks a random node for its topic, and connects to the listed nodes.
    pub(super) fn poll(&mut self, b: &mut Brokers, number: u32, poll: u32) {
        let draw = b.rng.draw(&[POLL, u64::from(number), u64::from(poll)]);
        let longest = if b.named.is_some() { NAMED_POLL_SECONDS } else { POLL_SECONDS };
        let pause = Duration::from_secs_f64(longest * (0.25 + 0.75 * draw.unit(0)));
        self.broker_after(pause, BrokerEvent::Poll { consumer: number, number: poll + 1 });
        let Consumer { topic, channel, .. } = b.clients.consumers[number as usize];
        let asked = draw.pick(1, self.nodes.len());
        let answers = self.nodes[asked].is_up() && self.consumer_reaches(b, number, asked);
        if !b.has_consumers(topic, channel) || !answers {
            return;
        }
        for named in self.look_up(b, asked, topic) {
            let consumer = &mut b.clients.consumers[number as usize];
            if consumer.links.contains_key(&named) {
                continue;
            }
            consumer.links.insert(named, Link::Trying(0));
            self.connect_after(Duration::from_millis(1), number, named);
        }
    }

    /// The nodes that node `index` names to a library. V11 and R23 check the answer.
    pub(super) fn look_up(&mut self, b: &mut Brokers, index: usize, topic: u32) -> Vec<usize> {
        let name = names::topic(topic);
        let listed =
            self.check_answer(index, &name).and_then(|()| match self.answer_of(index, &name) {
                Some(_) => Ok(self.producers_at(index, topic)),
                None => self.node_for_unknown_topic(b, index, topic).map(Vec::from_iter),
            });
        listed.unwrap_or_else(|violation| {
            b.broken_rule.get_or_insert(violation);
            Vec::new()
        })
    }

    /// The nodes that the lookup of node `index` lists for a topic.
    pub(super) fn producers_at(&self, index: usize, topic: u32) -> Vec<usize> {
        let producers = self.answer_of(index, &names::topic(topic)).unwrap_or_default().producers;
        let nodes = producers.iter().filter_map(|producer| node_of(producer));
        nodes.filter(|node| *node < self.nodes.len()).collect()
    }

    pub(super) fn connect_after(&mut self, pause: Duration, consumer: u32, index: usize) {
        self.broker_after(pause, BrokerEvent::Connect { consumer, node: index as u32 });
    }

    /// A consumer tries to connect to a node.
    pub(super) fn connect_consumer(&mut self, b: &mut Brokers, number: u32, node: u32) -> Result {
        let index = node as usize;
        let is_reached = self.consumer_reaches(b, number, index);
        let consumer = &mut b.clients.consumers[number as usize];
        let Some(Link::Trying(prior_attempts)) = consumer.links.get_mut(&index) else {
            return Ok(());
        };
        if consumer.stock.is_some() {
            return self.connect_stock_consumer(b, number, index);
        }
        let accepts = b.hosts[index].process.as_ref().is_some_and(|process| !process.is_exiting);
        if accepts && is_reached && self.nodes[index].is_up() {
            return self.subscribe(b, number, index);
        }
        *prior_attempts += 1;
        if *prior_attempts >= ATTEMPTS_MAX {
            consumer.links.remove(&index);
            return Ok(());
        }
        self.connect_after(RECONNECT, number, index);
        Ok(())
    }

    /// Sends SUB and RDY.
    pub(super) fn subscribe(&mut self, b: &mut Brokers, number: u32, index: usize) -> Result {
        let consumer = &mut b.clients.consumers[number as usize];
        let Consumer { topic, channel, rdy, .. } = *consumer;
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        if !process.has_topic(topic) && !process.may_create() {
            consumer.links.insert(index, Link::WaitingRequest);
            process.waiting_requests.push(WaitingRequest::Subscribe(number));
            return Ok(());
        }
        let state = Conn { consumer: number, topic, channel, is_pull_scheduled: false, leg: None };
        let rdy = if consumer.stock.is_some() { 0 } else { rdy };
        let Some(conn) = self.open_connection(b, index, state, rdy, Nearness::default())? else {
            self.refused(b, number, index);
            return Ok(());
        };
        let consumer = &mut b.clients.consumers[number as usize];
        consumer.links.insert(index, Link::Open(conn));
        if let Some(client) = &mut consumer.stock {
            client.ready.connected(index, self.now);
            self.match_note(b, number, Subscription { node: index, topic, channel, conn });
            self.send_ready_counts(b, number);
        }
        self.pull_soon(b, index, conn);
        Ok(())
    }

    /// Subscribes at a node, which creates the topic and the channel if they are missing. Returns
    /// the number of the connection, unless the node refuses.
    pub(super) fn open_connection(
        &mut self,
        b: &mut Brokers,
        index: usize,
        state: Conn,
        rdy: u64,
        nearness: Nearness,
    ) -> Result<Option<u64>> {
        let Conn { topic, channel, .. } = state;
        let has_topic = b.hosts[index].process.as_ref().is_some_and(|it| it.has_topic(topic));
        if !has_topic && !self.create_topic(b, index, topic)? {
            if !b.promises.has_existed(topic, Some(channel)) {
                b.promises.end(|of, it| (of, it) == (topic, channel));
            }
            return Ok(None);
        }
        self.note_subscription(b, state.consumer);
        self.create_for_consumer(b, LocalTopic { node: index, topic }, channel);
        if state.leg.is_some() {
            self.share_channel(b, LocalTopic { node: index, topic }, channel);
        }
        Ok(self.subscribe_to_channel(b, index, state, rdy, nearness))
    }

    /// Subscribes to a channel that the node has.
    pub(super) fn subscribe_to_channel(
        &mut self,
        b: &mut Brokers,
        index: usize,
        state: Conn,
        rdy: u64,
        nearness: Nearness,
    ) -> Option<u64> {
        let seed = b.rng.draw(&[PULL, b.counters.connections]).unit(0).to_bits();
        let process = b.hosts[index].process.as_mut()?;
        let conn = process.subscribe(state.topic, state.channel, rdy, seed, nearness)?;
        b.counters.connections += 1;
        b.clients.conns.insert((index, conn), state);
        self.settle_broker(b, index);
        Some(conn)
    }

    fn refused(&mut self, b: &mut Brokers, number: u32, index: usize) {
        let consumer = &mut b.clients.consumers[number as usize];
        if consumer.stock.is_some() {
            return self.give_up_on_node(b, number, index);
        }
        consumer.links.insert(index, Link::Trying(0));
        self.connect_after(RECONNECT, number, index);
    }

    /// Lets a consumer notice that its connection to a node has ended.
    pub(super) fn connection_ended(&mut self, b: &mut Brokers, number: u32, index: usize) {
        if b.clients.consumers[number as usize].stock.is_some() {
            self.stock_connection_ended(b, number, index);
        } else {
            self.connect_after(RECONNECT / 2, number, index);
        }
    }

    /// Schedules a pull of a connection, unless one is scheduled.
    pub(super) fn pull_soon(&mut self, b: &mut Brokers, index: usize, conn: u64) {
        let Some(state) = b.clients.conns.get_mut(&(index, conn)) else { return };
        if std::mem::replace(&mut state.is_pull_scheduled, true) {
            return;
        }
        let draw = b.rng.draw(&[PULL, index as u64, conn, self.now]);
        let pause = Duration::from_nanos((draw.unit(0) * PULL_DELAY_NS_MAX) as u64);
        self.broker_later(pause, index, BrokerEvent::Pull { conn: conn as u32 });
    }

    /// Pulls messages for a connection. Without any, the next message wakes the connection.
    pub(super) fn consumer_pulls(&mut self, b: &mut Brokers, index: usize, conn: u64) -> Result {
        let Some(state) = b.clients.conns.get_mut(&(index, conn)) else { return Ok(()) };
        state.is_pull_scheduled = false;
        let Conn { consumer, topic, channel, leg, .. } = *state;
        let consumers_begin = b.named.as_ref().map_or(0, |named| named.consumers_begin(topic));
        if self.now < consumers_begin {
            state.is_pull_scheduled = true;
            let pause = Duration::from_nanos(consumers_begin - self.now);
            self.broker_later(pause, index, BrokerEvent::Pull { conn: conn as u32 });
            return Ok(());
        }
        let subscription = Subscription { node: index, topic, channel, conn };
        self.offer_leases(b, subscription, leg);
        let now = self.broker_now(index);
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        let pulled = process.pull(topic, channel, conn, now);
        let (got, pulled) = pulled.map_err(|error| unreadable(index, topic, &error))?;
        let is_parked = pulled.has_more
            || !pulled.is_ready
            || !got.is_empty()
            || process.park(topic, channel, conn, now);
        if pulled.has_more || (pulled.is_ready && !got.is_empty()) || !is_parked {
            self.pull_soon(b, index, conn);
        }
        if b.workers.is_some() {
            // A replay may bring back what a policy has only just dropped.
            self.check_dropped(b, index, topic)?;
        }
        for &message in &got {
            b.counters.delivered += 1;
            b.lookup_consumers.waiting_since.remove(&(subscription.local_topic(), channel));
            self.record_broker(index, "deliver", message.number);
            b.counters.caught_up += u64::from(b.promises.delivered(message.number, channel));
            if b.named.is_none() {
                self.check_job(b, subscription, message)?;
                self.check_delivery(b, subscription, message)?;
            }
            if let Some(workers) = &mut b.workers {
                workers.pulled(index, channel, message, self.now)?;
            }
            let key = SessionKey::new(consumer, index);
            if leg.is_none() && !self.holds_up(b, key, Traffic::Message(subscription, message)) {
                self.begin_direct_job(b, subscription, message);
            }
        }
        if let Some(leg) = leg {
            self.pass_to_gateway(b, leg, got, &pulled)?;
        } else {
            // The connection may have legs, which get the credits that it has freed.
            self.settle_session(b, SessionKey::new(consumer, index), Vec::new());
            self.send_ready_counts(b, consumer);
        }
        self.check_dropped(b, index, topic)?;
        self.settle_broker(b, index);
        self.check_limits(b, subscription)
    }

    /// Checks that a consumer may get a message of the random load.
    fn check_delivery(&mut self, b: &mut Brokers, to: Subscription, message: Delivered) -> Result {
        if b.is_replicated() {
            return self.check_replicated_delivery(b, to, message);
        }
        let now = self.broker_now(to.node);
        if b.rules.in_order.is_some() {
            b.ledger.is_next_of_key(to.local_topic(), to.channel, message.number, now)?;
        }
        b.ledger.may_come(to.local_topic(), to.channel, message, &b.rules_at(to.node), now)?;
        b.ledger.delivered(to, message, now, b.plan.msg_timeout)
    }

    /// Gives a message to a consumer at a node's own port, and schedules its answers.
    pub(super) fn begin_direct_job(
        &mut self,
        b: &mut Brokers,
        to: Subscription,
        message: Delivered,
    ) {
        let Subscription { node, conn, .. } = to;
        let Delivered { id, number, .. } = message;
        let incarnation = self.nodes[node].incarnation;
        if b.is_poison(number) && !b.gives_up((node, conn), message) {
            let crash = BrokerEvent::CrashAtNode { conn: conn as u32, number };
            self.broker_later(CRASH_AFTER, node, crash);
        }
        for (after, answer) in self.work_at_own_port(b, to, to, message) {
            let reply = Reply { node, incarnation, conn, id, number, answer };
            self.broker_after(after, BrokerEvent::Answer { reply });
        }
    }

    /// As [`work_on`](Self::work_on), for the connection with the subscription `own`. The message
    /// is `from` that one, or from a leg.
    pub(super) fn work_at_own_port(
        &mut self,
        b: &mut Brokers,
        own: Subscription,
        from: Subscription,
        message: Delivered,
    ) -> Vec<(Duration, Answer)> {
        let worker = (own.node, own.conn);
        b.counters.given_up += u64::from(b.gives_up(worker, message));
        self.note_crash_loop(b, worker, from, message);
        let answers = self.work_on(b, worker, (own.topic, own.channel), message);
        let work = answers.last().map_or(b.plan.msg_timeout, |(after, _)| *after);
        self.note_message(b, own, work);
        self.note_lookup_job(b, own, message, &answers);
        answers
    }

    /// Sends an answer to a node's own port.
    pub(super) fn send_reply(&mut self, b: &mut Brokers, reply: Reply) -> Result {
        match b.clients.conns.get(&(reply.node, reply.conn)) {
            Some(conn) => {
                let key = SessionKey::new(conn.consumer, reply.node);
                self.send_answer(b, key, Traffic::Answer(reply))
            }
            None => self.consumer_answers(b, reply),
        }
    }

    /// Handles an answer at its node. Then the connection may take more messages.
    pub(super) fn consumer_answers(&mut self, b: &mut Brokers, reply: Reply) -> Result {
        let Reply { node: index, incarnation, conn, id, number, answer } = reply;
        let node = &self.nodes[index];
        if node.incarnation != incarnation {
            return Ok(());
        }
        if node.is_paused() {
            self.broker_after(STANDSTILL, BrokerEvent::Answer { reply });
            return Ok(());
        }
        let Some(&Conn { topic, channel, leg, .. }) = b.clients.conns.get(&(index, conn)) else {
            return Ok(());
        };
        let subscription = Subscription { node: index, topic, channel, conn };
        if leg.is_none() {
            b.note_sent_answer((index, conn), id, answer, self.now);
        }
        if matches!(answer, Answer::Finish) && b.is_hopeless(number) {
            self.reject(b, subscription, id, number)?;
        }
        let now = self.broker_now(index);
        let Some(process) = &mut b.hosts[index].process else { return Ok(()) };
        let is_taken = process.answer(topic, channel, conn, id, answer, now).is_ok();
        if is_taken {
            self.note_taken_answer(b, subscription, (id, number), answer);
        } else {
            b.counters.late_answers += 1;
            self.record_broker(index, "late", number);
        }
        if b.plan.homes.is_some() {
            self.note_taken_back(b, topic);
        }
        let answered = Answered { number, answer, is_taken, now, msg_timeout: b.plan.msg_timeout };
        b.ledger.answered(subscription, answered)?;
        // A replay takes messages in flight from their consumers.
        if is_taken || !b.replays.may_restart(subscription, number) {
            b.replica_ledger.deliveries.answered(subscription, answered)?;
        }
        self.settle_broker(b, index);
        self.pull_soon(b, index, conn);
        Ok(())
    }

    /// Tells the ledgers of an answer for which its consumer has got no error.
    pub(super) fn note_taken_answer(
        &mut self,
        b: &mut Brokers,
        subscription: Subscription,
        (id, number): (u64, u64),
        answer: Answer,
    ) {
        let Subscription { node: index, channel, .. } = subscription;
        let op = match answer {
            Answer::Finish => {
                b.counters.finished += 1;
                b.replica_ledger.finished(index, number, channel);
                if b.has_lease(subscription, id) {
                    b.replays.finished_lease(number, subscription.topic, channel);
                } else if b.rules.in_order.is_none() {
                    b.replays.spare(number, subscription.topic, channel);
                }
                b.note_finish_for_replays(subscription, number, self.now);
                b.observer.finished(number, channel, self.now);
                "finish"
            }
            Answer::Requeue(_) => {
                b.counters.requeued += 1;
                "requeue"
            }
            Answer::Unseen => {
                b.counters.returned_unseen += 1;
                "unseen"
            }
            Answer::Touch => "touch",
        };
        self.record_broker(index, op, number);
        b.replica_ledger.frees_key(index, channel, number, answer);
        self.note_job_answer(b, subscription, (id, number), answer);
        if !matches!(answer, Answer::Touch) {
            b.gateways.note_answered(number, channel);
        }
        if b.plan.homes.is_some() {
            self.note_answer(b, subscription, number, answer);
        }
    }
}
