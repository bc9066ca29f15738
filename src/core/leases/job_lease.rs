//! One delivery that outlasts the stay of its message at a node.

use std::time::Duration;

use grapevine_protocol::Moment;

use crate::wire_fields::WireFields;

/// How long a message is held beyond its deadline, because a touch may be on its way.
const GRACE: Duration = Duration::from_secs(1);

/// The longest time that is taken from another process: ten years.
const TIME_MAX: Duration = Duration::from_secs(3650 * 86_400);

/// Why a connection has ended, as far as that concerns its messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Disconnect {
    /// The worker is gone, and it had one message.
    WorkerWithOne,
    /// The worker is gone, and it had several.
    WorkerWithSeveral,
    /// The gateway is gone without a word about its worker.
    Gateway,
    /// The node, the gateway or the worker has stopped on purpose.
    Stop,
}

/// How a delivery has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Outcome {
    /// The job is done.
    Finished,
    /// The job has failed, and its worker asks for this delay.
    Requeued(Duration),
    /// No worker has seen the job.
    Unseen,
    /// The worker's connection has ended.
    Lost(Disconnect),
}

/// What a worker says about a job.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Answer {
    /// The timeout begins anew, perhaps with another length.
    Touch(Option<Duration>),
    /// The delivery ends.
    End(Outcome),
}

/// When a delivery times out.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Deadlines {
    next: Moment,
    latest: Moment,
    timeout: Duration,
}

impl Deadlines {
    /// It times out at `next`. Each touch gives it `timeout`, but no time beyond `latest`.
    pub const fn new(next: Moment, latest: Moment, timeout: Duration) -> Self {
        Self { next, latest, timeout }
    }
}

/// The process that has the worker's connection. If that process is lost, so is the lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Owner {
    /// None that the nodes know: the worker has a receipt, or its gateway has not said so.
    Unknown,
    /// This process. The replicator names it before other nodes get the lease.
    Here,
    /// One run of a node.
    Node {
        /// The id of the node.
        id: u64,
        /// The epoch of its start.
        epoch: u64,
    },
}

/// A lease between two processes. Its times are milliseconds from now, because clocks differ.
/// `wire_fields.rs` names the numbers.
pub type WireLease = [u64; 11];

/// A worker's right to one job. Its state only grows, so states may arrive twice and in any order.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct JobLease {
    id: u64,
    /// When the message was published. Two nodes may give out the same id, but hardly in the same
    /// nanosecond. `None`: the state comes from a standalone gateway.
    timestamp: Option<i64>,
    serial: u32,
    attempts: u16,
    deadlines: Deadlines,
    outcome: Option<Outcome>,
    is_applied: bool,
    owner: Owner,
}

impl JobLease {
    /// The lease for a delivery of the message `id`. `serial` tells its deliveries apart.
    pub const fn new(id: u64, serial: u32, attempts: u16, deadlines: Deadlines) -> Self {
        Self {
            id,
            timestamp: None,
            serial,
            attempts,
            deadlines,
            outcome: None,
            is_applied: false,
            owner: Owner::Unknown,
        }
    }

    /// The same lease with this owner.
    #[must_use]
    pub const fn with_owner(self, owner: Owner) -> Self {
        Self { owner, ..self }
    }

    /// The same lease, for the message that was published at this time.
    #[must_use]
    pub const fn with_timestamp(self, timestamp: Option<i64>) -> Self {
        Self { timestamp, ..self }
    }

    /// When the message was published, if that is known.
    pub const fn timestamp(&self) -> Option<i64> {
        self.timestamp
    }

    /// Whether this lease is for the message with this id and this time of its publish.
    pub fn is_for(&self, id: u64, timestamp: i64) -> bool {
        self.id == id && self.timestamp.is_none_or(|known| known == timestamp)
    }

    /// Whether `other` is a state of the same delivery.
    pub(crate) fn is_same_delivery(&self, other: &Self) -> bool {
        let is_same_message = other.timestamp.is_none_or(|it| self.is_for(other.id, it));
        self.id == other.id && self.serial == other.serial && is_same_message
    }

    /// The process that has the worker's connection.
    pub const fn owner(&self) -> Owner {
        self.owner
    }

    /// The id of the message.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// The number of the delivery, as a receipt has it.
    pub const fn serial(&self) -> u32 {
        self.serial
    }

    /// The attempt that the worker makes.
    pub const fn attempts(&self) -> u16 {
        self.attempts
    }

    /// The time that each touch gives the delivery.
    pub const fn timeout(&self) -> Duration {
        self.deadlines.timeout
    }

    /// When the delivery times out.
    pub const fn deadline(&self) -> Moment {
        self.deadlines.next
    }

    /// The latest deadline that a touch can give.
    pub const fn latest_deadline(&self) -> Moment {
        self.deadlines.latest
    }

    /// Until when the message is held, unless the delivery ends sooner.
    pub fn held_until(&self) -> Moment {
        self.deadline() + GRACE
    }

    /// `None` while the worker has not answered.
    pub const fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// Whether the worker may still answer.
    pub fn is_running(&self, now: Moment) -> bool {
        self.outcome.is_none() && now < self.deadline()
    }

    /// Whether a node that gets the message must hold it, or apply the outcome.
    pub fn is_in_force(&self, now: Moment) -> bool {
        if self.outcome.is_some() { !self.is_applied } else { now < self.held_until() }
    }

    /// Notes that the state of the message has the outcome, wherever it moves.
    pub const fn note_applied(&mut self) {
        self.is_applied = true;
    }

