//! How far a channel has read each log of its topic.

mod counted_ranges;
mod jumps;
mod passed_bytes;
mod replay;

use std::collections::{BTreeMap, BTreeSet};

use grapevine_storage::{JUMPS_REPEATED_MAX, LogId, Position, Ranges, Record, SavedCursor};

pub(crate) use self::counted_ranges::CountedRanges;
use self::jumps::Jumps;
use self::passed_bytes::PassedBytes;
use self::replay::Replay;
use crate::in_flight::PendingMessage;
use crate::limits::{Head, Waiting};
use crate::topic_log::Age;

/// A channel's position in one log. It never moves back.
#[derive(Debug, Default)]
pub(crate) struct ChannelCursor {
    /// The first message that has never been delivered.
    pub(crate) next: Position,
    /// The channel has received the log up to here.
    pub(crate) end: Position,
    /// Ranges above `next` that the channel skips (emptied, dropped when full, or given up).
    pub(crate) jumps: Jumps,
    /// Jobs that are pending ahead of the cursor, after a move. It passes their records as it
    /// passes deferred publishes.
    pub(crate) kept: Ranges,
    /// The records of both kinds at or above `next`, which are not counted as waiting.
    pub(crate) deferred_ahead: u64,
    /// Below this position the channel may lack deferred publishes, because nobody has read them.
    pub(crate) deferred_from: Position,
    /// Below this position it lacks none, because it has looked ahead.
    pub(crate) deferred_until: Position,
    /// Some finished records of a chapter, among them those that `deferred_ahead` still counts.
    finished_ahead: Ranges,
    replay: Option<Box<Replay>>,
    pub(crate) oldest: Option<Head>,
    /// Messages that are finished at other nodes.
    pub(crate) elsewhere: CountedRanges,
    /// Positions by seq, with which long ranges of those are skipped without a read.
    shortcuts: BTreeMap<u64, Position>,
    passed_bytes: PassedBytes,
    /// The channel has reported to the replicas that all records below this seq are finished.
    pub(crate) reported_until: u64,
    /// Whether the channel has met damage in the log, and waits for its repair.
    pub(crate) waits_for_repair: bool,
    /// Whether deliveries from the chapter are stopped, because it is being handed over to another
    /// node.
    pub(crate) is_handed_over: bool,
    age: Age,
    /// Where the own log ended when the channel got this log.
    own_end: Option<u64>,
}

impl ChannelCursor {
    /// Creates a cursor that begins at `next` and has received nothing yet.
    pub(crate) fn new(age: Age, next: Position) -> Self {
        Self { next, end: next, age, ..Self::default() }
    }

    const fn is_stalled(&self) -> bool {
        self.waits_for_repair || self.is_handed_over
    }

    /// Whether the log has records that the cursor has not passed.
    pub(crate) const fn has_new(&self) -> bool {
        self.next.seq < self.end.seq
    }

    /// Whether the cursor or its replay has records to read.
    pub(crate) fn has_unread(&self) -> bool {
        self.has_new() || self.first_replayed().is_some()
    }

    /// The number of messages that are not delivered yet, without deferred ones.
    pub(crate) fn depth(&self) -> u64 {
        self.new_depth() + self.replay_depth(self.end.seq)
    }

    fn new_depth(&self) -> u64 {
        self.end.seq.saturating_sub(self.next.seq + self.passed_messages())
    }

    /// Those of [`depth`](Self::depth) before `end`. So many records there are `pending_ahead`.
    pub(crate) fn depth_before(&self, end: Position, pending_ahead: u64) -> u64 {
        let unread = Ranges::from_iter([(self.next.seq, end.seq.min(self.end.seq))]);
        let new = unread.without(&self.skipped()).count(0, u64::MAX);
        new.saturating_sub(pending_ahead) + self.replay_depth(end.seq)
    }

