//! One subscribed connection as its channel sees it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::Moment;
use rand::RngExt as _;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use crate::in_flight::InFlight;
use crate::line::{Rank, Standing};
use crate::steps::step;

/// Identifies a connection within its node. Never reused.
#[derive(Clone, Copy, Debug, Eq)]
pub struct ConsumerId(pub u64);

impl std::hash::Hash for ConsumerId {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl PartialEq for ConsumerId {
    fn eq(&self, other: &Self) -> bool {
        step();
        self.0 == other.0
    }
}

impl Ord for ConsumerId {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        step();
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for ConsumerId {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Reaches a consumer's connection. Called after all locks are released.
pub trait Signal: Send + Sync {
    /// Wakes the connection: there may be messages to pull.
    fn wake(&self);
    /// Closes the connection: the channel is gone.
    fn close(&self);
}

/// How near a consumer is, for topology-aware delivery. Nearer sorts first.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum Locality {
    /// Same zone as the node.
    Zone,
    /// Same region as the node.
    Region,
    /// Elsewhere, or topology-aware delivery is off.
    #[default]
    Global,
}

/// Settings of a connection that subscribes.
pub struct ConsumerSettings {
    /// The connection.
    pub id: ConsumerId,
    /// Wakes and closes it.
    pub signal: Arc<dyn Signal>,
    /// Time it has to answer a message.
    pub msg_timeout: Duration,
    /// Percentage of messages it wants; 0 means all.
    pub sample_rate: u8,
    /// How near it is.
    pub locality: Locality,
    /// Seed of the sampling draw.
    pub seed: u64,
}

/// Stale deadlines kept beyond twice the messages in flight before they are swept.
const STALE_DEADLINES_MAX: usize = 64;

/// A subscribed connection: its RDY, its deadlines, its counters.
pub(crate) struct Consumer {
    pub(crate) id: ConsumerId,
    pub(crate) signal: Arc<dyn Signal>,
    pub(crate) msg_timeout: Duration,
    pub(crate) locality: Locality,
    pub(crate) rank: Rank,
    /// Its place in the line, if it has had room since a timeout.
    pub(crate) ticket: Option<u64>,
    /// Whether its client does not read, so that it may not wait in the line.
    pub(crate) is_stuck: bool,
    pub(crate) rdy: u64,
    pub(crate) in_flight: u64,
    /// The consumer's state in the channel's line.
    pub(crate) standing: Standing,
    /// The consumer's time in the channel's `Deadlines`, or `MAX` if it has no entry there.
    noted_due: Moment,
    pub(crate) message_count: u64,
    pub(crate) finish_count: u64,
    pub(crate) requeue_count: u64,
    sample: Option<(u8, SmallRng)>,
    /// Deadlines of deliveries, in order because the timeout is fixed; answered ones stay until
    /// swept.
    deadlines: VecDeque<(Moment, u64)>,
    /// Deadlines moved by TOUCH, which are not in order.
    touched: BTreeSet<(Moment, u64)>,
}

impl Consumer {
    pub(crate) fn new(settings: ConsumerSettings) -> Self {
        let sample = (settings.sample_rate > 0)
            .then(|| (settings.sample_rate, SmallRng::seed_from_u64(settings.seed)));
        Self {
            id: settings.id,
            signal: settings.signal,
            msg_timeout: settings.msg_timeout,
            locality: settings.locality,
            rank: settings.locality as Rank,
            ticket: None,
            is_stuck: false,
            rdy: 0,
            in_flight: 0,
            standing: Standing::Away,
            noted_due: Moment::MAX,
            message_count: 0,
            finish_count: 0,
            requeue_count: 0,
            sample,
            deadlines: VecDeque::new(),
            touched: BTreeSet::new(),
        }
    }

    /// How many more messages the consumer may hold.
    pub(crate) fn room(&self) -> u64 {
        step();
        self.rdy.saturating_sub(self.in_flight)
    }

    /// Draws whether sampling drops the next message.
    pub(crate) fn samples_out(&mut self) -> bool {
        match &mut self.sample {
            None => false,
            Some((rate, rng)) => rng.random_range(0..100_u8) > *rate,
        }
    }

    pub(crate) fn delivered(&mut self, id: u64, deadline: Moment) {
        self.in_flight += 1;
        self.message_count += 1;
        self.deadlines.push_back((deadline, id));
    }

