//! Damage in a log that has replicas: it is noted, and overwritten with another node's bytes.
//!
//! All replicas have each record at the same offset. So a repair changes no position, and readers
//! wait at the damage until it is done.

use std::io;
use std::ops::{ControlFlow, Range};

use super::{EIO, Log, Mode};
use crate::damaged_spans::{DAMAGED_SPANS_MAX, DamagedSpan};
use crate::disk::Disk;
use crate::dry_disk::DryDisk;
use crate::ranges::Ranges;
use crate::record::{Fingerprint, HEADER_BYTES, Header, Position};
use crate::recovery::read_file_of;
use crate::resync::resync;
use crate::run::Span;
use crate::salvage::Salvage;
use crate::segment::{Segment, Stop, walk};

impl<D: Disk> Log<D> {
    /// Sets whether other nodes have this log. Without them, all readers skip damage. No I/O.
    pub fn set_replicated(&mut self, is_replicated: bool) {
        self.unrepaired = is_replicated.then(|| self.unrepaired.take().unwrap_or_default());
    }

    /// Whether other nodes have this log. No I/O.
    pub const fn is_replicated(&self) -> bool {
        self.unrepaired.is_some()
    }

    /// Whether the record at `position` is damaged, and readers must wait for its repair. No I/O.
    pub fn waits_at(&self, position: Position) -> bool {
        self.damage_at(position).is_some_and(|damaged| !damaged.is_skipped)
    }

    /// Whether a reader has found the record at `position` damaged, and another node may repair it.
    /// That is not so for records in no file. No I/O.
    pub fn awaits_repair(&self, position: Position) -> bool {
        self.damage_at(position).is_some()
    }

    pub(super) fn damage_at(&self, position: Position) -> Option<DamagedSpan> {
        self.unrepaired.as_ref()?.at(position.offset)
    }

    /// All damage that is not repaired, if that has changed since the last call. No I/O.
    pub fn take_unrepaired(&mut self) -> Option<Vec<DamagedSpan>> {
        let spans = self.unrepaired.as_mut()?;
        spans.takes_change().then(|| spans.iter().copied().collect())
    }

    /// The damaged records that readers skip. That does not make them finished. No I/O.
    pub fn skipped(&self) -> Ranges {
        let all = self.unrepaired.iter().flat_map(|spans| spans.iter());
        all.filter(|it| it.is_skipped).map(|it| (it.span.first.seq, it.span.end.seq)).collect()
    }

    /// Lets readers skip the damage at `position`. It can still be repaired. No I/O.
    pub fn skip_damage(&mut self, position: Position) {
        for spans in self.unrepaired.iter_mut() {
            spans.skip(position.offset);
        }
    }

    /// Appends the first good records within `range` to `bytes`, for a [repair](Self::repair): at
    /// most `bytes_max` but at least one. Returns their span. If the log has none, they come from
    /// the files that were set aside from it.
    ///
    /// # Errors
    ///
    /// When the disk fails for another reason than damage.
    pub fn read_for_repair(
        &mut self,
        range: &Range<Position>,
        bytes_max: usize,
        bytes: &mut Vec<u8>,
    ) -> io::Result<Option<Span>> {
        let mut first = None;
        self.read(range.start, range.end.seq, &mut |record| {
            first = Some(record.position);
            ControlFlow::Break(())
        })?;
        if let Some(first) = first.filter(|it| it.offset < range.end.offset) {
            let wanted = usize::try_from(range.end.offset - first.offset).unwrap_or(usize::MAX);
            return self.read_span(first, wanted.min(bytes_max), bytes);
        }
        self.read_set_aside(range, bytes_max, bytes)
    }

    /// Reads records from only the files that were set aside, for a repair of this log itself.
    ///
    /// # Errors
    ///
    /// When the disk fails for another reason than damage.
    pub fn read_set_aside(
        &self,
        range: &Range<Position>,
        bytes_max: usize,
        bytes: &mut Vec<u8>,
    ) -> io::Result<Option<Span>> {
        let Some(set_aside) = Salvage::with_kept(self.disk().clone())? else { return Ok(None) };
        match set_aside.read_span(range, bytes_max, bytes) {
            Err(error) if error.raw_os_error() == Some(EIO) => Ok(None),
            read => read,
        }
    }