    /// The records ahead that the cursor skips, because they are finished.
    pub(crate) fn skipped(&self) -> Ranges {
        let mut skipped = Ranges::from_iter(self.jumps.iter().map(|jump| (jump.at, jump.to.seq)));
        skipped.union(&self.elsewhere);
        skipped
    }

    /// The records that the channel has finished, or has pending.
    pub(crate) fn passed(&self) -> Ranges {
        let mut passed = self.skipped();
        passed.insert(0, self.next.seq);
        passed.union(&self.finished_ahead);
        passed.without(&self.replay_todo())
    }

    /// Notes records that the channel has finished. Those ahead would otherwise leave no trace.
    pub(crate) fn note_finished(&mut self, done: &Ranges) {
        self.finished_ahead.union(done);
    }

    /// The number of records ahead that are finished or pending.
    fn passed_messages(&self) -> u64 {
        let mut passed = self.jumps.messages() + self.deferred_ahead;
        if !self.elsewhere.is_empty() {
            passed += self.elsewhere.count(self.next.seq, self.end.seq);
        }
        passed
    }

    /// The messages that count towards limits: `depth` without a requested replay. Their bytes may
    /// be too many while the cursor [has unmeasured](Self::has_unmeasured) records.
    pub(crate) fn unread(&self) -> Waiting {
        let all = Waiting::between(self.next, self.end, self.new_depth());
        mutant!(CancelledBytesCount, return all);
        all.without_bytes(self.passed_bytes.bytes()).and(self.missed())
    }

    /// Forgets the size of the passed records ahead, after a change to them that has not read them.
    pub(crate) fn measure_anew(&mut self) {
        self.passed_bytes = PassedBytes::unknown(self.next..self.end);
    }

    /// Skips the ranges that begin at `next`. Returns the seq up to which it may read from there.
    pub(crate) fn take_jumps(&mut self) -> u64 {
        loop {
            let to = self.jumps.take(self.next);
            let to = if self.shortcuts.is_empty() { to } else { self.take_shortcut(to) };
            if to == self.next {
                break;
            }
            self.passed_bytes.remove(self.next.offset..to.offset);
            self.next = to;
        }
        self.jumps.first_at().map_or(self.end.seq, |at| at.min(self.end.seq))
    }

    /// Where reading continues from `next`, as far as the records there are finished elsewhere.
    fn take_shortcut(&self, next: Position) -> Position {
        let unfinished = self.elsewhere.first_missing(next.seq).min(self.end.seq);
        let known = self.shortcuts.range(..=unfinished).next_back();
        known.map_or(next, |(_, position)| next.max(*position))
    }

    /// Goes on from `next` in a log of which other nodes have `finished` some records. `passed` has
    /// those and the pending ones, and `positions` has some records that follow them.
    pub(crate) fn resume(
        &mut self,
        finished: &Ranges,
        passed: &Ranges,
        positions: BTreeMap<u64, Position>,
    ) {
        let first_new = passed.first_missing(self.next.seq).min(self.end.seq);
        if let Some((_, position)) = positions.range(..=first_new).next_back() {
            // After damage, a record of the journal may have lain behind the end of this log.
            self.next = self.next.max(*position).min(self.end);
        }
        if finished.count(self.next.seq, self.end.seq) > 0 {
            self.shortcuts = positions;
        }
        self.finish_elsewhere(finished);
    }

    /// Receives the log up to `to`, but skips the records from the seq `until` on.
    #[inline] // for each publish
    pub(crate) fn extend(&mut self, until: u64, to: Position) {
        let new = std::mem::replace(&mut self.end, to)..to;
        let has_finished =
            !self.elsewhere.is_empty() && self.elsewhere.count(new.start.seq, to.seq) > 0;
        if (has_finished || until < to.seq) && !self.passed_bytes.add_unmeasured(new) {
            self.measure_anew();
        }
        self.add_jump(until, to);
    }

    /// Skips all messages from `at` up to `to`.
    pub(crate) fn skip(&mut self, at: u64, to: Position) {
        self.end = self.end.max(to);
        self.add_jump(at, to);
        self.measure_anew();
    }

