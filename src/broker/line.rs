//! The line of a channel's consumers that wait for messages, and those woken from it.

use std::collections::BTreeMap;

use crate::consumer::Consumer;
use crate::{ConsumerId, Locality};

/// Consumers of a lower rank get messages first. It is their [`Locality`], or [`LATE`].
pub(crate) type Rank = usize;

/// The rank of a consumer that has let a message time out, until that message is delivered again.
const LATE: Rank = Locality::Global as Rank + 1;

/// State of a consumer in the line.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Standing {
    /// Not in the line: its connection is busy, or it is full.
    #[default]
    Away,
    /// In the line.
    Waiting {
        /// Smaller for consumers that have waited longer.
        number: u64,
        /// Messages it has room for.
        room: u64,
    },
    /// Woken, and has not pulled since.
    Woken {
        /// Messages it has room for.
        room: u64,
    },
}

/// Consumers that wait for messages, and those woken since.
///
/// Joining, leaving and waking cost the same for any length of the line.
#[derive(Debug, Default)]
pub(crate) struct Line {
    /// Nearest first, then longest waiting.
    waiting: BTreeMap<(Rank, u64), ConsumerId>,
    next_number: u64,
    /// Messages that the waiting consumers have room for.
    room: u64,
    /// Woken consumers by [`Rank`].
    woken: [Woken; LATE + 1],
    /// Consumers of rank [`LATE`].
    late: Vec<ConsumerId>,
}

/// The woken consumers of one rank.
#[derive(Clone, Copy, Debug, Default)]
struct Woken {
    consumers: u64,
    /// Messages they had room for.
    room: u64,
}

impl Line {
    /// Puts `consumer` behind the waiting ones of its rank.
    pub(crate) fn join(&mut self, consumer: &mut Consumer) {
        if matches!(consumer.standing, Standing::Waiting { .. }) {
            return;
        }
        self.leave(consumer);
        let (number, room) =
            (consumer.ticket.unwrap_or(self.next_number), consumer.room().min(ROOM_MAX));
        consumer.standing = Standing::Waiting { number, room };
        self.waiting.insert((consumer.rank, number), consumer.id);
        self.next_number += 1;
        self.room += room;
    }

    /// Takes `consumer` out, waiting or woken. Returns its former state.
    pub(crate) fn leave(&mut self, consumer: &mut Consumer) -> Standing {
        let standing = std::mem::take(&mut consumer.standing);
        match standing {
            Standing::Away => {}
            Standing::Waiting { number, room } => {
                self.waiting.remove(&(consumer.rank, number));
                self.room -= room;
            }
            Standing::Woken { room } => {
                let woken = &mut self.woken[consumer.rank];
                woken.consumers -= 1;
                woken.room -= room;
            }
        }
        standing
    }

    /// Puts `consumer` behind all others, so that they get the messages that it has let time out.
    pub(crate) fn put_last(&mut self, consumer: &mut Consumer) {
        if consumer.rank != LATE {
            self.late.push(consumer.id);
            // For new messages it waits from now on, however late its connection parks.
            consumer.ticket = Some(self.next_number);
            self.next_number += 1;
            self.set_rank(consumer, LATE);
        }
    }

    /// Gives late consumers their ranks back.
    pub(crate) fn restore_ranks(&mut self, consumers: &mut BTreeMap<ConsumerId, Consumer>) {
        while let Some(id) = self.late.pop() {
            if let Some(consumer) = consumers.get_mut(&id) {
                self.set_rank(consumer, consumer.locality as Rank);
            }
        }
    }

    /// Takes out a consumer that is gone. Returns its former state.
    pub(crate) fn remove(&mut self, consumer: &mut Consumer) -> Standing {
        if consumer.rank == LATE {
            self.late.retain(|id| *id != consumer.id);
        }
        self.leave(consumer)
    }

    fn set_rank(&mut self, consumer: &mut Consumer, rank: Rank) {
        let standing = self.leave(consumer);
        consumer.rank = rank;
        match standing {
            Standing::Away => {}
            Standing::Waiting { .. } => self.join(consumer),
            Standing::Woken { .. } => self.wake(consumer),
        }
    }

    /// The consumer to wake next.
    pub(crate) fn first(&self) -> Option<ConsumerId> {
        self.waiting.first_key_value().map(|(_, &id)| id)
    }

    /// Notes that `consumer` is woken.
    pub(crate) fn wake(&mut self, consumer: &mut Consumer) {
        self.leave(consumer);
        let room = consumer.room().min(ROOM_MAX);
        consumer.standing = Standing::Woken { room };
        let woken = &mut self.woken[consumer.rank];
        woken.consumers += 1;
        woken.room += room;
    }

    /// Whether a woken consumer has yet to pull.
    pub(crate) fn has_woken(&self) -> bool {
        self.woken.iter().any(|woken| woken.consumers > 0)
    }

    /// The part of `ready` messages that a consumer of `rank` may take.
    ///
    /// Nearer consumers that were woken get as many as they have room for. The woken ones of the
    /// same rank share the rest. What cannot be divided is for those that were woken, because they
    /// have waited longer.
    pub(crate) fn share(&self, ready: u64, rank: Rank, was_woken: bool) -> u64 {
        let taken: u64 = self.woken[..rank].iter().map(|woken| woken.room).sum();
        let (rest, takers) = (ready.saturating_sub(taken), self.woken[rank].consumers + 1);
        if was_woken { rest.div_ceil(takers) } else { rest / takers }
    }

    /// Messages that the waiting and the woken consumers have room for.
    pub(crate) fn room(&self) -> u64 {
        self.woken.iter().fold(self.room, |room, woken| room + woken.room)
    }
}

/// Largest room counted for one consumer. Keeps the sums within their type.
const ROOM_MAX: u64 = u32::MAX as u64;
