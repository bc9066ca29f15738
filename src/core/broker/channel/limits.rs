//! Ends the messages of a channel that are beyond its limits, or too old.
//!
//! The sweeps only free their space. Each delivery judges the age of its message once more.

use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use grapevine_storage::{Disk, Log, LogId, Record};

use super::merge::NEW;
use super::{Channel, Handling};
use crate::Rules;
use crate::clock::{ClockSteps, Now};
use crate::cursor::ChannelCursor;
use crate::dead_cause::{DeadCause, DeadReason};
use crate::in_flight::{PendingMessage, Turn};
use crate::key_queues::KeyQueues;
use crate::limits::{Cut, Head, Waiting};
use crate::topic::returned::is_returned;
use crate::topic_log::TopicLogs;

/// How long an expired message is deferred while its node is out of touch.
const WITHHELD_DELAY: Duration = Duration::from_secs(5);

impl Channel {
    /// Finds out how many bytes are waiting, if those and the `new` ones may be over `max_bytes`.
    /// Returns `false` if that needs more than `bytes_left`.
    pub(crate) fn measure_if_over<D: Disk>(
        &mut self,
        new: Waiting,
        logs: &mut TopicLogs<D>,
        bytes_left: &mut usize,
    ) -> io::Result<bool> {
        let Some(bytes_max) = self.rules.max_bytes else { return Ok(true) };
        while self.limited().and(new).bytes() > bytes_max {
            let is_unmeasured = |id: &LogId| {
                logs.get(*id).is_some()
                    && self.cursors.get(*id).is_some_and(|it| it.has_unmeasured())
            };
            let Some(id) = self.cursors.with_unread().find(is_unmeasured) else { break };
            let Some(log) = logs.get_mut(id).filter(|_| *bytes_left > 0) else { return Ok(false) };
            sometimes!("queue_measured");
            self.cursors.change(id, |it| it.measure(&mut log.records, bytes_left)).transpose()?;
        }
        Ok(true)
    }

    /// Drops unread messages that are beyond the limits of `rules`, or too old.
    pub(crate) fn drop_excess<D: Disk>(
        &mut self,
        rules: Rules,
        logs: &mut TopicLogs<D>,
        now: Now,
        steps: &ClockSteps,
        bytes_left: &mut usize,
    ) -> io::Result<()> {
        // Limits drop from the oldest log first, but any log may have messages that are too old.
        let mut newer = self.limited();
        for id in Vec::from_iter(self.cursors.with_unread()) {
            let Some(log) = logs.get_mut(id) else { continue };
            let Some(mut cursor) = self.cursors.take(id) else { continue };
            let cut = Cut::new(rules, newer, now, steps);
            newer = newer.without(cursor.unread());
            let dropped = self.drop_from(id, &mut log.records, &mut cursor, cut, bytes_left);
            let keeps_some = cursor.has_new();
            self.cursors.put(id, cursor);
            dropped?;
            if keeps_some && rules.message_ttl.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// As [`drop_excess`](Self::drop_excess), for logs whose messages interleave: it goes by their
    /// ids. It does nothing while the channel is within the limits.
    pub(crate) fn drop_merged<D: Disk>(
        &mut self,
        rules: Rules,
        logs: &mut TopicLogs<D>,
        now: Now,
        steps: &ClockSteps,
        bytes_left: &mut usize,
    ) -> io::Result<()> {
        while self.limited().overflows(&rules)
            && let Some((id, until_id)) = self.oldest(logs, NEW)
            && let Some(log) = logs.get_mut(id)
            && let Some(mut cursor) = self.cursors.take(id)
        {
            let from = cursor.next;
            let waiting = cursor.unread().and(self.limited());
            let cut = Cut::new(rules, waiting, now, steps).until(until_id);
            let dropped = self.drop_from(id, &mut log.records, &mut cursor, cut, bytes_left);
            let has_moved = cursor.next != from;
            self.cursors.put(id, cursor);
            dropped?;
            if !has_moved {
                break;
            }
        }
        Ok(())
    }

    /// Drops the messages in key queues that are too old, and lets every free key advance.
    pub(crate) fn sweep_key_queues<D: Disk>(&mut self, logs: &mut TopicLogs<D>, cut: &Cut<'_>) {
        for key in self.pending.key_queues().map(KeyQueues::keys).unwrap_or_default() {
            while let Some(pending) = self
                .pending
                .take_behind(key, |it| !self.cursors.never_expires(it) && is_dropped(it, logs, cut))
            {
                self.drop_expired(&pending);
            }
        }
        self.count_behind();
    }

    /// Ends the messages that have become due, and have expired before a consumer has asked.
    pub(crate) fn sweep_ready<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        handling: Handling,
        (now, steps): (Now, &ClockSteps),
        bytes_left: &mut usize,
    ) {
        let cut = Cut::by_age(self.rules, now, steps);
        while *bytes_left > 0
            && let Some(first) = self.pending.first_ready()
            && !self.cursors.never_expires(first)
            && !self.cursors.is_handed_over(first.log_id)
            && !self.is_elsewhere(first)
            && !self.is_in_flight(first.id)
            && let Some(is_returned) = is_expired_letter(first, logs, &cut)
            && let Some(pending) = self.pending.take_ready()
        {
            *bytes_left = bytes_left.saturating_sub(pending.bytes as usize + 1);
            self.end_expired(pending, is_returned, handling, now);
        }
    }

    /// Drops a message that is too old, unless an operator should see it among the dead letters.
    #[cold]
    pub(super) fn end_expired(
        &mut self,
        pending: PendingMessage,
        is_returned: bool,
        handling: Handling,
        now: Now,
    ) {
        mutant!(DropsExpiredFailedJob, return self.drop_expired(&pending));
        if handling.withholds_expired && pending.log_id.is_chapter() {
            // Other nodes may know of a reason to keep it.
            self.defer(PendingMessage { turn: Turn::Waits, ..pending }, now.after(WITHHELD_DELAY));
        } else if (pending.has_run() || is_returned) && !handling.is_dead_topic {
            self.set_aside(pending, DeadCause::new(DeadReason::Expired, ""));
        } else {
            self.drop_expired(&pending);
        }
    }

    fn drop_expired(&mut self, pending: &PendingMessage) {
        self.pending.updates.finish_one(pending);
        self.counters.dropped.expired += 1;
        self.is_dirty = true;
    }

    /// Drops the messages of one log that `cut` selects.
    fn drop_from<D: Disk>(
        &mut self,
        id: LogId,
        log: &mut Log<D>,
        cursor: &mut ChannelCursor,
        mut cut: Cut<'_>,
        bytes_left: &mut usize,
    ) -> io::Result<()> {
        self.drop_missed(id, log, cursor, &mut cut, bytes_left)?;
        let before = cursor.next;
        let mut is_over = !cut.is_too_long() && !cut.may_expire(before, cursor.oldest);
        while *bytes_left > 0 && !is_over {
            let until = cursor.take_jumps();
            let from = cursor.next;
            let after = log.read_gapless(from, until, &mut |record: Record<'_>| {
                cut.subtract(cursor.next, record.position);
                // A delayed message does not keep those behind it.
                let is_delayed = record.deliver_at != 0;
                is_over = *bytes_left == 0 || !(is_delayed || cut.is_due(&record));
                if is_over {
                    cursor.oldest = Some(Head::new(cursor.next.seq, &record));
                    return ControlFlow::Break(());
                }
                *bytes_left = bytes_left.saturating_sub(record.body.len() + 1);
                cursor.next = record.next;
                // Deferred messages stay in the channel.
                if !self.skips(id, cursor, &record, cut.now) {
                    self.drop_record(id, &record, &mut cut);
                }
                ControlFlow::Continue(())
            })?;
            if !is_over {
                // This skips damaged records too.
                cursor.next = cursor.next.max(after);
                is_over = cursor.next == from;
            }
        }
        self.is_dirty |= cursor.next != before;
        self.counters.dropped.add(cut.dropped);
        Ok(())
    }