    #[inline] // for each publish
    fn add_jump(&mut self, at: u64, to: Position) {
        if at < to.seq {
            self.jumps.insert(at, to);
            // Otherwise these records would be subtracted from the depth twice.
            let others = self.elsewhere.without(&Ranges::from_iter([(at, to.seq)]));
            self.elsewhere = CountedRanges::new(others);
            self.take_jumps();
        }
    }

    /// Whether the cursor has yet to read this record, and will not skip it.
    pub(crate) fn will_read(&self, seq: u64) -> bool {
        (self.next.seq..self.end.seq).contains(&seq)
            && !self.elsewhere.contains(seq)
            && !self.jumps.contains(seq)
            && !self.kept.contains(seq)
    }

    /// Whether a record is waiting: the cursor has yet to read it, and it is not pending.
    pub(crate) fn will_deliver(&self, record: &Record<'_>) -> bool {
        self.is_waiting(record.position, record.deliver_at != 0)
    }

    /// Whether a record is waiting, or is going to be replayed.
    pub(crate) fn is_unread(&self, record: &Record<'_>) -> bool {
        self.will_deliver(record) || self.will_replay(record.position.seq)
    }

    /// As [`will_deliver`](Self::will_deliver) for a record that `is_deferred` or not.
    pub(crate) fn is_waiting(&self, position: Position, is_deferred: bool) -> bool {
        // A deferred publish is pending from its release on, unless the channel has yet to find it.
        self.will_read(position.seq) && (!is_deferred || self.lacks_deferred_at(position))
    }

    /// Whether an unread record is one of [`deferred_ahead`](Self::deferred_ahead).
    pub(crate) fn is_pending_ahead(&self, record: &Record<'_>) -> bool {
        let seq = record.position.seq;
        self.kept.contains(seq) || self.will_read(seq) && !self.will_deliver(record)
    }

    /// Notes that a waiting record becomes pending. Returns `false` if it was not waiting.
    pub(crate) fn keep(&mut self, record: &PendingMessage, is_deferred: bool) -> bool {
        let is_waiting = self.is_waiting(record.position, is_deferred);
        if is_waiting {
            self.kept.insert(record.position.seq, record.position.seq + 1);
            self.add_pending_ahead(record);
        }
        is_waiting
    }

    /// Stops counting a record ahead as waiting, because it is pending.
    pub(crate) fn add_pending_ahead(&mut self, record: &PendingMessage) {
        let offset = record.position.offset;
        self.deferred_ahead += 1;
        self.passed_bytes.add(offset..offset + u64::from(record.bytes));
    }

    /// Stops counting the records among `done` as pending ahead, before they count as finished
    /// elsewhere. `deferred` of them are deferred publishes.
    pub(crate) fn forget_pending_ahead(&mut self, done: &Ranges, deferred: u64) {
        // Some of them may be finished here already. Counted twice, each would hide a waiting one.
        let mut counted = self.finished_ahead.without(&self.skipped());
        counted.union(&self.kept);
        let ahead = |records: &Ranges| records.count(self.next.seq, u64::MAX);
        let ended = ahead(&counted) - ahead(&counted.without(done));
        self.kept = self.kept.without(done);
        self.deferred_ahead = self.deferred_ahead.saturating_sub(ended + deferred);
    }

    /// Notes that the cursor has read a record which is, or once was, pending ahead of it.
    pub(crate) fn pass_pending(&mut self, record: &Record<'_>) {
        self.deferred_ahead = self.deferred_ahead.saturating_sub(1);
        self.pass_finished(record);
    }

    /// Notes that it has read a record which is finished elsewhere.
    pub(crate) fn pass_finished(&mut self, record: &Record<'_>) {
        self.passed_bytes.remove(record.position.offset..record.next.offset);
    }

