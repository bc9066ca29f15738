//! A channel: its cursors in the topic's logs, its unfinished messages, and its consumers.
//!
//! Only this module changes a channel. This file handles the answers of consumers and the timeouts.
//! The others are:
//!
//! | module | job |
//! |---|---|
//! | `delivery`, `limits` | deliver messages, or drop them for a policy |
//! | `logs`, `merge`, `repair` | follow the topic's logs, read several by id, and handle damage |
//! | `replay` | gets finished messages again |
//! | `saved`, `attach` | write the journal, and go on after a start or a move |
//! | `order`, `throttling` | apply `in_order`, `max_rate` and `max_in_flight` |
//! | `dead_letters`, `isolation` | set messages aside, and find the job that crashes a worker |
//! | `leases` | keeps running jobs with their workers |
//! | `listening` | calls credits from other nodes |
//! | `job_changes` | retries and cancels jobs |
//!
//! Messages in flight live here, and not in the connection. A connection's turn takes one lock
//! either way. But the channel's table makes `/channel/empty`, timeouts and "client does not own
//! message" exact, and lets the model test see every place where a message can be.

mod attach;
mod dead_letters;
mod delivery;
mod isolation;
mod job_changes;
mod leases;
mod limits;
mod listening;
mod logs;
mod merge;
mod order;
mod repair;
mod replay;
mod saved;
mod throttling;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_leases::{Answer, Disconnect, JobLease, Outcome};
use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::{Disk, LogId, Position};

pub(crate) use self::attach::RestoredLog;
use self::dead_letters::UnreadLetter;
pub(crate) use self::delivery::{Handling, PullSource};
use self::isolation::disconnect_of;
pub(crate) use self::logs::Ends;
use crate::clock::{Due, Now, Stamp};
use crate::consumers::Consumers;
use crate::cursor::ChannelCursors;
use crate::dead_cause::DeadCause;
use crate::in_flight::PendingMessage;
use crate::job::End;
use crate::key_queues::KeyQueues;
use crate::limits::Dropped;
use crate::pending_messages::{PendingMessages, Slot};
use crate::throttle::Throttle;
use crate::topic::failover::InactiveCursor;
use crate::topic::gauge::{Gauge, first_at};
use crate::topic::stats::Latency;
use crate::topic_log::TopicLogs;
use crate::{ChannelStats, ConsumerId, ConsumerSettings, Rules, Settings, Unanswered, Wakes};

/// What has happened to a channel since the start of the process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    messages: u64,
    finishes: u64,
    requeues: u64,
    timeouts: u64,
    /// Deliveries, by [`Locality`](crate::Locality).
    deliveries: [u64; 3],
    pub(crate) dead: u64,
    /// The dead letters that operators have made.
    given_up: u64,
    /// Those that workers have rejected.
    rejected: u64,
    pub(crate) dropped: Dropped,
}

/// A reader of the topic's logs.
///
/// Every released message is in exactly one state: ahead of a cursor (not yet delivered), in
/// `pending`, or finished. A release puts deferred publishes into `pending` at once, so a cursor
/// skips them when it reaches them.
pub struct Channel {
    cursors: ChannelCursors,
    /// Where the channel began in the own log. An emptying sets this to the log's beginning,
    /// because the channel then lacks no earlier message.
    began_at: Position,
    /// The wall time before which it lacks the messages, if this process has created it after the
    /// topic's first release. `i64::MAX`: it lacks all that came before its creation.
    lacks_before: Option<i64>,
    /// Messages in flight, deferred or ready again.
    pending: PendingMessages,
    /// The channel's saved state in chapters that the topic does not deliver yet.
    inactive: BTreeMap<LogId, InactiveCursor>,
    /// Pending messages that may have a second record, because compaction or an export has copied
    /// them. A replay skips that one, and so does the cursor of the own log after a crash.
    copies: BTreeSet<Stamp>,
    /// The message that was read last while the logs were merged.
    last_merged: Option<Stamp>,
    /// Whether the last pull began with messages that had never been delivered.
    is_turn_of_new: bool,
    rules: Rules,
    /// `None` without `in_order`.
    order: Option<Box<order::Order>>,
    /// `None` without `max_rate` and `max_in_flight`.
    throttle: Option<Box<Throttle>>,
    /// The messages that are set aside as dead letters, by id.
    exhausted: BTreeMap<u64, DeadCause>,
    /// The unread messages that are to become dead letters, by id.
    unread_letters: BTreeMap<u64, UnreadLetter>,
    consumers: Consumers,
    /// The states of leases that other nodes do not know yet.
    lease_reports: Vec<JobLease>,
    is_paused: bool,
    /// Whether the deliveries are suspended for an export. Unlike a pause, this is not saved.
    is_suspended: bool,
    /// Changed since the last checkpoint.
    is_dirty: bool,
    /// Whether the channel has received messages since the last checkpoint.
    has_grown: bool,
    /// Not later than the first deadline in `pending`.
    next_due: Moment,
    counters: Counters,
    latency: Option<Latency>,
}

