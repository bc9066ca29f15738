//! The log of one topic.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::batch::Batch;
use crate::blocks::{Blocks, Extent, Loaded};
use crate::budget::CacheBudget;
use crate::damaged_spans::DamagedSpans;
use crate::disk::{Disk, of_file};
use crate::record::{Fingerprint, Position, Record};
use crate::recovery::{DAMAGE_REPORTS_MAX, Damage, FoundLog, Recovered, Recovery, recover};
use crate::resync::resync;
use crate::rewrite::EIO;
use crate::run::Span;
use crate::saved::SavedPosition;
use crate::segment::{Segment, SegmentInfo};
use crate::segment_files::SegmentFiles;
use crate::tail::Tail;

mod end_mark;
mod read_ahead;
mod repair;
mod scrub;
mod spans;
mod sync;

pub use self::scrub::{Scrub, Scrubbed};
pub use self::spans::Gap;
pub(crate) use sync::Device;
pub use sync::{Synced, Syncing};

/// The messages of one topic, or those in its compacted log.
///
/// Owned by its topic, under the topic's lock. Methods may do file I/O unless they say otherwise.
///
/// Invariants: segments are ascending and do not overlap, nor do chunks of the tail. Records from
/// `written` to `end` are in the tail unless they were released. There may be gaps between
/// segments.
#[derive(Debug)]
pub struct Log<D: Disk> {
    /// The segments on the disk.
    files: SegmentFiles<D>,
    options: LogOptions,
    tail: Tail,
    blocks: Blocks,
    /// Where the next record goes.
    end: Position,
    /// Everything below is on the disk, or was released before it was written.
    written: Position,
    /// Everything below is finished.
    floor: Position,
    /// The segment of the next record, written or not. `None`: the next record starts a new one.
    current: Option<Current>,
    /// Known damage, ascending: its offset, and where reading continues.
    skips: Vec<(u64, Position)>,
    damage: Vec<Damage>,
    damaged_messages: u64,
    /// For a log with replicas, in place of `skips`: the damage that another node may repair.
    unrepaired: Option<DamagedSpans>,
    /// The last record when the log was opened.
    last_found: Option<Fingerprint>,
    /// The highest message id among the newest records that other processes have written.
    highest_found_id: u64,
    /// A finished last segment of this many bytes is removed.
    drained_bytes_min: u64,
    /// The record that the mark on the disk names.
    end_mark: Option<Position>,
}

/// What a reader does at damage.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum AtDamage {
    Skip,
    /// It stops while the damage waits for its repair.
    Wait,
    Stop,
}

/// The segment that is being filled.
#[derive(Clone, Copy, Debug)]
struct Current {
    index_base: u64,
    first_offset: u64,
}

impl<D: Disk> Log<D> {
    /// Opens the log on the disk, or an empty one. Repairs what a crash left behind.
    ///
    /// # Errors
    ///
    /// Only when the disk cannot be read at all. Damage is skipped and reported in [`Recovery`].
    pub fn open(disk: D, options: LogOptions) -> io::Result<(Self, Recovery)> {
        Self::open_with_positions(disk, options, &[])
    }

