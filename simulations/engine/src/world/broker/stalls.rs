//! Carries messages and answers between nodes and their consumers. A partition holds them up if
//! the consumer has a place on its other side.

use std::time::Duration;

use super::{BrokerEvent, Result};
use crate::broker::Brokers;
use crate::broker::clients::Link;
use crate::broker::gateways::SessionKey;
use crate::broker::stalls::{Stall, Traffic};
use crate::plan::{CLIENT_STALL_MAX, next_retransmission};
use crate::world::World;

impl World<'_> {
    /// Whether the network connects a client at `place` with a node.
    pub(super) fn client_reaches(&self, place: Option<usize>, node: usize) -> bool {
        place.is_none_or(|place| place == node || self.network.connects(place, node))
    }

    pub(super) fn consumer_reaches(&self, b: &Brokers, consumer: u32, node: usize) -> bool {
        self.client_reaches(b.clients.consumers[consumer as usize].place, node)
    }

    /// Keeps `traffic` for later if its connection stalls. Returns whether it has.
    pub(super) fn holds_up(&mut self, b: &mut Brokers, key: SessionKey, traffic: Traffic) -> bool {
        if b.clients.consumers.get(key.consumer as usize).is_none_or(|it| it.place.is_none()) {
            return false;
        }
        let Some(connection) = self.connection_of(b, key) else { return false };
        let stalls = &mut b.clients.stalls;
        if let Some(stall) = stalls.all.get_mut(&key).filter(|it| it.connection == connection) {
            stall.waiting.push(traffic);
            return true;
        }
        if self.consumer_reaches(b, key.consumer, key.gateway) {
            return false;
        }
        let stalls = &mut b.clients.stalls;
        stalls.count += 1;
        let (number, length) = (stalls.count, Duration::ZERO);
        self.go_on_stalling(b, key, Stall { number, connection, length, waiting: vec![traffic] });
        true
    }

    fn connection_of(&self, b: &mut Brokers, key: SessionKey) -> Option<(u32, u64)> {
        let number = match b.clients.consumers[key.consumer as usize].links.get(&key.gateway) {
            _ if b.plan.gateway => b.gateways.session(key)?.number().into(),
            Some(&Link::Open(conn)) => conn,
            _ => return None,
        };
        Some((self.nodes[key.gateway].incarnation, number))
    }

    fn go_on_stalling(&mut self, b: &mut Brokers, key: SessionKey, mut stall: Stall) {
        let length = next_retransmission(stall.length);
        let pause = length - std::mem::replace(&mut stall.length, length);
        self.broker_after(pause, BrokerEvent::Retransmit { stall: stall.number });
        b.clients.stalls.all.insert(key, stall);
    }

    /// Ends a stall or its connection, or waits for the next retransmission.
    pub(super) fn retransmit(&mut self, b: &mut Brokers, number: u32) -> Result {
        let found = b.clients.stalls.all.extract_if(.., |_, it| it.number == number).next();
        let Some((key, stall)) = found else { return Ok(()) };
        let SessionKey { consumer, gateway: node } = key;
        if self.connection_of(b, key) != Some(stall.connection) {
            return Ok(());
        }
        if stall.length >= CLIENT_STALL_MAX {
            self.close_consumer(b, key);
        } else if !self.consumer_reaches(b, consumer, node) || !self.nodes[node].is_up() {
            self.go_on_stalling(b, key, stall);
        } else {
            for traffic in stall.waiting {
                self.come_through(b, key, traffic)?;
            }
        }
        Ok(())
    }

    /// Passes an answer to its node, unless its connection stalls.
    pub(super) fn send_answer(&mut self, b: &mut Brokers, key: SessionKey, it: Traffic) -> Result {
        if self.holds_up(b, key, it) { Ok(()) } else { self.come_through(b, key, it) }
    }

    fn come_through(&mut self, b: &mut Brokers, key: SessionKey, traffic: Traffic) -> Result {
        match traffic {
            Traffic::Message(to, message) => self.begin_direct_job(b, to, message),
            Traffic::Answer(reply) => self.consumer_answers(b, reply)?,
            Traffic::MessageOfSession(number, message) => {
                // The legs of a lookup consumer may have ended meanwhile.
                if b.gateways.session(key).is_some_and(|it| it.number() == number) {
                    self.begin_job(b, key, message);
                }
            }
            Traffic::AnswerInSession(number, id, answer) => {
                self.job_done(b, key, number, id, answer)
            }
        }
        Ok(())
    }
}
