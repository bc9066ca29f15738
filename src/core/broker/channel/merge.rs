//! Reads the logs of a topic merged by id, for `in_order` and for replays.
//!
//! Two logs may have the same message, because an export has left a retained original: it lacked
//! the space to copy the whole file, a consumer gave the message back after that copy, or release
//! 0.2.0 made it. The two records then follow each other, and a replay delivers only the first.

use grapevine_storage::{Disk, LogId, Position, Record};

use super::Channel;
use crate::clock::Stamp;
use crate::cursor::ChannelCursor;
use crate::in_flight::PendingMessage;
use crate::topic::gauge::first_at;
use crate::topic_log::TopicLogs;

impl Channel {
    /// The log with the oldest unread message, and the id from which on another log has one that
    /// is at least as old. Of two records with one id, a replayed one comes last.
    pub(super) fn oldest_unread<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
    ) -> Option<(LogId, u64)> {
        if self.cursors.readable().nth(1).is_none() {
            return Some((self.cursors.first_readable()?, u64::MAX));
        }
        // Only the log that was read last has a head that is not known.
        let is_unknown =
            |log_id: &LogId| self.cursors.get(*log_id).is_some_and(|it| head(it).is_none());
        for log_id in Vec::from_iter(self.cursors.readable().filter(is_unknown)) {
            self.first_unread_id(logs, log_id);
        }
        let mut oldest = None;
        let mut until_id = u64::MAX;
        for log_id in self.cursors.readable().filter(|log_id| logs.get(*log_id).is_some()) {
            let cursor = self.cursors.get(log_id)?;
            let is_replayed =
                cursor.is_replaying() && !cursor.unfinished_in_replay.contains(cursor.next.seq);
            let first = (head(cursor).unwrap_or(0), is_replayed, log_id);
            if let Some(other) = oldest {
                until_id = until_id.min(first.max(other).0);
            }
            oldest = Some(oldest.map_or(first, |other| first.min(other)));
        }
        Some((oldest?.2, until_id))
    }

    /// The id of the first unread message of a log; 0 if that cannot be read.
    pub(super) fn first_unread_id<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        log_id: LogId,
    ) -> Option<u64> {
        let log = &mut logs.get_mut(log_id)?.records;
        let first = self.cursors.change(log_id, |it| first_at(log, it.next, &mut it.oldest))?;
        Some(first.map_or(0, |stamp| stamp.id))
    }

    /// Notes that a record is being read. Returns whether it belongs to a replay that has just read
    /// another copy of it.
    pub(super) fn has_replayed(&mut self, cursor: &ChannelCursor, record: &Record<'_>) -> bool {
        let stamp = Stamp::of(record);
        !cursor.elsewhere.contains(record.position.seq)
            && self.last_merged.replace(stamp) == Some(stamp)
            && record.position < cursor.new_from
            && !cursor.unfinished_in_replay.contains(record.position.seq)
            && !cursor.kept.contains(record.position.seq)
            && (record.deliver_at == 0 || cursor.lacks_deferred_at(record.position))
    }

    /// Notes that the records of a log before `end` belong to a replay, and so do not expire.
    pub(crate) fn resume_replay(&mut self, log_id: LogId, end: Position) {
        self.cursors.change(log_id, |cursor| {
            cursor.new_from = end.min(cursor.end);
            cursor.measure_anew();
        });
    }

    /// Notes the pending messages of chapters that a seek is going to read again. None may give way
    /// to a finished copy, because a replay without a retention ends when its chapter moves.
    pub(crate) fn note_unfinished(&mut self, is_read_again: impl Fn(&PendingMessage) -> bool) {
        let all = self.pending.iter().map(|(_, pending)| pending);
        let read_again = all.filter(|it| it.log_id.is_chapter() && is_read_again(it));
        let mut records = Vec::from_iter(read_again.map(|it| (it.log_id, it.position.seq)));
        records.sort_unstable();
        for of_log in records.chunk_by(|a, b| a.0 == b.0) {
            let seqs = of_log.iter().map(|&(_, seq)| (seq, seq + 1)).collect();
            self.cursors.change(of_log[0].0, |cursor| cursor.unfinished_in_replay.union(&seqs));
        }
    }

    /// Lets a new replay begin with any message.
    pub(crate) const fn forget_last_replayed(&mut self) {
        self.last_merged = None;
    }
}

/// The id of the next record of a cursor, if that has been read.
fn head(cursor: &ChannelCursor) -> Option<u64> {
    cursor.oldest.filter(|head| head.seq == cursor.next.seq).map(|head| head.stamp.id)
}