    /// As [`open`](Self::open). `saved`: positions in this log that a journal has. They tell where
    /// a file begins if it has lost its header and has no neighbour.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub fn open_with_positions(
        disk: D,
        options: LogOptions,
        saved: &[SavedPosition],
    ) -> io::Result<(Self, Recovery)> {
        let recovered = match options.mode {
            Mode::MemoryOnly => Recovered::default(),
            Mode::WriteThrough | Mode::WriteBehind { .. } => recover(&disk, saved)?,
        };
        Ok(Self::open_found(disk, options, FoundLog(recovered)))
    }

    /// As [`open`](Self::open), for files that have not changed since they were `found`.
    pub fn open_found(disk: D, options: LogOptions, found: FoundLog) -> (Self, Recovery) {
        let Recovered { segments, end, is_torn, needs_rewrite, report, last, end_mark, .. } =
            found.0;
        let current = segments
            .back()
            .filter(|last| last.end == end)
            .map(|last| Current { index_base: last.index_base, first_offset: last.first.offset });
        disk.close_idle();
        let mut log = Self {
            tail: Tail::new(options.cache.clone()),
            blocks: Blocks::new(options.cache.clone()),
            files: SegmentFiles::new(disk, segments, is_torn),
            options,
            end,
            written: end,
            floor: Position::default(),
            current,
            skips: Vec::new(),
            damage: Vec::new(),
            damaged_messages: 0,
            unrepaired: None,
            last_found: last,
            highest_found_id: report.highest_id,
            drained_bytes_min: DRAINED_BYTES_MIN,
            end_mark,
        };
        if needs_rewrite {
            log.doubt_and_rewrite();
        }
        (log, report)
    }

    /// Makes new records start at or past `known`, a position that a checkpoint shows as used. The
    /// log's end may not have been written, or was lost in a power failure. No I/O.
    pub fn advance_to(&mut self, known: Position) {
        if known.seq <= self.end.seq && known.offset <= self.end.offset {
            return;
        }
        let is_written = self.written == self.end;
        self.end.seq = self.end.seq.max(known.seq);
        self.end.offset = self.end.offset.max(known.offset);
        if is_written {
            self.written = self.end;
        }
        self.roll();
    }

    /// Appends the whole batch, or nothing on an error. Message `i` gets id `first_id + i *
    /// id_step` (wrapping). Returns the position of the first.
    ///
    /// # Errors
    ///
    /// The disk's error. The log is unchanged, and the caller may retry.
    pub fn append(
        &mut self,
        batch: &mut Batch,
        first_id: u64,
        id_step: u64,
        timestamp: i64,
    ) -> io::Result<Position> {
        let first = self.end;
        if batch.is_empty() {
            return Ok(first);
        }
        let messages = batch.len() as u64;
        let end =
            Position { seq: first.seq + messages, offset: first.offset + batch.bytes() as u64 };
        let current = self.segment_for(end);
        let index = u32::try_from(first.seq - current.index_base).unwrap_or(u32::MAX);
        batch.seal(index, first_id, id_step, timestamp);
        let span = Span { index_base: current.index_base, first, end };
        let is_written = match self.options.mode {
            Mode::WriteThrough => true,
            Mode::WriteBehind { messages_max } => {
                self.limit_unwritten(messages, messages_max)?;
                messages > messages_max
                    || self.options.cache.is_write_through()
                    || !self.tail.push(span, batch.records(), self.written.offset, false)
            }
            Mode::MemoryOnly => {
                self.tail.push(span, batch.records(), 0, true);
                false
            }
        };
        if is_written {
            self.flush()?;
            self.files.write(span, batch.records())?;
            self.written = end;
            self.tail.push(span, batch.records(), end.offset, false);
        }
        self.current = Some(current);
        self.end = end;
        self.drained_bytes_min = DRAINED_BYTES_MIN;
        Ok(first)
    }

    /// Passes the records from `from` on to `visit`, while their seq is below `until_seq`. Stops
    /// after the record for which `visit` returns `Break`. Returns where to continue.
    ///
    /// Released, damaged and unwritten records are skipped. So seqs may jump, and the returned
    /// position may lie beyond `until_seq`.
    ///
    /// # Errors
    ///
    /// When the disk fails for another reason than damage. Records may have been visited already.
    pub fn read(
        &mut self,
        from: Position,
        until_seq: u64,
        visit: &mut dyn FnMut(Record<'_>) -> ControlFlow<()>,
    ) -> io::Result<Position> {
        self.read_by(from, until_seq, Extent::Onwards, AtDamage::Skip, visit)
    }

    /// As [`read`](Self::read), but stops at damage that [waits for its repair](Self::waits_at).
    /// For readers whose position says that all records before it are dealt with.
    ///
    /// # Errors
    ///
    /// As [`read`](Self::read).
    pub fn read_gapless(
        &mut self,
        from: Position,
        until_seq: u64,
        visit: &mut dyn FnMut(Record<'_>) -> ControlFlow<()>,
    ) -> io::Result<Position> {
        self.read_by(from, until_seq, Extent::Onwards, AtDamage::Wait, visit)
    }

    /// Passes the record at `at` to `visit`. Returns `false` if it is damaged or gone.
    ///
    /// # Errors
    ///
    /// When the disk fails for another reason than damage.
    pub fn read_one(
        &mut self,
        at: Position,
        visit: &mut dyn FnMut(Record<'_>),
    ) -> io::Result<bool> {
        let mut is_found = false;
        self.read_by(at, at.seq.saturating_add(1), Extent::One, AtDamage::Skip, &mut |record| {
            is_found = record.position == at;
            if is_found {
                visit(record);
            }
            ControlFlow::Break(())
        })?;
        Ok(is_found)
    }

    /// Frees everything below `floor`, which is finished. Returns the names of files to remove. The
    /// caller removes them through a clone of the disk, without the lock.
    ///
    /// A large last segment goes too if it is finished, and after
    /// [`give_up_last`](Self::give_up_last) a small one. Only then this creates an empty file, so
    /// that numbers continue after a restart.
    pub fn release(&mut self, floor: Position) -> Vec<String> {
        self.raise_floor(floor);
        let mut names = Vec::new();
        while let Some(segment) = self.files.list().front()
            && !self.files.device.needs_files()
        {
            let is_finished = segment.end.seq <= self.floor.seq;
            let end = segment.end.offset;
            if !is_finished || (self.files.list().len() == 1 && !self.may_drop_last()) {
                break;
            }
            for spans in self.unrepaired.iter_mut() {
                spans.forget_before(end);
            }
            names.extend(self.files.pop_front().map(|segment| segment.name()));
        }
        names
    }

    fn raise_floor(&mut self, floor: Position) {
        self.floor = self.floor.max(floor);
        self.tail.release(self.floor.offset);
        self.skips.retain(|(_, to)| to.offset > self.floor.offset);
    }

    /// Whether each record goes to a file at once. No I/O.
    pub fn writes_through(&self) -> bool {
        self.options.mode == Mode::WriteThrough
    }

    /// As [`release`](Self::release), but all files stay. Returns the bytes of those that would
    /// have gone. No I/O.
    pub fn release_keeping_files(&mut self, floor: Position) -> u64 {
        self.raise_floor(floor);
        let segments = self.files.list();
        let finished = segments.iter().take_while(|segment| segment.end.seq <= self.floor.seq);
        let is_large = |last: &Segment| last.bytes() >= self.last_removed_bytes_min();
        let removable =
            finished.enumerate().filter(|(at, it)| at + 1 < segments.len() || is_large(it));
        removable.map(|(_, segment)| segment.bytes()).sum()
    }

    /// Lets the log begin with its first file again, as it does after a start. That is safe only if
    /// the files have all released records. No I/O.
    pub fn reopen_released(&mut self) {
        if self.writes_through() {
            self.floor = Position::default();
        }
    }

    /// The size from which a finished last segment is removed.
    fn last_removed_bytes_min(&self) -> u64 {
        self.drained_bytes_min.min(self.options.segment_bytes_max)
    }

    /// Lets a small last segment go too, until the next append. No I/O.
    pub fn give_up_last(&mut self) {
        self.drained_bytes_min = 0;
    }

    /// The same, unless it is so small that a new file would cost more than its space. Returns
    /// whether there is such a one. No I/O.
    pub fn give_up_last_unless_small(&mut self) -> bool {
        self.drained_bytes_min = self.drained_bytes_min.min(SMALL_BYTES_MAX);
        let is_small = |last: &Segment| !last.is_empty() && last.bytes() < self.drained_bytes_min;
        self.files.list().back().is_some_and(is_small)
    }

    /// Whether appending this batch takes disk space. No I/O.
    pub fn needs_disk(&self, batch: &Batch) -> bool {
        match self.options.mode {
            Mode::WriteThrough => true,
            Mode::WriteBehind { messages_max } => {
                self.unwritten_messages() + batch.len() as u64 > messages_max
            }
            Mode::MemoryOnly => false,
        }
    }

    /// Writes everything that is only in memory. Does nothing in [`Mode::MemoryOnly`].
    ///
    /// # Errors
    ///
    /// The disk's error. What is not written stays in memory.
    pub fn flush(&mut self) -> io::Result<()> {
        if self.options.mode == Mode::MemoryOnly {
            return Ok(());
        }
        while self.written < self.end {
            let from = self.written.max(self.floor);
            let Some(chunk) = self.tail.at(from.offset) else {
                // Released, or a gap that `advance_to` made.
                let next = self.tail.first_from(from.offset);
                self.written = next.unwrap_or(self.end);
                continue;
            };
            let first = from.max(chunk.first); // seqs may grow without bytes
            let span = Span { index_base: chunk.index_base, first, end: chunk.end };
            let bytes = chunk.bytes_from(first.offset);
            self.files.write(span, bytes)?;
            self.written = span.end;
        }
        self.tail.trim(self.written.offset);
        Ok(())
    }

    /// Releases file handles and buffers until the next use.
    pub fn go_idle(&mut self) {
        let evictable = match self.options.mode {
            Mode::MemoryOnly => self.floor.offset,
            Mode::WriteThrough | Mode::WriteBehind { .. } => self.written.offset,
        };
        self.tail.shrink(evictable);
        self.blocks.clear();
        self.files.close_idle();
    }

    /// Makes the next append start a new segment. No I/O.
    pub fn roll(&mut self) {
        self.current = None;
    }

    /// Damage found while reading since the last call, for the node to log. No I/O.
    pub fn take_damage(&mut self) -> Vec<Damage> {
        std::mem::take(&mut self.damage)
    }

    /// Upper bound for the messages skipped as damaged since the log was opened. No I/O.
    pub fn damaged_messages(&self) -> u64 {
        self.damaged_messages
    }

    /// Position of the first record that may still be read, or [`end`](Self::end) without one. No
    /// I/O.
    pub fn start(&self) -> Position {
        self.first_from(0).unwrap_or(self.end).max(self.floor).min(self.end)
    }

    /// Where the next record will be appended. No I/O.
    pub fn end(&self) -> Position {
        self.end
    }

    /// The segments on disk, oldest first. No I/O.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.files.list().iter().map(Segment::info).collect()
    }

    /// Number of times that the log has gone on in a new segment since it was opened. No I/O.
    pub fn segments_filled(&self) -> u64 {
        self.files.filled()
    }

    /// Unreleased messages that are only in memory. No I/O.
    pub fn unwritten_messages(&self) -> u64 {
        let from = match self.options.mode {
            Mode::MemoryOnly => self.start(),
            Mode::WriteThrough | Mode::WriteBehind { .. } => self.written.max(self.floor),
        };
        self.end.seq.saturating_sub(from.seq)
    }

    /// The disk this log is on.
    pub fn disk(&self) -> &D {
        &self.files.disk
    }

    /// The options of this log.
    pub fn options(&self) -> &LogOptions {
        &self.options
    }

    /// The segment that records from here to `end` go to.
    fn segment_for(&self, end: Position) -> Current {
        let due = Current { index_base: self.end.seq, first_offset: self.end.offset };
        self.current
            .filter(|current| {
                let is_first = current.first_offset == self.end.offset;
                let bytes = end.offset - current.first_offset;
                let fits = is_first || bytes <= self.options.segment_bytes_max;
                fits && end.seq - current.index_base <= u64::from(u32::MAX)
            })
            .unwrap_or(due)
    }

    /// Flushes first if `messages` more would exceed the limit of unwritten ones.
    fn limit_unwritten(&mut self, messages: u64, messages_max: u64) -> io::Result<()> {
        let unwritten = self.unwritten_messages();
        let is_full = unwritten > 0 && unwritten.saturating_add(messages) > messages_max;
        if is_full { self.flush() } else { Ok(()) }
    }

    /// Whether the only segment left, which is finished, may go. Starts the next one if needed.
    fn may_drop_last(&mut self) -> bool {
        let Some(last) = self.files.list().back() else { return false };
        if self.floor.seq > last.end.seq {
            return true; // new records go to another segment
        }
        let is_large = last.bytes() >= self.last_removed_bytes_min();
        let is_last_written = last.end == self.end && self.options.mode != Mode::MemoryOnly;
        if last.is_empty() || !is_large || !is_last_written {
            return false;
        }
        if self.files.start(self.end, self.end.seq).is_err() {
            // The disk may be full, so the segment goes all the same. A checkpoint has the log's
            // end.
            self.roll();
            return true;
        }
        self.current = Some(Current { index_base: self.end.seq, first_offset: self.end.offset });
        true
    }

    fn read_by(
        &mut self,
        from: Position,
        until_seq: u64,
        extent: Extent,
        at_damage: AtDamage,
        visit: &mut dyn FnMut(Record<'_>) -> ControlFlow<()>,
    ) -> io::Result<Position> {
        let mut position = from;
        while position.seq < until_seq && position.offset < self.end.offset {
            let run = if let Some(chunk) = self.tail.at(position.offset) {
                chunk
            } else if let Some(segment) = self.files.at(position.offset).copied() {
                if position.seq < segment.first.seq {
                    position = segment.first; // seqs may grow without bytes
                } else if position.seq >= segment.end.seq {
                    // A position from before a power failure, which `advance_to` was not given.
                    position = self.first_for_seq(position.seq);
                    continue;
                }
                if !self.blocks.hold(position.offset)
                    && let Some(skip_to) = self.load(&segment, position, extent)?
                {
                    if at_damage == AtDamage::Stop
                        || at_damage == AtDamage::Wait && self.waits_at(position)
                    {
                        return Ok(position);
                    }
                    position = skip_to;
                    continue;
                }
                let Some(block) = self.blocks.at(position.offset) else { break };
                block
            } else {
                let next = self.first_from(position.offset).unwrap_or(self.end);
                position = Position { seq: next.seq.max(position.seq), ..next };
                continue;
            };
            let (next, flow) = run.visit(position, from.seq..until_seq, visit);
            if flow.is_break() || next == position {
                return Ok(next);
            }
            position = next;
        }
        if position.seq < until_seq && position.offset >= self.end.offset {
            // Missing seqs have no bytes.
            position.seq = position.seq.max(self.end.seq);
        }
        Ok(position)
    }

    /// Loads the record at `position` into a block. If it is damaged, returns where to continue.
    fn load(
        &mut self,
        segment: &Segment,
        position: Position,
        extent: Extent,
    ) -> io::Result<Option<Position>> {
        if let Ok(i) = self.skips.binary_search_by_key(&position.offset, |(from, _)| *from) {
            return Ok(Some(self.skips[i].1));
        }
        if let Some(known) = self.damage_at(position) {
            return Ok(Some(known.span.end));
        }
        let floor = self.floor.offset;
        let reason = match self.blocks.load(&self.files.disk, segment, position, extent, floor) {
            Ok(Loaded::Good(_)) => return Ok(None),
            Ok(Loaded::Damaged(reason)) => reason,
            Err(error) if error.kind() == io::ErrorKind::NotFound => "the file is missing",
            Err(error) if error.raw_os_error() == Some(EIO) && self.is_replicated() => "unreadable",
            Err(error) => return Err(of_file(&segment.name(), error)),
        };
        if self.is_replicated() {
            return self.pass_damage(segment, position).map(Some);
        }
        let found = match resync(&self.files.disk, segment, position) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            other => other?,
        };
        let next = found.unwrap_or(segment.end);
        let damage = Damage::between(segment, position, next, reason);
        self.damaged_messages += damage.messages;
        if self.damage.len() < DAMAGE_REPORTS_MAX {
            self.damage.push(damage);
        }
        if self.skips.len() < SKIPS_MAX {
            let i = self.skips.partition_point(|(from, _)| *from < position.offset);
            self.skips.insert(i, (position.offset, next));
        }
        Ok(Some(next))
    }

    /// The start of the segment or chunk in which `seq` would be, or of the first one after it.
    fn first_for_seq(&self, seq: u64) -> Position {
        let in_memory = self.tail.first_for_seq(seq);
        self.files.first_for_seq(seq).into_iter().chain(in_memory).min().unwrap_or(self.end)
    }

    /// The first record, on disk or in memory, that begins at or after `offset`.
    fn first_from(&self, offset: u64) -> Option<Position> {
        self.files.first_from(offset).into_iter().chain(self.tail.first_from(offset)).min()
    }
}

/// A finished segment at least this large, in bytes, is removed although it is the last. Small
/// enough that a drained topic keeps little disk space. Large enough that creating the next file
/// adds little to the cost of a message.
const DRAINED_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// The same size for a quiet log. Below it, a topic with a message now and then would make and
/// remove a file for each.
const SMALL_BYTES_MAX: u64 = 64 * 1024;
/// Damaged ranges kept, so that each channel need not search past them again.
const SKIPS_MAX: usize = 1024;

/// When appended messages reach the disk.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mode {
    /// Before `append` returns (durability `os` and `fsync`).
    WriteThrough,
    /// When more than `messages_max` are unwritten, or memory runs short: then everything unwritten
    /// at once (durability `memory`). Messages released before that are never written.
    WriteBehind {
        /// Messages that may be unwritten (`--mem-queue-size`).
        messages_max: u64,
    },
    /// Never (ephemeral topics): released data is freed, and the disk is not touched.
    MemoryOnly,
}

/// Options of a [`Log`].
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// When appended messages reach the disk.
    pub mode: Mode,
    /// Bytes after which a new segment is started (`--max-bytes-per-file`). A batch is never split,
    /// so one that is larger gets a segment of its own.
    pub segment_bytes_max: u64,
    /// The memory limit that all logs of the node share.
    pub cache: Arc<CacheBudget>,
}
