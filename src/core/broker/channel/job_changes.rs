//! Retries or cancels single jobs. Each method says whether its job was still in that place.

use std::time::Duration;

use grapevine_storage::Position;

use super::Channel;
use crate::clock::Now;
use crate::in_flight::PendingMessage;
use crate::pending_messages::Slot;
use crate::topic_log::Location;

impl Channel {
    /// Ends the delay of a deferred job.
    pub(crate) fn retry_now(&mut self, slot: Slot, now: Now) -> bool {
        let Slot::Deferred(..) = slot else { return false };
        let Some(pending) = self.pending.take_at(slot) else { return false };
        // As a deferred message it keeps its key's turn, and the replicas learn its new time.
        self.defer(pending, now.after(Duration::ZERO));
        self.is_dirty = true;
        true
    }

    /// See [`PendingMessages::find`](crate::pending_messages::PendingMessages::find).
    pub(crate) fn find_pending(
        &mut self,
        record: &PendingMessage,
    ) -> Option<(Slot, PendingMessage)> {
        self.pending.find(record)
    }

    /// Finishes a pending job, unless a worker has it.
    pub(crate) fn cancel(&mut self, slot: Slot) -> bool {
        let Some(pending) = self.pending.take_at(slot) else { return false };
        self.pending.updates.finish_one(&pending);
        self.is_dirty = true;
        true
    }

    /// Makes the cursor skip a record. The next one begins at `next`.
    pub(crate) fn cancel_unread(
        &mut self,
        at: Location,
        next: Position,
        is_deferred: bool,
    ) -> bool {
        let Location { log_id, position } = at;
        let cursor = self.cursors.get(log_id);
        let is_unread = cursor
            .is_some_and(|it| it.is_waiting(position, is_deferred) || it.will_replay(position.seq));
        if is_unread {
            self.cursors.change(log_id, |cursor| cursor.skip_one(position, next));
            self.pending.updates.finish(log_id, position.seq, next.seq);
            self.is_dirty = true;
        }
        is_unread
    }
}
