//! Reading and repairing the files of a log when it is opened.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::blocks::{Blocks, Extent, Loaded, READ_BLOCK_BYTES};
use crate::budget::CacheBudget;
use crate::disk::{Disk, of_file};
use crate::end_mark::{END_MARK_FILE, EndMark};
use crate::lost_header::rebuild_headers;
use crate::preallocation::is_preallocated;
use crate::record::{Fingerprint, HEADER_BYTES, Header, Position};
use crate::resync::resync;
use crate::rewrite::{COPY_SUFFIX, DOUBT_MARK};
use crate::saved::SavedPosition;
use crate::segment::{SEGMENT_HEADER_BYTES, Segment, seq_in_name, walk};

/// Result of opening a log.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Recovery {
    /// Bytes cut from the end of the last segment: a write that a crash interrupted.
    pub torn_bytes: u64,
    /// Ranges that could not be read and were skipped.
    pub damaged: Vec<Damage>,
    /// The highest message id in the newest segment that holds any; 0 if there is none.
    pub highest_id: u64,
    /// Whole records in that segment.
    pub last_segment_records: u64,
    /// The last segment, if it was empty. The process ended while creating it, or the power was
    /// lost before its messages were synced.
    pub emptied: Option<String>,
    /// Whether a file is ignored, because its header is lost and could not be rebuilt.
    pub lacks_header: bool,
}

/// A range of a segment that could not be read and was skipped.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Damage {
    /// The file.
    pub segment: String,
    /// Position in the file, in bytes.
    pub offset: u64,
    /// Length in bytes.
    pub bytes: u64,
    /// Messages in the range. An upper bound where a gap between segments hides the true number.
    pub messages: u64,
    /// What is wrong with it.
    pub reason: &'static str,
}

impl Damage {
    /// The damage between two positions of a segment.
    pub(crate) fn between(
        segment: &Segment,
        at: Position,
        next: Position,
        reason: &'static str,
    ) -> Self {
        Self {
            segment: segment.name(),
            offset: segment.file_offset(at.offset),
            bytes: next.offset.saturating_sub(at.offset),
            messages: next.seq.saturating_sub(at.seq),
            reason,
        }
    }
}

/// What a start has found in the files of a log, which need not be read again to open it.
#[derive(Debug)]
pub struct FoundLog(pub(crate) Recovered);

impl FoundLog {
    /// Reads the files, and repairs what a crash left behind.
    ///
    /// # Errors
    ///
    /// The disk cannot be read.
    pub fn read<D: Disk>(disk: &D) -> io::Result<Self> {
        recover(disk, &[]).map(Self)
    }

    /// Whether a segment file has lost its header, and that cannot be rebuilt. A log ignores such a
    /// file, also its good records.
    pub const fn has_file_without_header(&self) -> bool {
        self.0.report.lacks_header
    }
}

/// The usable segments, and a report.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    pub(crate) segments: VecDeque<Segment>,
    /// At or past every position that may be in use.
    pub(crate) end: Position,
    /// Whether invalid bytes lie past the end of the last segment and could not be cut.
    pub(crate) is_torn: bool,
    /// Whether a sync had failed, and the last process ended before it had written the data again.
    pub(crate) needs_rewrite: bool,
    pub(crate) report: Recovery,
    /// The last good record.
    pub(crate) last: Option<Fingerprint>,
    /// The record from which the last segment was read, if that was not its first.
    pub(crate) end_mark: Option<Position>,
    /// Bytes of the files after the last good one, which could not be used.
    lost_bytes: u64,
    /// The headers of files that have lost theirs, once the first such file is found.
    rebuilt: Option<BTreeMap<String, Segment>>,
}

/// Reads the headers of all segments and the whole last one. Cuts a torn tail. `saved`: see
/// [`Log::open_with_positions`](crate::Log::open_with_positions).
pub(crate) fn recover<D: Disk>(disk: &D, saved: &[SavedPosition]) -> io::Result<Recovered> {
    let mut recovered = Recovered::default();
    let (names, others): (Vec<String>, Vec<String>) =
        disk.list()?.into_iter().partition(|name| seq_in_name(name).is_some());
    for copy in others.iter().filter(|name| name.ends_with(COPY_SUFFIX)) {
        recovered.needs_rewrite = true;
        if copy != DOUBT_MARK {
            drop(disk.remove(copy)); // an unfinished copy is useless
        }
    }
    for i in 0..names.len() {
        recovered.add(disk, &names, i, saved).map_err(|error| of_file(&names[i], error))?;
    }
    recovered.close_gaps();
    let has_mark = others.iter().any(|name| name == END_MARK_FILE);
    recovered.read_last(disk, has_mark.then(|| EndMark::read(disk)).flatten())?;
    recovered.find_highest_id(disk)?;
    Ok(recovered)
}

