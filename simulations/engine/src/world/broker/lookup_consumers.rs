//! Gives legs to the stock consumers that have asked a lookup, as
//! `src/node/tcp/session/other_nodes.rs` does. `lookup_rules` checks them.
//!
//! A note takes no time here, and is lost only if its node is out of reach.

use std::net::{IpAddr, Ipv4Addr};

use grapevine_broker::Scope;
use grapevine_executor::Executor;
use grapevine_gateway::{
    Home, LookupConsumer, MemberId, listed_in_note, noted_nodes, ready_of_legs, wanted_nodes,
};
use grapevine_replication::HomeRole;

use super::event::StockEvent;
use super::gateways::TICK;
use super::{BrokerEvent, Result};
use crate::broker::gateways::{Session, SessionKey};
use crate::broker::lookup_consumers::LookupConnection;
use crate::broker::{Brokers, Subscription, names};
use crate::world::World;

/// Each consumer runs on a machine of its own.
fn address_of(consumer: u32) -> IpAddr {
    Ipv4Addr::from(consumer).into()
}

impl World<'_> {
    /// Sends the notes about a lookup at `asked`, whose answer has `listed` some nodes.
    pub(super) fn send_notes(
        &self,
        b: &mut Brokers,
        asked: usize,
        consumer: u32,
        listed: &[usize],
    ) {
        let topic = names::topic(b.clients.consumers[consumer as usize].topic);
        let caller = address_of(consumer);
        let listed = Vec::from_iter(listed.iter().map(|node| *node as MemberId));
        for node in noted_nodes(listed.clone(), caller).into_iter().map(|node| node as usize) {
            if self.nodes[node].is_up() && (node == asked || self.network.connects(asked, node)) {
                let notes = b.lookup_consumers.notes.entry(node).or_default();
                let now = self.broker_now(node).mono;
                notes.insert(topic.to_string(), caller, listed_in_note(listed.clone()), now);
            }
        }
    }

    /// Makes a new connection a lookup consumer, if it matches a note.
    pub(super) fn match_note(&self, b: &mut Brokers, consumer: u32, own: Subscription) {
        let now = self.broker_now(own.node).mono;
        let others = self.other_nodes(b, own);
        let notes = b.lookup_consumers.notes.entry(own.node).or_default();
        let Some(listed) = notes.find(&names::topic(own.topic), address_of(consumer), now) else {
            return;
        };
        let connection = LookupConnection {
            own,
            consumer: Some(LookupConsumer::new(listed, &others, now)),
            others,
            ready: 0,
            own_ready: 0,
            changed_at: self.now,
            held: Vec::new(),
        };
        b.lookup_consumers.connections.insert(SessionKey::new(consumer, own.node), connection);
    }

    /// The other nodes of a connection's topic, as its node sees them.
    fn other_nodes(&self, b: &Brokers, own: Subscription) -> Vec<(MemberId, u64)> {
        let process = b.hosts[own.node].process.as_ref();
        let scope =
            process.and_then(|it| it.policies().rules(&names::topic(own.topic), None).scope);
        let cluster = self.nodes[own.node].cluster.as_ref().filter(|_| scope != Some(Scope::Node));
        let epoch_of =
            |node: usize| Some(cluster?.membership().active().get(&self.nodes[node].id)?.epoch);
        let listed = self.producers_at(own.node, own.topic).into_iter();
        listed.filter_map(|node| Some((node as MemberId, epoch_of(node)?))).collect()
    }

    /// Lets each lookup consumer follow the nodes of its topic.
    pub(super) fn lookup_tick(&mut self, b: &mut Brokers) -> Result {
        let connections = Vec::from_iter(b.lookup_consumers.connections.keys().copied());
        if !b.clients.are_fast || b.gateways.has_legs() || !connections.is_empty() {
            self.broker_after(TICK, BrokerEvent::Stock(StockEvent::FollowNodes));
        }
        self.end_legs_of_lost_members(b);
        for key in connections {
            let Some(connection) = b.lookup_consumers.connections.get(&key) else { continue };
            if !self.nodes[key.gateway].is_up() {
                continue;
            }
            let others = self.other_nodes(b, connection.own);
            let now = self.broker_now(key.gateway).mono;
            if let Some(connection) = b.lookup_consumers.connections.get_mut(&key)
                && connection.others != others
            {
                if let Some(consumer) = &mut connection.consumer {
                    consumer.note_nodes(&others, now);
                }
                connection.others = others;
                connection.changed_at = self.now;
            }
            self.follow_other_nodes(b, key);
        }
        self.check_lookup_consumers(b)
    }

    /// Takes the RDY of a connection. Returns `false` if that is no lookup consumer.
    pub(super) fn set_lookup_ready(&mut self, b: &mut Brokers, key: SessionKey, rdy: u64) -> bool {
        let Some(connection) = b.lookup_consumers.connections.get_mut(&key) else { return false };
        connection.ready = rdy;
        connection.changed_at = self.now;
        if let Some(consumer) = &mut connection.consumer {
            consumer.note_ready(rdy, self.broker_now(key.gateway).mono);
        }
        if self.nodes[key.gateway].is_up() {
            self.follow_other_nodes(b, key);
        }
        true
    }

    /// Opens and ends the legs of a connection as they are wanted.
    fn follow_other_nodes(&mut self, b: &mut Brokers, key: SessionKey) {
        let mut wanted = self.wanted_by(b, key);
        let Some(own) = b.lookup_consumers.connections.get(&key).map(|it| it.own) else { return };
        let has_session = b.gateways.session(key).is_some();
        if wanted.is_empty() {
            if let Some(session) = b.gateways.session(key) {
                session.set_ready(0);
                self.begin_closing(b, key);
            }
        } else if has_session || !b.hosts[key.gateway].is_gateway_stopping {
            if !has_session {
                let session = Session::new(b.gateways.next_number()).beside(own.conn);
                b.gateways.add_session(key, session);
            }
            wanted.push(key.gateway);
            if let Err(violation) = self.follow_listed(b, key, &wanted) {
                b.broken_rule.get_or_insert(violation);
            }
        }
        self.settle_session(b, key, Vec::new());
        self.limit_own_ready(b, key);
        let connection = b.lookup_consumers.connections.get(&key);
        if connection.is_some_and(|it| it.consumer.is_none()) && b.gateways.session(key).is_none() {
            b.lookup_consumers.connections.remove(&key);
        }
    }

    fn wanted_by(&self, b: &mut Brokers, key: SessionKey) -> Vec<usize> {
        let name = names::topic(b.clients.consumers[key.consumer as usize].topic);
        let role = self.on_machine(b, key.gateway, |it| Executor::new(it).home_role(&name));
        // The leg to a home is left out. These consumers reach it with a connection of their own.
        let has_home = role.unwrap_or_default() != HomeRole::NoHome;
        let home = if has_home { Home::HereOrUnknown } else { Home::None };
        let connection = b.lookup_consumers.connections.get(&key);
        let consumer = connection.and_then(|it| it.consumer.as_ref());
        let wanted = wanted_nodes(home, consumer, self.broker_now(key.gateway).mono);
        wanted.into_iter().map(|node| node as usize).collect()
    }

    /// Gives the legs of a lookup consumer the credits that its own subscription does not use.
    pub(super) fn give_credits_to_legs(&self, b: &mut Brokers, key: SessionKey) {
        let Some(connection) = b.lookup_consumers.connections.get(&key) else { return };
        let process = b.hosts[key.gateway].process.as_ref();
        let unanswered = process.map_or(0, |process| process.unanswered_by(connection.own));
        if let Some(session) = b.gateways.session(key) {
            let ready = ready_of_legs(connection.ready, unanswered);
            session.set_ready(if session.has_own_leg(key) { ready } else { 0 });
        }
    }

    /// Keeps the credits that the legs use from the own subscription.
    pub(super) fn limit_own_ready(&mut self, b: &mut Brokers, key: SessionKey) {
        let Some(connection) = b.lookup_consumers.connections.get_mut(&key) else { return };
        let taken = b.gateways.session(key).map_or(0, |session| match session.has_own_leg(key) {
            true => connection.ready,
            false => session.running(),
        });
        let ready = connection.ready.saturating_sub(taken);
        let own = connection.own;
        if std::mem::replace(&mut connection.own_ready, ready) != ready {
            if let Some(process) = &mut b.hosts[key.gateway].process {
                process.set_ready(own, ready);
            }
            self.pull_soon(b, own.node, own.conn);
        }
    }
}
