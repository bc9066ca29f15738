//! The segment files of one log: appending to the last, and finding what to sync.

use std::collections::VecDeque;
use std::io;

use crate::disk::Disk;
use crate::log::Device;
use crate::preallocation::Preallocation;
use crate::record::Position;
use crate::run::Span;
use crate::segment::Segment;

/// Segment files on a disk, oldest first. Only the last one is appended to.
#[derive(Debug)]
pub(crate) struct SegmentFiles<D> {
    pub(crate) disk: D,
    segments: VecDeque<Segment>,
    /// First seq and file name of the segment written to last: every append needs it.
    written: (u64, String),
    /// Whether the last segment takes no more records: it has invalid bytes past its end that could
    /// not be cut, or its sync failed.
    is_closed: bool,
    /// Number of segments that this process has begun after another one.
    filled: u64,
    preallocation: Preallocation,
    /// Where the last write of this process has begun.
    last_write: Option<Position>,
    /// Names of the segments that were repaired since the last sync began.
    overwritten: Vec<String>,
    pub(crate) device: Device,
}

impl<D: Disk> SegmentFiles<D> {
    pub(crate) fn new(disk: D, segments: VecDeque<Segment>, is_torn: bool) -> Self {
        // A process that was killed may not have synced the last ones.
        let end = segments.back().map_or(0, |last| last.end.offset);
        let first_unsynced = segments
            .partition_point(|segment| {
                end.saturating_sub(segment.end.offset) >= UNSYNCED_BYTES_AT_START
            })
            .min(segments.len().saturating_sub(UNSYNCED_AT_START_MIN))
            .max(segments.len().saturating_sub(UNSYNCED_AT_START_MAX));
        let synced = segments.get(first_unsynced).map(|segment| segment.first).unwrap_or_default();
        let written = (u64::MAX, String::new());
        Self {
            disk,
            segments,
            written,
            is_closed: is_torn,
            filled: 0,
            preallocation: Preallocation::default(),
            last_write: None,
            overwritten: Vec::new(),
            device: Device::new(synced),
        }
    }

    /// Appends to the last segment if `span` continues it, else to a new one. All or nothing.
    /// Without `bytes` the span is filled with zeros.
    pub(crate) fn write(&mut self, span: Span, bytes: &[u8]) -> io::Result<()> {
        self.device.check()?;
        let continues = |last: &Segment| {
            last.end == span.first && last.index_base == span.index_base && !self.is_closed
        };
        if !self.segments.back().is_some_and(continues) {
            self.start(span.first, span.index_base)?;
        }
        let Some(segment) = self.segments.back_mut() else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let seq = segment.first.seq;
        if self.written.0 != seq {
            self.written = (seq, segment.name());
        }
        let name = self.written.1.as_str();
        let file_offset = segment.file_offset(span.first.offset);
        let written = match bytes.is_empty() && span.first.offset < span.end.offset {
            true => self.disk.overwrite(name, segment.file_offset(span.end.offset) - 1, &[0]),
            false => self.disk.append(name, file_offset, bytes),
        };
        if let Err(error) = written {
            self.is_closed = self.disk.truncate(name, file_offset).is_err();
            return Err(error);
        }
        segment.end = span.end;
        self.last_write = Some(span.first);
        Ok(())
    }

    pub(crate) const fn last_write(&self) -> Option<Position> {
        self.last_write
    }

    /// Starts a segment without records. On an error there is none.
    pub(crate) fn start(&mut self, first: Position, index_base: u64) -> io::Result<()> {
        self.device.check()?;
        self.end_preallocation();
        let segment = Segment::empty(first, index_base);
        if self.segments.back().is_some_and(|last| last.first.seq == first.seq) {
            self.segments.pop_back(); // empty, and about to be overwritten
        }
        let name = segment.name();
        if let Err(error) = self.disk.append(&name, 0, &segment.encode_header()) {
            drop(self.disk.remove(&name));
            return Err(error);
        }
        self.is_closed = false;
        self.filled += u64::from(!self.segments.is_empty());
        self.segments.push_back(segment);
        Ok(())
    }

    /// See [`Log::preallocate`](crate::Log::preallocate).
    pub(crate) fn preallocate(&mut self, segment_bytes: u64) {
        if let Some(last) = self.segments.back().filter(|_| !self.is_closed) {
            self.preallocation.before_sync(&self.disk, last, segment_bytes);
        }
    }