impl Recovered {
    /// Adds the file `names[i]`.
    fn add<D: Disk>(
        &mut self,
        disk: &D,
        names: &[String],
        i: usize,
        saved: &[SavedPosition],
    ) -> io::Result<()> {
        let name = names[i].as_str();
        let is_last = i + 1 == names.len();
        let mut head = [0; SEGMENT_HEADER_BYTES as usize];
        let there = disk.read_at(name, 0, &mut head)?;
        let bytes = disk.len(name)?;
        if is_last && bytes < SEGMENT_HEADER_BYTES {
            // A crash interrupted its creation. It has no records, but its name shows how far seqs
            // had gone.
            self.report.torn_bytes += bytes;
            self.report.emptied = Some(name.to_owned());
            self.end.seq = self.end.seq.max(seq_in_name(name).unwrap_or_default());
            return disk.remove(name);
        }
        let decoded = match Segment::decode_header(&head[..there]) {
            Some(segment) => Some(segment),
            None => self.rebuild_header(disk, names, name, saved)?,
        };
        let decoded = decoded
            .filter(|segment| segment.name() == name && segment.index_base <= segment.first.seq)
            .filter(|segment| segment.first.offset >= self.end.offset);
        let Some(mut segment) = decoded else {
            self.report.damaged.push(Damage {
                segment: name.to_owned(),
                offset: 0,
                bytes,
                messages: 0,
                reason: "no valid segment header, file ignored",
            });
            self.report.lacks_header = true;
            // New records must not take the file's name, nor the positions that were in it.
            self.lost_bytes = self.lost_bytes.saturating_add(bytes);
            let seq = seq_in_name(name).unwrap_or_default();
            self.end.seq = self.end.seq.max(seq.saturating_add(1));
            return Ok(());
        };
        let payload = bytes.saturating_sub(SEGMENT_HEADER_BYTES);
        segment.end.offset = segment.first.offset.saturating_add(payload);
        self.end.seq = self.end.seq.max(segment.first.seq);
        self.end.offset = self.end.offset.max(segment.first.offset);
        self.segments.push_back(segment);
        // The header tells where this file begins. Replicas must agree on the offsets after it.
        self.lost_bytes = 0;
        Ok(())
    }

    /// Gives a file its header back, if that can be known.
    fn rebuild_header<D: Disk>(
        &mut self,
        disk: &D,
        names: &[String],
        name: &str,
        saved: &[SavedPosition],
    ) -> io::Result<Option<Segment>> {
        let rebuilt = match &mut self.rebuilt {
            Some(rebuilt) => rebuilt,
            none => none.insert(rebuild_headers(disk, names, saved)?),
        };
        let Some(segment) = rebuilt.remove(name) else { return Ok(None) };
        // Readers need no header. After a failure, the next start rebuilds it again.
        drop(disk.overwrite(name, 0, &segment.encode_header()));
        self.report.damaged.push(Damage {
            segment: name.to_owned(),
            offset: 0,
            bytes: SEGMENT_HEADER_BYTES,
            messages: 0,
            reason: "no valid segment header, rebuilt from the records",
        });
        Ok(Some(segment))
    }

    /// Ends each segment where the next one begins, or earlier.
    fn close_gaps(&mut self) {
        for i in 1..self.segments.len() {
            let next = self.segments[i].first;
            let segment = &mut self.segments[i - 1];
            segment.end.seq = next.seq;
            segment.end.offset = segment.end.offset.min(next.offset);
        }
    }

    fn read_last<D: Disk>(&mut self, disk: &D, mark: Option<EndMark>) -> io::Result<()> {
        let Some(last) = self.segments.back().copied() else {
            self.end.offset = self.lost_bytes;
            return Ok(());
        };
        let file_end = last.end.offset;
        let whole = Segment { end: Position { seq: u64::MAX, offset: file_end }, ..last };
        let read = match mark.filter(|mark| has_record(disk, &whole, mark.last)) {
            Some(EndMark { last: Fingerprint { at, .. }, highest_id }) => {
                self.end_mark = Some(at);
                let rest = read_rest_of(disk, &whole, at)?;
                let records = rest.records + (at.seq - last.first.seq);
                ReadAll { records, highest_id: rest.highest_id.max(highest_id), ..rest }
            }
            None => read_all(disk, &whole)?,
        };
        let end = read.end;
        self.report.damaged.extend(read.damaged);
        self.report.last_segment_records = read.records;
        self.report.highest_id = read.highest_id;
        self.last = read.last;
        if !read.ends_in_preallocation {
            self.report.torn_bytes += file_end - end.offset;
        }
        if end.offset < file_end {
            self.is_torn = disk.truncate(&last.name(), last.file_offset(end.offset)).is_err();
        }
        if let Some(last) = self.segments.back_mut() {
            last.end = end;
        }
        self.end.seq = self.end.seq.max(end.seq);
        self.end.offset = end.offset.saturating_add(self.lost_bytes);
        Ok(())
    }

