//! Keeps a channel in step with the topic's logs as they grow, are added or removed, and are
//! compacted.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{Disk, Log, LogId, Position, PriorAttempts, Ranges, Record};

use super::Channel;
use crate::Wakes;
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::in_flight::PendingMessage;
use crate::pending_messages::Slot;
use crate::topic::compaction::{MOVED_BYTES_MAX, MOVED_MESSAGES_MAX};
use crate::topic::replication::Updates;
use crate::topic_log::{DeferredPublish, Location};

/// A position in each of some logs, with the number of records before it that are pending ahead of
/// a channel's cursor.
pub(crate) type Ends = BTreeMap<LogId, (Position, u64)>;

fn is_before(
    ends: &Ends,
    pending: &PendingMessage,
    is_older: impl Fn(&PendingMessage) -> bool,
) -> bool {
    ends.get(&pending.log_id).map_or_else(|| is_older(pending), |(end, _)| pending.position < *end)
}

impl Channel {
    /// Receives the messages of a log from `from` up to `to`. Only the first `kept` fit into the
    /// channel, and the rest are skipped.
    #[inline] // for each publish
    pub(crate) fn receive(
        &mut self,
        log_id: LogId,
        from: Position,
        to: Position,
        kept: u64,
        deferred: &[DeferredPublish],
        now: Now,
    ) {
        self.counters.messages += to.seq - from.seq;
        self.has_grown = true;
        let until = from.seq + kept;
        let extend = |cursor: &mut ChannelCursor| cursor.extend(until, to);
        if deferred.is_empty() {
            self.cursors.change(log_id, extend);
        } else if let Some(mut cursor) = self.cursors.take(log_id) {
            extend(&mut cursor);
            for publish in deferred.iter().filter(|publish| publish.pending.position.seq < until) {
                self.defer_publish(&mut cursor, publish, now);
            }
            self.cursors.put(log_id, cursor);
        }
    }

    /// Makes a deferred publish pending, unless it is finished at another node.
    pub(crate) fn defer_publish(
        &mut self,
        cursor: &mut ChannelCursor,
        publish: &DeferredPublish,
        now: Now,
    ) {
        let pending = publish.pending.clone();
        let seq = pending.position.seq;
        // A jump means that it was cancelled before the channel had found it.
        if cursor.elsewhere.contains(seq) || cursor.kept.contains(seq) || cursor.jumps.contains(seq)
        {
            return;
        }
        if seq >= cursor.next.seq {
            cursor.add_pending_ahead(&pending);
        }
        self.defer(pending, publish.due.after_step(now));
    }

    /// Takes the deferred publishes of a log up to `until`, which the channel has lacked. Returns
    /// whether it did.
    pub(crate) fn add_found_deferred(
        &mut self,
        log_id: LogId,
        found: &[DeferredPublish],
        until: Position,
        now: Now,
    ) -> bool {
        // One of them may be about to become a dead letter.
        if !self.unread_letters.is_empty() {
            return false;
        }
        let Some(mut cursor) = self.cursors.take(log_id) else { return false };
        for publish in found {
            if cursor.will_read(publish.pending.position.seq) {
                self.defer_publish(&mut cursor, publish, now);
            }
        }
        cursor.deferred_until = until;
        if until >= cursor.deferred_from {
            cursor.deferred_from = Position::default();
            self.write_whole();
        }
        self.cursors.put(log_id, cursor);
        true
    }

    /// Sets or replaces the cursor of a log.
    pub(crate) fn set_cursor(&mut self, log_id: LogId, cursor: ChannelCursor) {
        self.cursors.take(log_id);
        self.cursors.put(log_id, cursor);
        self.is_dirty = true;
    }

    /// Begins to read a log whose records were released earlier.
    pub(crate) fn add_released(&mut self, log_id: LogId, cursor: ChannelCursor, wakes: &mut Wakes) {
        self.counters.messages += cursor.depth();
        self.cursors.put(log_id, cursor);
        self.write_whole();
        self.wake_for(self.waiting(), wakes);
    }

    /// Where the channel began in the own log.
    pub(crate) const fn began_at(&self) -> Position {
        self.began_at
    }

    pub(crate) const fn set_began_at(&mut self, position: Position) {
        self.began_at = position;
        self.is_dirty = true;
    }

    pub(crate) const fn lacks_before(&self) -> Option<i64> {
        self.lacks_before
    }

    pub(crate) const fn set_lacks_before(&mut self, time: Option<i64>) {
        self.lacks_before = time;
    }

    /// Takes messages from before the position at which the channel began.
    pub(crate) fn receive_missed(
        &mut self,
        ready: Vec<PendingMessage>,
        deferred: Vec<DeferredPublish>,
        wakes: &mut Wakes,
    ) {
        self.counters.messages += (ready.len() + deferred.len()) as u64;
        for publish in deferred {
            self.defer(publish.pending, publish.due);
        }
        self.add_ready(ready, wakes);
    }