    pub(crate) fn touched(&mut self, id: u64, deadline: Moment) {
        self.touched.insert((deadline, id));
    }

    /// Forgets the deadline of an earlier TOUCH, so that frequent TOUCHes do not pile up.
    pub(crate) fn untouched(&mut self, id: u64, deadline: Moment) {
        self.touched.remove(&(deadline, id));
    }

    /// Takes out the next deadline at or before `now`. Its message may have been answered.
    pub(crate) fn next_due(&mut self, now: Moment) -> Option<(Moment, u64)> {
        step();
        if let Some(&due) = self.touched.first()
            && due.0 <= now
        {
            self.touched.pop_first();
            return Some(due);
        }
        match self.deadlines.front() {
            Some(&due) if due.0 <= now => {
                self.deadlines.pop_front();
                Some(due)
            }
            Some(_) | None => None,
        }
    }

    /// Returns the next deadline. Drops answered messages from the front.
    pub(crate) fn earliest_deadline(&mut self, in_flight: &InFlight) -> Option<Moment> {
        while let Some(&(_, id)) = self.deadlines.front() {
            if in_flight.holds(id, self.id) {
                break;
            }
            self.deadlines.pop_front();
        }
        let touched = self.touched.first().map(|due| due.0);
        let delivered = self.deadlines.front().map(|due| due.0);
        touched.into_iter().chain(delivered).min()
    }

    /// Keeps the number of deadlines proportional to the messages in flight.
    pub(crate) fn sweep(&mut self, in_flight: &InFlight) {
        while let Some(&(_, id)) = self.deadlines.front() {
            if in_flight.holds(id, self.id) {
                break;
            }
            self.deadlines.pop_front();
        }
        let live_max = 2 * self.in_flight as usize + STALE_DEADLINES_MAX;
        if self.deadlines.len() > live_max {
            self.deadlines.retain(|&(_, id)| in_flight.holds(id, self.id));
        }
        if self.touched.len() > live_max {
            self.touched.retain(|&(_, id)| in_flight.holds(id, self.id));
        }
    }

    /// Takes out the ids it may hold, in the order of delivery. Some were answered long ago.
    pub(crate) fn held_ids(&mut self) -> impl Iterator<Item = u64> {
        let touched = std::mem::take(&mut self.touched).into_iter().map(|due| due.1);
        std::mem::take(&mut self.deadlines).into_iter().map(|due| due.1).chain(touched)
    }

    /// Forgets everything in flight (`/channel/empty`).
    pub(crate) fn forget_in_flight(&mut self) {
        self.in_flight = 0;
        self.deadlines.clear();
        self.touched.clear();
    }
}

/// The consumers of a channel that have a deadline, by the earliest one noted.
///
/// Each consumer has one entry. Its time may be too early, which costs one check.
#[derive(Debug, Default)]
pub(crate) struct Deadlines(BTreeSet<(Moment, ConsumerId)>);

impl Deadlines {
    /// Notes that a message of `consumer` times out at `deadline`.
    pub(crate) fn note(&mut self, consumer: &mut Consumer, deadline: Moment) {
        if deadline < consumer.noted_due {
            self.forget(consumer);
            consumer.noted_due = deadline;
            self.0.insert((deadline, consumer.id));
        }
    }

    /// Removes the entry of `consumer`.
    pub(crate) fn forget(&mut self, consumer: &mut Consumer) {
        let noted = std::mem::replace(&mut consumer.noted_due, Moment::MAX);
        if noted < Moment::MAX {
            self.0.remove(&(noted, consumer.id));
        }
    }

    /// Takes out a consumer whose moment is at or before `now`.
    pub(crate) fn take_due(&mut self, now: Moment) -> Option<ConsumerId> {
        let is_due = self.0.first().is_some_and(|(at, _)| *at <= now);
        if is_due { self.0.pop_first().map(|(_, id)| id) } else { None }
    }

    /// The earliest moment noted.
    pub(crate) fn next_due(&self) -> Option<Moment> {
        self.0.first().map(|(due, _)| *due)
    }
}

#[cfg(test)]
impl Consumer {
    /// Number of deadlines kept, stale ones included.
    pub(crate) fn deadlines_noted(&self) -> usize {
        self.deadlines.len() + self.touched.len()
    }
}
