//! A replay is a second reader of a chapter, for retained records that the channel has finished.
//!
//! The cursor itself never moves back, and passes these records like all finished ones. Of the two
//! readers, the one with the earlier record comes first. The journal has nothing of a replay,
//! because the chapter's state says what is left of it.

use grapevine_storage::{Position, Ranges};

use super::{ChannelCursor, CountedRanges};
use crate::Replayed;
use crate::limits::Waiting;

/// What a channel gets again from one chapter.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The records that it has yet to read, from `next` on.
    todo: CountedRanges,
    /// Those of them that a late channel has missed. Only these are subject to limits.
    missed: CountedRanges,
    next: Position,
    /// Those, and the ones that it has read.
    all: Replayed,
}

impl Replay {
    fn set_todo(&mut self, todo: Ranges) {
        self.missed = CountedRanges::new(todo.without(&self.all.requested));
        self.todo = CountedRanges::new(todo);
    }
}

impl ChannelCursor {
    /// Lets the channel get finished records again. None is before the position `from`, and those
    /// that are `pending` are not read.
    pub(crate) fn add_replay(&mut self, more: &Replayed, pending: &Ranges, from: Position) {
        let mut todo = self.replay_todo();
        let next = self.replay_position().map_or(from, |next| next.min(from));
        todo.union(&more.records.without(pending));
        let replay = self.replay.get_or_insert_default();
        replay.next = next;
        replay.all.records.union(&more.records);
        replay.all.requested.union(&more.requested);
        replay.set_todo(todo);
        self.reported_until = self.reported_until.min(next.seq);
    }

    /// Takes records out of the replay, because they are finished or dropped.
    pub(crate) fn end_replay_of(&mut self, done: &Ranges) {
        if let Some(replay) = &mut self.replay {
            replay.set_todo(replay.todo.without(done));
            replay.all.records = replay.all.records.without(done);
        }
    }

    /// The records that the replay has yet to read. The log may lack some of them so far.
    pub(crate) fn replay_todo(&self) -> Ranges {
        let todo = self.replay.as_ref().map(|it| it.todo.without(&Ranges::below(it.next.seq)));
        todo.unwrap_or_default()
    }

    /// How many of them before the seq `until` the channel has received.
    pub(crate) fn replay_depth(&self, until: u64) -> u64 {
        self.replay.as_ref().map_or(0, |it| it.todo.count(it.next.seq, until.min(self.end.seq)))
    }

    /// Those of them that a late channel has missed, each with the mean size of the records ahead.
    pub(crate) fn missed(&self) -> Waiting {
        let Some(replay) = self.replay.as_ref() else { return Waiting::default() };
        let messages = replay.missed.count(replay.next.seq, self.end.seq);
        let ahead = self.end.seq.saturating_sub(replay.next.seq).max(1);
        let mean_bytes = self.end.offset.saturating_sub(replay.next.offset) / ahead;
        Waiting::of(messages as usize, (messages * mean_bytes) as usize)
    }

    /// The first record that the replay has yet to read, if the channel has received it.
    #[inline] // for each pull
    pub(crate) fn first_replayed(&self) -> Option<u64> {
        let replay = self.replay.as_ref()?;
        replay.todo.first_from(replay.next.seq).filter(|seq| *seq < self.end.seq)
    }

    /// Where the replay goes on, unless it is over.
    pub(crate) fn replay_position(&self) -> Option<Position> {
        let replay = self.replay.as_ref()?;
        replay.todo.first_from(replay.next.seq).map(|_| replay.next)
    }

    /// Whether the replay has yet to read this record.
    pub(crate) fn will_replay(&self, seq: u64) -> bool {
        self.replay.as_ref().is_some_and(|it| it.next.seq <= seq && it.todo.contains(seq))
    }

    /// Whether a replay has brought this record back.
    pub(crate) fn is_replayed(&self, seq: u64) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.all.records.contains(seq))
    }

    /// Whether an operator has asked for this record again, however old it is.
    pub(crate) fn never_expires(&self, seq: u64) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.all.requested.contains(seq))
    }

    /// Whether the next record to read belongs to the replay.
    #[inline] // for each pull
    pub(crate) fn is_replay_next(&self) -> bool {
        self.first_replayed().is_some_and(|seq| seq <= self.next.seq)
    }

    /// Where the next read begins.
    pub(crate) fn front(&self) -> Position {
        self.replay_position().filter(|_| self.is_replay_next()).unwrap_or(self.next)
    }

    /// The position before which neither reader needs a record.
    pub(crate) fn floor(&self) -> Position {
        self.replay_position().map_or(self.next, |replayed| replayed.min(self.next))
    }

    /// Notes that the replay has read up to `to`.
    pub(crate) fn advance_replay(&mut self, to: Position) {
        if let Some(replay) = &mut self.replay {
            replay.next = replay.next.max(to);
        }
    }

    /// Brings the replay up to date after a change of the cursor.
    pub(super) fn settle_replay(&mut self) {
        let Some(replay) = &mut self.replay else { return };
        // It need not read again what the cursor has passed on the way to its first record.
        if replay.todo.first_from(replay.next.seq).is_some_and(|seq| seq >= self.next.seq) {
            replay.next = replay.next.max(self.next);
        }
        replay.todo.move_bounds(replay.next.seq, self.end.seq);
        replay.missed.move_bounds(replay.next.seq, self.end.seq);
    }
}