    /// Skips the one record between `at` and `to`, wherever it is among the unread ones.
    pub(crate) fn skip_one(&mut self, at: Position, to: Position) {
        if self.will_replay(at.seq) {
            self.end_replay_of(&Ranges::from_iter([(at.seq, to.seq)]));
        } else if self.will_read(at.seq) {
            self.jumps.insert(at.seq, to);
            self.passed_bytes.add(at.offset..to.offset);
            self.take_jumps();
        }
    }

    /// Moves on to `to` without delivering anything. `deferred` of the messages that it passes were
    /// deferred publishes.
    pub(crate) fn pass(&mut self, to: Position, deferred: u64) {
        // A step back would deliver finished messages again.
        assert!(self.next <= to, "a cursor never moves back");
        self.next = to;
        self.deferred_ahead = self.deferred_ahead.saturating_sub(deferred);
        self.take_jumps();
        self.measure_anew();
    }

    /// Skips everything that the channel has received.
    pub(crate) fn skip_all(&mut self) {
        self.next = self.next.max(self.end);
        self.replay = None;
        self.deferred_ahead = 0;
        self.jumps = Jumps::default();
        self.measure_anew();
    }

    /// Notes messages that are finished at other nodes.
    pub(crate) fn finish_elsewhere(&mut self, done: &Ranges) {
        let skipped = self.jumps.iter().map(|jump| (jump.at, jump.to.seq));
        let mut all = std::mem::take(&mut self.elsewhere).into_ranges();
        all.union(&done.without(&skipped.collect()));
        self.elsewhere = CountedRanges::new(all);
        if self.elsewhere.first_missing(self.next.seq) >= self.end.seq {
            self.next = self.next.max(self.end);
        }
        self.take_jumps();
        self.measure_anew();
    }

    /// Whether the channel may meet deferred publishes that are not pending.
    pub(crate) fn is_behind_deferred(&self) -> bool {
        self.next < self.deferred_from
    }

    /// Whether a deferred publish at this unread position has yet to become pending.
    pub(crate) fn lacks_deferred_at(&self, position: Position) -> bool {
        (self.deferred_until..self.deferred_from).contains(&position)
    }

    /// The position up to which all deferred publishes are pending or finished.
    pub(crate) fn known_end(&self) -> Position {
        if self.is_behind_deferred() { self.next.max(self.deferred_until) } else { self.end }
    }

    /// Whether a checkpoint with only the changes leaves some of the jumps out.
    fn has_many_jumps(&self) -> bool {
        self.jumps.len() > JUMPS_REPEATED_MAX
    }

    /// The cursor as the journal stores it: in a whole checkpoint, or in one with the changes.
    pub(crate) fn saved(&self, is_whole: bool) -> SavedCursor {
        // A start searches the log for deferred publishes from `known_end` on.
        let is_behind = self.is_behind_deferred();
        SavedCursor {
            next: self.next,
            known_end: self.known_end(),
            deferred_ahead: if is_behind {
                self.kept.count(self.next.seq, u64::MAX)
            } else {
                self.deferred_ahead
            },
            jumps: if is_whole || !self.has_many_jumps() {
                self.jumps.iter().collect()
            } else {
                self.jumps.unsaved().collect()
            },
        }
    }
}

/// The cursors of one channel. Their sums cost the same for any number of logs.
#[derive(Debug, Default)]
pub(crate) struct ChannelCursors {
    own: ChannelCursor,
    others: BTreeMap<LogId, ChannelCursor>,
    /// Those of `others` that have unread records, oldest first.
    unread: BTreeSet<(Age, LogId)>,
    /// Sums over `others`.
    depth: u64,
    waiting: Waiting,
    /// Those of `others` that cannot be read for now, and the sum of their depths.
    stalled: BTreeSet<LogId>,
    stalled_depth: u64,
    /// Number of those that wait for a repair.
    awaited_repairs: usize,
    /// Number of `others` that are in a replay.
    replays: usize,
}