    /// Drops the messages that a late channel has missed in a chapter, and that `cut` selects. They
    /// are older than those that its cursor has yet to read.
    fn drop_missed<D: Disk>(
        &mut self,
        id: LogId,
        log: &mut Log<D>,
        cursor: &mut ChannelCursor,
        cut: &mut Cut<'_>,
        bytes_left: &mut usize,
    ) -> io::Result<()> {
        let from = cursor.replay_position().filter(|_| cursor.missed().messages() > 0);
        let Some(from) = from.filter(|it| cut.is_too_long() || cut.may_expire(*it, None)) else {
            return Ok(());
        };
        log.read_gapless(from, cursor.end.seq, &mut |record: Record<'_>| {
            let is_unread = cursor.will_replay(record.position.seq);
            let stays = cursor.never_expires(record.position.seq)
                || record.deliver_at == 0 && !cut.is_due(&record);
            if *bytes_left == 0 || is_unread && stays || cursor.missed().messages() == 0 {
                return ControlFlow::Break(());
            }
            *bytes_left = bytes_left.saturating_sub(record.body.len() + 1);
            cursor.advance_replay(record.next);
            if is_unread {
                self.drop_record(id, &record, cut);
            }
            ControlFlow::Continue(())
        })?;
        Ok(())
    }

    /// Drops a message that was just read, unless its delivery must decide what becomes of it.
    fn drop_record(&mut self, id: LogId, record: &Record<'_>, cut: &mut Cut<'_>) {
        if record.deliver_at != 0 || is_returned(record) {
            let due = cut.now.due(record.deliver_at, record.timestamp);
            cut.subtract(record.position, record.next);
            self.defer(PendingMessage::new(id, record), due);
        } else {
            self.pending.updates.finish(id, record.position.seq, record.next.seq);
            cut.count(record);
        }
        self.is_dirty = true;
    }
}

/// Whether a pending message has expired, and is not going to become a dead letter.
fn is_dropped<D: Disk>(pending: &PendingMessage, logs: &mut TopicLogs<D>, cut: &Cut<'_>) -> bool {
    !pending.has_run() && is_expired_letter(pending, logs, cut) == Some(false)
}

/// Whether an expired message is a returned dead letter. `None`: it has not expired.
fn is_expired_letter<D: Disk>(
    pending: &PendingMessage,
    logs: &mut TopicLogs<D>,
    cut: &Cut<'_>,
) -> Option<bool> {
    let mut found = None;
    if cut.may_be_expired(pending.stamp()) {
        // If its record cannot be read, a message stays. Its delivery reports the error.
        let _ = logs.record_of(pending, &mut |_, record| {
            found = record.filter(|it| cut.has_expired(it)).map(is_returned);
        });
    }
    found
}
