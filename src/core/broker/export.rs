//! Copies of a topic's unreplicated messages, on their way into a chapter.
//!
//! Only chapters can be handed over to another node. So a node that drains *exports* the unfinished
//! messages of its own log and its compacted log: it copies them into new chapters, with their ids
//! and times, and then drops the originals.
//!
//! Each chapter has one kind of messages, and the oldest kind goes first: those that are pending in
//! a channel, those that a channel has not read, and the topic's backlog. So the names of the
//! chapters are in the order of their messages, as a failover expects.
//!
//! With a retention, finished messages must move too. The own log is then copied file by file, each
//! record once, so that a replay gets no message twice.

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};

use grapevine_protocol::Moment;
use grapevine_storage::{Attempt, Batch, Disk, Log, LogId, Position, PriorAttempts, Ranges};

use crate::Channel;
use crate::in_flight::PendingMessage;
use crate::topic_log::{Location, TopicLogs};

/// The most bytes that one call reads. This limits how long the topic's lock is held.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// How large the chapter of an export may be.
#[derive(Clone, Copy, Debug)]
pub struct ExportSize {
    /// A chapter of unread messages, or of a part of a file, ends after this many bytes.
    pub bytes_max: u64,
    /// A file of retained messages is copied whole, if it has at most this many bytes.
    pub file_bytes_max: u64,
    /// What happens to a larger one.
    pub large_file: LargeFile,
}

/// How a file of retained messages is exported that is too large to be copied whole.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LargeFile {
    /// It is copied in parts. If those could divide the pending messages of a channel with
    /// `in_order`, it [follows](Self::Follow) them.
    Divide,
    /// Its unfinished messages are copied now, and the file later. Both must go to the same node,
    /// where a replay skips the second copy.
    Follow,
    /// Its unfinished messages are copied, and the others are not retained any longer.
    GiveUp,
}

/// The messages of one new chapter, and how far they have been copied.
#[derive(Debug)]
pub struct Export {
    /// When the topic's deliveries were suspended. An export of unfinished messages is void once
    /// they have resumed.
    suspended_at: Option<Moment>,
    messages: Messages,
    /// Whether the topic stops retaining the originals, and the messages between them.
    gives_up_originals: bool,
}

#[derive(Debug)]
pub(crate) enum Messages {
    /// Those that durable channels have read or deferred.
    Pending(PendingCopy),
    /// A range of the own log that a durable channel has not read.
    Unread(RangeCopy),
    /// A range of the own log that is not released to channels.
    Backlog(RangeCopy),
    /// All records in a range of the own log, because the topic retains them.
    Retained(RangeCopy),
}

/// What a channel needs of a new chapter.
#[derive(Debug, Default)]
pub(crate) struct Share {
    pub(crate) finished: Ranges,
    pub(crate) prior_attempts: PriorAttempts,
}

impl Share {
    /// What a channel needs of a log that keeps its seqs, and has `end` records.
    pub(crate) fn of_log(channel: &Channel, log_id: LogId, end: u64) -> Self {
        let mut needed = Ranges::new();
        // A cursor may stand before deferred publishes that are all finished.
        if let Some(cursor) = channel.cursors().get(log_id).filter(|it| it.depth() > 0) {
            needed.insert(cursor.next.seq, cursor.end.seq);
            needed = needed.without(&cursor.skipped());
            // A late channel may have come just before the other nodes forgot the chapter.
            needed.union(&cursor.replay_todo());
        }
        let seq_of = |it: &PendingMessage| (it.log_id == log_id).then_some(it.position.seq);
        // A consumer may have got a message since the chapter was chosen.
        for entry in channel.pending().in_flight().sorted() {
            if let Some(seq) = seq_of(&entry.pending) {
                needed.insert(seq, seq + 1);
            }
        }
        Self::with_waiting(Ranges::below(end).without(&needed), channel, seq_of)
    }

    /// All but `finished`, and also the copies of the messages that wait in a channel, with their
    /// attempts. `new_seq` finds the copy of a message.
    fn with_waiting(
        finished: Ranges,
        channel: &Channel,
        new_seq: impl Fn(&PendingMessage) -> Option<u64>,
    ) -> Self {
        let mut needed = Vec::new();
        let mut prior_attempts = PriorAttempts::new();
        for (slot, pending) in channel.pending().iter().filter(|(slot, _)| !slot.is_in_flight()) {
            let Some(seq) = new_seq(pending) else { continue };
            needed.push(seq);
            if pending.has_run() {
                let due = channel.pending().due_at(slot).map_or(0, |due| due.wall());
                prior_attempts.insert(seq, Attempt::new(pending.attempts(), due).stamped(None, 0));
            }
        }
        needed.sort_unstable();
        let needed = Ranges::from_iter(needed.into_iter().map(|seq| (seq, seq + 1)));
        Self { finished: finished.without(&needed), prior_attempts }
    }
}

impl Export {
    pub(crate) const fn new(
        suspended_at: Option<Moment>,
        messages: Messages,
        gives_up_originals: bool,
    ) -> Self {
        Self { suspended_at, messages, gives_up_originals }
    }