impl ChannelCursors {
    /// Creates the cursors of a channel that starts reading the topic's own log at `next`.
    pub(crate) fn new(next: Position) -> Self {
        Self { own: ChannelCursor::new(Age::default(), next), ..Self::default() }
    }

    pub(crate) fn get(&self, log_id: LogId) -> Option<&ChannelCursor> {
        if log_id == LogId::OWN { Some(&self.own) } else { self.others.get(&log_id) }
    }

    /// Takes a cursor out. After a change, [`put`](Self::put) it back.
    pub(crate) fn take(&mut self, log_id: LogId) -> Option<ChannelCursor> {
        if log_id == LogId::OWN {
            return Some(std::mem::take(&mut self.own));
        }
        let cursor = self.others.remove(&log_id)?;
        self.unread.remove(&(cursor.age, log_id));
        self.depth -= cursor.depth();
        self.replays -= usize::from(cursor.first_replayed().is_some());
        if cursor.is_stalled() {
            self.stalled.remove(&log_id);
            self.stalled_depth -= cursor.depth();
            self.awaited_repairs -= usize::from(cursor.waits_for_repair);
        }
        self.waiting = self.waiting.without(cursor.unread());
        Some(cursor)
    }

    /// Adds the cursor of a log that has none.
    pub(crate) fn put(&mut self, log_id: LogId, mut cursor: ChannelCursor) {
        cursor.settle_replay();
        if !cursor.has_new() {
            // Deferred publishes that were damaged or lost have been passed as well.
            cursor.deferred_ahead = 0;
            cursor.finished_ahead = Ranges::new();
            cursor.measure_anew();
        }
        if !cursor.elsewhere.is_empty() {
            cursor.elsewhere.move_bounds(cursor.next.seq, cursor.end.seq);
        }
        if log_id == LogId::OWN {
            self.own = cursor;
            return;
        }
        cursor.own_end.get_or_insert(self.own.end.seq);
        if cursor.has_unread() {
            self.unread.insert((cursor.age, log_id));
        }
        self.depth += cursor.depth();
        self.replays += usize::from(cursor.first_replayed().is_some());
        if cursor.is_stalled() {
            self.stalled.insert(log_id);
            self.stalled_depth += cursor.depth();
            self.awaited_repairs += usize::from(cursor.waits_for_repair);
        }
        self.waiting = self.waiting.and(cursor.unread());
        self.others.insert(log_id, cursor);
    }

    /// Changes the cursor of a log, if there is one.
    #[inline] // for each publish
    pub(crate) fn change<R>(
        &mut self,
        log_id: LogId,
        change: impl FnOnce(&mut ChannelCursor) -> R,
    ) -> Option<R> {
        if log_id == LogId::OWN {
            return Some(change(&mut self.own));
        }
        let mut cursor = self.take(log_id)?;
        let before = cursor.next;
        let result = change(&mut cursor);
        assert!(before <= cursor.next, "a cursor never moves back");
        self.put(log_id, cursor);
        Some(result)
    }

