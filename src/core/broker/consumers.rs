//! The consumers of a channel: how much credit each has, which are waiting for messages, and which
//! have let a message time out.
//!
//! A message that has timed out goes to another consumer if one is idle. The credit of an idle
//! consumer behind a gateway may be at another node, and needs time to come here. So a consumer
//! that hangs gets no message for up to [`HOLD_TIME`], and neither do those that have hung before.

mod canaries;
mod leases;
mod listening;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use grapevine_leases::{JobLease, WorkerLeases};
use grapevine_protocol::Moment;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::clock::Now;
use crate::in_flight::{InFlight, InFlightEntry};
use crate::job::End;
use crate::listeners::Listeners;
use crate::pending_messages::PendingMessages;
use crate::steps::step;
use crate::{ConsumerStats, Rules, Wakes, WorkerState};

/// How long a hanging consumer leaves its message to the listeners. It covers a round trip to a
/// gateway in another region, and a credit that is visiting another node.
const HOLD_TIME: Duration = Duration::from_millis(500);

/// All consumers of a channel. The wait queue and the deadlines name only consumers that are here.
#[derive(Default)]
pub(crate) struct Consumers {
    consumers: BTreeMap<ConsumerId, Consumer>,
    wait_queue: WaitQueue,
    deadlines: Deadlines,
    /// Consumers without credit that get a ready notification once a message is waiting.
    listeners: Listeners,
    /// Number of consumers that have ever asked for a ready notification.
    can_listen: usize,
    /// The last hang of each consumer. It may have answered since.
    hangs: BTreeMap<ConsumerId, Hang>,
    /// When the first consumer of rank [`HANGING`] may have messages again.
    held_until: Option<Moment>,
    /// The deadlines of the messages that consumers have rejected, and have yet to answer.
    rejected: BTreeMap<(ConsumerId, u64), Moment>,
    /// The leases that consumers answer here, and those of them that they were not told of.
    leases: BTreeMap<ConsumerId, WorkerLeases>,
    untold_leases: BTreeMap<ConsumerId, Vec<JobLease>>,
    /// The consumers that get the suspects, by id, and whether that choice is up to date.
    canaries: Vec<ConsumerId>,
    are_canaries_chosen: bool,
}

/// A timeout of a consumer that had answered nothing meanwhile.
#[derive(Clone, Copy, Debug)]
struct Hang {
    message: u64,
    at: Moment,
}

impl Consumers {
    pub(crate) fn len(&self) -> usize {
        self.consumers.len()
    }

    pub(crate) fn add(&mut self, consumer: ConsumerSettings) {
        self.consumers.insert(consumer.id, Consumer::new(consumer));
        self.are_canaries_chosen = false;
    }

    /// Takes out a consumer that is gone. Returns it, and whether it was woken for a message.
    pub(crate) fn remove(&mut self, id: ConsumerId) -> Option<(Consumer, bool)> {
        let mut consumer = self.consumers.remove(&id)?;
        self.listeners.remove(id);
        self.hangs.remove(&id);
        self.are_canaries_chosen = false;
        if consumer.rejected > 0 {
            self.rejected.retain(|(by, _), _| *by != id);
        }
        self.can_listen -= usize::from(consumer.can_listen);
        self.deadlines.forget(&mut consumer);
        let was_woken = matches!(self.wait_queue.remove(&mut consumer), WaitState::Woken { .. });
        Some((consumer, was_woken))
    }

    pub(crate) fn set_ready(&mut self, id: ConsumerId, rdy: u64) {
        if let Some(consumer) = self.consumers.get_mut(&id) {
            if consumer.worker_state.is_none() && (consumer.rdy == 0) != (rdy == 0) {
                self.are_canaries_chosen &= consumer.polls();
            }
            consumer.rdy = rdy;
        }
    }

    pub(crate) fn signals(&self) -> impl Iterator<Item = &Arc<dyn Signal>> {
        self.consumers.values().map(|consumer| &consumer.signal)
    }

    /// The statistics of the consumers that are not [forwarded](Signal::is_forwarded).
    pub(crate) fn stats(&self) -> impl Iterator<Item = (ConsumerId, ConsumerStats)> {
        self.consumers.values().filter(|it| !it.signal.is_forwarded()).map(|it| {
            let Consumer { rdy, in_flight, message_count, finish_count, requeue_count, .. } = *it;
            let ready_count = rdy;
            let in_flight_count = in_flight;
            let stats = ConsumerStats {
                is_held: it.rank == HANGING
                    || (it.leased > 0 || it.is_hung) && it.credit() == 0
                    || it.is_isolated && !it.is_idle()
                    || !it.is_canary && !self.canaries.is_empty(),
                is_counted_elsewhere: it.signal.is_counted_elsewhere(),
                is_lookup_leg: it.signal.is_lookup_leg(),
                ready_count,
                in_flight_count,
                message_count,
                finish_count,
                requeue_count,
            };
            (it.id, stats)
        })
    }

