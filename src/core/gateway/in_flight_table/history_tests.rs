//! Random histories of an [`InFlightTable`] between a client and nodes, driven as `Legs` drives it.
//!
//! Safety, at each step:
//! - No delivery takes the client beyond its RDY, or gives it two messages with one id.
//! - What arrives is delivered or given back, once, unless its leg ends or its node sends it again.
//!   It waits only without credit, a quarter of its timeout at most, and loses none of its timeout.
//! - An answer goes to the node of its message. No message of the client is given back.
//! - The nodes together never have more RDY than the client, nor any node more than it accepts.
//!
//! Liveness, after each history. `settle` runs only after an event, or when `next_due` says so:
//! - Each node gets its turn, although the others never run out of messages.
//! - All messages are finished in the end.
//! - No credit has leaked: any one node can then use the client's whole RDY.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::frame::Message;
use grapevine_protocol::{MessageId, Moment};
use proptest::prelude::*;

use super::{CREDIT_WAIT_MAX, InFlightTable, Step, UNNOTICED_WAIT};
use crate::{NodeId, ReadyUpdate, Terms};
use event::{Answer, Event, event, terms};
use node::{Command, Frame, Node};

mod event;
mod node;

const TIMEOUT: Duration = Duration::from_secs(4);
const TIMEOUT_MAX: Duration = Duration::from_secs(6);
const NODES_MAX: usize = 5;

/// How long a working client takes for its messages.
const WORK: Duration = Duration::from_millis(40);

/// A message that has reached the gateway.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    node: NodeId,
    /// Whether other nodes may have the same message under this id.
    has_replicas: bool,
    id: u64,
    at: Moment,
    is_touched: bool,
}

/// A message that the client has.
#[derive(Clone, Copy, Debug)]
struct Delivery {
    arrival: Arrival,
    deadline: Moment,
}

struct World {
    in_flight_table: InFlightTable,
    now: Moment,
    nodes: BTreeMap<NodeId, Node>,
    /// The last RDY of each leg.
    credit: BTreeMap<NodeId, usize>,
    /// By a number that the message carries as its body.
    waiting: BTreeMap<i64, Arrival>,
    /// By id.
    client: BTreeMap<u64, Delivery>,
    ready: usize,
    is_closing: bool,
    last_leg: NodeId,
    last_arrival: i64,
    /// The last id of the Grapevine nodes, whose ids are unique in the cluster.
    last_id: u64,
}

fn pick_from<T>(map: &BTreeMap<u64, T>, pick: usize) -> Option<u64> {
    map.keys().nth(pick % map.len().max(1)).copied()
}