    /// Reads older segments, up to the first with records, if the last one has none.
    fn find_highest_id<D: Disk>(&mut self, disk: &D) -> io::Result<()> {
        for segment in self.segments.iter().rev().skip(1) {
            if self.report.last_segment_records > 0 {
                break;
            }
            let read = read_all(disk, segment)?;
            self.report.last_segment_records = read.records;
            self.report.highest_id = read.highest_id;
            self.last = read.last;
        }
        Ok(())
    }
}

/// Summary of a segment's good records.
#[derive(Default)]
pub(crate) struct ReadAll {
    /// Just past the last good record.
    pub(crate) end: Position,
    records: u64,
    pub(crate) highest_id: u64,
    pub(crate) last: Option<Fingerprint>,
    /// Whether only preallocated zeros follow `end`.
    ends_in_preallocation: bool,
    /// Damage between good records.
    damaged: Vec<Damage>,
    /// The same damage as positions: the first bad record, and the next good one.
    pub(crate) skipped: Vec<Range<Position>>,
}

/// Just past the last good record in the file of a segment.
pub(crate) fn end_of<D: Disk>(disk: &D, segment: &Segment) -> io::Result<Position> {
    Ok(read_file_of(disk, segment)?.end)
}

/// Reads all records in the file of a segment.
pub(crate) fn read_file_of<D: Disk>(disk: &D, segment: &Segment) -> io::Result<ReadAll> {
    read_all(disk, &Segment { end: Position { seq: u64::MAX, ..segment.end }, ..*segment })
}

fn read_all<D: Disk>(disk: &D, segment: &Segment) -> io::Result<ReadAll> {
    read_rest_of(disk, segment, segment.first)
}

/// Reads the records of a segment, beginning with the one at `from`.
pub(crate) fn read_rest_of<D: Disk>(
    disk: &D,
    segment: &Segment,
    from: Position,
) -> io::Result<ReadAll> {
    read_records(disk, segment, from).map_err(|error| of_file(&segment.name(), error))
}

/// Whether a segment has exactly this record.
fn has_record<D: Disk>(disk: &D, segment: &Segment, record: Fingerprint) -> bool {
    let at = record.at;
    if at.seq < segment.first.seq
        || !(segment.first.offset..segment.end.offset).contains(&at.offset)
    {
        return false;
    }
    let read = |len: u64| {
        let mut bytes = vec![0; len.min(segment.end.offset - at.offset) as usize];
        disk.read_at(&segment.name(), segment.file_offset(at.offset), &mut bytes).ok()?;
        Some(bytes)
    };
    let header = read(HEADER_BYTES as u64).and_then(|bytes| Header::decode(&bytes));
    header.and_then(|header| read(header.record_bytes())).is_some_and(|bytes| {
        walk(&bytes, at, segment.index_base, at.offset + bytes.len() as u64).last == Some(record)
    })
}

fn read_records<D: Disk>(disk: &D, segment: &Segment, from: Position) -> io::Result<ReadAll> {
    // A separate budget, since these blocks are freed at once.
    let mut blocks = Blocks::new(Arc::new(CacheBudget::new(2 * READ_BLOCK_BYTES as u64)));
    let mut read = ReadAll { end: from, ..ReadAll::default() };
    let mut position = from;
    while position.offset < segment.end.offset {
        match blocks.load(disk, segment, position, Extent::Onwards, u64::MAX)? {
            Loaded::Good(found) => {
                read.records += found.records;
                read.highest_id = read.highest_id.max(found.highest_id);
                read.last = found.last;
                read.end = found.end;
                position = found.end;
            }
            Loaded::Damaged(_) if is_preallocated(disk, segment, position.offset)? => {
                read.ends_in_preallocation = true;
                break;
            }
            Loaded::Damaged(reason) => {
                let Some(next) = resync(disk, segment, position)? else { break };
                if read.damaged.len() < DAMAGE_REPORTS_MAX {
                    read.damaged.push(Damage::between(segment, position, next, reason));
                }
                read.skipped.push(position..next);
                position = next;
            }
        }
    }
    Ok(read)
}

/// Reports kept of one log: enough to see what happened, and bounded.
pub(crate) const DAMAGE_REPORTS_MAX: usize = 64;
