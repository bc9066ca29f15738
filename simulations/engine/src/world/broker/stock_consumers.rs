//! Consumers that behave like go-nsq and pynsq: they poll rarely or dial fixed addresses, and share
//! their RDY among the nodes. `delivery` has what all consumers do.
//!
//! With a small `max_in_flight`, no time is sure to be enough for all messages. So the consumers of
//! the random load become fast ones when the load has ended, and the rules can then judge the run.

use std::collections::BTreeMap;
use std::time::Duration;

use super::event::{ServiceEvent, StockEvent};
use super::{BrokerEvent, Result};
use crate::broker::clients::library::{ATTEMPTS_MAX, Library, REDISTRIBUTE_PERIOD, ReadyCounts};
use crate::broker::clients::{Conn, Consumer, Link, StockClient};
use crate::broker::gateways::SessionKey;
use crate::broker::process::Delivered;
use crate::broker::workers::Worker;
use crate::broker::{Brokers, POLL, RDY_MAX, STOCK, Subscription};
use crate::plan::{StockConsumers, named_max_in_flight};
use crate::world::{World, nanos};

/// The consumers of the random load start within this time.
const STARTS_WITHIN: Duration = Duration::from_secs(8);

/// `lookupd_poll_jitter`: the second poll comes later by up to this share of the interval.
const POLL_JITTER: f64 = 0.3;

/// Time between two polls of a consumer of a named topic, until the first fault is near.
const EARLY_POLL: Duration = Duration::from_millis(500);

/// Time until pynsq dials a fixed address again. go-nsq takes the interval of its polls.
const PYNSQ_RECONNECT: Duration = Duration::from_secs(15);

/// Time from a lookup to the first command at a listed node.
const DIAL_TIME: Duration = Duration::from_millis(1);

/// Time between two looks at a frozen node. Its kernel has accepted the connection.
const FROZEN_CHECK_PERIOD: Duration = Duration::from_millis(50);

/// Share of the nodes that a consumer with fixed addresses dials.
const DIALLED_SHARE: f64 = 0.7;