    /// Skips the records of a log from `from` up to `to`, which the channel never gets.
    pub(crate) fn skip(&mut self, log_id: LogId, from: u64, to: Position) {
        self.is_dirty |= self.cursors.change(log_id, |cursor| cursor.skip(from, to)).is_some();
    }

    /// Drops the unfinished messages before the `ends` of their logs. Of the messages in other
    /// logs, it drops the ones that `is_older` selects. All others stay with their consumers.
    pub(crate) fn drop_older(
        &mut self,
        ends: &Ends,
        is_older: impl Fn(&PendingMessage) -> bool,
        wakes: &mut Wakes,
    ) {
        for (&log_id, &(end, deferred)) in ends {
            let Some(mut cursor) = self.cursors.take(log_id) else { continue };
            let end = end.min(cursor.end);
            if cursor.next < end {
                cursor.pass(end, deferred);
                self.is_dirty = true;
            }
            cursor.end_replay_of(&Ranges::below(end.seq));
            self.report_finished(log_id, 0, end.seq);
            self.cursors.put(log_id, cursor);
        }
        if ends.get(&LogId::OWN).is_some_and(|(end, _)| *end >= self.began_at) {
            self.set_began_at(Position::default());
        }

        let is_dropped = |pending: &PendingMessage| is_before(ends, pending, &is_older);
        let dropped = self.pending.iter().map(|(_, it)| it).filter(|it| is_dropped(it));
        for pending in Vec::from_iter(dropped.cloned()) {
            self.pending.updates.finish_one(&pending);
        }
        self.withdraw(is_dropped, wakes);
        self.wake_for(self.waiting(), wakes);
    }

    /// The number of messages that [`drop_older`](Self::drop_older) would drop.
    pub(crate) fn count_older(
        &self,
        ends: &Ends,
        is_older: impl Fn(&PendingMessage) -> bool,
    ) -> u64 {
        let unread = ends.iter().filter_map(|(&log_id, &(end, deferred))| {
            Some(self.cursors.get(log_id)?.depth_before(end, deferred))
        });
        let pending = self.pending.iter().filter(|(_, it)| is_before(ends, it, &is_older));
        unread.sum::<u64>() + pending.count() as u64
    }

    /// Reports to the replicas that the channel does not need these records.
    pub(crate) fn report_finished(&mut self, log_id: LogId, from: u64, until: u64) {
        self.pending.updates.finish(log_id, from, until);
    }

    /// Stops or resumes the deliveries from a chapter that is being handed over to another node.
    pub(crate) fn set_handed_over(
        &mut self,
        log_id: LogId,
        is_handed_over: bool,
        wakes: &mut Wakes,
    ) {
        self.cursors.change(log_id, |cursor| cursor.is_handed_over = is_handed_over);
        if !is_handed_over {
            return self.wake_for(self.waiting(), wakes);
        }
        // First attempts are not reported otherwise, and a node that is stopping cannot wait long
        // for the answers.
        let in_flight =
            self.pending.in_flight().sorted().into_iter().map(|entry| entry.pending.clone());
        for pending in Vec::from_iter(in_flight.filter(|pending| pending.log_id == log_id)) {
            self.pending.report_attempts(Slot::InFlight(pending.id));
        }
    }

    /// Whether a message of this log is in flight.
    pub(crate) fn has_in_flight(&self, log_id: LogId) -> bool {
        self.pending.in_flight().sorted().into_iter().any(|entry| entry.pending.log_id == log_id)
    }

    /// Stops reading a chapter that another node delivers. Its messages in flight stay.
    pub(crate) fn demote(&mut self, log_id: LogId) {
        self.cursors.take(log_id);
        self.drop_waiting(|pending| pending.log_id == log_id);
        self.write_whole();
    }

    /// Notes messages that are finished at other nodes.
    pub(crate) fn finish_elsewhere(&mut self, log_id: LogId, done: &Ranges) {
        let Some(mut cursor) = self.cursors.take(log_id) else { return };
        let is_done = |it: &PendingMessage| it.log_id == log_id && done.contains(it.position.seq);
        let pending = self.pending.iter().filter(|(_, it)| is_done(it));
        let deferred = pending.filter(|(_, it)| cursor.will_read(it.position.seq)).count();
        cursor.forget_pending_ahead(done, deferred as u64);
        cursor.finish_elsewhere(done);
        cursor.end_replay_of(done);
        self.drop_waiting(is_done);
        self.cursors.put(log_id, cursor);
        self.is_dirty = true;
    }