    /// Takes a consumer out while it pulls. Returns it, and its share of the `waiting` messages.
    #[inline]
    pub(crate) fn begin_pull(&mut self, id: ConsumerId, waiting: u64) -> Option<(Consumer, u64)> {
        let mut consumer = self.consumers.remove(&id)?;
        consumer.is_stuck = false;
        let was_woken = matches!(self.wait_queue.leave(&mut consumer), WaitState::Woken { .. });
        let share = self.wait_queue.share(waiting, consumer.rank, was_woken);
        Some((consumer, share))
    }

    /// Notes a delivery to a consumer that pulls. Returns its deadline.
    #[inline] // for each delivery
    pub(crate) fn delivered(&mut self, consumer: &mut Consumer, id: u64, now: Now) -> Moment {
        let deadline = now.mono + consumer.msg_timeout;
        consumer.delivered(id, deadline);
        self.deadlines.note(consumer, deadline);
        deadline
    }

    /// Puts a consumer back that has pulled `count` messages. Returns its rank.
    #[inline]
    pub(crate) fn end_pull(&mut self, mut consumer: Consumer, count: u64) -> Rank {
        if count > 0 {
            consumer.ticket = None;
        }
        let rank = consumer.rank;
        self.consumers.insert(consumer.id, consumer);
        rank
    }

    /// Whether a consumer of this rank that was not woken may take one of the `waiting` messages.
    pub(crate) fn has_share(&self, rank: Rank, waiting: u64) -> bool {
        self.wait_queue.share(waiting, rank, false) > 0
    }

    /// The number of messages that use up the RDY of a consumer.
    pub(crate) fn unanswered_by(&self, id: ConsumerId) -> u64 {
        self.consumers.get(&id).map_or(0, Consumer::unanswered)
    }

    /// See [`Signal::polls`].
    pub(crate) fn polls(&self, id: ConsumerId) -> bool {
        self.consumers.get(&id).is_some_and(Consumer::polls)
    }

    /// Whether a woken consumer has yet to pull.
    pub(crate) fn has_woken(&self) -> bool {
        self.wait_queue.woken.iter().any(|woken| woken.consumers > 0)
    }

    /// Gives late consumers their ranks back. Returns whether some were being held.
    pub(crate) fn restore_ranks(&mut self) -> bool {
        for id in std::mem::take(&mut self.wait_queue.late) {
            let Some(consumer) = self.consumers.get_mut(&id) else { continue };
            if consumer.is_hung {
                self.wait_queue.late.push(id);
                self.wait_queue.put_last(consumer, LATE);
            } else {
                self.wait_queue.set_rank(consumer, consumer.usual_rank);
            }
            self.renew_listener(id);
        }
        self.held_until.take().is_some()
    }

    /// Holds all consumers that hang, because `message` has timed out at one of them.
    pub(crate) fn hold(&mut self, message: u64, now: Moment) {
        self.hangs.retain(|id, hang| {
            let Some(consumer) = self.consumers.get_mut(id) else { return false };
            if consumer.answered_at > Some(hang.at) {
                return false;
            }
            if self.can_listen <= usize::from(consumer.can_listen) {
                // The credits of all others are here, so it is enough that they come first.
                self.wait_queue.put_last(consumer, consumer.rank.max(LATE));
                return true;
            }
            // One that has hung on another message may be well again, and only have had no job.
            let time = if hang.message == message { HOLD_TIME } else { HOLD_TIME / 2 };
            consumer.held_until = consumer.held_until.max(now + time);
            let until = consumer.held_until;
            self.held_until = Some(self.held_until.map_or(until, |first| first.min(until)));
            self.wait_queue.put_last(consumer, HANGING);
            true
        });
    }

