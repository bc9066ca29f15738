//! Finds the deferred publishes that a channel has got without reading them: those of a long
//! chapter after a failover, and the earlier ones of a late channel.
//!
//! A channel finds them as it delivers. But until then they count as waiting, and a channel without
//! consumers would show a backlog for days.

use std::ops::ControlFlow;

use grapevine_storage::{Disk, Log, LogId, Position};

use crate::Channel;
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::topic::Topic;
use crate::topic_log::DeferredPublish;

/// The most bytes that are read while the topic is locked, plus one record.
const STEP_BYTES_MAX: u64 = 256 << 10;

impl<D: Disk> Topic<D> {
    /// Reads the next records for one channel. Returns whether there were any.
    pub(crate) fn look_ahead(&mut self, now: Now) -> bool {
        for channel in self.channels.values_mut() {
            for log_id in Vec::from_iter(channel.cursors().readable()) {
                let Some(log) = self.logs.get_mut(log_id) else { continue };
                if look_ahead_in(channel, log_id, &mut log.records, now) {
                    self.next_due = self.next_due.min(channel.next_due());
                    return true;
                }
            }
        }
        false
    }
}

/// Reads the next records of one log for a channel. Returns whether there were any.
pub(super) fn look_ahead_in<D: Disk>(
    channel: &mut Channel,
    id: LogId,
    log: &mut Log<D>,
    now: Now,
) -> bool {
    let is_due = |it: &&ChannelCursor| it.is_behind_deferred();
    let Some(cursor) = channel.cursors().get(id).filter(is_due) else { return false };
    let from = cursor.known_end();
    let mut until: Position = from;
    let mut found = Vec::new();
    let end = cursor.deferred_from.min(cursor.end);
    // A delivery meets the same error, and reports it.
    let read = log.read(from, end.seq, &mut |record| {
        // A damaged record may be a deferred publish, which a repair brings back.
        if id.is_chapter() && record.position.seq != until.seq {
            return ControlFlow::Break(());
        }
        until = record.next;
        found.extend(DeferredPublish::of(id, &record, now));
        if until.offset - from.offset < STEP_BYTES_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    // What a crash has taken out of the own log never returns, and may be its last part.
    if let Ok(next) = read
        && !id.is_chapter()
    {
        until = next.min(end);
    }
    until > from && channel.add_found_deferred(id, &found, until, now)
}