    /// Moves to the end of a log in which nothing is left. The journal does not know what other
    /// nodes have finished, and a forgotten chapter has no state that could tell the next start.
    pub(crate) fn pass_finished(&mut self, log_id: LogId) {
        let has_unread = self.cursors.get(log_id).is_some_and(ChannelCursor::has_unread);
        if has_unread && self.unfinished_in(log_id) == 0 {
            self.cursors.change(log_id, ChannelCursor::skip_all);
            self.is_dirty = true;
        }
    }

    /// Whether the channel has unfinished messages in a log. Drops those that another node
    /// delivers.
    pub(crate) fn needs(&mut self, log_id: LogId) -> bool {
        let is_pending = |channel: &Self| channel.pending.places().floor(log_id).is_some();
        match self.cursors.get(log_id) {
            Some(cursor) => cursor.has_unread() || is_pending(self),
            None if is_pending(self) => {
                self.drop_waiting(|pending| pending.log_id == log_id);
                is_pending(self)
            }
            None => false,
        }
    }

    /// Forgets a log. Answers to its messages in flight are refused.
    pub(crate) fn leave_log(&mut self, log_id: LogId, wakes: &mut Wakes) {
        if self.cursors.take(log_id).is_some() {
            self.is_dirty = true;
        }
        if self.pending.places().floor(log_id).is_some() {
            self.withdraw(|pending| pending.log_id == log_id, wakes);
        }
    }

    /// Forgets the selected pending messages, also if they are in flight. All others stay with
    /// their consumers.
    pub(crate) fn withdraw(
        &mut self,
        is_selected: impl Fn(&PendingMessage) -> bool,
        wakes: &mut Wakes,
    ) {
        let in_flight = self.pending.in_flight().sorted().into_iter();
        let selected = in_flight.filter(|entry| is_selected(&entry.pending));
        for (id, by) in Vec::from_iter(selected.map(|entry| (entry.pending.id, entry.consumer))) {
            self.exhausted.remove(&id);
            if self.pending.take(id, by).is_ok() {
                self.consumers.withdrawn(by, self.pending.in_flight(), wakes);
                self.is_dirty = true;
            }
        }
        self.drop_waiting(is_selected);
    }

    /// Takes the finished records and the attempts that the replicas do not know yet, by chapter.
    /// `skipped` gives the damaged records of a chapter that readers skip.
    pub(crate) fn take_updates(
        &mut self,
        skipped: impl Fn(LogId) -> Ranges,
    ) -> BTreeMap<LogId, (Ranges, PriorAttempts)> {
        let Updates { mut finished, attempts } = std::mem::take(&mut self.pending.updates);
        // Everything before the first unfinished message is finished, except for records that
        // nobody could read.
        let behind = self.cursors.iter().filter(|(log_id, it)| {
            log_id.is_chapter()
                && it.reported_until < it.end.seq
                && it.reported_until < self.floor(*log_id, it.floor()).seq
        });
        for log_id in Vec::from_iter(behind.map(|(log_id, _)| log_id)) {
            let pending = self.pending.places().floor(log_id);
            self.cursors.change(log_id, |cursor| {
                let floor = cursor.floor();
                cursor.reported_until = pending.map_or(floor, |pending| pending.min(floor)).seq;
                let passed = Ranges::below(cursor.reported_until).without(&skipped(log_id));
                finished.extend(passed.iter().map(|(from, until)| (log_id, from, until)));
            });
        }
        finished.sort_unstable();
        let mut all = BTreeMap::<LogId, (Ranges, PriorAttempts)>::new();
        for (log_id, from, until) in finished {
            all.entry(log_id).or_default().0.insert(from, until);
        }
        for (&log_id, (done, _)) in &all {
            if self.cursors.get(log_id).is_some_and(|cursor| cursor.deferred_ahead > 0) {
                self.cursors.change(log_id, |cursor| cursor.note_finished(done));
            }
        }
        for (log_id, seq, attempt) in attempts {
            let (done, prior_attempts) = all.entry(log_id).or_default();
            if !done.contains(seq) {
                prior_attempts.insert(seq, attempt);
            }
        }
        all
    }

    /// Takes messages that are for this channel alone.
    pub(crate) fn add_ready(&mut self, all: Vec<PendingMessage>, wakes: &mut Wakes) {
        let count = all.len() as u64;
        for pending in all {
            self.pending.add_ready(pending);
        }
        self.is_dirty = true;
        self.wake_for(count, wakes);
    }

    /// The records that compaction must move.
    pub(crate) fn movable(&self) -> impl Iterator<Item = Location> {
        self.pending.iter().filter(|(_, it)| self.may_move(it)).map(|(_, it)| it.location())
    }