    /// Lets those consumers have messages again whose hold is over. Returns whether one was due.
    pub(crate) fn end_hold(&mut self, now: Moment) -> bool {
        if self.held_until.take_if(|until| *until <= now).is_none() {
            return false;
        }
        for id in self.wait_queue.late.clone() {
            let held = self.consumers.get_mut(&id).filter(|it| it.rank == HANGING);
            let Some(consumer) = held else { continue };
            let until = consumer.held_until;
            if until <= now {
                self.wait_queue.set_rank(consumer, LATE);
                self.renew_listener(id);
            } else {
                self.held_until = Some(self.held_until.map_or(until, |first| first.min(until)));
            }
        }
        true
    }

    /// Whether a consumer gets no messages now, because it hangs.
    pub(crate) fn is_held(&self, id: ConsumerId) -> bool {
        self.held_until.is_some() && self.consumers.get(&id).is_some_and(|it| it.rank == HANGING)
    }

    /// Puts a consumer into the wait queue. Returns `false` if one of the `waiting` messages is for
    /// it.
    pub(crate) fn park(&mut self, id: ConsumerId, waiting: u64) -> bool {
        let Some(consumer) = self.consumers.get_mut(&id) else { return waiting == 0 };
        let was_woken = matches!(consumer.wait_state, WaitState::Woken { .. });
        let must_wait = self.wait_queue.share(waiting, consumer.rank, was_woken) == 0;
        if must_wait {
            self.wait_queue.join(consumer);
        }
        must_wait
    }

    /// Takes a consumer out of the wait queue, because its client does not read. Returns whether it
    /// was woken already.
    pub(crate) fn unpark(&mut self, id: ConsumerId) -> bool {
        self.consumers.get_mut(&id).is_some_and(|consumer| {
            consumer.is_stuck = true;
            matches!(self.wait_queue.leave(consumer), WaitState::Woken { .. })
        })
    }

    /// The total credit of the waiting and the woken consumers.
    pub(crate) fn credit(&self) -> u64 {
        self.wait_queue
            .woken
            .iter()
            .fold(self.wait_queue.credit, |credit, woken| credit + woken.credit)
    }

    /// Wakes waiting consumers for `count` new messages: nearest first, then longest waiting.
    ///
    /// The consumers of one rank are filled before those of the next are woken. Within a rank each
    /// new message wakes one more, so that a burst is shared.
    pub(crate) fn wake_for(&mut self, count: u64, wakes: &mut Wakes) {
        let mut left = count;
        let mut near = 0;
        let mut woken = 0;
        let mut credit = 0;
        while woken < left
            && let Some(id) = self.wait_queue.first()
            && let Some(consumer) = self.consumers.get_mut(&id).filter(|it| it.rank != HANGING)
        {
            if consumer.rank != near {
                left = left.saturating_sub(credit);
                near = consumer.rank;
                woken = 0;
                credit = 0;
                if left == 0 {
                    return;
                }
            }
            if consumer.credit() == 0 {
                self.wait_queue.leave(consumer);
                continue;
            }
            self.wait_queue.wake(consumer);
            woken += 1;
            credit += consumer.credit();
            wakes.push(&consumer.signal);
        }
    }

    /// Counts a FIN.
    #[inline] // for each FIN
    pub(crate) fn finished(&mut self, id: ConsumerId, in_flight: &InFlight, now: Moment) {
        if let Some(consumer) = self.answered_itself(id, in_flight, now) {
            consumer.finish_count += 1;
        }
    }

    /// Counts a REQ.
    pub(crate) fn requeued(&mut self, id: ConsumerId, in_flight: &InFlight, now: Moment) {
        if let Some(consumer) = self.answered_itself(id, in_flight, now) {
            consumer.requeue_count += 1;
        }
    }

    /// Takes back the count of a message that has not reached its consumer.
    pub(crate) fn returned_unseen(&mut self, id: ConsumerId, in_flight: &InFlight) {
        if let Some(consumer) = self.answered(id, in_flight) {
            consumer.message_count -= 1;
        }
    }

    /// Gives a consumer its credit back, because the channel has taken a message away from it.
    pub(crate) fn withdrawn(&mut self, id: ConsumerId, in_flight: &InFlight, wakes: &mut Wakes) {
        if let Some(consumer) = self.answered(id, in_flight) {
            wakes.push(&consumer.signal);
        }
    }

