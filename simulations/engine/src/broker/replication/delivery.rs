//! The rules R3 to R5 and M5, about a delivery from a chapter.

use grapevine_replication::Chapter;
use grapevine_storage::Reader;

use super::{FinishedRanges, ReplicaLedger, Result, Timestamp};
use crate::broker::names;
use crate::oracle::violation;

/// A delivery, and the finished messages that its node knew before.
pub(crate) struct Delivery<'a> {
    pub(crate) node: usize,
    pub(crate) channel: u32,
    pub(crate) number: u64,
    /// Returns the finished messages of a chapter that the node knows.
    pub(crate) known_finished: &'a dyn Fn(&Chapter) -> Option<FinishedRanges>,
    /// Whether nothing has gone wrong in this run so far.
    pub(crate) is_calm: bool,
    /// Since when nothing has gone wrong, if that is so now (ns of the run).
    pub(crate) calm_since: Option<u64>,
    /// Whether the message is older than a replay of its channel. R4 is not checked then.
    pub(crate) is_replayed: bool,
    pub(crate) now: Timestamp,
}

impl ReplicaLedger {
    /// Checks that a consumer may get a message, and notes it.
    pub(crate) fn delivered(&mut self, delivery: Delivery<'_>) -> Result {
        let Delivery { node, channel, number, known_finished, is_calm, is_replayed, now, .. } =
            delivery;
        // Messages of refused publishes may be delivered too.
        let Some(message) = self.messages.get_mut(&number) else { return Ok(()) };
        let first_got_at = *message.first_got_at.get_or_insert(now.run);
        if message.got.insert(channel)
            && let Some(due) = message.due
            && now.wall < due.wall
            && now.run < due.run
        {
            let what = format!("message={number} early={}ms", (due.wall - now.wall) / 1_000_000);
            return Err(violation("M5", "not-early", node, what));
        }
        if !message.finished.contains(&channel) {
            return Ok(());
        }
        self.redelivered += 1;
        let name = names::channel(channel);
        let (chapter, seq) = &message.places[0];
        let what = format!("chapter={chapter} record={seq} channel={name}");
        let has = |done: &FinishedRanges, seq: u64| {
            done.get(&Reader::of(&name)).is_some_and(|done| done.contains(seq))
        };
        let is_known_finished =
            |(of, seq): &(Chapter, u64)| known_finished(of).is_some_and(|done| has(&done, *seq));
        let is_answered = |(of, seq): &(Chapter, u64)| {
            self.known.get(&(node, of.clone())).is_some_and(|done| has(done, *seq))
        };
        // A node that compacts a message does not trust others about its old place, because they
        // may only know of the same compaction, in a process that has gone back to a snapshot. So
        // after an aborted compaction, only a FIN at this node counts.
        let distrusts_others =
            message.compactions.get(&node).is_some_and(|finished| !finished.contains(&channel));
        if distrusts_others && !is_calm {
            return Ok(());
        }
        if message.places.iter().all(is_known_finished) {
            return Err(violation("R3", "finished-stays", node, what));
        }
        let was_told = |place| is_known_finished(place) || is_answered(place);
        if !is_replayed && message.places.iter().all(was_told) {
            return Err(violation("R4", "asks-first", node, what));
        }
        let is_unreported = message.places.iter().any(|(of, _)| self.unreported.contains(of));
        // An earlier fault may have left two records of a message.
        let is_untouched = message.places.len() == 1
            && delivery.calm_since.is_some_and(|since| since <= first_got_at);
        if (is_calm || is_untouched) && !is_unreported {
            return Err(violation("R5", "once", node, what));
        }
        Ok(())
    }
}
