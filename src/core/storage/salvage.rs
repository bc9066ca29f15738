//! The records that a start has [set aside](crate::set_aside_behind_hole) behind a hole in a log.
//!
//! They are in segment files with other names, `<segment>.<number>.salvage`, which a log ignores.
//! Once they are copied to another log, such a file may be kept for repairs, as `.salvaged`.

use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use crate::disk::{Disk, of_file};
use crate::record::{Position, Record};
use crate::resync::{first_record_in, resync_in};
use crate::run::{Run, Span};
use crate::segment::{SEGMENT_HEADER_BYTES, Segment, Stop, seq_in_name, walk};
use crate::{CacheBudget, DryDisk, Log, LogOptions, Mode, Ranges};

const SUFFIX: &str = ".salvage";
const KEPT_SUFFIX: &str = ".salvaged";

/// Bytes read at a time, unless one record is longer.
const READ_BYTES: u64 = 256 * 1024;

/// The files with the records that were set aside from one log.
#[derive(Debug)]
pub struct Salvage<D> {
    disk: D,
    /// Ordered by the seqs of their first records. They may overlap after repeated damage.
    files: Vec<File>,
}

#[derive(Debug)]
struct File {
    name: String,
    segment: Segment,
    /// Whether the file's header is good. Without it, `segment` is a guess from the file's name:
    /// its records have the guessed seqs or lower ones, and their offsets are not known.
    has_header: bool,
}

impl<D: Disk> Salvage<D> {
    /// Finds the files on `disk`. `None`: there are none.
    ///
    /// # Errors
    ///
    /// The disk cannot be read.
    pub fn find(disk: D) -> io::Result<Option<Self>> {
        Self::of_files(disk, seq_in_salvage_name)
    }

    /// As [`find`](Self::find), with the segments of the log too.
    ///
    /// # Errors
    ///
    /// The disk cannot be read.
    pub fn with_log(disk: D) -> io::Result<Option<Self>> {
        Self::of_files(disk, |name| seq_in_name(name).or_else(|| seq_in_salvage_name(name)))
    }

    /// As [`find`](Self::find), with the files that were [kept](Self::keep) too.
    ///
    /// # Errors
    ///
    /// The disk cannot be read.
    pub fn with_kept(disk: D) -> io::Result<Option<Self>> {
        Self::of_files(disk, |name| {
            seq_in_salvage_name(name).or_else(|| seq_before(KEPT_SUFFIX, name))
        })
    }

    /// `seq_of`: the first seq of a file, if it is wanted.
    fn of_files(disk: D, seq_of: impl Fn(&str) -> Option<u64>) -> io::Result<Option<Self>> {
        let mut files = Vec::new();
        for name in disk.list()? {
            if let Some(seq) = seq_of(&name) {
                files.push(File::open(&disk, &name, seq).map_err(|error| of_file(&name, error))?);
            }
        }
        Ok((!files.is_empty()).then_some(Self { disk, files }))
    }

    /// A seq above those of all good records; 0 without any.
    ///
    /// # Errors
    ///
    /// The disk cannot be read.
    pub fn end(&self) -> io::Result<u64> {
        let mut end = 0;
        for file in &self.files {
            file.read(&self.disk, &mut |run| {
                end = run.end.seq.max(end);
                Ok(())
            })?;
        }
        Ok(end)
    }

    /// Passes the records that continue a log without a gap to `append`, which returns the new end
    /// of the log. `end` follows it, also if this fails later.
    ///
    /// # Errors
    ///
    /// The disk cannot be read, or the error of `append`.
    pub fn restore(
        &self,
        end: &mut Position,
        append: &mut impl FnMut(Position, Span, &[u8]) -> io::Result<Position>,
    ) -> io::Result<()> {
        loop {
            let before = *end;
            for file in self.files.iter().filter(|file| file.has_header) {
                if file.segment.first > *end || file.segment.end.offset <= end.offset {
                    continue;
                }
                file.read(&self.disk, &mut |run| {
                    if run.holds(end.offset) {
                        let span =
                            Span { index_base: run.index_base, first: run.first, end: run.end };
                        *end = append(*end, span, run.bytes_from(run.first.offset))?;
                    }
                    Ok(())
                })?;
            }
            // An earlier file may have what follows the last record of a later one.
            if *end == before {
                return Ok(());
            }
        }
    }