    /// Notes that a consumer has rejected a message. A client library knows nothing of that, so the
    /// message keeps its credit until the library's own answer, or until its `deadline`.
    pub(crate) fn note_rejected(
        &mut self,
        id: ConsumerId,
        message: u64,
        deadline: Moment,
        in_flight: &InFlight,
    ) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        consumer.note_answer(in_flight);
        if !consumer.polls() {
            let earlier = self.rejected.insert((id, message), deadline);
            consumer.rejected += u64::from(earlier.is_none());
        }
    }

    pub(crate) fn has_rejected(&self, id: ConsumerId, message: u64) -> bool {
        self.rejected.contains_key(&(id, message))
    }

    pub(crate) fn rejected_len(&self) -> usize {
        self.rejected.len()
    }

    /// Frees the credit of a rejected message. `None`: the consumer has rejected no such message.
    pub(crate) fn answer_rejected(&mut self, id: ConsumerId, message: u64, now: Now) -> Option<()> {
        self.rejected.remove(&(id, message))?;
        let consumer = self.consumers.get_mut(&id)?;
        consumer.rejected -= 1;
        consumer.answered_at = Some(now.mono);
        consumer.is_hung = false;
        Some(())
    }

    /// Frees the credits of rejected messages whose deadlines are over. Returns the next deadline.
    fn expire_rejected(&mut self, now: Moment, wakes: &mut Wakes) -> Moment {
        for ((id, _), _) in self.rejected.extract_if(.., |_, deadline| *deadline <= now) {
            if let Some(consumer) = self.consumers.get_mut(&id) {
                consumer.rejected -= 1;
                wakes.push(&consumer.signal);
            }
        }
        self.rejected.values().copied().min().unwrap_or(Moment::MAX)
    }

    /// As [`answered`](Self::answered), for an answer that shows that the consumer does not hang.
    #[inline]
    fn answered_itself(
        &mut self,
        id: ConsumerId,
        in_flight: &InFlight,
        now: Moment,
    ) -> Option<&mut Consumer> {
        let consumer = self.consumers.get_mut(&id)?;
        consumer.note_answer(in_flight);
        consumer.answered_at = Some(now);
        consumer.is_hung = false;
        if consumer.rank == HANGING {
            self.wait_queue.set_rank(consumer, LATE);
        }
        Some(consumer)
    }

    #[inline]
    fn answered(&mut self, id: ConsumerId, in_flight: &InFlight) -> Option<&mut Consumer> {
        let consumer = self.consumers.get_mut(&id)?;
        consumer.note_answer(in_flight);
        Some(consumer)
    }

    /// Starts a message's timeout again, up to `timeout_max` after its delivery. Returns the new
    /// deadline; `None` if the consumer is gone.
    pub(crate) fn touch(
        &mut self,
        entry: &mut InFlightEntry,
        now: Now,
        timeout: Option<Duration>,
        timeout_max: Duration,
    ) -> Option<Moment> {
        let owner = self.consumers.get_mut(&entry.consumer)?;
        let id = entry.pending.id;
        // Frequent TOUCHes must not pile up.
        owner.touched.remove(&(entry.deadline, id));
        let timeout = timeout.unwrap_or(owner.msg_timeout);
        entry.deadline = (now.mono + timeout).min(entry.delivered_at + timeout_max);
        owner.touched.insert((entry.deadline, id));
        self.deadlines.note(owner, entry.deadline);
        Some(entry.deadline)
    }

    /// Takes back the messages that timed out. Returns their number, and the next deadline.
    pub(crate) fn expire(
        &mut self,
        pending: &mut PendingMessages,
        rules: &Rules,
        now: Now,
        wakes: &mut Wakes,
    ) -> (u64, Moment) {
        let mut ready = 0;
        while let Some(id) = self.deadlines.take_due(now.mono) {
            ready += self.expire_consumer(id, pending, rules, now, wakes);
        }
        let next_timeout = self.deadlines.0.first().map_or(Moment::MAX, |(due, _)| *due);
        let next_timeout = next_timeout.min(self.expire_rejected(now.mono, wakes));
        (ready, self.held_until.map_or(next_timeout, |until| until.min(next_timeout)))
    }

    /// Takes back the messages of one consumer that timed out. Returns their number.
    fn expire_consumer(
        &mut self,
        id: ConsumerId,
        pending: &mut PendingMessages,
        rules: &Rules,
        now: Now,
        wakes: &mut Wakes,
    ) -> u64 {
        let shares_places = rules.max_in_flight.is_some() && self.consumers.len() > 1;
        let Some(consumer) = self.consumers.get_mut(&id) else { return 0 };
        self.deadlines.forget(consumer);
        let mut ready = 0;
        let mut last_timed_out = None;
        while let Some((deadline, message)) = consumer.next_due(now.mono) {
            if pending.in_flight().is_due(message, id, deadline) {
                let ended = pending.end_delivery((message, id), End::TimedOut, rules, now);
                debug_assert!(ended.is_ok(), "only a message in flight is due");
                consumer.in_flight -= 1;
                ready += 1;
                last_timed_out = Some(message);
            }
        }
        if ready > 0 {
            consumer.timed_out_at = Some(now.mono);
            consumer.is_hung = shares_places && consumer.hangs(now.mono);
            self.are_canaries_chosen = false;
            self.wait_queue.put_last(consumer, consumer.rank.max(LATE));
            // The consumer has credit again, and may be the only one to take these messages.
            match consumer.wait_state {
                WaitState::Away if consumer.is_stuck || consumer.is_isolated => {
                    wakes.push(&consumer.signal)
                }
                WaitState::Away => self.wait_queue.join(consumer),
                WaitState::Waiting { .. } | WaitState::Woken { .. } => {}
            }
        }
        if let Some(deadline) = consumer.earliest_deadline(pending.in_flight()) {
            self.deadlines.note(consumer, deadline);
        }
        let others_listen = self.can_listen > usize::from(consumer.can_listen);
        // During a backoff it loses its rank again, and listeners may come.
        let must_hold = (others_listen || rules.backoff.is_some()) && consumer.hangs(now.mono);
        mutant!(HoldsNoHangingConsumer, return ready);
        if let Some(message) = last_timed_out.filter(|_| must_hold) {
            self.hangs.insert(id, Hang { message, at: now.mono });
            self.hold(message, now.mono);
        }
        ready
    }

    /// Gives all consumers their credit back, because the channel has dropped their messages.
    pub(crate) fn forget_in_flight(&mut self, wakes: &mut Wakes) {
        // The channel forgets its timer too, so nothing else would end the hold.
        self.end_hold(Moment::MAX);
        self.expire_rejected(Moment::MAX, wakes);
        for consumer in self.consumers.values_mut() {
            consumer.in_flight = 0;
            consumer.deadlines.clear();
            consumer.touched.clear();
            self.deadlines.forget(consumer);
            wakes.push(&consumer.signal);
        }
    }

    /// Number of a consumer's deadlines, stale ones included.
    #[cfg(test)]
    pub(crate) fn deadlines_noted(&self, id: ConsumerId) -> usize {
        self.consumers[&id].deadlines.len() + self.consumers[&id].touched.len()
    }
}

