//! Retries or cancels single jobs. Each method says whether its job was still in that place.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_storage::Position;

use super::Channel;
use crate::clock::Now;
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

    /// Ends the delay that another node has given to a job which this channel has yet to read.
    pub(crate) fn retry_unread(&mut self, Location { log_id, position }: Location) -> bool {
        let ended = self.cursors.change(log_id, |cursor| {
            let prior = cursor.prior_attempts.get_mut(&position.seq)?;
            prior.due = 0;
            Some(*prior)
        });
        let Some(Some(attempt)) = ended else { return false };
        self.pending.updates.attempts.push((log_id, position.seq, attempt));
        true
    }

    /// Finishes a job that is deferred or in a key queue.
    pub(crate) fn cancel(&mut self, slot: Slot) -> bool {
        let Some(pending) = self.pending.take_at(slot) else { return false };
        self.pending.updates.finish_one(&pending);
        self.is_dirty = true;
        true
    }

    /// Finishes the ready jobs with these numbers.
    pub(crate) fn cancel_ready(&mut self, numbers: &BTreeSet<u64>) {
        for pending in self.pending.take_ready_among(numbers) {
            self.pending.updates.finish_one(&pending);
            self.is_dirty = true;
        }
    }

    /// Makes the cursor skip a record. The next one begins at `next`.
    pub(crate) fn cancel_unread(
        &mut self,
        at: Location,
        next: Position,
        is_deferred: bool,
    ) -> bool {
        let Location { log_id, position } = at;
        let is_unread = self.cursors.get(log_id).is_some_and(|cursor| {
            cursor.will_read(position.seq) && (!is_deferred || cursor.lacks_deferred_at(position))
        });
        if is_unread {
            self.cursors.change(log_id, |cursor| cursor.skip_one(position, next));
            self.pending.updates.finish(log_id, position.seq, next.seq);
            self.is_dirty = true;
        }
        is_unread
    }
}
