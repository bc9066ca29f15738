//! What a channel does while records of a chapter are damaged, and after their repair.

use std::collections::BTreeSet;

use grapevine_storage::{LogId, Ranges};

use super::Channel;
use crate::topic_log::DeferredPublish;
use crate::{Now, Wakes};

impl Channel {
    /// Stops reading a log until its damage is repaired or skipped. Returns `false` if the channel
    /// does not read that log.
    pub(super) fn wait_for_repair(&mut self, log_id: LogId) -> bool {
        self.cursors.change(log_id, |cursor| cursor.waits_for_repair = true).is_some()
    }

    /// Lets the channel try to read a damaged log again.
    pub(crate) fn end_wait_for_repair(&mut self, log_id: LogId, wakes: &mut Wakes) {
        let end = |cursor: &mut crate::cursor::ChannelCursor| {
            std::mem::take(&mut cursor.waits_for_repair)
        };
        if self.cursors.change(log_id, end) == Some(true) {
            self.wake_for(self.waiting(), wakes);
        }
    }

    /// Makes those `repaired` messages pending that the cursor would not deliver, either because it
    /// has skipped them or because they are deferred publishes. The flag is set for the latter.
    pub(crate) fn take_repaired(
        &mut self,
        log_id: LogId,
        repaired: &[(DeferredPublish, bool)],
        finished: &Ranges,
        now: Now,
        wakes: &mut Wakes,
    ) {
        let Some(mut cursor) = self.cursors.take(log_id) else { return };
        let pending = self.pending.iter().filter(|(_, pending)| pending.log_id == log_id);
        let pending = BTreeSet::from_iter(pending.map(|(_, pending)| pending.position.seq));
        for (message, is_deferred) in repaired {
            let position = message.pending.position;
            if position >= cursor.end
                || finished.contains(position.seq)
                || pending.contains(&position.seq)
            {
                continue;
            }
            let is_passed = position < cursor.next;
            if *is_deferred && (is_passed || !cursor.lacks_deferred_at(position)) {
                self.defer_publish(&mut cursor, message, now);
            } else if is_passed {
                self.pending.add_ready(message.pending.clone());
            }
        }
        self.cursors.put(log_id, cursor);
        self.write_whole();
        self.wake_for(self.waiting(), wakes);
    }
}