/// Stale deadlines kept beyond twice the messages in flight before they are swept.
const STALE_DEADLINES_MAX: usize = 64;

/// A subscribed connection: its RDY, its deadlines, its counters.
pub(crate) struct Consumer {
    id: ConsumerId,
    signal: Arc<dyn Signal>,
    msg_timeout: Duration,
    locality: Locality,
    /// Its rank while it lets no message time out.
    usual_rank: Rank,
    rank: Rank,
    /// Its number in the wait queue, reserved when it let a message time out and kept until it gets
    /// a message.
    ticket: Option<u64>,
    /// Whether its client does not read, so that it may not join the wait queue.
    is_stuck: bool,
    /// Whether it has ever asked for a ready notification, so that its credit may be elsewhere.
    can_listen: bool,
    /// The time of its last FIN or REQ.
    answered_at: Option<Moment>,
    /// When it has last let a message time out.
    timed_out_at: Option<Moment>,
    /// Whether it has hung on places of `max_in_flight`, and has not answered since. It then comes
    /// after all others, and gets one message at a time.
    is_hung: bool,
    seed: u64,
    /// `None` unless a gateway reports it.
    worker_state: Option<WorkerState>,
    is_canary: bool,
    /// The end of its last hold.
    held_until: Moment,
    rdy: u64,
    in_flight: u64,
    /// The number of messages that it has rejected, and has yet to answer.
    rejected: u64,
    /// The number of its leases.
    leased: u64,
    /// The last suspect that it has got. It may have answered since.
    suspect: Option<u64>,
    /// Whether its last pull has limited it to one message.
    is_isolated: bool,
    /// The consumer's state in the channel's wait queue.
    wait_state: WaitState,
    /// The consumer's time in the channel's `Deadlines`, or `MAX` if it has no entry there.
    noted_due: Moment,
    message_count: u64,
    finish_count: u64,
    requeue_count: u64,
    sample: Option<(u8, SmallRng)>,
    /// Deadlines of deliveries, in order because the timeout is fixed; answered ones stay until
    /// swept.
    deadlines: VecDeque<(Moment, u64)>,
    /// Deadlines moved by TOUCH, which are not in order.
    touched: BTreeSet<(Moment, u64)>,
}