    /// Passes each good record to `visit`, with the seqs that it may have had. That is one seq,
    /// unless the header of its file is lost.
    ///
    /// # Errors
    ///
    /// The disk cannot be read, or the error of `visit`.
    pub fn records(
        &self,
        visit: &mut impl FnMut(&Record<'_>, Range<u64>) -> io::Result<()>,
    ) -> io::Result<()> {
        for file in &self.files {
            file.read(&self.disk, &mut |run| {
                let mut result = Ok(());
                let _ = run.visit(run.first, 0..u64::MAX, &mut |record| {
                    let seq = record.position.seq;
                    let lowest = if file.has_header { seq } else { file.segment.first.seq };
                    result = visit(&record, lowest..seq + 1);
                    if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                });
                result
            })?;
        }
        Ok(())
    }

    /// Appends the first good records within `range` to `bytes`, at most `bytes_max` but at least
    /// one. Returns their span. Files without a header are left out, as their offsets are unknown.
    pub(crate) fn read_span(
        &self,
        range: &Range<Position>,
        bytes_max: usize,
        bytes: &mut Vec<u8>,
    ) -> io::Result<Option<Span>> {
        for file in self.files.iter().filter(|file| file.has_header) {
            let Segment { first, end, .. } = file.segment;
            let from = if range.start.offset > first.offset { range.start } else { first };
            let until = end.offset.min(range.end.offset);
            if from.offset >= until || !(first.seq..range.end.seq).contains(&from.seq) {
                continue;
            }
            let mut span = None;
            file.read_from(&self.disk, from, &mut |run| {
                if run.first.offset < until {
                    let wanted = usize::try_from(until - run.first.offset).unwrap_or(usize::MAX);
                    span = Some(run.copy(run.first, wanted.min(bytes_max), bytes));
                }
                Ok(ControlFlow::Break(()))
            })?;
            if span.is_some() {
                return Ok(span);
            }
        }
        Ok(None)
    }

    /// Renames the files, so that only [`with_kept`](Self::with_kept) finds them. Removes those
    /// that can repair nothing. Whatever is still needed of them must be durable in another place.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn keep(self) -> io::Result<()> {
        for File { name, segment, has_header } in &self.files {
            if *has_header {
                let kept = unused_name_with(KEPT_SUFFIX, &segment.name(), &self.disk.list()?);
                self.disk.rename(name, &kept)?;
            } else {
                self.disk.remove(name)?;
            }
        }
        Ok(())
    }

    /// Removes the files. Whatever is still needed of them must be durable in another place.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn remove(self) -> io::Result<()> {
        for file in &self.files {
            self.disk.remove(&file.name)?;
        }
        Ok(())
    }
}

impl File {
    /// `seq`: the one in its name.
    fn open<D: Disk>(disk: &D, name: &str, seq: u64) -> io::Result<Self> {
        let mut head = [0; SEGMENT_HEADER_BYTES as usize];
        let there = disk.read_at(name, 0, &mut head)?;
        let decoded = Segment::decode_header(&head[..there])
            .filter(|segment| segment.first.seq == seq && segment.index_base <= seq);
        let mut segment = decoded.unwrap_or(Segment::empty(Position { seq, offset: 0 }, seq));
        let bytes = disk.len(name)?.saturating_sub(SEGMENT_HEADER_BYTES);
        segment.end =
            Position { seq: u64::MAX, offset: segment.first.offset.saturating_add(bytes) };
        Ok(Self { name: name.to_owned(), segment, has_header: decoded.is_some() })
    }

    /// Passes the good records to `visit`, many at a time, and skips damage.
    fn read<D: Disk>(
        &self,
        disk: &D,
        visit: &mut dyn FnMut(&Run) -> io::Result<()>,
    ) -> io::Result<()> {
        let first = match self.has_header {
            true => Some(self.segment.first),
            false => first_record_in(disk, &self.name, &self.segment)?,
        };
        let Some(first) = first else { return Ok(()) };
        self.read_from(disk, first, &mut |run| visit(run).map(ControlFlow::Continue))
    }

