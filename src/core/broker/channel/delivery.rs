//! Passes a channel's messages on to a consumer.

use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use grapevine_storage::{Disk, Log, LogId, Record};

use super::Channel;
use super::merge::UNREAD;
use crate::clock::{ClockSteps, Now, Stamp};
use crate::consumers::Consumer;
use crate::cursor::ChannelCursor;
use crate::disk_reads::DiskReads;
use crate::in_flight::{InFlightEntry, PendingMessage, Turn};
use crate::key_check::KeyCheck;
use crate::key_queues::KeyQueues;
use crate::limits::Cut;
use crate::topic::returned::is_returned;
use crate::topic_log::TopicLogs;
use crate::{ConsumerId, Delivery, Locality, PullLimits, Pulled, Wakes};

/// The bytes that a message counts towards the limit of a pull if it is set aside or stalled.
const SET_ASIDE_BYTES: usize = 1024;

/// How long a message is deferred if another message with the same id is in flight.
const DUPLICATE_ID_DELAY: Duration = Duration::from_secs(1);

/// How long a message is deferred if its record is damaged or its chapter is being handed over.
const STALLED_DELAY: Duration = Duration::from_secs(1);

/// How a topic treats the messages that it delivers.
#[derive(Clone, Copy)]
pub(crate) struct Handling {
    /// Whether the topic is ephemeral, so that its log cannot be read again.
    pub(crate) keeps_bodies: bool,
    /// Whether the topic has dead letters, which must not die again.
    pub(crate) is_dead_topic: bool,
    /// Whether the node is out of touch, and so must not end replicated messages for their age.
    pub(crate) withholds_expired: bool,
}

/// What a pull needs of the topic.
pub(crate) struct PullSource<'a, D: Disk> {
    pub(crate) logs: &'a mut TopicLogs<D>,
    pub(crate) handling: Handling,
    pub(crate) steps: &'a ClockSteps,
    pub(crate) key_check: &'a KeyCheck,
    pub(crate) reads: &'a mut DiskReads,
}

/// Which reader of a log has found a record.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Origin {
    New,
    Replay { never_expires: bool },
}

/// A consumer being filled: what a delivery needs besides the record itself.
struct Filling<'a> {
    channel: &'a mut Channel,
    deliver: &'a mut dyn FnMut(Delivery<'_>),
    consumer: &'a mut Consumer,
    now: Now,
    left: u64,
    bytes_left: usize,
    count: u64,
    fresh: u64,
    handling: Handling,
    /// Judges the age of each message.
    cut: Cut<'a>,
    /// Whether two messages may have the same id, because they come from two nodes or one is a
    /// compacted copy of the other.
    may_have_duplicate_ids: bool,
    /// While the logs are merged: the id from which on it is the turn of another log.
    until_id: Option<u64>,
    key_check: &'a KeyCheck,
    reads: &'a mut DiskReads,
}