impl Consumer {
    fn new(settings: ConsumerSettings) -> Self {
        let sample = (settings.sample_rate > 0)
            .then(|| (settings.sample_rate, SmallRng::seed_from_u64(settings.seed)));
        let ranked_as =
            if settings.is_topology_aware { settings.locality } else { Locality::Global };
        Self {
            id: settings.id,
            signal: settings.signal,
            msg_timeout: settings.msg_timeout,
            locality: settings.locality,
            usual_rank: ranked_as as Rank,
            rank: ranked_as as Rank,
            ticket: None,
            is_stuck: false,
            can_listen: false,
            answered_at: None,
            timed_out_at: None,
            is_hung: false,
            seed: settings.seed,
            worker_state: None,
            is_canary: false,
            held_until: Moment::default(),
            rdy: 0,
            in_flight: 0,
            rejected: 0,
            leased: 0,
            suspect: None,
            is_isolated: false,
            wait_state: WaitState::Away,
            noted_due: Moment::MAX,
            message_count: 0,
            finish_count: 0,
            requeue_count: 0,
            sample,
            deadlines: VecDeque::new(),
            touched: BTreeSet::new(),
        }
    }

    /// How many more messages the consumer may have in flight.
    pub(crate) fn credit(&self) -> u64 {
        step();
        let most = if self.is_hung { self.rdy.min(1) } else { self.rdy };
        most.saturating_sub(self.unanswered())
    }

    const fn unanswered(&self) -> u64 {
        self.in_flight + self.rejected + self.leased
    }

    pub(crate) const fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// Whether it has answered all its messages.
    pub(crate) const fn is_idle(&self) -> bool {
        self.unanswered() == 0
    }

    pub(crate) const fn worker_state(&self) -> Option<WorkerState> {
        self.worker_state
    }

    pub(crate) const fn is_canary(&self) -> bool {
        self.is_canary
    }

    pub(crate) const fn msg_timeout(&self) -> Duration {
        self.msg_timeout
    }

    pub(crate) const fn has_one_message(&self) -> bool {
        self.unanswered() == 1
    }

    pub(crate) fn polls(&self) -> bool {
        self.signal.polls()
    }

    pub(crate) const fn note_suspect(&mut self, id: u64) {
        self.suspect = Some(id);
    }

    pub(crate) fn has_suspect(&self, in_flight: &InFlight) -> bool {
        let entry = self.suspect.and_then(|id| in_flight.get(id));
        entry.is_some_and(|it| it.consumer == self.id && it.pending.is_suspect())
    }

    pub(crate) const fn set_isolated(&mut self, is_isolated: bool) {
        self.is_isolated = is_isolated;
    }

    pub(crate) const fn id(&self) -> ConsumerId {
        self.id
    }

    pub(crate) const fn locality(&self) -> Locality {
        self.locality
    }

    /// How near it counts among the waiting consumers of its rank. A worker that has a job already
    /// would let the next one wait, while a farther one might be idle.
    fn nearness_in_queue(&self) -> Locality {
        if self.is_idle() && self.ticket.is_none() { self.locality } else { Locality::Global }
    }

    /// Whether it has answered nothing for a whole timeout. One that polls stands for many workers.
    fn hangs(&self, now: Moment) -> bool {
        let is_silent = self.answered_at.is_none_or(|at| now.since(at) >= self.msg_timeout);
        is_silent && !self.signal.polls()
    }

    /// Draws whether sampling drops the next message.
    pub(crate) fn samples_out(&mut self) -> bool {
        match &mut self.sample {
            None => false,
            Some((rate, rng)) => rng.random_range(0..100_u8) > *rate,
        }
    }

    fn delivered(&mut self, id: u64, deadline: Moment) {
        self.in_flight += 1;
        self.message_count += 1;
        self.deadlines.push_back((deadline, id));
    }

    #[inline] // for each FIN
    fn note_answer(&mut self, in_flight: &InFlight) {
        self.in_flight -= 1;
        self.sweep(in_flight);
    }

