//! A consumer's connection to a gateway. It does what `src/node/gateway/legs.rs` does with sockets.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use grapevine_broker::WorkerState;
use grapevine_gateway::{
    Departure, InFlightTable, Step, Terms, Timeouts, UNLISTED_IDLE_MAX, Verdict,
};
use grapevine_leases::{Answer as LeaseAnswer, JobLease, Outcome};
use grapevine_protocol::frame::{Message, Notification};
use grapevine_protocol::{MessageId, Moment};

use super::{Frame, SessionKey};
use crate::broker::Subscription;
use crate::broker::process::{Answer, MSG_TIMEOUT_MAX};

/// What a node says of itself in IDENTIFY, with its defaults.
const TERMS: Terms = Terms { ready_max: 2_500, rings: true };

/// A leg as its gateway knows it.
#[derive(Clone, Copy, Debug)]
struct OpenLeg {
    node: usize,
    opened_at: Moment,
    /// The time of its last message.
    active_at: Moment,
    /// Whether the node has confirmed CLS.
    is_closed: bool,
    /// What the node was last told about the consumer.
    reported: Option<WorkerState>,
}

/// One session. Its moments are those of the gateway's clock.
#[derive(Debug)]
pub(crate) struct Session {
    number: u32,
    /// For a lookup consumer: the number of its connection, which is subscribed itself too.
    own_conn: Option<u64>,
    table: InFlightTable,
    departure: Departure,
    legs: BTreeMap<u32, OpenLeg>,
    /// For the ledgers: where each message with a lease came from, and its number, by id.
    origins: BTreeMap<(u64, Option<i64>), (Subscription, u64)>,
    /// The leg that has last brought each id.
    sources: BTreeMap<u64, u32>,
    /// The consumer's RDY.
    ready: u64,
    is_closing: bool,
    is_stopping: bool,
    /// The earliest deadline for which an event is on the queue.
    armed: Moment,
    /// Since when the consumer has had credit and no message.
    idle_since: Option<Moment>,
    /// Since when it has had fewer messages than credits.
    free_since: Option<Moment>,
}

impl Session {
    pub(crate) fn new(number: u32) -> Self {
        Self {
            number,
            own_conn: None,
            table: InFlightTable::default(),
            departure: Departure::default(),
            legs: BTreeMap::new(),
            origins: BTreeMap::new(),
            sources: BTreeMap::new(),
            ready: 0,
            is_closing: false,
            is_stopping: false,
            armed: Moment::MAX,
            idle_since: None,
            free_since: None,
        }
    }

    pub(crate) const fn number(&self) -> u32 {
        self.number
    }

    /// The same for a lookup consumer with this connection.
    pub(crate) fn beside(self, conn: u64) -> Self {
        Self { own_conn: Some(conn), ..self }
    }

    pub(crate) const fn own_conn(&self) -> Option<u64> {
        self.own_conn
    }

    /// The number by which the ledgers know the consumer's connection.
    pub(crate) fn conn(&self) -> u64 {
        self.own_conn.unwrap_or(self.number.into())
    }

    /// Whether a leg brings the messages of the consumer's own node.
    pub(crate) fn has_own_leg(&self, key: SessionKey) -> bool {
        !self.is_closing && self.has_leg_to(key.gateway)
    }

    /// The number of jobs from the legs that take credits of the consumer.
    pub(crate) fn running(&self) -> u64 {
        let keeps_lost = self.own_conn.is_some() && !self.is_stopping;
        if keeps_lost || self.table.has_any_of(None) { self.table.delivered() as u64 } else { 0 }
    }

    /// The leg that has brought a message.
    pub(crate) fn source_of(&self, id: u64) -> Option<u32> {
        self.sources.get(&id).copied()
    }

    /// Leaves credits only to the legs of a lookup consumer whose nodes are `listed`.
    pub(crate) fn want_only(&mut self, listed: &[usize]) {
        for (&number, leg) in self.legs.iter().filter(|_| self.own_conn.is_some()) {
            self.table.set_wanted(number.into(), listed.contains(&leg.node));
        }
    }

    pub(crate) const fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub(crate) fn legs(&self) -> Vec<u32> {
        self.legs.keys().copied().collect()
    }

    pub(crate) fn has_leg_to(&self, node: usize) -> bool {
        self.legs.values().any(|leg| leg.node == node)
    }

    /// Whether the node of a leg has confirmed CLS.
    pub(crate) fn is_leg_closed(&self, leg: u32) -> bool {
        self.legs.get(&leg).is_some_and(|leg| leg.is_closed)
    }