impl Channel {
    /// See [`Topic::pull`](crate::Topic::pull).
    pub(crate) fn pull<D: Disk>(
        &mut self,
        source: PullSource<'_, D>,
        consumer: ConsumerId,
        limits: PullLimits,
        now: Now,
        wakes: &mut Wakes,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> io::Result<Pulled> {
        let PullSource { logs, handling, steps, key_check, reads } = source;
        self.expire(now, wakes);
        self.review_canaries(wakes);
        self.begin_throttled_pull(consumer, now, wakes);
        let waiting = self.waiting_for(consumer);
        let Some((mut taker, share)) = self.consumers.begin_pull(consumer, waiting) else {
            return Ok(Pulled::default());
        };
        let credit = self.credit_of(&taker);
        // The fill switches this, and so begins with a suspect.
        self.is_turn_of_new |= taker.is_canary();
        let is_ordered = self.is_ordered();
        let mut filling = Filling {
            now,
            left: credit.min(share).min(limits.messages_max),
            bytes_left: limits.bytes_max,
            count: 0,
            fresh: 0,
            handling,
            cut: Cut::by_age(self.rules, now, steps),
            may_have_duplicate_ids: logs.has_others(),
            until_id: None,
            key_check,
            reads,
            consumer: &mut taker,
            channel: self,
            deliver,
        };
        let result = if is_ordered { filling.fill_in_order(logs) } else { filling.fill(logs) };
        let count = filling.count;
        let mut fresh = filling.fresh;
        if self.has_throttle() {
            let counted = if mutant!(RedeliveryIgnoresRate) { fresh } else { count };
            self.count_for_throttle(counted, now);
            fresh = count; // an output buffer would bunch the deliveries that the rate has spaced
        }

        let is_ready = self.credit_of(&taker) > 0;
        let is_isolated = self.isolates(&taker);
        taker.set_isolated(is_isolated);
        if is_ready {
            self.stop_listening(consumer);
        }
        if count > 0 && taker.locality() != Locality::Zone {
            self.consumers.invite_from_zone(now.mono, wakes);
        }
        let rank = self.consumers.end_pull(taker, count);
        self.review_canaries(wakes);
        result?;
        let left = self.waiting();
        self.pass_wake_on(left, wakes);
        let has_more = is_ready && self.consumers.has_share(rank, self.waiting_for(consumer));
        if self.pending.first_ready().is_none() && self.consumers.restore_ranks() {
            // Nobody has woken the held consumers for the other messages.
            self.wake_for(left, wakes);
        }
        self.review_searches(wakes);
        Ok(Pulled { count, fresh, has_more, is_ready, is_isolated })
    }

    /// Wakes other consumers for the messages that a pull has `left`.
    fn pass_wake_on(&mut self, left: u64, wakes: &mut Wakes) {
        let skips_wake = mutant!(SkipsWakeOnFreePlace) && self.has_throttle();
        if left > 0 && !self.consumers.has_woken() && !skips_wake {
            self.wake_for(left, wakes);
        }
    }

    /// How many more messages a consumer may have now.
    fn credit_of(&self, consumer: &Consumer) -> u64 {
        if self.is_stopped() {
            0
        } else if self.isolates(consumer) {
            consumer.credit().min(u64::from(consumer.is_idle()))
        } else {
            consumer.credit()
        }
    }

    /// Whether a message with this id is in flight.
    pub(super) fn is_in_flight(&self, id: u64) -> bool {
        mutant!(ReplacesInFlightId, return false);
        self.pending.in_flight().get(id).is_some()
    }

    /// Whether another job with this id runs with a lease: one that is held here, or one of this
    /// consumer. The worker's answer to either job could end the other.
    fn has_lease_of_other_job(&self, pending: &PendingMessage, consumer: &Consumer) -> bool {
        let is_held =
            self.pending.held(pending.id).is_some_and(|held| held.timestamp != pending.timestamp);
        let lease = self.consumers.lease(consumer.id(), pending.id);
        is_held || lease.is_some_and(|lease| !lease.is_for(pending.id, pending.timestamp))
    }

    /// Rule K6: an id is in flight once, since answers name a message by its id alone.
    #[cold]
    fn defer_duplicate_id(&mut self, pending: PendingMessage, now: Now) {
        self.defer(pending, now.after(DUPLICATE_ID_DELAY));
    }

    /// Whether a message is still pending here, although another node delivers it or has finished
    /// it.
    pub(super) fn is_elsewhere(&self, pending: &PendingMessage) -> bool {
        let seq = pending.position.seq;
        let is_finished = |it: &ChannelCursor| it.elsewhere.contains(seq) && !it.is_replayed(seq);
        pending.log_id.is_chapter() && self.cursors.get(pending.log_id).is_none_or(is_finished)
    }

    /// Registers a delivery; the message is now in flight.
    fn start(&mut self, mut pending: PendingMessage, consumer: &mut Consumer, now: Now) -> u16 {
        pending.job = Some(pending.job.unwrap_or_default().delivered());
        let attempts = pending.attempts();
        let deadline = self.consumers.delivered(consumer, pending.id, now);
        self.next_due = self.next_due.min(deadline);
        self.pending.add_in_flight(InFlightEntry {
            pending,
            consumer: consumer.id(),
            delivered_at: now.mono,
            deadline,
        });
        attempts
    }

    /// Skips a record that is finished at another node, or that is already pending as a deferred or
    /// compacted message. Returns `false` for all other records.
    #[inline] // for each delivery
    pub(super) fn skips(
        &mut self,
        log_id: LogId,
        cursor: &mut ChannelCursor,
        record: &Record<'_>,
        now: Now,
    ) -> bool {
        // Another node has finished this record.
        if !cursor.elsewhere.is_empty() && cursor.elsewhere.contains(record.position.seq) {
            cursor.pass_finished(record);
            return true;
        }

        if !cursor.kept.is_empty() && cursor.kept.contains(record.position.seq) {
            self.pass_pending(log_id, cursor, record);
            return true;
        }

        // Compaction has moved this message, so the channel has it already.
        if !self.copies.is_empty() && !log_id.is_chapter() && self.copies.remove(&Stamp::of(record))
        {
            return true;
        }

        if record.deliver_at == 0 {
            return false;
        }
        self.skip_deferred(log_id, cursor, record, now)
    }

    /// Notes that the cursor has reached a message that became pending before.
    fn pass_pending(&mut self, log_id: LogId, cursor: &mut ChannelCursor, record: &Record<'_>) {
        cursor.pass_pending(record);
        self.pending.recheck(PendingMessage::new(log_id, record).key);
    }

    /// Skips a deferred publish that was read from the log. Returns `false` if it must be delivered
    /// at once, because the channel finds it only after its delay.
    fn skip_deferred(
        &mut self,
        log_id: LogId,
        cursor: &mut ChannelCursor,
        record: &Record<'_>,
        now: Now,
    ) -> bool {
        if !cursor.lacks_deferred_at(record.position) {
            // The deferred set has had this message since its release.
            self.pass_pending(log_id, cursor, record);
            return true;
        }
        if record.deliver_at <= now.wall {
            return false;
        }
        self.defer(
            PendingMessage::new(log_id, record),
            now.due(record.deliver_at, record.timestamp),
        );
        true
    }
}

impl Filling<'_> {
    /// Shares the consumer's credit between requeued and new messages. Pulls alternate in which
    /// come first, so that a message that is requeued again and again cannot block the others.
    fn fill<D: Disk>(&mut self, logs: &mut TopicLogs<D>) -> io::Result<()> {
        self.channel.is_turn_of_new = !self.channel.is_turn_of_new;
        let all = self.left;
        if self.channel.pending.ready_len() > 0 {
            let half = if self.channel.is_turn_of_new { all / 2 } else { all.div_ceil(2) };
            if self.channel.is_turn_of_new {
                self.fill_new(logs, all - half)?;
            }
            self.fill_requeued(logs, half)?;
        }
        let left = self.left;
        self.fill_new(logs, left)?;
        let left = self.left;
        self.fill_requeued(logs, left)
    }