    /// Takes the worker's answer.
    pub fn answer(&mut self, answer: Answer, now: Moment) {
        match answer {
            Answer::Touch(timeout) => {
                self.deadlines.timeout = timeout.unwrap_or(self.deadlines.timeout);
                self.deadlines.next = self.deadlines.latest.min(now + self.deadlines.timeout);
            }
            Answer::End(outcome) => self.outcome = self.outcome.or(Some(outcome)),
        }
    }

    /// Adds what another process knows of the same delivery.
    pub(crate) fn join(&mut self, other: &Self) {
        debug_assert!(self.is_same_delivery(other));
        self.timestamp = self.timestamp.or(other.timestamp);
        if other.deadline() > self.deadline() {
            self.deadlines.next = other.deadline().min(self.deadlines.latest);
            self.deadlines.timeout = other.deadlines.timeout;
        }
        self.outcome = self.outcome.or(other.outcome);
        self.is_applied |= other.is_applied;
        if self.owner == Owner::Unknown {
            self.owner = other.owner;
        }
    }

    /// The lease for another process, without its timestamp.
    pub fn encode(&self, now: Moment) -> WireLease {
        let ms = |time: Duration| time.min(TIME_MAX).as_millis() as u64;
        let (kind, delay) = match self.outcome {
            None => (0, 0),
            Some(Outcome::Finished) => (1, 0),
            Some(Outcome::Requeued(delay)) => (2, ms(delay)),
            Some(Outcome::Unseen) => (3, 0),
            Some(Outcome::Lost(Disconnect::WorkerWithOne)) => (4, 0),
            Some(Outcome::Lost(Disconnect::WorkerWithSeveral)) => (5, 0),
            Some(Outcome::Lost(Disconnect::Gateway)) => (6, 0),
            Some(Outcome::Lost(Disconnect::Stop)) => (7, 0),
        };
        let (owner, epoch) = match self.owner {
            Owner::Node { id, epoch } => (id, epoch),
            Owner::Unknown | Owner::Here => (0, 0),
        };
        let fields = WireFields {
            id: self.id,
            serial: self.serial.into(),
            attempts: self.attempts.into(),
            next: ms(self.deadlines.next.since(now)),
            latest: ms(self.deadlines.latest.since(now)),
            timeout: ms(self.deadlines.timeout),
            kind,
            delay,
            is_applied: self.is_applied.into(),
            owner,
            epoch,
        };
        fields.numbers()
    }

    /// Reads what [`encode`](Self::encode) wrote. Returns `None` for anything else.
    pub fn decode(numbers: WireLease, now: Moment) -> Option<Self> {
        let WireFields {
            id,
            serial,
            attempts,
            next,
            latest,
            timeout,
            kind,
            delay,
            is_applied,
            owner,
            epoch,
        } = WireFields::of(numbers);
        let time = |ms| Some(Duration::from_millis(ms)).filter(|time| *time <= TIME_MAX);
        let outcome = match kind {
            0 => None,
            1 => Some(Outcome::Finished),
            2 => Some(Outcome::Requeued(time(delay)?)),
            3 => Some(Outcome::Unseen),
            4 => Some(Outcome::Lost(Disconnect::WorkerWithOne)),
            5 => Some(Outcome::Lost(Disconnect::WorkerWithSeveral)),
            6 => Some(Outcome::Lost(Disconnect::Gateway)),
            7 => Some(Outcome::Lost(Disconnect::Stop)),
            _ => return None,
        };
        Some(Self {
            id,
            timestamp: None,
            serial: serial.try_into().ok()?,
            attempts: attempts.try_into().ok()?,
            deadlines: Deadlines::new(now + time(next)?, now + time(latest)?, time(timeout)?),
            outcome,
            is_applied: is_applied != 0,
            owner: if epoch == 0 { Owner::Unknown } else { Owner::Node { id: owner, epoch } },
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn at(seconds: u64) -> Moment {
        Moment(0) + Duration::from_secs(seconds)
    }

    /// A delivery of message 7 at `began`, with a timeout of 10 s that can be extended to 100 s.
    pub(crate) fn lease(began: u64) -> JobLease {
        let deadlines = Deadlines::new(at(began + 10), at(began + 100), Duration::from_secs(10));
        JobLease::new(7, began as u32, 1, deadlines)
    }

    #[test]
    fn a_touch_extends_a_lease_only_up_to_the_longest_timeout() {
        let mut lease = lease(0);
        for (now, deadline) in [(5, 15), (95, 100)] {
            lease.answer(Answer::Touch(None), at(now));
            assert_eq!(lease.deadline(), at(deadline));
        }
    }

    #[test]
    fn another_process_reads_the_remaining_time_by_its_own_clock() {
        let read = JobLease::decode(lease(0).encode(at(4)), at(500)).unwrap();
        assert_eq!((read.deadline(), read.latest_deadline()), (at(506), at(596)));
    }

    #[test]
    fn each_outcome_is_read_as_it_was_written_and_numbers_out_of_range_are_refused() {
        for kind in 0..8 {
            let numbers = [1, 2, 3, 4, 5, 6, kind, u64::from(kind == 2), 1, 7, 8];
            assert_eq!(JobLease::decode(numbers, at(9)).unwrap().encode(at(9)), numbers);
        }
        for index in 1..8 {
            let mut numbers = [1, 2, 3, 4, 5, 6, 2, 8, 0, 0, 0];
            numbers[index] = u64::MAX;
            assert_eq!(JobLease::decode(numbers, at(9)), None, "{index}");
        }
    }
}
