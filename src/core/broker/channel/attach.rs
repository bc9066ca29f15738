//! Lets a channel go on in a log where it has stopped: at a start, a handover or a failover.
//!
//! The replicas know what is finished and what has run. The journal may know more, if this node has
//! delivered the log before. Each message that has run becomes pending, and the cursor goes to the
//! first new record. All others stay unread.

use grapevine_storage::{Attempt, Disk, Log, LogId, Position, PriorAttempts, Ranges, SavedMessage};

use super::Channel;
use super::saved::CHECKED_MAX;
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::in_flight::{PendingMessage, Turn};
use crate::job::Job;
use crate::progress::Progress;
use crate::topic::failover::InactiveCursor;
use crate::topic::recovery::is_in;
use crate::topic_log::DeferredPublish;

/// A log that a channel resumes reading after a start or a failover.
pub(crate) struct RestoredLog<'a, D: Disk> {
    pub(crate) id: LogId,
    pub(crate) records: &'a Log<D>,
    /// Deferred publishes that the channel's saved state may lack.
    pub(crate) deferred: &'a [DeferredPublish],
}

/// A message that is about to become pending.
struct Unfinished {
    saved: SavedMessage,
    has_run: bool,
}

/// Whether the journal, which knows the delayed publishes before `known_end`, says nothing of a
/// record. It may know of finished ones that the replicas have not heard of.
fn is_unknown(record: &SavedMessage, cursor: &ChannelCursor, known_end: Position) -> bool {
    let is_known_delayed = record.deliver_at != 0 && record.position < known_end;
    cursor.will_read(record.position.seq) && !is_known_delayed
}

fn united(mut ranges: Ranges, more: &Ranges) -> Ranges {
    ranges.union(more);
    ranges
}

impl Channel {
    /// Resumes reading a log. `cursor` has the end of the log, and `journal` what this node has
    /// saved. Returns the jobs whose records are missing or damaged for now.
    pub(crate) fn attach<D: Disk>(
        &mut self,
        log: RestoredLog<'_, D>,
        mut cursor: ChannelCursor,
        journal: InactiveCursor,
        progress: Progress,
        now: Now,
    ) -> PriorAttempts {
        let RestoredLog { id, records: log, deferred } = log;
        let InactiveCursor { cursor: saved, pending } = journal;
        let Progress { finished, replayed, mut jobs, mut records, positions } = progress;
        let (replay_from, replay) = replayed.unwrap_or_default();
        let replayed = &replay.records;
        debug_assert!(self.cursors.get(id).is_none() || id == LogId::OWN, "a log is attached once");

        // After a power failure a chapter may be shorter. The other replicas send the rest.
        cursor.next = saved.next.max(log.start()).min(cursor.end);
        cursor.jumps = saved.jumps.into_iter().filter(|jump| jump.to <= cursor.end).collect();
        let is_replayed = |it: &SavedMessage| replayed.contains(it.position.seq);
        records.retain(|it| is_unknown(it, &cursor, saved.known_end) || is_replayed(it));
        let skipped = united(finished.clone(), replayed);
        let passed = united(records.iter().map(|it| seqs_of(it.position)).collect(), &skipped);
        cursor.resume(&skipped, &passed, positions);
        self.is_dirty |= cursor.next != saved.next;
        self.has_grown |= saved.known_end != cursor.end;

        let mut pending_ahead = 0;
        let mut unfinished = log.skipped();
        for mut message in merged(pending, records).into_iter().map(Unfinished::from) {
            let seq = message.saved.position.seq;
            unfinished.insert(seq, seq + 1);
            if !is_in(log, &message.saved) || finished.contains(seq) {
                self.is_dirty = true;
                continue;
            }
            if seq >= cursor.next.seq && !replayed.contains(seq) {
                pending_ahead += 1;
                // The cursor skips the delayed publishes that it knows. Any other pending record
                // ahead of it would be delivered twice.
                if !message.is_delayed_publish_before(saved.known_end) {
                    cursor.kept.insert(seq, seq + 1);
                }
            }
            message.add_attempt(jobs.remove(&seq), now);
            self.take_in(&message, now);
        }
        if !replayed.is_empty() {
            cursor.add_replay(&replay, &unfinished, replay_from);
        }
        // A cursor that was still looking ahead has saved no count of what it had found.
        cursor.deferred_ahead = pending_ahead.max(saved.deferred_ahead);
        // `elsewhere` counts the deferred publishes that are finished. Without it, only the journal
        // knows how many of them the cursor is going to pass. But that count is too high if a full
        // disk has freed files after the last checkpoint.
        if !passed.is_empty() || saved.next < log.start() {
            cursor.deferred_ahead = pending_ahead;
            count_finished_ahead(&mut cursor, deferred, saved.known_end, &unfinished);
        }

        let from = saved.known_end.max(cursor.deferred_from);
        let lacking = deferred.iter().filter(|publish| publish.pending.position.seq >= from.seq);
        self.add_lacking_deferred(&mut cursor, lacking, &mut unfinished, now);
        let behind = Ranges::from_iter([(log.start().seq, cursor.next.seq)]);
        self.report_finished_in_journal(id, &behind.without(&unfinished).without(&skipped));
        let may_come = |seq| seq >= cursor.next.seq || unfinished.contains(seq);
        jobs.retain(|&seq, _| may_come(seq) && !finished.contains(seq));
        self.put_attached(id, cursor);
        jobs
    }