    /// As [`fill`](Self::fill). Keys that have become free come before new messages.
    fn fill_in_order<D: Disk>(&mut self, logs: &mut TopicLogs<D>) -> io::Result<()> {
        if !self.wants_more() || !self.channel.learn_keys(logs, self.key_check)? {
            return Ok(());
        }
        while let Some(compacted) = self.channel.unread_compacted() {
            if !self.wants_more()
                || !self.read_log(logs, compacted, 0)?
                || self.channel.cursors.wait_for_repair()
            {
                return Ok(());
            }
        }
        // A message that is requeued again and again gets every second pull.
        self.channel.is_turn_of_new = !self.channel.is_turn_of_new;
        let all = self.left;
        self.fill_requeued(logs, (all + u64::from(!self.channel.is_turn_of_new)) / 2)?;
        loop {
            self.fill_free_keys(logs)?;
            let has_read = self.fill_oldest_first(logs)?;
            // Keys may have waited for the messages that were just read.
            if !has_read || !self.channel.pending.key_queues().is_some_and(KeyQueues::has_early) {
                break;
            }
        }
        self.channel.count_behind();
        self.fill_requeued(logs, all)
    }

    /// Delivers the first message of each key that has become free.
    fn fill_free_keys<D: Disk>(&mut self, logs: &mut TopicLogs<D>) -> io::Result<()> {
        let before = self.count;
        let oldest_unread = self.channel.oldest_unread_id(logs);
        while self.wants_more()
            && !self.channel.lacks_older_messages()
            && self.channel.give_turn(oldest_unread)
        {
            self.channel.is_dirty = true;
            self.redeliver(logs)?;
        }
        // The next message of a key waits for this one, so it must not wait in an output buffer.
        self.fresh += self.count - before;
        Ok(())
    }

