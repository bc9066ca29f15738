//! Reads the logs of a topic merged by id, for `in_order` and for replays.
//!
//! Two logs may have the same message: one that a consumer gave back after its file was exported,
//! or one that release 0.2.0 has exported under a retention. The two records then follow each
//! other, and a replay delivers only the first.

use grapevine_storage::{Disk, LogId, Record};

use super::Channel;
use crate::clock::Stamp;
use crate::cursor::ChannelCursor;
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
        let readable = Vec::from_iter(self.cursors.readable()).into_iter();
        let mut firsts = Vec::from_iter(readable.filter_map(|log_id| {
            let cursor = self.cursors.get(log_id)?;
            let is_replayed = cursor.next < cursor.new_from;
            Some((self.first_unread_id(logs, log_id)?, is_replayed, log_id))
        }));
        firsts.sort_unstable();
        Some((firsts.first()?.2, firsts.get(1).map_or(u64::MAX, |(message, ..)| *message)))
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
    }

    /// Lets a new replay begin with any message.
    pub(crate) const fn forget_last_replayed(&mut self) {
        self.last_merged = None;
    }
}