    /// The number of unfinished messages in one log.
    pub(crate) fn unfinished_in(&self, log_id: LogId) -> u64 {
        self.cursors.get(log_id).map_or(0, ChannelCursor::depth) + self.pending.places().len(log_id)
    }

    /// The number of unfinished messages in the own log and the compacted log.
    pub(crate) fn unreplicated(&self) -> u64 {
        self.unfinished_in(LogId::OWN) + self.pending.places().len(LogId::COMPACTED)
    }

    /// The pending messages of those two logs, except for the ones in flight.
    pub(crate) fn waiting_unreplicated(&self) -> impl Iterator<Item = &PendingMessage> {
        let waiting = self.pending.iter().filter(|(slot, _)| !slot.is_in_flight());
        waiting.map(|(_, pending)| pending).filter(|pending| !pending.log_id.is_chapter())
    }

    /// Moves the cursor of the own log to `to`, because a chapter has the messages before it.
    /// `deferred` of them were deferred publishes.
    pub(crate) fn pass_exported(&mut self, to: Position, deferred: u64) {
        self.cursors.change(LogId::OWN, |cursor| cursor.pass(to, deferred));
        self.is_dirty = true;
    }

    /// The pending messages that have a copy, each with the position of that.
    fn with_copies(&self, positions: &BTreeMap<Location, Position>) -> Vec<(Slot, Position)> {
        let pending = self.pending.iter().filter(|(_, pending)| self.may_move(pending));
        pending.filter_map(|(at, it)| Some((at, *positions.get(&it.location())?))).collect()
    }

    /// Reports that each copy in the chapter `to` is in the state of its original. Otherwise a
    /// failover during a compaction would run finished and cancelled jobs. Returns the seqs of the
    /// unfinished copies.
    pub(crate) fn report_copies(
        &mut self,
        to: LogId,
        positions: &BTreeMap<Location, Position>,
    ) -> Ranges {
        let seqs_of = |position: &Position| (position.seq, position.seq + 1);
        let copies = self.with_copies(positions);
        for &(slot, position) in &copies {
            self.pending.report_copy(slot, to, position);
        }
        let needed = Ranges::from_iter(copies.iter().map(|(_, position)| seqs_of(position)));
        let all = Ranges::from_iter(positions.values().map(seqs_of));
        for (from, until) in all.without(&needed).iter() {
            self.report_finished(to, from, until);
        }
        needed
    }

    /// Points compacted messages to their new positions in the log `to`. Returns their new seqs.
    /// A message stays where it is unless `is_needed` selects the seq of its copy.
    pub(crate) fn point_to(
        &mut self,
        to: LogId,
        positions: &BTreeMap<Location, Position>,
        is_needed: impl Fn(u64) -> bool,
    ) -> Vec<u64> {
        let mut moved = self.with_copies(positions);
        moved.retain(|(_, new)| is_needed(new.seq));
        for &(slot, new) in moved.iter() {
            self.pending.move_record(slot, to, new);
        }
        self.is_dirty |= !moved.is_empty();
        moved.into_iter().map(|(_, new)| new.seq).collect()
    }

    /// Whether a message needs its record. One that another node has finished does not: at a new
    /// position it would be delivered again.
    fn may_move(&self, pending: &PendingMessage) -> bool {
        pending.body.is_none() && !self.is_elsewhere(pending)
    }

    /// Reads new messages before `end` into memory, as many as one call may move.
    pub(crate) fn keep<D: Disk>(
        &mut self,
        id: LogId,
        log: &mut Log<D>,
        end: Position,
    ) -> io::Result<()> {
        let Some(mut cursor) = self.cursors.take(id) else { return Ok(()) };
        let kept = self.keep_from(id, log, &mut cursor, end);
        self.cursors.put(id, cursor);
        kept
    }

    fn keep_from<D: Disk>(
        &mut self,
        id: LogId,
        log: &mut Log<D>,
        cursor: &mut ChannelCursor,
        end: Position,
    ) -> io::Result<()> {
        let mut left = MOVED_MESSAGES_MAX;
        let mut bytes_left = MOVED_BYTES_MAX;
        let mut until = cursor.take_jumps();
        while left > 0 && bytes_left > 0 && cursor.next < end {
            let from = cursor.next;
            let after = log.read(from, until, &mut |record: Record<'_>| {
                left -= 1;
                bytes_left = bytes_left.saturating_sub(record.body.len() as u64);
                cursor.next = record.next;
                if record.deliver_at == 0 {
                    self.pending.add_ready(PendingMessage::new(id, &record).with_body(record.body));
                } else {
                    cursor.pass_pending(&record);
                }
                if left > 0 && bytes_left > 0 {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })?;
            cursor.next = cursor.next.max(after);
            until = cursor.take_jumps();
            if cursor.next == from {
                break;
            }
        }
        Ok(())
    }
}