impl Channel {
    /// Creates a channel that starts reading the topic's own log at `next`.
    pub(crate) fn new(next: Position, settings: &Settings, now: Now) -> Self {
        Self {
            cursors: ChannelCursors::new(next),
            began_at: Position::default(),
            lacks_before: None,
            pending: PendingMessages::default(),
            inactive: BTreeMap::new(),
            copies: BTreeSet::new(),
            last_merged: None,
            is_turn_of_new: false,
            rules: Rules::default(),
            order: None,
            throttle: None,
            exhausted: BTreeMap::new(),
            unread_letters: BTreeMap::new(),
            consumers: Consumers::default(),
            lease_reports: Vec::new(),
            is_paused: false,
            is_suspended: false,
            is_dirty: true,
            has_grown: false,
            next_due: Moment::MAX,
            counters: Counters::default(),
            latency: settings.latency_window.map(|window| Latency::new(window, now.mono)),
        }
    }

    pub(crate) const fn cursors(&self) -> &ChannelCursors {
        &self.cursors
    }

    pub(crate) const fn pending(&self) -> &PendingMessages {
        &self.pending
    }

    pub(crate) const fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    pub(crate) const fn rules(&self) -> &Rules {
        &self.rules
    }

    pub(crate) const fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) const fn next_due(&self) -> Moment {
        self.next_due
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Stops or resumes deliveries. Consumers wake up: to flush what is buffered, or to pull.
    pub(crate) fn set_paused(&mut self, is_paused: bool, wakes: &mut Wakes) {
        self.is_dirty |= std::mem::replace(&mut self.is_paused, is_paused) != is_paused;
        for signal in self.consumers.signals() {
            wakes.push(signal);
        }
    }

    /// Suspends or resumes deliveries for an export, with the same effect on consumers as a pause.
    pub(crate) fn set_suspended(&mut self, is_suspended: bool, wakes: &mut Wakes) {
        if std::mem::replace(&mut self.is_suspended, is_suspended) == is_suspended {
            return;
        }
        for signal in self.consumers.signals() {
            wakes.push(signal);
        }
    }

    /// Whether consumers get no messages now.
    const fn is_stopped(&self) -> bool {
        self.is_paused || self.is_suspended
    }

    /// Whether consumers have messages, or can get some before `end`.
    pub(crate) fn has_work_until(&self, end: Moment) -> bool {
        let has_work = self.unfinished()
            > (self.pending.deferred_len() + self.pending.behind_len()) as u64
            || self.has_free_key()
            || self.pending.next_due().is_some_and(|due| due < end);
        // A key may still be listed as free after its messages have moved.
        has_work && self.unfinished() > 0 && !self.is_paused && self.consumers.len() > 0
            || self.consumers.with_leases().next().is_some()
    }

    /// The number of waiting messages: not yet delivered, ready again, or in a key queue.
    pub(crate) fn depth(&self) -> u64 {
        self.cursors.depth() + (self.pending.ready_len() + self.pending.behind_len()) as u64
    }

    /// Messages that wait, are in flight or deferred.
    pub(crate) fn unfinished(&self) -> u64 {
        self.cursors.depth() + self.pending.len() as u64
    }

    /// The number of messages that consumers can get now.
    pub(crate) fn waiting(&self) -> u64 {
        self.deliverable().min(self.allowance())
    }

    /// As [`depth`](Self::depth), but at least 1 while a log has unread messages.
    ///
    /// Damaged or lost deferred publishes still count as deferred, which makes `depth` too small.
    /// With `in_order` this counts only the messages that a pull can make progress with.
    fn deliverable(&self) -> u64 {
        if self.order.is_some() {
            return self.waiting_in_order();
        }
        let depth = self.depth() - self.cursors.stalled_depth();
        depth.max(u64::from(self.cursors.first_readable().is_some()))
    }

    /// The lowest position of a pending message in a log, or `next` if that is lower.
    pub(crate) fn floor(&self, log_id: LogId, next: Position) -> Position {
        self.pending.places().floor(log_id).map_or(next, |floor| floor.min(next))
    }

    /// Puts a message into the deferred set.
    pub(crate) fn defer(&mut self, pending: PendingMessage, due: Due) {
        self.next_due = self.next_due.min(due.moment());
        self.pending.add_deferred(pending, due);
    }

    /// Removes and returns the pending messages that `is_dropped` selects, except for those in
    /// flight. This is not reported to the replicas.
    pub(crate) fn drop_waiting(
        &mut self,
        is_dropped: impl Fn(&PendingMessage) -> bool,
    ) -> Vec<PendingMessage> {
        let dropped = self.pending.take_waiting(is_dropped);
        self.is_dirty |= !dropped.is_empty();
        dropped
    }

    /// FIN: the message is done.
    pub(crate) fn finish(
        &mut self,
        consumer: ConsumerId,
        id: u64,
        now: Now,
    ) -> Result<(), Unanswered> {
        let pending = match self.pending.take(id, consumer) {
            Ok(pending) => pending,
            Err(error) => {
                let answer = Answer::End(Outcome::Finished);
                return self.answer_absent((consumer, id), answer, error, now);
            }
        };
        self.consumers.finished(consumer, self.pending.in_flight(), now.mono);
        self.count_finished(&pending, now);
        Ok(())
    }

    #[inline] // for each FIN
    fn count_finished(&mut self, pending: &PendingMessage, now: Now) {
        self.pending.updates.finish_one(pending);
        self.counters.finishes += 1;
        self.is_dirty = true;
        if let Some(latency) = &mut self.latency {
            latency.record(now.wall - pending.timestamp, now.mono);
        }
    }

    /// REQ: makes the message ready again, after `delay` or its backoff, whichever is longer.
    pub(crate) fn requeue(
        &mut self,
        consumer: ConsumerId,
        id: u64,
        delay: Duration,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<(), Unanswered> {
        let is_ready = match self.end_delivery(id, consumer, End::Requeued(delay), now) {
            Ok(is_ready) => is_ready,
            Err(error) => {
                let answer = Answer::End(Outcome::Requeued(delay));
                return self.answer_absent((consumer, id), answer, error, now);
            }
        };
        self.consumers.requeued(consumer, self.pending.in_flight(), now.mono);
        self.counters.requeues += 1;
        if is_ready {
            self.wake_for(1, wakes);
        }
        Ok(())
    }

    /// Takes back a message that `consumer` holds. Returns whether it is ready again at once.
    fn end_delivery(
        &mut self,
        id: u64,
        consumer: ConsumerId,
        end: End,
        now: Now,
    ) -> Result<bool, Unanswered> {
        let is_ready = self.pending.end_delivery((id, consumer), end, &self.rules, now)?;
        if !is_ready {
            self.next_due = self.next_due.min(self.pending.next_due().unwrap_or(Moment::MAX));
        }
        self.is_dirty = true;
        Ok(is_ready)
    }

    /// See [`Topic::requeue_unseen`](crate::Topic::requeue_unseen).
    pub(crate) fn requeue_unseen(
        &mut self,
        consumer: ConsumerId,
        id: u64,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<(), Unanswered> {
        let end = if mutant!(CountsUnseenAttempt) { End::TimedOut } else { End::Recalled };
        if let Err(error) = self.end_delivery(id, consumer, end, now) {
            return self.answer_absent((consumer, id), Answer::End(Outcome::Unseen), error, now);
        }
        self.consumers.returned_unseen(consumer, self.pending.in_flight());
        self.wake_for(1, wakes);
        Ok(())
    }

    /// TOUCH: the message gets `timeout` from now on, or else the consumer's own. Its deadline
    /// stays within `timeout_max` of its delivery.
    pub(crate) fn touch(
        &mut self,
        consumer: ConsumerId,
        id: u64,
        now: Now,
        timeout: Option<Duration>,
        timeout_max: Duration,
    ) -> Result<(), Unanswered> {
        let entry = match self.pending.owned(id, consumer) {
            Ok(entry) => entry,
            Err(error) => {
                return self.answer_absent((consumer, id), Answer::Touch(timeout), error, now);
            }
        };
        let deadline = self.consumers.touch(entry, now, timeout, timeout_max);
        let deadline = deadline.ok_or(Unanswered::NotInFlight)?;
        self.next_due = self.next_due.min(deadline);
        Ok(())
    }

    /// Makes ready the messages that timed out or whose delay is over. Cheap while nothing is due.
    pub(crate) fn expire(&mut self, now: Now, wakes: &mut Wakes) {
        if self.next_due > now.mono {
            return;
        }
        if self.consumers.end_hold(now.mono) {
            self.wake_for(self.waiting(), wakes);
        }
        if self.rules.backoff.is_some()
            && let Some(id) = self.pending.due_retry(now.mono)
        {
            // The hold that began with its timeout has run out during the backoff.
            self.consumers.hold(id, now.mono);
        }
        let (timed_out, next_due) =
            self.consumers.expire(&mut self.pending, &self.rules, now, wakes);
        let timed_out = timed_out + self.expire_leases(now, wakes);
        let next_due = next_due.min(self.consumers.next_lease_deadline());
        self.counters.timeouts += timed_out;
        let ready = timed_out + self.pending.end_delays(now.mono);
        self.next_due = self.pending.next_due().map_or(next_due, |due| due.min(next_due));
        if ready > 0 {
            self.is_dirty = true;
            self.wake_for(ready, wakes);
        }
        self.expire_throttle(now, wakes);
        self.next_due = self.next_due.min(self.widen_searches(now, wakes));
    }

    /// See [`Topic::recall_in_flight`](crate::Topic::recall_in_flight).
    pub(crate) fn recall_in_flight(&mut self, now: Now, wakes: &mut Wakes) {
        let entries = self.pending.in_flight().sorted().into_iter();
        for (id, by) in Vec::from_iter(entries.map(|entry| (entry.pending.id, entry.consumer))) {
            if self.exhausted.remove(&id).is_some() {
                // It keeps its attempts, so that the next home sets it aside again.
                self.is_dirty |= self.pending.end_setting_aside(id);
            } else {
                self.recall(id, by, now, wakes);
            }
        }
    }

    /// Takes a message back from its consumer, which has not failed at it.
    fn recall(&mut self, id: u64, consumer: ConsumerId, now: Now, wakes: &mut Wakes) {
        let end = if mutant!(SeekCostsAttempt) { End::TimedOut } else { End::Recalled };
        if self.end_delivery(id, consumer, end, now).is_ok() {
            self.consumers.withdrawn(consumer, self.pending.in_flight(), wakes);
            self.counters.timeouts += 1;
        }
    }

    /// The number of deliveries since the start.
    pub(crate) fn deliveries(&self) -> u64 {
        self.counters.deliveries.iter().sum()
    }

    /// Lets the channel find the deferred publishes before `end` as it reads a log.
    pub(crate) fn find_deferred_below(&mut self, log_id: LogId, end: Position) {
        self.cursors.change(log_id, |cursor| cursor.deferred_from = cursor.deferred_from.max(end));
    }

    /// How many messages the waiting and the woken consumers can take.
    pub(crate) fn waiting_credit(&self) -> u64 {
        if self.is_stopped() { 0 } else { self.consumers.credit() }
    }

    /// See [`Consumers::park`].
    pub(crate) fn park(&mut self, consumer: ConsumerId) -> bool {
        self.consumers.park(consumer, self.waiting_for(consumer))
    }

    /// Takes `consumer` out of the wait queue. If it was woken already, others are woken instead.
    pub(crate) fn unpark(&mut self, consumer: ConsumerId, wakes: &mut Wakes) {
        if self.consumers.unpark(consumer) {
            self.wake_for(self.waiting(), wakes);
        }
    }

    /// Wakes waiting consumers for `count` new messages, unless the channel is paused.
    #[inline] // for each publish
    pub(crate) fn wake_for(&mut self, count: u64, wakes: &mut Wakes) {
        if self.is_stopped() {
            return;
        }
        let mut count = count.min(self.allowance());
        if self.pending.suspects_len() > 0 {
            self.review_canaries(wakes);
            if self.waiting() > 0 {
                self.consumers.wake_canaries(wakes);
            }
            count = count.min(self.waiting_for_any());
        }
        self.consumers.wake_for(count, wakes);
        self.review_searches(wakes);
    }

    pub(crate) fn add_consumer(&mut self, consumer: ConsumerSettings) {
        self.consumers.add(consumer);
    }

    pub(crate) fn set_ready(&mut self, consumer: ConsumerId, rdy: u64) {
        self.consumers.set_ready(consumer, rdy);
    }

    /// Removes a consumer, and takes its messages back. `is_exiting` says that the node has closed
    /// the connection.
    ///
    /// nsqd lets them time out. Here they wait only as long as `Job::settle` says.
    pub(crate) fn remove_consumer(
        &mut self,
        id: ConsumerId,
        is_exiting: bool,
        now: Now,
        wakes: &mut Wakes,
    ) -> bool {
        let Some((mut consumer, was_woken)) = self.consumers.remove(id) else { return false };
        let why = if is_exiting { Disconnect::Stop } else { disconnect_of(&consumer) };
        self.lose_leases(id, why, now);

        let end = End::Lost(why, consumer.msg_timeout());
        let in_flight = self.pending.in_flight().len();
        for message in consumer.pending_ids() {
            // The list also has messages that the consumer has answered.
            let _ = self.end_delivery(message, id, end, now);
        }
        let returned = (in_flight - self.pending.in_flight().len()) as u64;
        debug_assert_eq!(returned, consumer.in_flight(), "each message has a deadline");

        // It may have been woken for a message that another must take.
        self.wake_for(returned + u64::from(was_woken), wakes);
        true
    }

    /// Drops all waiting, deferred and in-flight messages.
    pub(crate) fn empty(&mut self, wakes: &mut Wakes) {
        for log_id in self.cursors.logs() {
            self.cursors.change(log_id, |cursor| {
                cursor.skip_all();
                self.pending.updates.finish(log_id, 0, cursor.end.seq);
            });
        }
        self.began_at = Position::default();
        self.pending.clear();
        self.exhausted.clear();
        self.unread_letters.clear();
        // A throttle still needs its timer.
        if !self.has_throttle() {
            self.next_due = self.consumers.next_lease_deadline();
        }
        self.is_dirty = true;
        self.consumers.listeners().search(0, wakes);
        self.consumers.forget_in_flight(wakes);
    }

    /// Moves the ends of all delays after a step of the wall clock.
    pub(crate) fn clock_was_set(&mut self, now: Now) {
        self.pending.clock_was_set(now);
        if let Some(due) = self.pending.next_due() {
            self.write_whole();
            self.next_due = self.next_due.min(due);
        }
    }

    /// The channel's statistics. Up to `memory_max` waiting messages do not count as on disk.
    pub(crate) fn stats(&self, name: &ChannelName, memory_max: u64) -> ChannelStats {
        let [zone_local_count, region_local_count, global_count] = self.counters.deliveries;
        ChannelStats {
            name: name.clone(),
            depth: self.depth(),
            backend_depth: self.depth().saturating_sub(memory_max),
            in_flight_count: self.running() as u64,
            deferred_count: self.pending.deferred_len() as u64,
            message_count: self.counters.messages,
            requeue_count: self.counters.requeues,
            timeout_count: self.counters.timeouts,
            zone_local_count,
            region_local_count,
            global_count,
            is_paused: self.is_paused,
            latency: None,
            consumers: self.consumers.stats().collect(),
        }
    }

    /// The fields of a [`Gauge`] that the channel can fill in without its topic.
    pub(crate) fn gauge(&self) -> Gauge {
        let chapter = self.cursors.iter().filter(|(log_id, _)| log_id.is_chapter());
        let chapter =
            chapter.map(|(log_id, cursor)| cursor.depth() + self.pending.places().len(log_id));
        Gauge {
            waiting: self.depth(),
            in_flight: self.running() as u64,
            deferred: self.pending.deferred_len() as u64,
            unreplicated: self.unfinished().saturating_sub(chapter.sum()),
            consumers: self.consumers.stats().count() as u64,
            legs: self.consumers.signals().filter(|signal| signal.is_lookup_leg()).count() as u64,
            received: self.counters.messages,
            finished: self.counters.finishes,
            dead: self.counters.dead,
            given_up: self.counters.given_up,
            rejected: self.counters.rejected,
            overflowed: self.counters.dropped.overflow,
            expired: self.counters.dropped.expired,
            retries: self.counters.requeues + self.counters.timeouts,
            is_polled: self.consumers.signals().any(|signal| signal.polls()),
            failing: self.pending.failing(),
            suspects: self.pending.suspects_len() as u64,
            behind: self.pending.behind_len() as u64,
            is_paused: self.is_paused,
            ..Gauge::default()
        }
    }

    /// The oldest of the messages that are next: the first unread one, the first that is ready
    /// again, and the first of each key queue.
    pub(crate) fn first_waiting<D: Disk>(&mut self, logs: &mut TopicLogs<D>) -> Option<Stamp> {
        let unread = self.cursors.first_unread().filter(|_| self.cursors.depth() > 0);
        let new = unread.and_then(|id| {
            let log = &mut logs.get_mut(id)?.records;
            self.cursors.change(id, |it| first_at(log, it.front(), &mut it.oldest))?
        });
        let again = self
            .pending
            .first_ready()
            .into_iter()
            .chain(self.pending.first_suspect())
            .chain(self.pending.key_queues().and_then(KeyQueues::oldest));
        new.into_iter().chain(again.map(PendingMessage::stamp)).min_by_key(|stamp| stamp.timestamp)
    }

    /// Latencies from publish to FIN in microseconds, if they are measured.
    pub(crate) fn latency(&mut self, now: Now) -> Option<hdrhistogram::Histogram<u64>> {
        self.latency.as_mut().map(|latency| latency.merged(now.mono))
    }

    /// Checks that each message is in exactly one place. Debug builds do that at each checkpoint.
    fn assert_one_place(&self) {
        let with_consumers: u64 = self.consumers.stats().map(|(_, it)| it.in_flight_count).sum();
        let in_flight = self.pending.in_flight().len() as u64;
        assert_eq!(with_consumers + self.exhausted.len() as u64, in_flight, "each has one owner");
        let records =
            BTreeSet::from_iter(self.pending.iter().map(|(_, it)| (it.log_id, it.position.seq)));
        assert_eq!(records.len(), self.pending.len(), "no record is held twice");
        if let Some(key_queues) = self.pending.key_queues() {
            let turns =
                self.pending.iter().filter(|(_, it)| it.turn == crate::in_flight::Turn::Has);
            let mut keys = BTreeMap::<u32, u32>::new();
            for (_, it) in turns {
                *keys.entry(key_queues.queue_of(it.key)).or_default() += 1;
            }
            assert!(
                keys.iter().all(|(key, turns)| key_queues.turns(*key) == *turns),
                "turns add up"
            );
        }
        let is_sound = |(slot, it): (Slot, &PendingMessage)| {
            it.has_run()
                || !it.is_held && (!slot.is_in_flight() || self.exhausted.contains_key(&it.id))
        };
        assert!(self.pending.iter().all(is_sound), "each message that a worker has is a job");
        assert!(self.inactive.keys().all(|&log_id| self.cursors.get(log_id).is_none()));
    }
}