    /// Takes out the next deadline at or before `now`. Its message may have been answered.
    fn next_due(&mut self, now: Moment) -> Option<(Moment, u64)> {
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

    /// Drops the deadlines of answered messages from the front.
    #[inline] // for each FIN
    fn drop_answered(&mut self, in_flight: &InFlight) {
        while self.deadlines.front().is_some_and(|&(_, id)| !in_flight.holds(id, self.id)) {
            self.deadlines.pop_front();
        }
    }

    /// Returns the next deadline. Drops answered messages from the front.
    fn earliest_deadline(&mut self, in_flight: &InFlight) -> Option<Moment> {
        self.drop_answered(in_flight);
        let touched = self.touched.first().map(|due| due.0);
        let delivered = self.deadlines.front().map(|due| due.0);
        touched.into_iter().chain(delivered).min()
    }

    /// Keeps the number of deadlines proportional to the messages in flight.
    fn sweep(&mut self, in_flight: &InFlight) {
        self.drop_answered(in_flight);
        let live_max = 2 * self.in_flight as usize + STALE_DEADLINES_MAX;
        if self.deadlines.len() > live_max {
            self.deadlines.retain(|&(_, id)| in_flight.holds(id, self.id));
        }
        if self.touched.len() > live_max {
            self.touched.retain(|&(_, id)| in_flight.holds(id, self.id));
        }
    }

    /// Takes out the ids that it may have in flight, in the order of delivery. Some were answered
    /// long ago.
    pub(crate) fn pending_ids(&mut self) -> impl Iterator<Item = u64> {
        let touched = std::mem::take(&mut self.touched).into_iter().map(|due| due.1);
        std::mem::take(&mut self.deadlines).into_iter().map(|due| due.1).chain(touched)
    }
}

/// The consumers of a channel that have a deadline, by the earliest one noted.
///
/// Each consumer has one entry. Its time may be too early, which costs one check.
#[derive(Debug, Default)]
struct Deadlines(BTreeSet<(Moment, ConsumerId)>);

impl Deadlines {
    /// Notes that a message of `consumer` times out at `deadline`.
    fn note(&mut self, consumer: &mut Consumer, deadline: Moment) {
        if deadline < consumer.noted_due {
            self.forget(consumer);
            consumer.noted_due = deadline;
            self.0.insert((deadline, consumer.id));
        }
    }

    /// Removes the entry of `consumer`.
    fn forget(&mut self, consumer: &mut Consumer) {
        let noted = std::mem::replace(&mut consumer.noted_due, Moment::MAX);
        if noted < Moment::MAX {
            self.0.remove(&(noted, consumer.id));
        }
    }

    /// Takes out a consumer whose moment is at or before `now`.
    fn take_due(&mut self, now: Moment) -> Option<ConsumerId> {
        let is_due = self.0.first().is_some_and(|(at, _)| *at <= now);
        if is_due { self.0.pop_first().map(|(_, id)| id) } else { None }
    }
}

/// Consumers of a lower rank get messages first. It is a [`Locality`], [`LATE`] or [`HANGING`].
pub(crate) type Rank = usize;

/// The rank of a consumer that has let a message time out, until that message is delivered again.
const LATE: Rank = Locality::Global as Rank + 1;

/// The rank of a late consumer that gets no message at all, while listeners may come for it.
const HANGING: Rank = LATE + 1;

/// The state of a consumer in the wait queue.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum WaitState {
    /// Not in the queue: its connection is busy, or it has no credit.
    #[default]
    Away,
    /// In the queue.
    Waiting {
        nearness: Locality,
        /// Smaller for consumers that have waited longer.
        number: u64,
        /// Its credit when it entered this state.
        credit: u64,
    },
    /// Woken, and has not pulled since.
    Woken {
        /// Its credit when it entered this state.
        credit: u64,
    },
}

/// Consumers that wait for messages, and those woken since.
///
/// Joining, leaving and waking cost the same for any length of the queue.
#[derive(Debug, Default)]
struct WaitQueue {
    /// Nearest first, then longest waiting.
    waiting: BTreeMap<(Rank, Locality, u64), ConsumerId>,
    next_number: u64,
    /// The total credit of the waiting consumers.
    credit: u64,
    /// Woken consumers by [`Rank`].
    woken: [Woken; HANGING + 1],
    /// Consumers of rank [`LATE`] or [`HANGING`].
    late: Vec<ConsumerId>,
}

/// The woken consumers of one rank.
#[derive(Clone, Copy, Debug, Default)]
struct Woken {
    consumers: u64,
    /// Their total credit when they were woken.
    credit: u64,
}

impl WaitQueue {
    /// Puts `consumer` behind the waiting ones of its rank.
    fn join(&mut self, consumer: &mut Consumer) {
        if matches!(consumer.wait_state, WaitState::Waiting { .. }) {
            return;
        }
        self.leave(consumer);
        let number = consumer.ticket.unwrap_or(self.next_number);
        let credit = consumer.credit().min(CREDIT_MAX);
        let nearness = consumer.nearness_in_queue();
        consumer.wait_state = WaitState::Waiting { nearness, number, credit };
        self.waiting.insert((consumer.rank, nearness, number), consumer.id);
        self.next_number += 1;
        self.credit += credit;
    }