    /// Overwrites damage with the records of another replica. Good records stay as they are.
    /// Returns the spans that are intact again. The next sync makes that durable.
    ///
    /// # Errors
    ///
    /// `InvalidData` if `bytes` are damaged themselves, or the disk's error.
    pub fn repair(&mut self, span: Span, bytes: &[u8]) -> io::Result<Vec<Span>> {
        let boundary_at = |offset: u64| {
            let walked = walk(bytes, span.first, span.index_base, offset);
            (walked.stop == Stop::End).then_some(walked.end)
        };
        if boundary_at(span.end.offset) != Some(span.end) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "damaged in transit"));
        }
        let overlapping = self.unrepaired.iter().flat_map(|spans| spans.overlapping(span));
        let mut repaired = Vec::new();
        for DamagedSpan { span: damaged, .. } in Vec::from_iter(overlapping) {
            let from = boundary_at(damaged.first.offset.max(span.first.offset));
            let until = boundary_at(damaged.end.offset.min(span.end.offset));
            // Otherwise the other node has diverged, and has other records under the same name.
            let fits = |(first, end): &(Position, Position)| {
                damaged.index_base == span.index_base
                    && (*first == damaged.first || first.offset > damaged.first.offset)
                    && (damaged.first.seq..damaged.end.seq).contains(&first.seq)
                    && end.seq <= damaged.end.seq
            };
            let Some((first, end)) = from.zip(until).filter(fits) else { continue };
            let file_offset = |position: Position| (position.offset - span.first.offset) as usize;
            match self.files.overwrite(first.offset, &bytes[file_offset(first)..file_offset(end)]) {
                Ok(()) => {}
                // The caller must learn of all records that readers have skipped, and may now read.
                Err(_) if !repaired.is_empty() => break,
                Err(error) => return Err(error),
            }
            for spans in self.unrepaired.iter_mut() {
                spans.remove(first, end);
            }
            repaired.push(Span { first, end, ..span });
        }
        Ok(repaired)
    }

    /// Appends a span that is damaged at the node which has sent it.
    pub(super) fn append_damage(&mut self, span: Span) -> io::Result<()> {
        let follows = span.first.seq >= self.end.seq && span.first.offset >= self.end.offset;
        if !follows || !self.is_replicated() || self.options.mode == Mode::MemoryOnly {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not the next records"));
        }
        self.flush()?;
        self.files.write(span, &[])?;
        self.end = span.end;
        self.written = span.end;
        self.roll();
        for spans in self.unrepaired.iter_mut() {
            spans.insert(span);
        }
        Ok(())
    }

    /// Notes the damage that a reader has met at `position`. Returns where the next record begins.
    pub(super) fn pass_damage(
        &mut self,
        segment: &Segment,
        position: Position,
    ) -> io::Result<Position> {
        self.find_damage(segment)?;
        if let Some(damaged) = self.damage_at(position) {
            return Ok(damaged.span.end);
        }
        // The position is not that of a record. It comes from a node that has diverged.
        Ok(resync(&DryDisk(self.disk().clone()), segment, position)?.unwrap_or(segment.end))
    }

    /// Reads a whole segment and notes all damage in it. Only a read from its beginning tells
    /// damage from a wrong position, and a repair at a wrong position would destroy good records.
    pub(super) fn find_damage(&mut self, segment: &Segment) -> io::Result<()> {
        let (mut damaged, end) = match read_file_of(&DryDisk(self.disk().clone()), segment) {
            Ok(read) => (read.skipped, read.end),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (Vec::new(), segment.first),
            Err(error) => return Err(error),
        };
        damaged.extend((end.offset < segment.end.offset).then_some(end..segment.end));
        let Some(spans) = &mut self.unrepaired else { return Ok(()) };
        if spans.len() + damaged.len() > DAMAGED_SPANS_MAX {
            let all =
                damaged.first().zip(damaged.last()).map(|(first, last)| first.start..last.end);
            damaged = Vec::from_iter(all);
        }
        for range in damaged {
            spans.insert(Span {
                index_base: segment.index_base,
                first: range.start,
                end: range.end,
            });
        }
        Ok(())
    }

    /// The last record that the log had when it was opened. No I/O.
    pub const fn last_found(&self) -> Option<Fingerprint> {
        self.last_found
    }

    /// The highest message id among the newest records that other processes wrote. No I/O.
    pub const fn highest_found_id(&self) -> u64 {
        self.highest_found_id
    }

    /// Whether this log has another record under the seq of `other`. That is not so if its record
    /// is damaged or gone.
    ///
    /// # Errors
    ///
    /// When the disk fails for another reason than damage.
    pub fn contradicts(&mut self, other: Fingerprint) -> io::Result<bool> {
        if let Some(segment) = self.files.at(other.at.offset) {
            let mut bytes = [0; HEADER_BYTES];
            let file_offset = segment.file_offset(other.at.offset);
            let there = self.disk().read_at(&segment.name(), file_offset, &mut bytes).unwrap_or(0);
            if Header::decode(&bytes[..there]).is_some_and(|it| it.crc == other.checksum) {
                return Ok(false);
            }
        }
        let seq = other.at.seq;
        let mut differs = false;
        let from = self.first_for_seq(seq).max(self.start());
        self.read(from, seq.saturating_add(1), &mut |record| {
            let own = Fingerprint { at: record.position, checksum: record.checksum };
            differs = own.at.seq == seq && own != other;
            ControlFlow::Continue(())
        })?;
        Ok(differs)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Batch, CacheBudget, LogOptions, MemoryDisk};

    const RECORDS: u64 = 12;

    fn open(disk: &MemoryDisk) -> Log<MemoryDisk> {
        let cache = Arc::new(CacheBudget::new(1 << 20));
        let options = LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 300, cache };
        let (mut log, _) = Log::open(disk.clone(), options).unwrap();
        log.set_replicated(true);
        log
    }

    fn filled_disk() -> MemoryDisk {
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        for number in 1..=RECORDS {
            let mut batch = Batch::new();
            batch.push(&[b'x'; 40], 0);
            log.append(&mut batch, number << 16, 1 << 16, 1).unwrap();
        }
        disk
    }

    fn scrub(log: &mut Log<MemoryDisk>) -> Vec<DamagedSpan> {
        let mut from = Position::default();
        while let Some(step) = log.begin_scrub(from) {
            from = log.end_scrub(step.run(100).unwrap()).unwrap();
        }
        log.take_unrepaired().unwrap_or_default()
    }

    fn count_gapless(log: &mut Log<MemoryDisk>) -> u64 {
        let mut count = 0;
        let mut visit = |_: crate::Record<'_>| {
            count += 1;
            ControlFlow::Continue(())
        };
        log.read_gapless(Position::default(), u64::MAX, &mut visit).unwrap();
        count
    }

    #[test]
    fn a_wrong_bit_anywhere_in_a_file_is_found_and_repaired_byte_for_byte() {
        let good_disk = filled_disk();
        let mut good = open(&good_disk);
        let name = good.files.list()[1].name();
        let whole = good_disk.read(&name).unwrap().unwrap();
        for at in 0..whole.len() {
            let disk = good_disk.snapshot();
            let mut log = open(&disk);
            disk.damage(&name, |bytes| bytes[at] ^= 4);
            for DamagedSpan { span: damaged, .. } in scrub(&mut log) {
                assert_eq!(count_gapless(&mut log), damaged.first.seq, "readers wait; byte {at}");
                let mut bytes = Vec::new();
                let span = good.read_span(damaged.first, 1 << 20, &mut bytes).unwrap().unwrap();
                assert_eq!(log.repair(span, &bytes).unwrap(), [damaged], "byte {at}");
            }
            assert_eq!(disk.read(&name).unwrap().as_ref(), Some(&whole), "byte {at}");
            assert_eq!(count_gapless(&mut log), RECORDS, "byte {at}");
        }
    }

    #[test]
    fn damaged_bytes_repair_nothing_and_skipped_records_stay_known() {
        let disk = filled_disk();
        let mut good = open(&disk.snapshot());
        let mut log = open(&disk);
        disk.damage(&log.files.list()[0].name(), |bytes| *bytes.last_mut().unwrap() ^= 1);
        let damaged = scrub(&mut log)[0].span;
        let mut bytes = Vec::new();
        let span = good.read_span(damaged.first, 1 << 20, &mut bytes).unwrap().unwrap();
        bytes[50] ^= 1;
        assert_eq!(log.repair(span, &bytes).unwrap_err().kind(), io::ErrorKind::InvalidData);
        log.skip_damage(damaged.first);
        assert_eq!(count_gapless(&mut log), RECORDS - 1);
        assert!(log.skipped().contains(damaged.first.seq));
    }
}
