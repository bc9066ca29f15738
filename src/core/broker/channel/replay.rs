//! Lets a channel get the finished records of a chapter again.

use grapevine_storage::{LogId, Position, Ranges, Record};

use super::Channel;
use crate::clock::{Now, Stamp};
use crate::cursor::ChannelCursor;
use crate::in_flight::{PendingMessage, Turn};
use crate::topic::dead_letters::NO_CONSUMER;
use crate::{Replayed, Wakes};

impl Channel {
    /// The records of a chapter that the channel has finished, as far as it has reported that. If
    /// it has no cursor there, it has finished all up to `end`.
    pub(crate) fn finished_in(&self, log_id: LogId, end: u64) -> Ranges {
        let passed = self.cursors.get(log_id).map_or(Ranges::below(end), ChannelCursor::passed);
        let pending = self.pending.iter().filter(|(_, it)| it.log_id == log_id);
        let mut seqs = Vec::from_iter(pending.map(|(_, it)| it.position.seq));
        seqs.sort_unstable();
        passed.without(&Ranges::from_iter(seqs.into_iter().map(|seq| (seq, seq + 1))))
    }

    /// Begins to replay finished `records` of a chapter, from the position `from` on.
    pub(crate) fn replay(
        &mut self,
        log_id: LogId,
        records: &Replayed,
        from: Position,
        now: Now,
        wakes: &mut Wakes,
    ) {
        self.cursors.change(log_id, |cursor| cursor.add_replay(records, &Ranges::new(), from));
        if self.is_ordered() {
            self.put_behind_replay(|it| it.log_id == log_id && it.position >= from, now, wakes);
        }
        self.note_copies();
        self.wake_for(self.waiting(), wakes);
    }

    /// Puts the selected jobs into their key queues, because older messages must come first.
    fn put_behind_replay(
        &mut self,
        is_later: impl Fn(&PendingMessage) -> bool,
        now: Now,
        wakes: &mut Wakes,
    ) {
        let in_flight = self.pending.in_flight().sorted().into_iter();
        let running = in_flight.filter(|it| it.consumer != NO_CONSUMER && is_later(&it.pending));
        for (id, consumer) in Vec::from_iter(running.map(|it| (it.pending.id, it.consumer))) {
            self.recall(id, consumer, now, wakes);
        }
        for pending in self.drop_waiting(|it| it.turn == Turn::Has && !it.is_held && is_later(it)) {
            self.pending.add_behind(pending);
        }
    }

    /// Notes which pending messages may have a second record.
    pub(super) fn note_copies(&mut self) {
        // The record that was read last may come again, and is no copy of itself.
        self.last_merged = None;
        let pending = self.pending.iter().map(|(_, pending)| pending);
        let has_replay = self.cursors.has_replay();
        let copied = pending.filter(|it| it.log_id.is_compacted() || has_replay && it.has_run());
        self.copies = copied.map(PendingMessage::stamp).collect();
    }

    /// Whether the channel has the message of a replayed record already, under another record.
    pub(super) fn is_copy(&mut self, record: &Record<'_>) -> bool {
        let stamp = Stamp::of(record);
        self.last_merged.replace(stamp) == Some(stamp) || self.copies.contains(&stamp)
    }
}
