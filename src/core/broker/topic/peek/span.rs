//! The records of one log that a search has yet to read.

use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use grapevine_storage::{Disk, Log, LogId, Position, Ranges, Record};

use super::matches::{Match, Matches, Place};
use super::{MessageState, READ_BYTES_MAX, Seen, ShownId};
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::topic_log::{Location, TopicLog};

/// The most bytes that a search reads while it holds the topic's lock, plus one record.
pub(super) const STEP_BYTES_MAX: usize = 256 << 10;

/// A search does not read a range of so many records that its channel skips.
const LONG_JUMP_MIN: u64 = 256;

#[derive(Clone, Debug)]
pub(super) struct Span {
    log_id: LogId,
    next: Position,
    until: u64,
    /// Records that are finished or pending.
    passed: Arc<Ranges>,
    /// Outside these seqs, deferred publishes are among the channel's pending messages.
    not_pending: Range<u64>,
    /// The first record that may still be deferred, and the seq after the last one.
    first_deferred: Position,
    deferred_until: u64,
    shown_id: ShownId,
    bytes_read: usize,
}

impl Span {
    /// What a channel has not read of a log, without the ranges that it skips.
    pub(super) fn of_cursor(log_id: LogId, cursor: &ChannelCursor) -> Vec<Self> {
        let mut passed = cursor.skipped();
        passed.union(&cursor.kept);
        let mut rest = Self {
            log_id,
            next: cursor.next,
            until: cursor.end.seq,
            passed: Arc::new(passed),
            not_pending: cursor.deferred_until.seq..cursor.deferred_from.seq,
            first_deferred: cursor.next,
            deferred_until: cursor.deferred_from.seq,
            shown_id: |id, _| id,
            bytes_read: 0,
        };
        let mut spans = Vec::from_iter(rest.of_replay(cursor));
        // Each span costs a step, so short jumps are read through.
        for jump in cursor.jumps.iter().filter(|jump| jump.to.seq - jump.at >= LONG_JUMP_MIN) {
            spans.push(Self { until: jump.at.min(rest.until), ..rest.clone() });
            rest.next = rest.next.max(jump.to);
        }
        spans.push(rest);
        spans
    }

    /// The same log, with what the replay of its cursor has not read.
    fn of_replay(&self, cursor: &ChannelCursor) -> Option<Self> {
        let next = cursor.replay_position()?;
        let todo = cursor.replay_todo();
        let until = todo.iter().last()?.1.min(cursor.end.seq);
        Some(Self {
            next,
            until,
            passed: Arc::new(Ranges::all().without(&todo)),
            not_pending: 0..u64::MAX,
            first_deferred: next,
            deferred_until: until,
            ..self.clone()
        })
    }

    /// What the topic holds back of a log.
    pub(super) fn of_backlog<D: Disk>(log_id: LogId, log: &TopicLog<D>, shown_id: ShownId) -> Self {
        Self {
            log_id,
            next: log.high_watermark,
            until: log.records.end().seq,
            passed: Arc::default(),
            not_pending: 0..u64::MAX,
            first_deferred: log.deferred.first().map(|it| it.pending.position).unwrap_or_default(),
            deferred_until: log.deferred.last().map_or(0, |it| it.pending.position.seq + 1),
            shown_id,
            bytes_read: 0,
        }
    }

    pub(super) const fn log_id(&self) -> LogId {
        self.log_id
    }

    /// The number of records that are left.
    pub(super) const fn left(&self) -> u64 {
        self.until.saturating_sub(self.next.seq)
    }

    /// Reads the next records. Returns the position of the last one that was wanted.
    pub(super) fn read<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        matches: &mut Matches,
        now: Now,
    ) -> io::Result<Option<Position>> {
        self.narrow(matches);
        if self.left() == 0 {
            return Ok(None);
        }
        let mut found = None;
        let mut bytes = 0;
        let after = log.read(self.next, self.until, &mut |record: Record<'_>| {
            bytes += (record.next.offset - record.position.offset) as usize;
            if let Some((state, seen)) = self.message_of(&record, now) {
                let location = Location { log_id: self.log_id, position: record.position };
                let place =
                    Place::Unread { next: record.next, is_deferred: record.deliver_at != 0 };
                let message = Match { state, seen, location, place };
                let is_wanted = matches.offer(message, record.body, record.keys().id);
                if is_wanted {
                    found = Some(record.position);
                }
            }
            if bytes < STEP_BYTES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        if after == self.next {
            self.until = 0;
        }
        self.next = after;
        self.bytes_read += bytes;
        Ok(found)
    }

    /// Leaves out the records that cannot be wanted.
    fn narrow(&mut self, matches: &Matches) {
        if matches.missing(MessageState::Waiting) > 0 {
            return;
        }
        self.next = self.next.max(self.first_deferred);
        self.until = self.until.min(self.deferred_until);
        // A first look at a channel must not read a whole replay for its deferred messages.
        let has_read_enough = matches.are_a_sample() && self.bytes_read >= READ_BYTES_MAX;
        if has_read_enough || matches.missing(MessageState::Deferred) == 0 {
            self.until = 0;
        }
    }

    fn message_of(&self, record: &Record<'_>, now: Now) -> Option<(MessageState, Seen)> {
        let seq = record.position.seq;
        let is_pending = record.deliver_at != 0 && !self.not_pending.contains(&seq);
        if is_pending || self.passed.contains(seq) {
            return None;
        }
        let seen = Seen::of((self.shown_id)(record.id, record.origin), record.timestamp);
        if record.deliver_at > now.wall {
            Some((MessageState::Deferred, Seen { due: record.deliver_at, ..seen }))
        } else {
            Some((MessageState::Waiting, seen))
        }
    }
}