    /// Reads all logs, merged by id. Returns whether it has got further, and met no damage.
    fn fill_oldest_first<D: Disk>(&mut self, logs: &mut TopicLogs<D>) -> io::Result<bool> {
        let mut has_read = false;
        while self.wants_more()
            && !self.channel.cursors.wait_for_repair()
            && !self.channel.reads_no_further()
            && let Some((log_id, until_id)) = self.channel.oldest(logs, UNREAD)
        {
            self.until_id = Some(until_id);
            if !self.read_log(logs, log_id, 0)? {
                break;
            }
            has_read = true;
        }
        Ok(has_read && !self.channel.cursors.wait_for_repair())
    }

    /// Delivers up to `count` messages that are ready again.
    fn fill_requeued<D: Disk>(&mut self, logs: &mut TopicLogs<D>, count: u64) -> io::Result<()> {
        let stop_at = self.left.saturating_sub(count);
        while self.wants_more() && self.left > stop_at {
            if self.consumer.is_canary()
                && let Some(id) = self.channel.pending.advance_suspect()
            {
                self.consumer.note_suspect(id);
            } else if self.channel.pending.first_ready().is_none() {
                break;
            }
            self.channel.is_dirty = true;
            self.redeliver(logs)?;
        }
        Ok(())
    }

    /// Delivers up to `count` new messages, from one log after the other. A replay merges them.
    fn fill_new<D: Disk>(&mut self, logs: &mut TopicLogs<D>, count: u64) -> io::Result<()> {
        let stop_at = self.left.saturating_sub(count);
        while self.wants_more()
            && self.left > stop_at
            && let Some(id) = self.choose_log(logs)
            && self.read_log(logs, id, stop_at)?
        {}
        Ok(())
    }

    fn choose_log<D: Disk>(&mut self, logs: &mut TopicLogs<D>) -> Option<LogId> {
        self.until_id = None;
        if !logs.has_others() || !self.channel.cursors.has_replay() {
            return self.channel.cursors.next_to_read();
        }
        let (log_id, until_id) = self.channel.oldest(logs, UNREAD)?;
        self.until_id = Some(until_id);
        Some(log_id)
    }