    pub(crate) fn add_leg(&mut self, leg: u32, node: usize, msg_timeout: Duration, now: Moment) {
        let timeouts = Timeouts::new(msg_timeout, MSG_TIMEOUT_MAX).with_free_returns(true);
        self.table.opened(leg.into(), TERMS, timeouts);
        self.legs.insert(
            leg,
            OpenLeg { node, opened_at: now, active_at: now, is_closed: false, reported: None },
        );
    }

    /// Begins at the next node, as the sessions before this one have.
    pub(crate) fn take_turn(&mut self) {
        let mut order = self.legs();
        let first = self.number as usize % order.len().max(1);
        order.rotate_left(first);
        self.table.begin_with(order.into_iter().map(u64::from));
    }

    pub(crate) fn lose_leg(&mut self, leg: u32) {
        if self.legs.remove(&leg).is_some() {
            self.table.lost(leg.into(), true);
        }
    }

    /// The legs whose nodes are not `listed`, and have sent nothing for a while.
    pub(crate) fn needless_legs(&self, listed: &[usize], now: Moment) -> Vec<u32> {
        let is_needless = |(number, leg): &(&u32, &OpenLeg)| {
            !listed.contains(&leg.node)
                && now.since(leg.active_at) >= UNLISTED_IDLE_MAX
                && !self.table.has_any_of(Some(u64::from(**number)))
        };
        self.legs.iter().filter(is_needless).map(|(&number, _)| number).collect()
    }

    /// Notes that the gateway has woken up from a freeze `at` this time.
    pub(crate) fn note_stall(&mut self, at: Moment) {
        self.table.note_stall(at);
    }

    /// Takes a frame of a leg. A message carries its number as its timestamp.
    pub(crate) fn receive(&mut self, leg: u32, frame: Frame, now: Moment, steps: &mut Vec<Step>) {
        let Some(open) = self.legs.get_mut(&leg) else { return };
        match frame {
            Frame::Message(sent) => {
                open.active_at = now;
                self.sources.insert(sent.id, leg);
                let message = Message {
                    timestamp: sent.number.cast_signed(),
                    attempts: sent.attempts,
                    id: MessageId::from_u64(sent.id),
                    body: Bytes::new(),
                };
                self.table.arrived(leg.into(), message, now, &mut |step| steps.push(step));
            }
            Frame::Notification(Notification::Ready) => self.table.notified(leg.into()),
            Frame::Notification(Notification::Idle) => self.table.notified_idle(leg.into(), now),
            Frame::Isolation(is_isolated) => self.table.set_isolated(leg.into(), is_isolated),
            Frame::Lease(numbers, timestamp) => {
                open.active_at = now;
                let lease = JobLease::decode(numbers, now).expect("a node has written it");
                self.table.leased(leg.into(), lease.with_timestamp(timestamp), now);
            }
            Frame::Closed => open.is_closed = true,
            Frame::End => self.lose_leg(leg),
        }
    }

    /// Takes the consumer's answer. Returns the leg that has the message.
    pub(crate) fn answer(&mut self, id: u64, answer: Answer, now: Moment) -> Option<u32> {
        let id = MessageId::from_u64(id);
        let leg = match answer {
            Answer::Touch => self.table.touched(id, now),
            Answer::Finish | Answer::Requeue(_) | Answer::Unseen => self.table.answered(id, now),
        };
        leg.map(|leg| leg as u32)
    }

    pub(crate) fn note_origin(&mut self, lease: &JobLease, from: Subscription, number: u64) {
        self.origins.insert((lease.id(), lease.timestamp()), (from, number));
    }

    /// Takes the consumer's answer if its message has a lease. Returns whether it has.
    pub(crate) fn answer_lease(&mut self, id: u64, answer: Answer, now: Moment) -> bool {
        let answer = match answer {
            Answer::Finish => LeaseAnswer::End(Outcome::Finished),
            Answer::Requeue(delay) => LeaseAnswer::End(Outcome::Requeued(delay)),
            Answer::Unseen => LeaseAnswer::End(Outcome::Unseen),
            Answer::Touch => LeaseAnswer::Touch(None),
        };
        self.table.answer_lease(MessageId::from_u64(id), answer, now)
    }

    /// Ends all leases, because the connection ends.
    pub(crate) fn lose_leases(&mut self, now: Moment) {
        self.table.lose_leases(self.last_worker_state().disconnect(), now);
    }