    /// The same from the record at `from` on, for as long as `visit` wants more.
    fn read_from<D: Disk>(
        &self,
        disk: &D,
        from: Position,
        visit: &mut dyn FnMut(&Run) -> io::Result<ControlFlow<()>>,
    ) -> io::Result<()> {
        let Self { name, segment, .. } = self;
        let mut next = Some(from);
        let mut run = Run { index_base: segment.index_base, ..Run::default() };
        let mut wanted = READ_BYTES;
        while let Some(first) = next {
            let bytes = wanted.min(segment.end.offset - first.offset) as usize;
            run.buffer.resize(bytes, 0);
            if disk.read_at(name, segment.file_offset(first.offset), &mut run.buffer)? < bytes {
                return Err(of_file(name, io::ErrorKind::UnexpectedEof.into()));
            }
            let walked = walk(&run.buffer, first, segment.index_base, segment.end.offset);
            if walked.records > 0 {
                run.first = first;
                run.end = walked.end;
                if visit(&run)?.is_break() {
                    break;
                }
            }
            next = match walked.stop {
                Stop::End => None,
                Stop::Partial(record_bytes) => {
                    wanted = record_bytes.max(READ_BYTES);
                    Some(walked.end)
                }
                Stop::Damaged(_) => resync_in(disk, name, segment, walked.end)?,
            };
        }
        Ok(())
    }
}

/// Passes the good records of a file without a header to `visit`. Their seqs are their indexes, and
/// their offsets count from the end of the header.
pub(crate) fn visit_without_header<D: Disk>(
    disk: &D,
    name: &str,
    visit: &mut dyn FnMut(&Record<'_>),
) -> io::Result<()> {
    File::open(disk, name, 0)?.read(disk, &mut |run| {
        let _ = run.visit(run.first, 0..u64::MAX, &mut |record| {
            visit(&record);
            ControlFlow::Continue(())
        });
        Ok(())
    })
}

fn seq_in_salvage_name(name: &str) -> Option<u64> {
    seq_before(SUFFIX, name)
}

fn seq_before(suffix: &str, name: &str) -> Option<u64> {
    let (segment, _number) = name.strip_suffix(suffix)?.rsplit_once('.')?;
    seq_in_name(segment)
}

/// Whether a folder has any file that may hold records: a segment, or one that was set aside.
///
/// # Errors
///
/// The disk cannot be read.
pub fn has_records<D: Disk>(disk: &D) -> io::Result<bool> {
    for name in disk.list()? {
        let is_segment = seq_in_name(&name).is_some() || name.ends_with(SUFFIX);
        if is_segment && disk.len(&name)? > SEGMENT_HEADER_BYTES {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The seqs of all good records in the log of a folder. Changes no file.
///
/// # Errors
///
/// The disk cannot be read.
pub fn readable_records<D: Disk>(disk: &D) -> io::Result<Ranges> {
    let cache = Arc::new(CacheBudget::new(READ_BYTES));
    let options = LogOptions { mode: Mode::WriteThrough, segment_bytes_max: u64::MAX, cache };
    let (mut log, _) = Log::open(DryDisk(disk.clone()), options)?;
    let mut seqs = Ranges::new();
    log.read(Position::default(), u64::MAX, &mut |record| {
        seqs.insert(record.position.seq, record.next.seq);
        ControlFlow::Continue(())
    })?;
    Ok(seqs)
}

/// A name under which a segment can be set aside without replacing any of `names`.
pub(crate) fn unused_name(segment: &str, names: &[String]) -> String {
    unused_name_with(SUFFIX, segment, names)
}

fn unused_name_with(suffix: &str, segment: &str, names: &[String]) -> String {
    let mut number = 0;
    loop {
        let name = format!("{segment}.{number}{suffix}");
        if names.binary_search(&name).is_err() {
            return name;
        }
        number += 1;
    }
}
