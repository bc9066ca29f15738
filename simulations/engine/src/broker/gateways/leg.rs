//! A connection from a gateway to a node, and what that node keeps for it.

use std::collections::BTreeMap;

use grapevine_broker::{Notifier, WorkerState};
use grapevine_leases::WireLease;
use grapevine_protocol::frame::Notification;

use super::pipe::Pipe;
use super::{MemberProcess, SessionKey};
use crate::broker::Subscription;
use crate::broker::process::{Answer, Delivered};

/// What a gateway sends to a node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Command {
    /// RDY.
    Ready(u64),
    /// An answer about the message with this id.
    Answer(u64, Answer),
    /// The state of the consumer.
    Worker(WorkerState),
    /// The gateway has taken the lease of this message over.
    LeaseTaken(u64),
    /// CLS.
    Close,
    /// The end of the connection.
    End,
}

/// What a node sends to a gateway.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Frame {
    Message(Delivered),
    Notification(Notification),
    /// Whether the consumer must have one message at a time.
    Isolation(bool),
    /// A lease, and the timestamp of its message.
    Lease(WireLease, Option<i64>),
    /// `CLOSE_WAIT`.
    Closed,
    /// The end of the connection.
    End,
}

/// One leg.
#[derive(Debug)]
pub(crate) struct Leg {
    consumer: u32,
    gateway: usize,
    to: Subscription,
    /// The processes of the gateway and of the node.
    processes: [MemberProcess; 2],
    commands: Pipe<Command>,
    frames: Pipe<Frame>,
    notifier: Notifier,
    /// The number of each message that the node has sent, by its id.
    numbers: BTreeMap<u64, u64>,
    /// The numbers of those that the consumer has got since its last answer.
    unanswered: Vec<u64>,
    /// Whether the consumer is gone, and the gateway gives back what still arrives.
    is_returning: bool,
}

impl Leg {
    pub(crate) fn new(
        consumer: u32,
        gateway: usize,
        to: Subscription,
        processes: [MemberProcess; 2],
    ) -> Self {
        Self {
            consumer,
            gateway,
            to,
            processes,
            commands: Pipe::new(),
            frames: Pipe::new(),
            notifier: Notifier::default(),
            numbers: BTreeMap::new(),
            unanswered: Vec::new(),
            is_returning: false,
        }
    }

    pub(crate) const fn consumer(&self) -> u32 {
        self.consumer
    }

    pub(crate) const fn gateway(&self) -> usize {
        self.gateway
    }

    pub(crate) const fn session(&self) -> SessionKey {
        SessionKey::new(self.consumer, self.gateway)
    }

    /// Its subscription at the node.
    pub(crate) const fn to(&self) -> Subscription {
        self.to
    }

    pub(crate) const fn gateway_process(&self) -> MemberProcess {
        self.processes[0]
    }

    pub(crate) const fn node_process(&self) -> MemberProcess {
        self.processes[1]
    }

    pub(crate) const fn commands(&mut self) -> &mut Pipe<Command> {
        &mut self.commands
    }

    pub(crate) const fn frames(&mut self) -> &mut Pipe<Frame> {
        &mut self.frames
    }

    pub(crate) const fn notifier(&mut self) -> &mut Notifier {
        &mut self.notifier
    }

    pub(crate) fn note_sent(&mut self, message: Delivered) {
        self.numbers.insert(message.id, message.number);
        self.unanswered.push(message.number);
    }

    pub(crate) fn note_answer(&mut self, message: u64, answer: Answer) {
        match answer {
            Answer::Finish | Answer::Requeue(_) => self.unanswered.clear(),
            Answer::Unseen => drop(self.unanswered.pop_if(|last| *last == message)),
            Answer::Touch => {}
        }
    }

    /// The last message that the consumer has got, unless it has answered any since.
    pub(crate) fn last_unanswered(&self) -> Option<u64> {
        self.unanswered.last().copied()
    }

    /// The number of a message that the node has sent on this leg.
    pub(crate) fn number_of(&self, id: u64) -> u64 {
        *self.numbers.get(&id).expect("a gateway answers on the leg that brought the message")
    }

    pub(crate) const fn is_returning(&self) -> bool {
        self.is_returning
    }

    pub(crate) const fn set_returning(&mut self, is_returning: bool) {
        self.is_returning = is_returning;
    }
}
