//! Consumers at gateways: each has a session with one node, and that has a leg to each node of the
//! topic. The shipped [`InFlightTable`](grapevine_gateway::InFlightTable) decides for a session.
//!
//! A connection of a lookup consumer has a session too, for as long as it has legs.

mod leg;
mod member_watch;
mod pipe;
mod session;

use std::collections::BTreeMap;

pub(crate) use self::leg::{Command, Frame, Leg};
pub(crate) use self::member_watch::{MemberProcess, MemberWatch};
pub(crate) use self::pipe::Pipe;
pub(crate) use self::session::Session;

/// A consumer, and the node that it is connected to.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct SessionKey {
    pub(crate) consumer: u32,
    pub(crate) gateway: usize,
}

impl SessionKey {
    pub(crate) const fn new(consumer: u32, gateway: usize) -> Self {
        Self { consumer, gateway }
    }
}

/// The sessions and legs of all gateways.
#[derive(Debug, Default)]
pub(crate) struct Gateways {
    sessions: BTreeMap<SessionKey, Session>,
    /// A leg stays here until both of its ends know that it is over.
    legs: BTreeMap<u32, Leg>,
    /// The gateway that each consumer has used last.
    last_used: BTreeMap<u32, usize>,
    /// The leg on which each message is unanswered, by message and channel.
    unanswered: BTreeMap<(u64, u32), u32>,
    last_number: u32,
    /// When each message was published that no worker has had yet, in ns of the run.
    ready_since: BTreeMap<u64, u64>,
    notifications: u64,
}

impl Gateways {
    pub(crate) fn note_ready(&mut self, messages: &[u64], now: u64) {
        self.ready_since.extend(messages.iter().map(|&message| (message, now)));
    }

    pub(crate) fn take_ready_time(&mut self, message: u64) -> Option<u64> {
        self.ready_since.remove(&message)
    }

    /// Counts a ready notification. Returns the number of all.
    pub(crate) const fn count_notification(&mut self) -> u64 {
        self.notifications += 1;
        self.notifications
    }

    /// A number for a new session or leg.
    pub(crate) const fn next_number(&mut self) -> u32 {
        self.last_number += 1;
        self.last_number
    }

    /// The gateway at which a consumer has had its last session.
    pub(crate) fn last_used(&self, consumer: u32) -> Option<usize> {
        self.last_used.get(&consumer).copied()
    }

    pub(crate) fn add_session(&mut self, key: SessionKey, session: Session) {
        self.last_used.insert(key.consumer, key.gateway);
        self.sessions.insert(key, session);
    }

    pub(crate) fn session(&mut self, key: SessionKey) -> Option<&mut Session> {
        self.sessions.get_mut(&key)
    }

    /// The session of a consumer that uses gateways.
    pub(crate) fn key_of(&self, consumer: u32) -> Option<SessionKey> {
        let key = SessionKey::new(consumer, *self.last_used.get(&consumer)?);
        self.sessions.contains_key(&key).then_some(key)
    }

    pub(crate) fn sessions(&self) -> impl Iterator<Item = (SessionKey, &Session)> {
        self.sessions.iter().map(|(&key, session)| (key, session))
    }

    /// The sessions at a gateway.
    pub(crate) fn sessions_at(&self, gateway: usize) -> Vec<SessionKey> {
        self.sessions.keys().copied().filter(|key| key.gateway == gateway).collect()
    }

    pub(crate) fn remove_session(&mut self, key: SessionKey) -> Option<Session> {
        self.sessions.remove(&key)
    }

    pub(crate) fn has_legs(&self) -> bool {
        !self.legs.is_empty()
    }

    pub(crate) fn add_leg(&mut self, number: u32, leg: Leg) {
        self.legs.insert(number, leg);
    }

    pub(crate) fn leg(&mut self, number: u32) -> Option<&mut Leg> {
        self.legs.get_mut(&number)
    }

    pub(crate) fn legs(&mut self) -> impl Iterator<Item = (u32, &mut Leg)> {
        self.legs.iter_mut().map(|(&number, leg)| (number, leg))
    }

    pub(crate) fn remove_leg(&mut self, number: u32) -> Option<Leg> {
        self.legs.remove(&number)
    }

    /// Notes that a node sends a message. Returns the last leg that had it and did not answer.
    pub(crate) fn note_sent(&mut self, message: u64, channel: u32, leg: u32) -> Option<&Leg> {
        self.legs.get(&self.unanswered.insert((message, channel), leg)?)
    }

    /// Whether a node has had no answer from a consumer since its last message for that.
    pub(crate) fn may_hang(&self, consumer: u32, node: usize) -> bool {
        let is_meant = |leg: &&Leg| leg.consumer() == consumer && leg.to().node == node;
        self.legs.values().filter(is_meant).any(|leg| leg.last_unanswered().is_some())
    }

    /// Notes that a node has taken a FIN or a REQ.
    pub(crate) fn note_answered(&mut self, message: u64, channel: u32) {
        self.unanswered.remove(&(message, channel));
    }
}
