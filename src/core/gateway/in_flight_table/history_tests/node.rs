//! A node as one leg sees it, and the frames that are under way on that leg.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use grapevine_protocol::Moment;

use super::{TIMEOUT, TIMEOUT_MAX};
use crate::Terms;

const LATENCY: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    Rdy(usize),
    Fin(u64),
    Req(u64),
    Touch(u64),
    Cls,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Frame {
    Message { id: u64, attempts: u16 },
    ReadyNotification,
    IdleNotification,
}

struct InFlight {
    attempts: u16,
    sent: Moment,
    deadline: Moment,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) terms: Terms,
    /// Ids, and their attempts so far.
    pub(super) queue: VecDeque<(u64, u16)>,
    /// The last id of a stock nsqd. Each counts for itself, so their ids collide.
    pub(super) last_id: u64,
    /// Nothing passes the leg before this time.
    pub(super) stalled_until: Moment,
    /// Number of messages that were finished here.
    pub(super) finished: usize,
    ready: usize,
    in_flight: BTreeMap<u64, InFlight>,
    has_notified: bool,
    owes_message: bool,
    is_closed: bool,
    commands: VecDeque<(Moment, Command)>,
    frames: VecDeque<(Moment, Frame)>,
}

impl Node {
    pub(super) fn new(terms: Terms) -> Self {
        Self { terms, ..Self::default() }
    }

    pub(super) fn send(&mut self, command: Command, now: Moment) {
        self.commands.push_back((now + LATENCY, command));
    }

    /// The next frame that has reached the gateway.
    pub(super) fn receive(&mut self, now: Moment) -> Option<Frame> {
        let has_arrived = |(due, _): &mut (Moment, _)| self.stalled_until.max(*due) <= now;
        self.frames.pop_front_if(has_arrived).map(|(_, frame)| frame)
    }

    /// Takes commands, handles timeouts, and sends what RDY allows.
    pub(super) fn run(&mut self, now: Moment) {
        while let Some((_, command)) =
            self.commands.pop_front_if(|(due, _)| self.stalled_until.max(*due) <= now)
        {
            self.obey(command, now);
        }
        let late = self.in_flight.extract_if(.., |_, it| it.deadline <= now);
        self.queue.extend(late.map(|(id, it)| (id, it.attempts)));
        if self.is_closed {
            return;
        }
        while self.in_flight.len() < self.ready && !self.queue.is_empty() {
            self.send_next(now);
        }
        if self.terms.rings && !self.queue.is_empty() && !self.has_notified {
            self.frames.push_back((now + LATENCY, Frame::ReadyNotification));
            self.has_notified = true;
            self.owes_message = true;
        }
        if self.owes_message && self.in_flight.len() < self.ready {
            self.frames.push_back((now + LATENCY, Frame::IdleNotification));
            self.has_notified = false;
            self.owes_message = false;
        }
    }

    /// Sends one message whatever its RDY is.
    pub(super) fn overrun(&mut self, now: Moment) {
        self.send_next(now);
        self.run(now);
    }

    pub(super) fn expire(&mut self, now: Moment) {
        for it in self.in_flight.values_mut() {
            it.deadline = now;
        }
        self.run(now);
    }

    fn send_next(&mut self, now: Moment) {
        let Some((id, attempts)) = self.queue.pop_front_if(|_| !self.is_closed) else { return };
        let attempts = attempts + 1;
        self.in_flight.insert(id, InFlight { attempts, sent: now, deadline: now + TIMEOUT });
        self.frames.push_back((now + LATENCY, Frame::Message { id, attempts }));
        self.has_notified = false;
        self.owes_message = false;
    }

    fn obey(&mut self, command: Command, now: Moment) {
        match command {
            Command::Rdy(count) => {
                self.ready = count;
                self.has_notified = false;
            }
            Command::Fin(id) => self.finished += usize::from(self.in_flight.remove(&id).is_some()),
            Command::Req(id) => {
                self.queue.extend(self.in_flight.remove(&id).map(|it| (id, it.attempts)));
            }
            Command::Touch(id) => {
                if let Some(it) = self.in_flight.get_mut(&id) {
                    it.deadline = (now + TIMEOUT).min(it.sent + TIMEOUT_MAX);
                }
            }
            Command::Cls => self.is_closed = true,
        }
    }

    /// When something happens next, at the node or on its leg.
    pub(super) fn next_due(&self) -> Moment {
        let firsts = [self.commands.front().map(|it| it.0), self.frames.front().map(|it| it.0)];
        let arrivals = firsts.into_iter().flatten().map(|due| due.max(self.stalled_until));
        arrivals.chain(self.in_flight.values().map(|it| it.deadline)).fold(Moment::MAX, Moment::min)
    }

    /// Whether all its messages are finished, and none is under way.
    pub(super) fn is_drained(&self) -> bool {
        self.queue.is_empty() && self.next_due() == Moment::MAX
    }

    /// The unfinished messages, as the next leg finds them.
    pub(super) fn into_unfinished(self) -> impl Iterator<Item = (u64, u16)> {
        self.in_flight.into_iter().map(|(id, it)| (id, it.attempts)).chain(self.queue)
    }
}