    /// All cursors, ordered by the ids of their logs.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LogId, &ChannelCursor)> {
        let others = self.others.iter().map(|(&log_id, cursor)| (log_id, cursor));
        std::iter::once((LogId::OWN, &self.own)).chain(others)
    }

    /// The ids of all logs that have a cursor.
    pub(crate) fn logs(&self) -> Vec<LogId> {
        self.iter().map(|(log_id, _)| log_id).collect()
    }

    /// The logs with unread records: the own log, then the oldest first.
    pub(crate) fn with_unread(&self) -> impl Iterator<Item = LogId> {
        let own = self.own.has_new().then_some(LogId::OWN);
        own.into_iter().chain(self.unread.iter().map(|&(_, log_id)| log_id))
    }

    /// The first of [`with_unread`](Self::with_unread).
    pub(crate) fn first_unread(&self) -> Option<LogId> {
        if self.own.has_new() {
            Some(LogId::OWN)
        } else if self.unread.is_empty() {
            None
        } else {
            self.unread.first().map(|&(_, log_id)| log_id)
        }
    }

    /// Those of [`with_unread`](Self::with_unread) that can be read now.
    pub(crate) fn readable(&self) -> impl Iterator<Item = LogId> {
        self.with_unread().filter(|log_id| !self.stalled.contains(log_id))
    }

    /// The first of [`readable`](Self::readable).
    pub(crate) fn first_readable(&self) -> Option<LogId> {
        if self.stalled.is_empty() { self.first_unread() } else { self.readable().next() }
    }

    /// The log to deliver from. A chapter comes before the messages that the own log got after it.
    /// Otherwise it would wait for as long as the consumers are behind the publishers.
    pub(crate) fn next_to_read(&self) -> Option<LogId> {
        let first = self.first_readable();
        if first != Some(LogId::OWN) || self.unread.is_empty() {
            return first;
        }
        let is_due = |log_id: &LogId| {
            let own_end = self.others.get(log_id).and_then(|cursor| cursor.own_end);
            log_id.is_chapter() && own_end.is_some_and(|end| end <= self.own.next.seq)
        };
        self.readable().nth(1).filter(is_due).or(first)
    }

    /// Those of [`depth`](Self::depth) that cannot be read now.
    pub(crate) const fn stalled_depth(&self) -> u64 {
        self.stalled_depth
    }

    /// Whether the channel waits for the repair of any log.
    pub(crate) const fn wait_for_repair(&self) -> bool {
        self.awaited_repairs > 0
    }

    /// Whether this chapter is being handed over to another node.
    pub(crate) fn is_handed_over(&self, log_id: LogId) -> bool {
        self.stalled.contains(&log_id) && self.get(log_id).is_some_and(|it| it.is_handed_over)
    }

    /// Whether a chapter that is being handed over has unread messages, while a later chapter of
    /// the same writer is still delivered here.
    pub(crate) fn would_pass_handed_over(&self) -> bool {
        let waiting = self.stalled.iter().filter_map(|log_id| self.get(*log_id));
        waiting.filter(|older| older.is_handed_over && older.has_unread()).any(|older| {
            self.others
                .values()
                .any(|later| !later.is_handed_over && older.age.precedes(&later.age))
        })
    }

    /// Whether a readable chapter has unread records, and its writer wrote it before a chapter that
    /// `is_meant` selects. An export may be written after a chapter with newer messages, which then
    /// does not count.
    pub(crate) fn has_unread_before(&self, is_meant: impl Fn(LogId) -> bool) -> bool {
        let readable = self.unread.iter().filter(|(_, log_id)| !self.stalled.contains(log_id));
        let some_id = |cursor: &ChannelCursor| cursor.oldest.map(|head| head.stamp.id);
        readable.filter_map(|(_, log_id)| self.get(*log_id)).any(|earlier| {
            self.others.iter().any(|(&log_id, later)| {
                let is_newer = some_id(earlier).zip(some_id(later)).is_some_and(|(a, b)| a > b);
                earlier.age.precedes(&later.age) && !is_newer && is_meant(log_id)
            })
        })
    }

    /// The number of messages that are not delivered yet, without deferred ones.
    pub(crate) fn depth(&self) -> u64 {
        self.own.depth() + self.depth
    }

    /// The messages that count towards limits.
    pub(crate) fn unread(&self) -> Waiting {
        self.own.unread().and(self.waiting)
    }

    /// Whether a replay has brought this message back.
    pub(crate) fn is_replayed(&self, message: &PendingMessage) -> bool {
        self.get(message.log_id).is_some_and(|cursor| cursor.is_replayed(message.position.seq))
    }

    /// See [`ChannelCursor::never_expires`].
    pub(crate) fn never_expires(&self, message: &PendingMessage) -> bool {
        self.get(message.log_id).is_some_and(|cursor| cursor.never_expires(message.position.seq))
    }

    /// Whether a replay has unread messages.
    pub(crate) const fn has_replay(&self) -> bool {
        self.replays > 0
    }
}