    /// As [`read`](Self::read). Returns whether the cursor has moved, or waits for a repair.
    fn read_log<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        id: LogId,
        stop_at: u64,
    ) -> io::Result<bool> {
        let Some(log) = logs.get_mut(id) else { return Ok(false) };
        let Some(mut cursor) = self.channel.cursors.take(id) else { return Ok(false) };
        let from = (cursor.next, cursor.front());
        let before = self.count;
        let read = self.read(id, &mut log.records, &mut cursor, stop_at);
        cursor.waits_for_repair |= cursor.has_unread() && log.records.waits_at(cursor.front());
        let has_moved = (cursor.next, cursor.front()) != from || cursor.waits_for_repair;
        self.channel.cursors.put(id, cursor);
        self.channel.is_dirty = true;
        self.fresh += self.count - before;
        if !self.channel.copies.is_empty() && self.channel.cursors.first_unread().is_none() {
            self.channel.copies.clear();
        }
        read.map(|()| has_moved)
    }

    /// Delivers from one log until only `stop_at` more may be delivered. It also ends at the next
    /// jump, and where the cursor and its replay take turns.
    fn read<D: Disk>(
        &mut self,
        id: LogId,
        log: &mut Log<D>,
        cursor: &mut ChannelCursor,
        stop_at: u64,
    ) -> io::Result<()> {
        let next_jump = cursor.take_jumps();
        let is_replay = cursor.is_replay_next();
        let from = cursor.front();
        let until = match cursor.first_replayed() {
            Some(_) if is_replay => cursor.end.seq,
            Some(first) => first.min(next_jump),
            None => next_jump,
        };
        let Some(until) = self.reads.limit(id, log, from, until) else {
            self.bytes_left = 0; // the pull ends here, as if it were full
            return Ok(());
        };
        let mut has_stopped_early = false;
        let after = log.read_gapless(from, until, &mut |record: Record<'_>| {
            if let Some(until_id) = self.until_id
                && cursor.front() > from
                && !id.is_compacted()
            {
                has_stopped_early = record.id >= until_id || self.channel.reads_no_further();
                if has_stopped_early {
                    mutant!(DropsOnKeyQueueOverflow, cursor.next = record.next);
                    return ControlFlow::Break(());
                }
            }
            if is_replay {
                self.visit_replayed(id, cursor, &record);
            } else {
                self.visit(id, cursor, &record);
            }
            if self.wants_more() && self.left > stop_at && (!is_replay || cursor.is_replay_next()) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        // This skips damaged records too, unless they are waiting for a repair.
        if !has_stopped_early && is_replay {
            cursor.advance_replay(after);
        } else if !has_stopped_early {
            cursor.next = cursor.next.max(after);
        }
        cursor.take_jumps();
        Ok(())
    }

    const fn wants_more(&self) -> bool {
        self.left > 0 && self.bytes_left > 0
    }

    #[inline] // for each delivery
    fn visit(&mut self, log_id: LogId, cursor: &mut ChannelCursor, record: &Record<'_>) {
        cursor.next = record.next;
        if self.until_id.is_some() && !cursor.elsewhere.contains(record.position.seq) {
            self.channel.last_merged = Some(Stamp::of(record));
        }
        if self.channel.skips(log_id, cursor, record, self.now) {
            return self.count_skipped(record);
        }
        self.offer(log_id, record, Origin::New);
    }

    fn visit_replayed(&mut self, log_id: LogId, cursor: &mut ChannelCursor, record: &Record<'_>) {
        let is_replayed = cursor.will_replay(record.position.seq);
        cursor.advance_replay(record.next);
        if !is_replayed {
            self.count_skipped(record);
        } else if self.channel.is_copy(record) {
            self.channel.pending.updates.finish(log_id, record.position.seq, record.next.seq);
            self.count_skipped(record);
        } else if record.deliver_at > self.now.wall {
            let due = self.now.due(record.deliver_at, record.timestamp);
            self.channel.defer(PendingMessage::new(log_id, record), due);
            self.count_skipped(record);
        } else {
            let never_expires = cursor.never_expires(record.position.seq);
            self.offer(log_id, record, Origin::Replay { never_expires });
        }
    }

    /// Counts the bytes of a record, so that a pull ends even if it skips many.
    const fn count_skipped(&mut self, record: &Record<'_>) {
        let bytes = record.next.offset - record.position.offset;
        self.bytes_left = self.bytes_left.saturating_sub(bytes as usize);
    }

    /// Delivers a record that was just read, unless it must wait for its key.
    #[inline] // for each delivery
    fn offer(&mut self, log_id: LogId, record: &Record<'_>, origin: Origin) {
        let mut pending = PendingMessage { turn: Turn::Has, ..PendingMessage::new(log_id, record) };
        if self.handling.keeps_bodies {
            pending = pending.with_body(record.body);
        }
        if let Some(cause) = self.channel.take_cause_of_unread(pending.id) {
            return self.channel.set_aside(PendingMessage { turn: Turn::Waits, ..pending }, cause);
        }
        if self.channel.is_ordered() && self.channel.must_wait(&pending, record, self.key_check) {
            self.count_skipped(record);
            return self.channel.pass(pending, record.deliver_at == 0 && origin == Origin::New);
        }
        let may_expire = origin != Origin::Replay { never_expires: true };
        self.take(pending, record.body, may_expire.then_some(record));
    }

    /// Each delivery passes here. A message without a `record` never expires.
    fn take(&mut self, pending: PendingMessage, body: &[u8], record: Option<&Record<'_>>) {
        // Its bytes count in any case, so that a pull which delivers nothing ends.
        self.bytes_left = self.bytes_left.saturating_sub(body.len() + 1);
        let is_id_in_use = self.may_have_duplicate_ids && self.channel.is_in_flight(pending.id)
            || self.channel.has_lease_of_other_job(&pending, self.consumer);
        if is_id_in_use {
            return self.channel.defer_duplicate_id(pending, self.now);
        }
        if let Some(record) = record.filter(|record| self.has_expired(&pending, record)) {
            return self.channel.end_expired(pending, is_returned(record), self.handling, self.now);
        }

        self.channel.counters.deliveries[self.consumer.locality() as usize] += 1;
        if self.consumer.samples_out() {
            return self.channel.pending.updates.finish_one(&pending);
        }
        let timestamp = pending.timestamp;
        let id = pending.id;
        let attempts = self.channel.start(pending, self.consumer, self.now);
        self.count += 1;
        self.left -= 1;
        (self.deliver)(Delivery { timestamp, attempts, id, body });
    }

    fn has_expired(&self, pending: &PendingMessage, record: &Record<'_>) -> bool {
        mutant!(TtlSparesFailedJobs && pending.has_run(), return false);
        self.cut.has_expired(record)
    }

    fn redeliver<D: Disk>(&mut self, logs: &mut TopicLogs<D>) -> io::Result<()> {
        if self.channel.learn_repaired_key(logs, self.key_check)? || self.channel.sets_aside() {
            // This counts, so that a pull that sets many aside ends.
            self.bytes_left = self.bytes_left.saturating_sub(SET_ASIDE_BYTES);
            return Ok(());
        }
        let Some(pending) = self.channel.pending.first_ready().cloned() else {
            return Ok(());
        };
        if pending.body.is_none() && self.channel.is_elsewhere(&pending) {
            self.channel.pending.take_ready();
            return Ok(());
        }
        let is_handed_over = self.channel.cursors.is_handed_over(pending.log_id);
        let may_expire = !self.channel.cursors.never_expires(&pending);
        let mut take = |body: &[u8], record: Option<&Record<'_>>| {
            if let Some(pending) = self.channel.pending.take_ready() {
                self.take(pending, body, record.filter(|_| may_expire));
            }
        };
        if !is_handed_over && logs.record_of(&pending, &mut take)? {
            return Ok(());
        }
        let Some(pending) = self.channel.pending.take_ready() else { return Ok(()) };
        if is_handed_over || logs.may_repair(&pending) {
            // Readers skip damage that no reachable node can repair. In that case the message does
            // not block its key either.
            let keeps_key = is_handed_over || logs.waits_at(&pending);
            let turn = if keeps_key { pending.turn } else { Turn::Waits };
            self.bytes_left = self.bytes_left.saturating_sub(SET_ASIDE_BYTES);
            self.channel.defer(PendingMessage { turn, ..pending }, self.now.after(STALLED_DELAY));
        } else {
            // The record was damaged after its delivery, so it cannot be delivered again.
            self.channel.pending.updates.finish_one(&pending);
        }
        Ok(())
    }
}