    pub(crate) const fn gives_up_originals(&self) -> bool {
        self.gives_up_originals
    }

    pub(crate) const fn suspended_at(&self) -> Option<Moment> {
        self.suspended_at
    }

    pub(crate) const fn messages(&self) -> &Messages {
        &self.messages
    }

    /// Whether the chapter has no record, because all of them are damaged or not needed.
    pub fn is_empty(&self) -> bool {
        match &self.messages {
            Messages::Pending(copy) => copy.count == 0,
            Messages::Unread(copy) | Messages::Backlog(copy) | Messages::Retained(copy) => {
                copy.copied.is_empty()
            }
        }
    }

    /// Whether any record has been read or skipped.
    pub fn has_advanced(&self) -> bool {
        match &self.messages {
            Messages::Pending(copy) => !copy.seqs.is_empty(),
            Messages::Unread(copy) | Messages::Backlog(copy) | Messages::Retained(copy) => {
                !copy.read.is_empty()
            }
        }
    }

    /// Reads the next messages into `batch`. Returns whether there are more.
    pub(crate) fn read<D: Disk>(
        &mut self,
        logs: &mut TopicLogs<D>,
        batch: &mut Batch,
    ) -> io::Result<bool> {
        match &mut self.messages {
            Messages::Pending(copy) => copy.read(logs, batch),
            Messages::Unread(copy) | Messages::Backlog(copy) | Messages::Retained(copy) => {
                copy.read(&mut logs.own.records, batch)
            }
        }
    }
}

/// A copy of single records.
#[derive(Debug)]
pub(crate) struct PendingCopy {
    /// The records that are still to be read, the newest first.
    left: Vec<Location>,
    /// The seq of each record in the new chapter. `None`: it is damaged.
    seqs: BTreeMap<Location, Option<u64>>,
    count: u64,
    /// Whether its chapter is a compacted one, which no replay reads and no seek searches.
    is_compacted: bool,
}

impl PendingCopy {
    /// Plans a copy of unreplicated messages that are pending in channels and not in flight.
    /// Returns `None` if there are none.
    ///
    /// An export takes a limited number of them, so further messages wait for the next one.
    /// With `is_ordered` all go together, or the rest could pass them if the drain ends.
    pub(crate) fn of<'a>(
        waiting: impl Iterator<Item = &'a PendingMessage>,
        is_ordered: bool,
        moved_max: usize,
    ) -> Option<Self> {
        let mut all = Vec::from_iter(waiting);
        all.sort_unstable_by_key(|pending| (pending.id, pending.location()));
        let mut attempted = all.iter().enumerate().filter(|(_, pending)| pending.has_run());
        if !is_ordered && let Some((first_beyond, _)) = attempted.nth(moved_max) {
            all.truncate(first_beyond);
        }
        let is_sorted_by_time = all.is_sorted_by_key(|pending| pending.stamp().timestamp);
        // A replay gets the originals of compacted messages and of returned letters.
        let is_compacted = !is_sorted_by_time || all.iter().any(|it| it.log_id.is_compacted());
        let mut left = Vec::from_iter(all.into_iter().rev().map(PendingMessage::location));
        left.dedup();
        (!left.is_empty()).then(|| Self { left, seqs: BTreeMap::new(), count: 0, is_compacted })
    }

    pub(crate) const fn is_compacted(&self) -> bool {
        self.is_compacted
    }

    fn read<D: Disk>(&mut self, logs: &mut TopicLogs<D>, batch: &mut Batch) -> io::Result<bool> {
        while batch.bytes() < BATCH_BYTES_MAX
            && let Some(location) = self.left.pop()
        {
            let Some(log) = logs.get_mut(location.log_id) else { continue };
            let is_found = log
                .records
                .read_one(location.position, &mut |record| batch.push_message(&record.message()))?;
            self.seqs.insert(location, is_found.then_some(self.count));
            self.count += u64::from(is_found);
        }
        Ok(!self.left.is_empty())
    }

    /// The copies that a channel needs, with their attempts.
    pub(crate) fn share_of(&self, channel: &Channel) -> Share {
        let new_seq = |pending: &PendingMessage| *self.seqs.get(&pending.location())?;
        Share::with_waiting(Ranges::below(self.count), channel, new_seq)
    }

    /// Drops the originals from a channel. A damaged one could not have been delivered either.
    pub(crate) fn drop_from(&self, channel: &mut Channel) {
        channel.drop_waiting(|pending| self.seqs.contains_key(&pending.location()));
        // Otherwise the originals of deferred publishes would stay ahead of it.
        channel.pass_finished(LogId::OWN);
    }
}

/// A copy of a range of the own log.
#[derive(Debug)]
pub(crate) struct RangeCopy {
    /// The records that have been read.
    read: Range<Position>,
    /// The copy ends here, or when it has `bytes_max` bytes.
    until: Position,
    bytes_max: u64,
    /// Deferred publishes from this seq on are left out, because channels have them as pending.
    deferred_from: u64,
    /// The old seqs of the records that were copied, and of all deferred publishes.
    copied: Ranges,
    deferred: Ranges,
}

