//! Keeps a channel in step with the topic's logs as they grow, are added or removed, and are
//! compacted.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use grapevine_storage::{Disk, Log, LogId, Position, PriorAttempts, Ranges, Record};

use super::{Channel, CompactedId};
use crate::Wakes;
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::in_flight::PendingMessage;
use crate::job::{End, Job};
use crate::pending_messages::Slot;
use crate::topic::compaction::{MOVED_BYTES_MAX, MOVED_MESSAGES_MAX};
use crate::topic::replication::Updates;
use crate::topic_log::{DeferredPublish, Location};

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

    /// Drops the unfinished messages before the `ends` of their logs. Each end comes with the
    /// number of records before it that are pending ahead of the cursor. Of the messages in other
    /// logs, it drops the ones that `is_older` selects.
    pub(crate) fn drop_older(
        &mut self,
        ends: &BTreeMap<LogId, (Position, u64)>,
        is_older: impl Fn(&PendingMessage) -> bool,
        wakes: &mut Wakes,
    ) {
        for (&log_id, &(end, deferred)) in ends {
            let Some(mut cursor) = self.cursors.take(log_id) else { continue };
            let unread = cursor.next..end.min(cursor.end);
            if !unread.is_empty() {
                cursor.pass(unread.end, deferred);
                self.report_finished(log_id, 0, unread.end.seq);
                self.is_dirty = true;
            }
            self.cursors.put(log_id, cursor);
        }
        let is_dropped = |pending: &PendingMessage| match ends.get(&pending.log_id) {
            Some((end, _)) => pending.position < *end,
            None => is_older(pending),
        };
        let dropped = self.pending.iter().map(|(_, it)| it).filter(|it| is_dropped(it));
        let dropped = Vec::from_iter(dropped.cloned());
        if !dropped.is_empty() {
            self.keep_pending(|pending| !is_dropped(pending), wakes);
            for pending in &dropped {
                self.pending.updates.finish_one(pending);
            }
            self.wake_for(self.waiting(), wakes);
        }
    }

    /// Reports to the replicas that the channel does not need these records.
    pub(crate) fn report_finished(&mut self, log_id: LogId, from: u64, until: u64) {
        self.pending.updates.finish(log_id, from, until);
    }

    /// Reports that for the selected messages of compacted chapters, which no cursor covers.
    pub(crate) fn report_compacted(&mut self, is_finished: impl Fn(&PendingMessage) -> bool) {
        let compacted = self.pending.iter().map(|(_, it)| it).filter(|it| it.log_id.is_compacted());
        for pending in Vec::from_iter(compacted.filter(|it| is_finished(it)).cloned()) {
            self.pending.updates.finish_one(&pending);
        }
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

    /// The records of a log from `from` on that the channel has finished, given that it has got
    /// all of them up to `end`.
    pub(crate) fn finished_from(&self, log_id: LogId, from: u64, end: u64) -> Ranges {
        let cursor = self.cursors.get(log_id);
        let mut passed = Ranges::below(cursor.map_or(end, |cursor| cursor.next.seq));
        if let Some(cursor) = cursor {
            passed.union(&cursor.elsewhere);
        }
        let pending = self.pending.iter().filter(|(_, it)| it.log_id == log_id);
        let mut seqs = Vec::from_iter(pending.map(|(_, it)| it.position.seq));
        seqs.sort_unstable();
        let pending = Ranges::from_iter(seqs.into_iter().map(|seq| (seq, seq + 1)));
        passed.without(&Ranges::below(from)).without(&pending)
    }

    /// Notes messages that are finished at other nodes.
    pub(crate) fn finish_elsewhere(&mut self, log_id: LogId, done: &Ranges) {
        let Some(mut cursor) = self.cursors.take(log_id) else { return };
        let is_done = |it: &PendingMessage| it.log_id == log_id && done.contains(it.position.seq);
        let pending = self.pending.iter().filter(|(_, it)| is_done(it));
        let deferred = pending.filter(|(_, it)| cursor.will_read(it.position.seq)).count();
        cursor.forget_pending_ahead(done, deferred as u64);
        cursor.finish_elsewhere(done);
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
                && it.reported_until < self.floor(*log_id, it.next).seq
        });
        for log_id in Vec::from_iter(behind.map(|(log_id, _)| log_id)) {
            let pending = self.pending.places().floor(log_id);
            self.cursors.change(log_id, |cursor| {
                cursor.reported_until =
                    pending.map_or(cursor.next, |pending| pending.min(cursor.next)).seq;
                let passed = Ranges::below(cursor.reported_until).without(&skipped(log_id));
                finished.extend(passed.iter().map(|(from, until)| (log_id, from, until)));
            });
        }
        finished.sort_unstable();
        let mut all = BTreeMap::<LogId, (Ranges, PriorAttempts)>::new();
        for (log_id, from, until) in finished {
            all.entry(log_id).or_default().0.insert(from, until);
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

    /// Moves the cursor of a log. `fresh` is the cursor to start from if the channel has finished
    /// the log and has none.
    pub(crate) fn go_to(
        &mut self,
        log_id: LogId,
        fresh: ChannelCursor,
        step: &crate::topic::seek::Step,
    ) {
        let mut cursor = self.cursors.take(log_id).unwrap_or(fresh);
        cursor.go_to(step);
        self.cursors.put(log_id, cursor);
        // A checkpoint with only the changes could not take jumps back.
        self.write_whole();
    }

    /// Lets the cursors pass the messages that a seek to `targets` has left pending ahead of them.
    pub(crate) fn note_kept(&mut self, targets: &BTreeMap<LogId, Position>) {
        if self.is_ordered() {
            // The older messages of their keys must come first.
            let is_replayed = |it: &PendingMessage| {
                !it.is_held && targets.get(&it.log_id).is_some_and(|at| it.position >= *at)
            };
            for pending in self.drop_waiting(is_replayed) {
                self.pending.add_behind(pending);
            }
        }

        let is_ahead = |it: &PendingMessage| {
            let cursor = self.cursors.get(it.log_id).filter(|_| targets.contains_key(&it.log_id));
            cursor.is_some_and(|cursor| it.position >= cursor.next)
        };
        let ahead = self.pending.iter().filter(|(_, it)| is_ahead(it));
        let mut ahead = Vec::from_iter(ahead.map(|(_, it)| (it.log_id, it.position.seq)));
        ahead.sort_unstable();
        for &log_id in targets.keys() {
            let of_log = ahead.iter().filter(|(id, _)| *id == log_id);
            let kept = Ranges::from_iter(of_log.map(|&(_, seq)| (seq, seq + 1)));
            self.cursors.change(log_id, |cursor| {
                cursor.kept.union(&kept);
                cursor.deferred_ahead = cursor.kept.count(cursor.next.seq, u64::MAX);
                cursor.measure_anew();
            });
        }
    }

    /// Forgets the pending messages, except for those that `keeps` selects. Of these, the ones in
    /// flight become ready again, and their delivery does not count as an attempt.
    pub(crate) fn keep_pending(
        &mut self,
        keeps: impl Fn(&PendingMessage) -> bool,
        wakes: &mut Wakes,
    ) {
        let mut all = Vec::new();
        for (slot, pending) in self.pending.iter() {
            let mut pending = pending.clone();
            let is_running = slot.is_in_flight() && !self.exhausted.contains_key(&pending.id);
            // Its worker has not failed, so this must not be the end of its last attempt.
            if is_running && !mutant!(SeekCostsAttempt) {
                let settle = |job: Job| job.settle(pending.id, End::Recalled, &self.rules).0;
                pending.job = pending.job.map(settle);
            }
            all.push((self.pending.due_at(slot), pending));
        }
        self.report_compacted(|pending| !keeps(pending));
        self.clear_pending(wakes);
        for (due, pending) in all.into_iter().filter(|(_, pending)| keeps(pending)) {
            if let Some(due) = due {
                self.defer(pending, due);
            } else {
                self.pending.add_ready(pending);
            }
        }
        self.note_compacted_ids();
    }

    /// Notes the pending messages in compacted logs and chapters. Their old files may still be
    /// there for a replay.
    pub(crate) fn note_compacted_ids(&mut self) {
        let moved = self.pending.iter().filter(|(_, pending)| pending.log_id.is_compacted());
        self.compacted_ids =
            moved.map(|(_, pending)| CompactedId::new(pending.log_id, pending.stamp())).collect();
    }
}