    /// Takes `consumer` out, waiting or woken. Returns its former state.
    fn leave(&mut self, consumer: &mut Consumer) -> WaitState {
        let wait_state = std::mem::take(&mut consumer.wait_state);
        match wait_state {
            WaitState::Away => {}
            WaitState::Waiting { nearness, number, credit } => {
                self.waiting.remove(&(consumer.rank, nearness, number));
                self.credit -= credit;
            }
            WaitState::Woken { credit } => {
                let woken = &mut self.woken[consumer.rank];
                woken.consumers -= 1;
                woken.credit -= credit;
            }
        }
        wait_state
    }

    /// Puts `consumer` behind all others, so that they get the messages that it has let time out.
    fn put_last(&mut self, consumer: &mut Consumer, rank: Rank) {
        if consumer.rank < LATE {
            self.late.push(consumer.id);
            // For new messages it waits from now on, however late its connection parks.
            consumer.ticket = Some(self.next_number);
            self.next_number += 1;
        }
        if consumer.rank != rank {
            self.set_rank(consumer, rank);
        }
    }

    /// Takes out a consumer that is gone. Returns its former state.
    fn remove(&mut self, consumer: &mut Consumer) -> WaitState {
        if consumer.rank >= LATE {
            self.late.retain(|id| *id != consumer.id);
        }
        self.leave(consumer)
    }

    fn set_rank(&mut self, consumer: &mut Consumer, rank: Rank) {
        let wait_state = self.leave(consumer);
        consumer.rank = rank;
        match wait_state {
            WaitState::Away => {}
            WaitState::Waiting { .. } => self.join(consumer),
            WaitState::Woken { .. } => self.wake(consumer),
        }
    }

    /// The consumer to wake next.
    fn first(&self) -> Option<ConsumerId> {
        self.waiting.first_key_value().map(|(_, &id)| id)
    }

    /// Notes that `consumer` is woken.
    fn wake(&mut self, consumer: &mut Consumer) {
        self.leave(consumer);
        let credit = consumer.credit().min(CREDIT_MAX);
        consumer.wait_state = WaitState::Woken { credit };
        let woken = &mut self.woken[consumer.rank];
        woken.consumers += 1;
        woken.credit += credit;
    }

    /// How many of the `ready` messages a consumer of `rank` may take.
    ///
    /// Nearer consumers that were woken get as many as they have credit for. The woken ones of the
    /// same rank share the rest. What cannot be divided is for those that were woken, because they
    /// have waited longer.
    fn share(&self, ready: u64, rank: Rank, was_woken: bool) -> u64 {
        if rank == HANGING {
            return 0;
        }
        let taken: u64 = self.woken[..rank].iter().map(|woken| woken.credit).sum();
        let rest = ready.saturating_sub(taken);
        let takers = self.woken[rank].consumers + 1;
        if was_woken { rest.div_ceil(takers) } else { rest / takers }
    }
}

/// The largest credit that is counted for one consumer, so that the sums cannot overflow.
const CREDIT_MAX: u64 = u32::MAX as u64;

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
    /// Whether the consumer asks for messages from time to time, and is not ready in between.
    fn polls(&self) -> bool {
        false
    }
    /// The serial number and the timeout of a delivery, if its worker answers with a receipt.
    fn receipt(&self, _id: u64) -> Option<(u32, Duration)> {
        None
    }
    /// Whether the consumer is also subscribed at the topic's home, and gets its messages there.
    /// Statistics count it only at the home.
    fn is_forwarded(&self) -> bool {
        false
    }
    /// Whether the consumer is at this node's own gateway, so that its messages need no network.
    fn is_at_own_gateway(&self) -> bool {
        false
    }
    /// Whether the consumer is connected to several nodes through a gateway, and counts at another.
    fn is_counted_elsewhere(&self) -> bool {
        false
    }
    /// Whether this is the leg of a lookup consumer, which counts only where it is connected.
    fn is_lookup_leg(&self) -> bool {
        false
    }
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
    /// Whether it is filled before a farther consumer gets anything, as in NSQ's experiment.
    /// Otherwise it comes before those only while it has nothing to do.
    pub is_topology_aware: bool,
    /// A random number, for sampling and for its turn among the listeners.
    pub seed: u64,
}