    pub(crate) fn end_preallocation(&mut self) {
        self.preallocation.end(&self.disk, self.segments.back());
    }

    pub(crate) const fn filled(&self) -> u64 {
        self.filled
    }

    /// Replaces the bytes from `offset` on, and the header of each file that has some of them.
    pub(crate) fn overwrite(&mut self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        self.device.check()?;
        while let Some(segment) = self.at(offset).copied().filter(|_| !bytes.is_empty()) {
            let bytes_left = usize::try_from(segment.end.offset - offset).unwrap_or(usize::MAX);
            let (here, rest) = bytes.split_at(bytes.len().min(bytes_left));
            self.restore_header(&segment)?;
            self.disk.overwrite(&segment.name(), segment.file_offset(offset), here)?;
            offset = segment.end.offset;
            bytes = rest;
        }
        Ok(())
    }

    /// Writes the header of a segment again, and lets the next sync include its file.
    pub(crate) fn restore_header(&mut self, segment: &Segment) -> io::Result<()> {
        let name = segment.name();
        self.disk.overwrite(&name, 0, &segment.encode_header())?;
        if !self.overwritten.contains(&name) {
            self.overwritten.push(name);
        }
        Ok(())
    }

    /// Names of the segments that a sync which begins now must include.
    pub(crate) fn take_unsynced(&mut self) -> Vec<String> {
        let lacking = self.segments.iter().rev().take_while(|segment| self.device.lacks(segment));
        let mut names = Vec::from_iter(lacking.map(Segment::name));
        for name in std::mem::take(&mut self.overwritten) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// The name of the file that the next sync is about, if that is only one.
    pub(crate) fn only_unsynced(&self) -> Option<String> {
        let mut lacking = self.segments.iter().rev().take_while(|it| self.device.lacks(it));
        let last = lacking.next()?;
        (lacking.next().is_none() && self.overwritten.is_empty()).then(|| last.name())
    }

    /// Replaces the last segments by copies. The first copy may begin in the middle of an old
    /// segment, which then ends there.
    pub(crate) fn replace_end(&mut self, copies: &[Segment]) {
        for copy in copies {
            // An empty segment ends where the one before it does, so the end does not identify it.
            if self.segments.iter().any(|old| old.first == copy.first) {
                continue;
            }
            let Some(i) = self.segments.iter().position(|old| old.end == copy.end) else {
                continue;
            };
            let old = &mut self.segments[i];
            old.end = copy.first;
            let name = old.name();
            let file_offset = old.file_offset(copy.first.offset);
            // If this fails, the next start ignores the old end: the copy begins before it.
            drop(self.disk.truncate(&name, file_offset));
            self.segments.insert(i + 1, *copy);
        }
        self.is_closed = true;
    }

    pub(crate) fn pop_front(&mut self) -> Option<Segment> {
        self.segments.pop_front()
    }

    pub(crate) fn close_idle(&mut self) {
        self.end_preallocation();
        self.segments.shrink_to_fit();
        self.disk.close_idle();
    }

    pub(crate) fn list(&self) -> &VecDeque<Segment> {
        &self.segments
    }

    /// The segment that holds `offset`.
    pub(crate) fn at(&self, offset: u64) -> Option<&Segment> {
        let i = self.segments.partition_point(|segment| segment.end.offset <= offset);
        self.segments.get(i).filter(|segment| segment.first.offset <= offset)
    }

    /// The first record of a segment that begins at or after `offset`.
    pub(crate) fn first_from(&self, offset: u64) -> Option<Position> {
        let i = self.segments.partition_point(|segment| segment.first.offset < offset);
        let next = self.segments.range(i..).find(|segment| !segment.is_empty());
        next.map(|segment| segment.first)
    }

    /// The start of the segment in which `seq` would be, or of the first one after it.
    pub(crate) fn first_for_seq(&self, seq: u64) -> Option<Position> {
        let i = self.segments.partition_point(|segment| segment.end.seq <= seq);
        self.segments.get(i).map(|segment| segment.first)
    }
}

/// Bytes at the end of a log that the first sync after a start includes. With a small
/// `-max-bytes-per-file` many segments begin between two syncs.
const UNSYNCED_BYTES_AT_START: u64 = 256 << 20;

/// The minimum number of segments in that sync.
const UNSYNCED_AT_START_MIN: usize = 3;

/// The maximum number of segments in that sync. Each costs a system call, also if it is on the
/// device already.
const UNSYNCED_AT_START_MAX: usize = 1_024;