impl World {
    fn after(nodes: &[Terms], ready: usize, events: &[Event]) -> Self {
        let mut world = Self {
            in_flight_table: InFlightTable::default(),
            now: Moment(1 << 40),
            nodes: BTreeMap::new(),
            credit: BTreeMap::new(),
            waiting: BTreeMap::new(),
            client: BTreeMap::new(),
            ready: 0,
            is_closing: false,
            last_leg: 0,
            last_arrival: 0,
            last_id: 1 << 32,
        };
        let start = nodes.iter().map(|&terms| Event::Join(terms)).chain([Event::Ready(ready)]);
        for event in start.chain(events.iter().copied()) {
            world.take(event);
        }
        world
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Join(_) if self.nodes.len() == NODES_MAX => {}
            Event::Join(terms) => self.open(Node::new(terms)),
            Event::Fail { pick } => self.fail(pick),
            Event::Leave { pick } => drop(self.lose(pick)),
            Event::Stall { pick, ms } => {
                let until = self.now + Duration::from_millis(ms);
                if let Some(id) = pick_from(&self.nodes, pick) {
                    self.node(id).stalled_until = until;
                }
                return;
            }
            Event::Publish { pick, count } => return self.publish(pick, count),
            Event::Overrun { pick } => {
                let now = self.now;
                let Some(id) = pick_from(&self.nodes, pick) else { return };
                return self.node(id).overrun(now);
            }
            Event::Expire { pick } => {
                let now = self.now;
                let Some(id) = pick_from(&self.nodes, pick) else { return };
                return self.node(id).expire(now);
            }
            Event::Ready(_) if self.is_closing => {}
            Event::Ready(count) => {
                self.ready = count;
                self.in_flight_table.set_ready(count);
            }
            Event::Answer { pick, with } => self.answer(pick, with),
            Event::Pass { ms } => return self.pass(Duration::from_millis(ms)),
        }
        self.settle();
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a step names a leg that has ended")
    }

    fn send(&mut self, to: NodeId, command: Command) {
        let now = self.now;
        self.node(to).send(command, now);
    }

    fn open(&mut self, mut node: Node) {
        if self.is_closing {
            node.send(Command::Cls, self.now);
        }
        node.run(self.now);
        self.last_leg += 1;
        self.in_flight_table.opened(
            self.last_leg,
            node.terms,
            super::Timeouts::new(TIMEOUT, TIMEOUT_MAX).with_free_returns(node.terms.rings),
        );
        self.nodes.insert(self.last_leg, node);
    }

    fn lose(&mut self, pick: usize) -> Option<Node> {
        let (id, node) = self.nodes.remove_entry(&pick_from(&self.nodes, pick)?)?;
        self.in_flight_table.lost(id, node.terms.rings);
        self.credit.remove(&id);
        self.waiting.retain(|_, arrival| arrival.node != id);
        Some(node)
    }

    fn fail(&mut self, pick: usize) {
        let Some(old) = self.lose(pick) else { return };
        if let Some(replica) = self.nodes.values_mut().find(|it| it.terms.rings && old.terms.rings)
        {
            replica.queue.extend(old.into_unfinished());
            replica.run(self.now);
        } else {
            let mut node = Node::new(old.terms);
            node.last_id = old.last_id;
            node.queue.extend(old.into_unfinished());
            self.open(node);
        }
    }

    fn publish(&mut self, pick: usize, count: usize) {
        let picked = pick_from(&self.nodes, pick);
        let Some(node) = picked.and_then(|id| self.nodes.get_mut(&id)) else { return };
        let last = if node.terms.rings { &mut self.last_id } else { &mut node.last_id };
        for _ in 0..count {
            *last += 1;
            node.queue.push_back((*last, 0));
        }
        node.run(self.now);
    }

    fn answer(&mut self, pick: usize, with: Answer) {
        // Without a message, the client names one that it has had, or never had.
        let id = pick_from(&self.client, pick).unwrap_or(pick as u64);
        let named = MessageId::from_u64(id);
        let now = self.now;
        let source = self.client.get(&id).map(|it| it.arrival.node);
        let (node, command) = match with {
            Answer::Finish => (self.in_flight_table.answered(named, now), Command::Fin(id)),
            Answer::Requeue => (self.in_flight_table.answered(named, now), Command::Req(id)),
            Answer::Touch => (self.in_flight_table.touched(named, now), Command::Touch(id)),
        };
        assert_eq!(node, source.filter(|it| self.nodes.contains_key(it)), "the node of {id}");
        match (with, self.client.get_mut(&id)) {
            (Answer::Touch, Some(it)) => {
                it.deadline = (now + TIMEOUT).min(it.arrival.at + TIMEOUT_MAX);
            }
            _ => _ = self.client.remove(&id),
        }
        if let Some(node) = node {
            self.send(node, command);
        }
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            let due = self.nodes.values().map(Node::next_due).fold(end, Moment::min);
            self.now = due.min(self.in_flight_table.next_due()).max(self.now);
            let mut is_woken = self.in_flight_table.next_due() <= self.now;
            for id in Vec::from_iter(self.nodes.keys().copied()) {
                is_woken |= self.read(id);
            }
            if is_woken {
                self.settle();
            }
        }
    }

    /// Returns whether the leg had a frame.
    fn read(&mut self, leg: NodeId) -> bool {
        let now = self.now;
        if self.node(leg).next_due() > now {
            return false;
        }
        self.node(leg).run(now);
        let mut has_read = false;
        while let Some(frame) = self.node(leg).receive(now) {
            has_read = true;
            match frame {
                Frame::ReadyNotification => self.in_flight_table.notified(leg),
                Frame::IdleNotification => self.in_flight_table.notified_idle(leg, now),
                Frame::Message { id, attempts } => self.arrive(leg, id, attempts),
            }
        }
        has_read
    }

    fn arrive(&mut self, node: NodeId, id: u64, attempts: u16) {
        // The node has ended any earlier delivery of this message.
        self.client.retain(|_, it| (it.arrival.node, it.arrival.id) != (node, id));
        self.waiting.retain(|_, it| (it.node, it.id) != (node, id));
        self.last_arrival += 1;
        let has_replicas = self.node(node).terms.rings;
        let arrival = Arrival { node, has_replicas, id, at: self.now, is_touched: false };
        self.waiting.insert(self.last_arrival, arrival);
        let id = MessageId::from_u64(id);
        let body = self.last_arrival.to_string().into();
        let message = Message { timestamp: 0, attempts, id, body };
        let mut steps = Vec::new();
        self.in_flight_table.arrived(node, message, self.now, &mut |step| steps.push(step));
        for step in steps {
            // `Legs::read` can write only to the leg that it reads.
            assert!(matches!(step, Step::Deliver(_)), "{step:?}");
            self.carry_out(step);
        }
    }

    fn settle(&mut self) {
        let now = self.now;
        self.client.retain(|_, it| it.deadline > now);
        let mut steps = Vec::new();
        self.in_flight_table.settle(now, &mut |step| steps.push(step));
        for step in steps {
            self.carry_out(step);
        }
        let due = self.in_flight_table.next_due();
        assert!(due > now, "the task would spin");
        assert!(self.client.values().all(|it| due <= it.deadline), "a timeout would be missed");
        assert_eq!(self.in_flight_table.waiting(), self.waiting.len(), "messages that wait");
        for it in self.waiting.values() {
            let has_credit = match self.client.get(&it.id) {
                Some(old) => self.has_failed_over(old) && self.client.len() <= self.ready,
                None => self.client.len() < self.ready,
            };
            assert!(!has_credit && !self.is_closing, "{it:?} waits in vain");
            assert!(due <= it.at + self.wait_max(it), "{it:?} would wait too long");
            assert!(self.in_flight_table.has(MessageId::from_u64(it.id)));
        }
        let is_lost = |it: &&Delivery| !self.nodes.contains_key(&it.arrival.node);
        let lost = self.client.values().filter(is_lost).count();
        assert_eq!(self.in_flight_table.has_any_of(None), self.client.len() > lost);
        let credit: usize = self.credit.values().sum();
        let free = self.ready.saturating_sub(lost);
        assert!(self.is_closing || credit <= free, "RDY {:?} for {free} credits", self.credit);
    }

    /// How long a message may wait at the gateway.
    fn wait_max(&self, arrival: &Arrival) -> Duration {
        if !arrival.has_replicas || self.client.contains_key(&arrival.id) {
            TIMEOUT / 4
        } else if self.ready == 0 {
            Duration::ZERO
        } else {
            CREDIT_WAIT_MAX
        }
    }

    /// Whether a message with the same id from another node is the same message.
    fn has_failed_over(&self, delivery: &Delivery) -> bool {
        delivery.arrival.has_replicas && !self.nodes.contains_key(&delivery.arrival.node)
    }

    fn carry_out(&mut self, step: Step) {
        match step {
            Step::Deliver(message) => {
                self.deliver(str::from_utf8(&message.body).unwrap().parse().unwrap());
            }
            Step::Touch(node, id) => {
                let (number, arrival) = self.find_waiting(node, id);
                self.waiting.insert(number, Arrival { is_touched: true, ..arrival });
                self.send(node, Command::Touch(arrival.id));
            }
            Step::TakeLease(..) => unreachable!("no node of this model gives leases"),
            Step::GiveBack(node, id) => {
                let (number, arrival) = self.find_waiting(node, id);
                let is_due = self.now >= arrival.at + self.wait_max(&arrival);
                // A later delivery in the same round may have taken its id.
                let was_due = arrival.has_replicas && self.client.contains_key(&arrival.id);
                assert!(self.is_closing || is_due || was_due, "it could wait");
                self.waiting.remove(&number);
                self.send(node, Command::Req(arrival.id));
            }
            Step::Ready(ReadyUpdate { node, ready }) => {
                assert!(!self.is_closing, "RDY after CLS");
                assert!(ready <= self.node(node).terms.ready_max, "the node would end the leg");
                self.credit.insert(node, ready);
                self.send(node, Command::Rdy(ready));
            }
        }
    }

    fn find_waiting(&self, node: NodeId, id: MessageId) -> (i64, Arrival) {
        let mut waiting = self.waiting.iter().map(|(&number, &it)| (number, it));
        let found = waiting.find(|(_, it)| it.node == node && MessageId::from_u64(it.id) == id);
        found.expect("a step names a message that does not wait")
    }

    fn deliver(&mut self, number: i64) {
        let arrival = self.waiting.remove(&number).expect("a message is delivered once");
        let is_whole = arrival.is_touched || self.now.since(arrival.at) <= UNNOTICED_WAIT;
        assert!(is_whole, "{arrival:?} has lost some of its timeout");
        let delivery = Delivery { arrival, deadline: self.now + TIMEOUT };
        if let Some(old) = self.client.insert(arrival.id, delivery) {
            assert!(self.has_failed_over(&old), "one id for {old:?} and {arrival:?}");
        }
        assert!(self.client.len() <= self.ready, "beyond RDY {}: {:?}", self.ready, self.client);
    }

    /// The client finishes all that it gets. Returns whether `is_done` held within `time`.
    fn work(&mut self, time: Duration, mut is_done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.now + time;
        while self.now < end {
            if is_done(self) {
                return true;
            }
            if !self.client.is_empty() {
                while !self.client.is_empty() {
                    self.answer(0, Answer::Finish);
                }
                self.settle();
            }
            self.pass(WORK);
        }
        false
    }

    fn end_stalls(&mut self) {
        for node in self.nodes.values_mut() {
            node.stalled_until = Moment::default();
        }
    }

    fn assert_each_node_gets_a_turn(&mut self) {
        for node in self.nodes.values_mut() {
            node.finished = 0;
        }
        // Less than a timeout, which would set everything in motion again.
        let is_fair = self.work(TIMEOUT * 3 / 4, |world| {
            for pick in 0..world.nodes.len() {
                let queued = world.nodes.values().nth(pick).map_or(0, |it| it.queue.len());
                world.publish(pick, world.ready.saturating_sub(queued));
            }
            world.nodes.values().all(|node| node.finished > 0)
        });
        assert!(is_fair, "a node starves: {:?}", self.in_flight_table);
    }

    fn assert_all_is_finished(&mut self) {
        let is_done =
            |it: &mut Self| it.client.is_empty() && it.nodes.values().all(Node::is_drained);
        assert!(self.work(TIMEOUT * 5, is_done), "messages are left: {:?}", self.in_flight_table);
    }

    fn assert_one_node_gets_all_credit(&mut self, pick: usize) {
        let Some(id) = pick_from(&self.nodes, pick) else { return };
        let wanted = self.ready.min(self.node(id).terms.ready_max);
        self.publish(pick, wanted);
        let end = self.now + TIMEOUT * 3 / 4;
        while self.client.len() < wanted && self.now < end {
            self.pass(WORK);
        }
        assert_eq!(self.client.len(), wanted, "credit has leaked: {:?}", self.in_flight_table);
    }

    fn close(&mut self) {
        self.is_closing = true;
        self.in_flight_table.close();
        for node in self.nodes.values_mut() {
            node.send(Command::Cls, self.now);
        }
        self.settle();
    }
}