    /// Takes the new states of leases, each with the origin and the number of its message.
    pub(crate) fn take_lease_reports(&mut self) -> Vec<(JobLease, (Subscription, u64))> {
        let leases = self.table.take_lease_reports().into_iter();
        leases.map(|lease| (lease, self.origins[&(lease.id(), lease.timestamp())])).collect()
    }

    /// For how long the consumer has had credit and no message.
    pub(crate) fn idle_time(&self, now: Moment) -> Duration {
        // The job of a lost node still takes its credit.
        let since = self.idle_since.zip(self.free_since).map(|(idle, free)| idle.max(free));
        since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Takes the consumer's RDY.
    pub(crate) const fn set_ready(&mut self, ready: u64) {
        if !self.is_closing {
            self.ready = ready;
            self.table.set_ready(ready as usize);
        }
    }

    /// The state of the consumer while it is connected.
    pub(crate) fn worker_state(&self) -> WorkerState {
        let seniority = self.number.into();
        if self.table.is_ready() { WorkerState::Ready { seniority } } else { WorkerState::NotReady }
    }

    /// Its state if its connection ends now. A session that the gateway closes is no crash.
    pub(crate) fn last_worker_state(&self) -> WorkerState {
        // A lookup consumer may crash while it answers the last jobs of its legs.
        if self.is_closing && (self.own_conn.is_none() || self.is_stopping || self.running() == 0) {
            WorkerState::Dismissed
        } else if self.table.has_one_message() {
            WorkerState::LostWithOne
        } else {
            WorkerState::Lost
        }
    }

    /// Returns the legs that must get this state now.
    pub(crate) fn report(&mut self, state: WorkerState) -> Vec<u32> {
        let mut outdated = Vec::new();
        for (&number, leg) in self.legs.iter_mut().filter(|(_, leg)| leg.reported != Some(state)) {
            leg.reported = Some(state);
            outdated.push(number);
        }
        outdated
    }

    pub(crate) fn begin_stop(&mut self, end_of_new_jobs: Moment) {
        self.is_stopping = true;
        self.departure.begin_stop(&self.table, end_of_new_jobs);
    }

    pub(crate) const fn set_cut_off(&mut self, is_cut_off: bool) {
        self.departure.set_cut_off(is_cut_off);
    }

    pub(crate) fn review_departure(&mut self, now: Moment) -> Verdict {
        self.departure.review(&self.table, now)
    }

    /// Returns the legs that must get CLS now.
    pub(crate) fn begin_closing(&mut self) -> Vec<u32> {
        self.table.close();
        if std::mem::replace(&mut self.is_closing, true) { Vec::new() } else { self.legs() }
    }

    /// Delivers nothing more. The next [`settle`](Self::settle) gives back what waits.
    pub(crate) const fn end(&mut self) {
        self.table.end();
    }

    /// Whether the session is closing, and the consumer has answered all that the nodes have sent.
    pub(crate) fn is_over(&self) -> bool {
        let has_all = self.legs.values().all(|leg| leg.is_closed)
            || self.own_conn.is_some() && !self.is_stopping;
        self.is_closing && has_all && self.running() == 0
    }

    /// Handles timeouts, delivers waiting messages, and moves credits.
    pub(crate) fn settle(&mut self, now: Moment, steps: &mut Vec<Step>) {
        self.table.settle(now, &mut |step| steps.push(step));
        let is_idle = self.ready > 0 && !self.is_closing && !self.table.has_any_of(None);
        self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(now));
        let is_free = (self.table.delivered() as u64) < self.ready && !self.is_closing;
        self.free_since = is_free.then(|| self.free_since.unwrap_or(now));
    }

    /// The next deadline, if it needs a new event.
    pub(crate) fn arm(&mut self, now: Moment) -> Option<Moment> {
        let due = self.table.next_due().min(self.departure.next_due());
        if self.armed > now && self.armed <= due {
            return None;
        }
        self.armed = due;
        (due < Moment::MAX).then_some(due)
    }

    /// For how long the consumer has waited in vain for a message of `node`.
    pub(crate) fn idle_time_at(&self, node: usize, now: Moment) -> Duration {
        self.time_with_leg(self.idle_since, node, now)
    }

    /// For how long it has had a credit that `node` could have used.
    pub(crate) fn free_time_at(&self, node: usize, now: Moment) -> Duration {
        self.time_with_leg(self.free_since, node, now)
    }

    fn time_with_leg(&self, since: Option<Moment>, node: usize, now: Moment) -> Duration {
        let leg = self.legs.values().find(|leg| leg.node == node);
        let since = leg.zip(since).map(|(leg, since)| since.max(leg.opened_at));
        since.map_or(Duration::ZERO, |since| now.since(since))
    }
}