    /// Adds the cursor of a log whose messages are pending now, and checks the result.
    fn put_attached(&mut self, id: LogId, cursor: ChannelCursor) {
        debug_assert!(cursor.next <= cursor.end, "a cursor is within its log");
        self.cursors.put(id, cursor);
        if cfg!(debug_assertions) && self.pending.len() <= CHECKED_MAX {
            self.assert_one_place();
        }
    }

    /// Reports the finished messages that the journal has, and the chapter's saved state lacks.
    /// Otherwise the next primary would repeat all of them behind an unfinished one.
    fn report_finished_in_journal(&mut self, log_id: LogId, finished: &Ranges) {
        for (from, until) in finished.iter() {
            self.report_finished(log_id, from, until);
        }
    }

    /// Makes the deferred publishes pending that are not among the `unfinished` records yet.
    fn add_lacking_deferred<'a>(
        &mut self,
        cursor: &mut ChannelCursor,
        publishes: impl Iterator<Item = &'a DeferredPublish>,
        unfinished: &mut Ranges,
        now: Now,
    ) {
        let mut added = Ranges::new();
        for publish in publishes {
            let PendingMessage { log_id, position, .. } = publish.pending;
            let is_compacted =
                !log_id.is_chapter() && self.copies.contains(&publish.pending.stamp());
            if !is_compacted && !unfinished.contains(position.seq) {
                added.insert(position.seq, position.seq + 1);
                self.defer_publish(cursor, publish, now);
            }
        }
        unfinished.union(&added);
    }

    /// Gives its job to a record that has arrived, or was repaired, since its log was attached.
    pub(crate) fn attach_job(
        &mut self,
        record: &PendingMessage,
        is_deferred: bool,
        attempt: Attempt,
        now: Now,
    ) {
        let PendingMessage { log_id, position, id, timestamp, .. } = *record;
        let is_taken = match self.pending.find(record) {
            Some((slot, pending)) => !pending.has_run() && self.pending.take_at(slot).is_some(),
            None => self.cursors.change(log_id, |it| it.keep(record, is_deferred)) == Some(true),
        };
        if !is_taken {
            return; // it is finished, or has run here meanwhile
        }

        let saved = SavedMessage { log_id, position, id, attempts: 0, timestamp, deliver_at: 0 };
        let mut message = Unfinished::from(saved);
        message.add_attempt(Some(attempt), now);
        self.take_in(&message, now);
        self.is_dirty = true;
    }

    /// Makes a message of the journal pending again.
    pub(super) fn take_in_saved(&mut self, saved: SavedMessage, now: Now) {
        self.take_in(&Unfinished::from(saved), now);
    }

    fn take_in(&mut self, Unfinished { saved, has_run }: &Unfinished, now: Now) {
        let job = has_run.then_some(Job::with_attempts(saved.attempts));
        let pending = PendingMessage { job, ..PendingMessage::saved(saved) };
        if saved.deliver_at == 0 {
            return self.pending.add_ready(pending);
        }
        // Later messages of its key may pass a delayed publish, but not a job that has failed.
        let turn = if *has_run { Turn::Has } else { Turn::Waits };
        self.defer(PendingMessage { turn, ..pending }, now.due(saved.deliver_at, saved.timestamp));
    }
}

/// The messages of the journal and of the log, each once, in the order of the log.
fn merged(mut journal: Vec<SavedMessage>, records: Vec<SavedMessage>) -> Vec<SavedMessage> {
    journal.extend(records);
    journal.sort_by_key(|it| (it.position, std::cmp::Reverse(it.attempts)));
    journal.dedup_by_key(|it| it.position);
    journal
}

impl From<SavedMessage> for Unfinished {
    fn from(saved: SavedMessage) -> Self {
        Self { saved, has_run: saved.attempts > 0 }
    }
}

impl Unfinished {
    fn is_delayed_publish_before(&self, end: Position) -> bool {
        let SavedMessage { attempts, deliver_at, position, .. } = self.saved;
        attempts == 0 && deliver_at != 0 && position.seq < end.seq
    }

    /// Takes what the replicas know about this message. It wins against the journal by its version.
    fn add_attempt(&mut self, attempt: Option<Attempt>, now: Now) {
        let Some(attempt) = attempt else { return };
        sometimes!("failed_job_attached");
        self.has_run = true;
        if attempt >= Attempt::new(self.saved.attempts, self.saved.deliver_at) {
            self.saved.attempts = attempt.attempts;
            // The end of a delay is not reported to other nodes.
            self.saved.deliver_at = if attempt.due > now.wall { attempt.due } else { 0 };
        }
    }
}

/// A crash may have left only the journal to know that a deferred publish before `known_end` is
/// finished. If its record counted as waiting, a limit would drop a job too early.
fn count_finished_ahead(
    cursor: &mut ChannelCursor,
    deferred: &[DeferredPublish],
    known_end: Position,
    unfinished: &Ranges,
) {
    let is_passed = |it: &Position| {
        *it < known_end
            && cursor.will_read(it.seq)
            && !cursor.lacks_deferred_at(*it)
            && !unfinished.contains(it.seq)
    };
    let positions = deferred.iter().map(|publish| publish.pending.position);
    cursor.deferred_ahead += positions.filter(is_passed).count() as u64;
}

const fn seqs_of(position: Position) -> (u64, u64) {
    (position.seq, position.seq + 1)
}