impl RangeCopy {
    pub(crate) fn new(range: Range<Position>, bytes_max: u64, deferred_from: u64) -> Self {
        Self {
            read: range.start..range.start,
            until: range.end,
            bytes_max,
            deferred_from,
            copied: Ranges::new(),
            deferred: Ranges::new(),
        }
    }

    /// Plans a copy of what `channels` have not read of the own log. Returns `None` if they have
    /// read all of it.
    pub(crate) fn of_unread<'a>(
        channels: impl Iterator<Item = &'a Channel>,
        bytes_max: u64,
    ) -> Option<Self> {
        let cursors = channels.filter_map(|channel| channel.cursors().get(LogId::OWN));
        let cursors = Vec::from_iter(cursors.filter(|cursor| cursor.has_unread()));
        let from = cursors.iter().map(|cursor| cursor.next).min()?;
        let until = cursors.iter().map(|cursor| cursor.end).min()?;
        let deferred_from = cursors.iter().map(|cursor| cursor.deferred_from.seq).max()?;
        Some(Self::new(from..until, bytes_max, deferred_from))
    }

    /// The records that have been read.
    pub(crate) const fn range(&self) -> &Range<Position> {
        &self.read
    }

    fn read<D: Disk>(&mut self, log: &mut Log<D>, batch: &mut Batch) -> io::Result<bool> {
        let from = self.read.end;
        let after = log.read(from, self.until.seq, &mut |record| {
            let seq = record.position.seq;
            if record.deliver_at != 0 {
                self.deferred.insert(seq, seq + 1);
            }
            if record.deliver_at == 0 || seq < self.deferred_from {
                self.copied.insert(seq, seq + 1);
                batch.push_message(&record.message());
            }
            let bytes = record.next.offset - from.offset;
            if bytes < self.bytes_max.min(BATCH_BYTES_MAX as u64) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        self.read.end = after.clamp(from, self.until);
        let is_full = self.read.end.offset - self.read.start.offset >= self.bytes_max;
        Ok(from < self.read.end && self.read.end < self.until && !is_full)
    }

    /// The old seqs that a channel has yet to read in this range. Returns `None` if it has none, or
    /// if it has come late meanwhile and so may need records that were not copied.
    fn unread_by(&self, channel: &Channel) -> Option<Ranges> {
        let cursor = channel.cursors().get(LogId::OWN)?;
        let needs_more_deferred =
            cursor.is_behind_deferred() && cursor.deferred_from.seq > self.deferred_from;
        if !self.read.contains(&cursor.next) || needs_more_deferred {
            return None;
        }
        let skipped = cursor.jumps.iter().map(|jump| (jump.at, jump.to.seq)).collect();
        Some(Ranges::from_iter([(cursor.next.seq, self.read.end.seq)]).without(&skipped))
    }

    /// The old seqs that are pending or finished ahead of a channel, such as deferred publishes.
    fn deferred_in(&self, channel: &Channel) -> Ranges {
        let cursor = channel.cursors().get(LogId::OWN);
        let lacking = cursor.map(|it| (it.deferred_until.seq, it.deferred_from.seq));
        let mut passed = self.deferred.without(&Ranges::from_iter(lacking));
        if let Some(cursor) = cursor {
            passed.union(&cursor.kept);
        }
        passed
    }

    /// The copies that a channel needs.
    pub(crate) fn share_of(&self, channel: &Channel) -> Share {
        let unread = self.unread_by(channel).unwrap_or_default();
        let unneeded = self.copied.without(&unread.without(&self.deferred_in(channel)));
        let mut finished = Ranges::new();
        let mut old_seq = 0;
        let mut new_seq = 0;
        for (from, until) in unneeded.iter() {
            new_seq += self.copied.count(old_seq, from);
            finished.insert(new_seq, new_seq + (until - from));
            old_seq = from;
        }
        Share { finished, ..Share::default() }
    }

    /// The same for a copy of all records, which also has those that the channel has read.
    pub(crate) fn whole_share_of(&self, channel: &Channel) -> Share {
        let new_seq = |pending: &PendingMessage| {
            let seq = pending.position.seq;
            let is_copied = self.covers(pending) && self.copied.count(seq, seq + 1) > 0;
            is_copied.then(|| self.copied.count(0, seq))
        };
        Share::with_waiting(self.share_of(channel).finished, channel, new_seq)
    }

    /// Whether the record of a message has been read.
    pub(crate) fn covers(&self, pending: &PendingMessage) -> bool {
        pending.log_id == LogId::OWN && self.read.contains(&pending.position)
    }

    /// Moves a channel past the originals.
    pub(crate) fn drop_from(&self, channel: &mut Channel) {
        let Some(unread) = self.unread_by(channel) else { return };
        let deferred = self.deferred_in(channel);
        let passed = unread.iter().map(|(from, until)| deferred.count(from, until)).sum();
        channel.pass_exported(self.read.end, passed);
    }
}