impl World<'_> {
    pub(super) fn schedule_stock_consumers(&mut self, b: &Brokers) {
        for consumer in 0..b.clients.consumers.len() as u32 {
            let share = b.rng.draw(&[STOCK, u64::from(consumer)]).unit(0);
            let at = if b.plan.has_services() {
                self.deployed_at(b, consumer, share)
            } else if b.plan.has_users_topics() {
                Duration::ZERO
            } else {
                STARTS_WITHIN.mul_f64(share)
            };
            self.stock_after(at, StockEvent::Start { consumer });
        }
        self.stock_after(Duration::ZERO, StockEvent::FollowNodes);
        if b.plan.has_services() {
            let first_tail = BrokerEvent::Service(ServiceEvent::BeginTail { number: 0 });
            self.broker_after(Duration::ZERO, first_tail);
        }
        if let Some(heal) = self.plan.heal_at.filter(|_| !b.plan.has_users_topics()) {
            self.stock_after(heal + b.plan.load_after_heal, StockEvent::BecomeFast);
        }
    }

    fn stock_after(&mut self, delay: Duration, event: StockEvent) {
        self.broker_after(delay, BrokerEvent::Stock(event));
    }

    pub(super) fn handle_stock(&mut self, b: &mut Brokers, event: StockEvent) -> Result {
        match event {
            StockEvent::Start { consumer } => self.start_stock_consumer(b, consumer)?,
            StockEvent::Poll { consumer, number } => self.stock_poll(b, consumer, number),
            StockEvent::ExtraPoll { consumer } => self.ask_lookup(b, consumer),
            StockEvent::Redistribute { consumer } => self.redistribute(b, consumer),
            StockEvent::FollowNodes => self.lookup_tick(b)?,
            StockEvent::BecomeFast => self.make_consumers_fast(b),
        }
        Ok(())
    }

    fn start_stock_consumer(&mut self, b: &mut Brokers, consumer: u32) -> Result {
        let Some(plan) = b.plan.stock.filter(|_| !b.clients.are_fast) else { return Ok(()) };
        let mut client = self.stock_client(b, consumer, plan);
        let Consumer { topic, channel, .. } = b.clients.consumers[consumer as usize];
        let only_subscribes = plan.has_services && !b.has_consumers(topic, channel);
        if only_subscribes {
            client.addresses = None;
        }
        let polls = client.addresses.is_none();
        b.clients.consumers[consumer as usize].stock = Some(client);
        self.stock_after(REDISTRIBUTE_PERIOD, StockEvent::Redistribute { consumer });
        if polls {
            self.stock_poll(b, consumer, 0);
        } else {
            self.find_nodes(b, consumer);
        }
        if only_subscribes { self.subscribe_and_leave(b, consumer) } else { Ok(()) }
    }

    /// Lets a consumer that starts dial its fixed addresses, or the nodes that a lookup lists.
    pub(super) fn find_nodes(&mut self, b: &mut Brokers, consumer: u32) {
        let Consumer { stock, links, .. } = &b.clients.consumers[consumer as usize];
        let Some(addresses) = stock.as_ref().and_then(|it| it.addresses.as_ref()) else {
            return self.ask_lookup(b, consumer);
        };
        let is_unconnected = |node: &usize| matches!(links.get(node), None | Some(Link::Trying(_)));
        for node in Vec::from_iter(addresses.keys().copied().filter(is_unconnected)) {
            self.dial(b, consumer, node, DIAL_TIME);
        }
    }

    fn stock_client(&self, b: &Brokers, consumer: u32, plan: StockConsumers) -> StockClient {
        let draw = b.rng.draw(&[STOCK, u64::from(consumer)]);
        let nodes = self.nodes.len();
        // The consumers of named topics stand for `nsq_tail`, with which users can check the waits.
        let is_pynsq = !b.plan.has_users_topics() && draw.chance(1, 0.5);
        let library = if is_pynsq { Library::Pynsq } else { Library::GoNsq };
        let max_in_flight = match plan.max_in_flight {
            Some(max_in_flight) => max_in_flight,
            None if b.plan.has_users_topics() => named_max_in_flight(nodes),
            // This is the default of both libraries.
            None if draw.chance(2, 0.5) => 1,
            None => 1 + draw.pick(3, RDY_MAX * nodes),
        };

        let addresses = draw.chance(4, plan.fixed).then(|| {
            let first = draw.pick(5, nodes);
            let is_dialled =
                |node: &usize| *node == first || draw.chance(6 + *node as u64, DIALLED_SHARE);
            BTreeMap::from_iter((0..nodes).filter(is_dialled).map(|it| (it, b.hosts[it].machine)))
        });
        StockClient {
            ready: ReadyCounts::new(library, max_in_flight as u64),
            addresses,
            crashes_until: self.crash_loop_ends_at(b, consumer),
            fatal_messages: Vec::new(),
            is_down: false,
        }
    }

    /// The regular poll. Consumers of named topics have just polled when the first fault begins.
    fn stock_poll(&mut self, b: &mut Brokers, consumer: u32, number: u32) {
        let Some(plan) = b.plan.stock.filter(|_| !b.clients.are_fast) else { return };
        let draw = b.rng.draw(&[POLL, u64::from(consumer), u64::from(number)]);
        let pause = match b.named.as_ref().filter(|_| b.plan.has_users_topics()) {
            Some(named) => named.slow_poll(self.now).unwrap_or(EARLY_POLL),
            None if number == 0 => plan.poll.mul_f64(1.0 + POLL_JITTER * draw.unit(0)),
            None => plan.poll,
        };
        self.stock_after(pause, StockEvent::Poll { consumer, number: number + 1 });
        self.ask_lookup(b, consumer);
    }

    /// The first of a consumer's lookup addresses that answers.
    pub(super) fn lookup_node(&self, b: &Brokers, consumer: u32) -> Option<usize> {
        let count = self.nodes.len();
        let first = b.rng.draw(&[POLL, u64::from(consumer), 0, self.now]).pick(0, count);
        let answers =
            |node: &usize| self.nodes[*node].is_up() && self.consumer_reaches(b, consumer, *node);
        (0..count).map(|step| (first + step) % count).find(answers)
    }

    /// Asks a lookup, and dials the listed nodes.
    fn ask_lookup(&mut self, b: &mut Brokers, consumer: u32) {
        let Consumer { topic, channel, ref stock, .. } = b.clients.consumers[consumer as usize];
        let runs = stock.as_ref().is_some_and(|it| !it.is_down);
        let Some(asked) = self.lookup_node(b, consumer).filter(|_| runs) else { return };
        // R23 checks the answer even if the channel must stay without consumers.
        let listed = self.look_up(b, asked, topic);
        if !b.has_consumers(topic, channel) {
            return;
        }
        self.note_lookup(b, asked, consumer);
        self.send_notes(b, asked, consumer, &listed);
        for node in listed {
            if !b.clients.consumers[consumer as usize].links.contains_key(&node) {
                self.dial(b, consumer, node, DIAL_TIME);
            }
        }
    }

    fn dial(&mut self, b: &mut Brokers, consumer: u32, node: usize, pause: Duration) {
        b.clients.consumers[consumer as usize].links.insert(node, Link::Trying(0));
        self.connect_after(pause, consumer, node);
    }

    /// Lets a stock consumer make its one attempt to connect.
    pub(super) fn connect_stock_consumer(
        &mut self,
        b: &mut Brokers,
        consumer: u32,
        node: usize,
    ) -> Result {
        let Consumer { topic, channel, ref stock, .. } = b.clients.consumers[consumer as usize];
        let host = &b.hosts[node];
        let addresses = stock.as_ref().and_then(|it| it.addresses.as_ref());
        let has_address = addresses.is_none_or(|all| all.get(&node) == Some(&host.machine));
        let runs = stock.as_ref().is_some_and(|it| !it.is_down) && b.has_consumers(topic, channel);
        if !runs || !has_address || !host.listens() || !self.consumer_reaches(b, consumer, node) {
            self.give_up_on_node(b, consumer, node);
        } else if self.nodes[node].is_up() && !self.hangs_before(b, consumer, node) {
            self.subscribe(b, consumer, node)?;
        } else {
            self.connect_after(FROZEN_CHECK_PERIOD, consumer, node);
        }
        Ok(())
    }

    /// Whether a new service has yet to dial a node. go-nsq dials one listed node after another, so
    /// a frozen one holds up the rest.
    fn hangs_before(&self, b: &Brokers, consumer: u32, node: usize) -> bool {
        let Consumer { links, stock, .. } = &b.clients.consumers[consumer as usize];
        let dials_in_turn =
            |it: &StockClient| it.ready.library() == Library::GoNsq && it.addresses.is_none();
        let hangs = |(other, link): (&usize, &Link)| {
            matches!(link, Link::Trying(_)) && self.nodes[*other].is_paused()
        };
        b.plan.has_services()
            && stock.as_ref().is_some_and(dials_in_turn)
            && links.range(..node).any(hangs)
    }

    /// Ends an attempt to connect. Only a poll brings the node back, unless its address is fixed.
    pub(super) fn give_up_on_node(&mut self, b: &mut Brokers, consumer: u32, node: usize) {
        let Consumer { links, stock, .. } = &mut b.clients.consumers[consumer as usize];
        links.remove(&node);
        let Some((client, plan)) = stock.as_mut().zip(b.plan.stock) else { return };
        client.ready.closed(node);
        if client.addresses.is_some() {
            let pause = match client.ready.library() {
                Library::GoNsq => plan.poll,
                Library::Pynsq => PYNSQ_RECONNECT,
            };
            self.dial(b, consumer, node, pause);
        }
    }

    /// Handles the end of a stock consumer's connection.
    pub(super) fn stock_connection_ended(&mut self, b: &mut Brokers, consumer: u32, node: usize) {
        self.give_up_on_node(b, consumer, node);
        let Some(client) = &b.clients.consumers[consumer as usize].stock else { return };
        if client.ready.library() == Library::GoNsq && client.addresses.is_none() {
            self.stock_after(DIAL_TIME, StockEvent::ExtraPoll { consumer });
        }
    }

    fn redistribute(&mut self, b: &mut Brokers, consumer: u32) {
        let draw = b.rng.draw(&[STOCK, u64::from(consumer), self.now]);
        let Some(client) = &mut b.clients.consumers[consumer as usize].stock else { return };
        client.ready.redistribute(self.now, draw);
        self.send_ready_counts(b, consumer);
        self.stock_after(REDISTRIBUTE_PERIOD, StockEvent::Redistribute { consumer });
    }

    /// Tells a consumer's library of a message, on which the consumer will work for this long.
    /// The caller sends the RDY commands that follow from that.
    pub(super) fn note_message(&self, b: &mut Brokers, to: Subscription, work: Duration) {
        let Some(&Conn { consumer, .. }) = b.clients.conns.get(&(to.node, to.conn)) else { return };
        if let Some(client) = &mut b.clients.consumers[consumer as usize].stock {
            client.ready.received(to.node, self.now, self.now + nanos(work));
        }
    }

    /// Sends the RDY commands that a consumer's library has decided on.
    pub(super) fn send_ready_counts(&mut self, b: &mut Brokers, consumer: u32) {
        let Some(client) = &mut b.clients.consumers[consumer as usize].stock else { return };
        for (node, rdy) in client.ready.take_commands() {
            self.send_ready(b, consumer, node, rdy);
        }
    }

    fn send_ready(&mut self, b: &mut Brokers, consumer: u32, node: usize, rdy: u64) {
        let Consumer { topic, channel, ref links, .. } = b.clients.consumers[consumer as usize];
        let Some(&Link::Open(conn)) = links.get(&node) else { return };
        if self.set_lookup_ready(b, SessionKey::new(consumer, node), rdy) {
            return;
        }
        if let Some(process) = &mut b.hosts[node].process {
            process.set_ready(Subscription { node, topic, channel, conn }, rdy);
        }
        self.pull_soon(b, node, conn);
    }

    /// Lets all consumers poll within seconds from now on, and have RDY at each node.
    fn make_consumers_fast(&mut self, b: &mut Brokers) {
        b.clients.are_fast = true;
        for connection in b.lookup_consumers.connections.values_mut() {
            connection.consumer = None;
        }
        for number in 0..b.clients.consumers.len() as u32 {
            let consumer = &mut b.clients.consumers[number as usize];
            consumer.stock = None;
            consumer.links.retain(|_, link| !matches!(link, Link::Trying(_)));
            // A backlog may have grown all through the run.
            consumer.rdy = RDY_MAX as u64;
            let rdy = consumer.rdy;
            for node in 0..self.nodes.len() {
                self.send_ready(b, number, node, rdy);
            }
            self.broker_after(Duration::ZERO, BrokerEvent::Poll { consumer: number, number: 0 });
        }
    }
}

impl Brokers {
    /// Whether a consumer's library finishes a message unseen, because it has come too often.
    pub(super) fn gives_up(&self, worker: Worker, message: Delivered) -> bool {
        let is_stock = |conn: &Conn| self.clients.consumers[conn.consumer as usize].stock.is_some();
        message.attempts > ATTEMPTS_MAX && self.clients.conns.get(&worker).is_some_and(is_stock)
    }
}
