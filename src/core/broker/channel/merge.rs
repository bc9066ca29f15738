//! Reads the logs of a topic merged by id, for `in_order` and for replays.
//!
//! Two logs may have the same message, because an export has left a retained original: it lacked
//! the space to copy the whole file, a consumer gave the message back after that copy, or release
//! 0.2.0 made it. The two records then follow each other, and a replay delivers only the first.

use grapevine_storage::{Disk, LogId, Position};

use super::Channel;
use crate::cursor::ChannelCursor;
use crate::topic::gauge::first_at;
use crate::topic_log::TopicLogs;

/// Where the messages begin that count in one log, if it has any.
type Start = fn(&ChannelCursor) -> Option<Position>;

/// All unread messages.
pub(super) const UNREAD: Start = |cursor| Some(cursor.front());

/// The same without replayed ones.
pub(super) const NEW: Start = |cursor| cursor.has_new().then_some(cursor.next);

impl Channel {
    /// The log with the oldest message, and the id from which on another log has one that
    /// is at least as old. Of two records with one id, a replayed one comes last.
    pub(super) fn oldest<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        start: Start,
    ) -> Option<(LogId, u64)> {
        if self.cursors.readable().nth(1).is_none() {
            return Some((self.cursors.first_readable()?, u64::MAX));
        }
        // Only the log that was read last has a head that is not known.
        let is_unknown =
            |log_id: &LogId| self.cursors.get(*log_id).is_some_and(|it| head(it, start).is_none());
        for log_id in Vec::from_iter(self.cursors.readable().filter(is_unknown)) {
            self.read_head(logs, log_id, start);
        }
        let mut oldest = None;
        let mut until_id = u64::MAX;
        for log_id in self.cursors.readable().filter(|log_id| logs.get(*log_id).is_some()) {
            let Some(cursor) = self.cursors.get(log_id).filter(|it| start(it).is_some()) else {
                continue;
            };
            let first = (head(cursor, start).unwrap_or(0), cursor.is_replay_next(), log_id);
            if let Some(other) = oldest {
                until_id = until_id.min(first.max(other).0);
            }
            oldest = Some(oldest.map_or(first, |other| first.min(other)));
        }
        Some((oldest?.2, until_id))
    }

    /// The id of the first message of a log; 0 if that cannot be read.
    pub(super) fn read_head<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        log_id: LogId,
        start: Start,
    ) -> Option<u64> {
        let log = &mut logs.get_mut(log_id)?.records;
        let position = start(self.cursors.get(log_id)?)?;
        let first = self.cursors.change(log_id, |it| first_at(log, position, &mut it.oldest))?;
        Some(first.map_or(0, |stamp| stamp.id))
    }
}

/// The id of the first record, if that has been read.
fn head(cursor: &ChannelCursor, start: Start) -> Option<u64> {
    let seq = start(cursor)?.seq;
    cursor.oldest.filter(|head| head.seq == seq).map(|head| head.stamp.id)
}