/// `PROPTEST_CASES` sets another number of histories.
fn config() -> ProptestConfig {
    ProptestConfig { cases: 80, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn no_node_starves_and_no_credit_leaks_whatever_happens(
        nodes in prop::collection::vec(terms(), 1..4),
        ready in 1..5_usize,
        events in prop::collection::vec(event(), 0..80),
        pick in 0..NODES_MAX,
    ) {
        let mut world = World::after(&nodes, ready, &events);
        world.end_stalls();
        if world.ready == 0 {
            world.take(Event::Ready(ready));
        }
        world.assert_each_node_gets_a_turn();
        world.assert_all_is_finished();
        world.assert_one_node_gets_all_credit(pick);
    }

    #[test]
    fn a_closing_client_gets_what_is_under_way_or_gives_it_back(
        nodes in prop::collection::vec(terms(), 1..4),
        ready in 1..5_usize,
        before in prop::collection::vec(event(), 0..60),
        during in prop::collection::vec(event(), 0..10),
    ) {
        let mut world = World::after(&nodes, ready, &before);
        world.close();
        for event in during {
            world.take(event);
        }
        world.in_flight_table.end();
        world.ready = 0;
        world.end_stalls();
        world.pass(TIMEOUT_MAX);
        assert!(world.waiting.is_empty() && !world.in_flight_table.has_any_of(None));
    }
}
