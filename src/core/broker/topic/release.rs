//! Releasing a log's messages to the channels, or dropping them before their release.

use grapevine_storage::{Disk, LogId, Position};

use crate::clock::Now;
use crate::topic::{Topic, Wakes};

impl<D: Disk> Topic<D> {
    /// Releases the backlog of all logs, unless the topic is paused or has no channel.
    pub(crate) fn release_all(&mut self, now: Now, wakes: &mut Wakes) {
        if !self.is_paused && !self.channels.is_empty() {
            for id in self.logs.with_backlog() {
                self.release(id, now, wakes);
            }
        }
    }

    /// Releases the new messages of one log to the channels that receive it (rule K2).
    pub(crate) fn release(&mut self, id: LogId, now: Now, wakes: &mut Wakes) {
        let is_held_back = self.is_held_back();
        let Some(log) = self.logs.get_mut(id) else { return };
        let from = log.high_watermark;
        let to = log.records.end();
        if from == to {
            return;
        }
        if is_held_back && log.may_hold_back() {
            return self.show_backlog(id, now, wakes);
        }
        log.high_watermark = to;
        let deferred = std::mem::take(&mut log.deferred);
        for (name, channel) in &mut self.channels {
            if log.chapter.is_some() && !log.admit(id, name, channel, from) {
                continue;
            }
            let mut from = from;
            let mut deferred = &deferred[..];
            let mut kept = to.seq - from.seq;
            if name.is_ephemeral() || self.name.is_ephemeral() {
                // It may have read the backlog before its release (see `watchers`).
                from = channel.cursors().get(id).map_or(from, |cursor| cursor.end.max(from));
                deferred = &deferred[deferred.partition_point(|it| it.pending.position < from)..];
                // With a queue of 0 only waiting consumers get messages, as in nsqd.
                let capacity = self.settings.mem_queue_size.max(channel.waiting_credit());
                let mut capacity = capacity.saturating_sub(channel.depth());
                // Deferred messages do not count against the capacity.
                for it in deferred.iter() {
                    capacity += u64::from(it.pending.position.seq < from.seq + capacity);
                }
                kept = capacity.min(to.seq.saturating_sub(from.seq));
            }
            channel.receive(id, from, to, kept, deferred, now);
            if from < log.unread_end {
                channel.find_deferred_below(id, log.unread_end);
            }
            if log.chapter.as_ref().is_some_and(|it| it.is_suspended) && !name.is_ephemeral() {
                channel.set_handed_over(id, true, wakes); // the channel may be new
            }
            channel.wake_for(kept, wakes);
            self.next_due = self.next_due.min(channel.next_due());
        }
        if let Some(chapter) = log.chapter.as_mut().filter(|chapter| chapter.began_as_backlog) {
            chapter.released_backlog();
            self.unsaved.chapters_changed();
        }
    }

    /// Drops the backlog of a log up to `to`.
    pub(crate) fn drop_backlog(&mut self, id: LogId, to: Position) {
        let Some(log) = self.logs.get_mut(id).filter(|log| log.high_watermark < to) else { return };
        let from = std::mem::replace(&mut log.high_watermark, to);
        log.deferred.retain(|publish| publish.pending.position >= to);
        for channel in self.channels.values_mut() {
            // An ephemeral channel may have read the backlog before its release.
            let next = channel.cursors().get(id).map_or(from, |cursor| cursor.next.max(from));
            channel.skip(id, next.seq, to);
        }
        if let Some(chapter) = &mut log.chapter {
            chapter.dropped_backlog(from, to);
            self.unsaved.chapters_changed();
        }
        self.unsaved.topic_changed();
    }

    /// Drops the messages that are not yet released to channels, and forgets all dedup ids.
    pub fn empty(&mut self) {
        self.forget_ids();
        for id in self.logs.with_backlog() {
            let end = self.logs.get(id).map(|log| log.records.end());
            self.empty_backlog_until(id, end.unwrap_or_default());
        }
    }

    /// Drops the backlog of a log up to `to`, so that no late channel gets it either.
    pub(crate) fn empty_backlog_until(&mut self, id: LogId, to: Position) {
        if let Some(log) = self.logs.get_mut(id).filter(|log| log.high_watermark < to) {
            log.emptied_until = to;
        }
        self.drop_backlog(id, to);
    }
}
