//! Ranges of a log: records for another node's log, and gaps that no file holds any more.

use std::io;
use std::ops::ControlFlow;

use super::{AtDamage, Log, Mode};
use crate::blocks::Extent;
use crate::disk::Disk;
use crate::record::Position;
use crate::recovery::end_of;
use crate::run::Span;
use crate::segment::{Segment, Stop, name_of, walk};

impl<D: Disk> Log<D> {
    /// Appends records of another node with their indexes and ids, and writes them to the disk.
    /// Segments begin where the other node's do.
    ///
    /// `span` may begin past the end of this log. The records in between must be finished.
    /// Without `bytes`, the records are damaged at the other node, and count as damaged here too.
    ///
    /// # Errors
    ///
    /// `InvalidData` if a record is damaged or not where `span` says. `InvalidInput` if the records
    /// do not follow those here. Or the disk's error. The log is unchanged then.
    pub fn append_span(&mut self, span: Span, bytes: &[u8]) -> io::Result<()> {
        let Span { index_base, first, end } = span;
        if bytes.is_empty() && first < end {
            return self.append_damage(span);
        }
        let walked = walk(bytes, first, index_base, end.offset);
        if walked.end != end || walked.stop != Stop::End {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "damaged in transit"));
        }
        let known_end = self.end.offset.clamp(first.offset, end.offset);
        let known = walk(bytes, first, index_base, known_end);
        let follows = known.end.seq >= self.end.seq.min(end.seq) && known.stop == Stop::End;
        if !follows || self.options.mode == Mode::MemoryOnly {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not the next records"));
        }
        let bytes = &bytes[(known.end.offset - first.offset) as usize..];
        if bytes.is_empty() {
            return Ok(());
        }
        let span = Span { first: known.end, ..span };
        self.flush()?;
        self.files.write(span, bytes)?;
        self.end = end;
        self.written = end;
        self.highest_found_id = self.highest_found_id.max(walked.highest_id);
        self.roll();
        self.drained_bytes_min = super::DRAINED_BYTES_MIN;
        Ok(())
    }

    /// Appends encoded records from `from` on to `bytes`: at most `bytes_max`, but at least one.
    /// All lie in one segment, without a gap. Returns their span; `None` if there are none, or if
    /// they wait for their repair. Damage that readers skip is returned as a span without bytes.
    ///
    /// # Errors
    ///
    /// When the disk fails for another reason than damage.
    pub fn read_span(
        &mut self,
        from: Position,
        bytes_max: usize,
        bytes: &mut Vec<u8>,
    ) -> io::Result<Option<Span>> {
        let mut first = None;
        let at_damage = if self.is_replicated() { AtDamage::Stop } else { AtDamage::Skip };
        // This loads the record into memory, and skips removed ones.
        let stop = self.read_by(from, u64::MAX, Extent::Onwards, at_damage, &mut |record| {
            first = Some(record.position);
            ControlFlow::Break(())
        })?;
        let Some(first) = first else {
            let skipped = self.damage_at(stop).filter(|damaged| damaged.is_skipped);
            return Ok(skipped.map(|damaged| Span { first: stop, ..damaged.span }));
        };
        let run = match self.tail.at(first.offset) {
            Some(run) => Some(run),
            None => self.blocks.at(first.offset),
        };
        Ok(run.map(|run| run.copy(first, bytes_max, bytes)))
    }

    /// As [`release`](Self::release), for a replica: frees the segments that end at or before the
    /// record `seq`.
    pub fn release_before(&mut self, seq: u64) -> Vec<String> {
        if seq >= self.end.seq {
            return self.release(self.end);
        }
        let floor = self.files.first_for_seq(seq).filter(|floor| floor.seq <= seq);
        floor.map_or_else(Vec::new, |floor| self.release(floor))
    }
}

/// Messages that were appended but are in no file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Gap {
    /// Seq of the first message.
    pub from: u64,
    /// Seq after the last message.
    pub until: u64,
    /// The file that held them, as far as its name is known.
    pub file: String,
}

impl<D: Disk> Log<D> {
    /// Finds messages missing between `from` and `until`, right after the log was opened. Their
    /// files are gone or were cut.
    ///
    /// Gaps between files written behind do not count: messages may be released unwritten.
    ///
    /// # Errors
    ///
    /// When the file before a gap cannot be read. Its end tells where the gap begins.
    pub fn gaps(&self, from: Position, until: Position) -> io::Result<Vec<Gap>> {
        let segments = self.files.list();
        let mut gaps = Vec::new();
        let mut add = |first: u64, last: u64, file: String| {
            let from = first.max(from.seq);
            let until = last.min(until.seq);
            if from < until {
                gaps.push(Gap { from, until, file });
            }
        };
        let Some((oldest, newest)) = segments.front().zip(segments.back()) else {
            add(0, until.seq, name_of(from.seq));
            return Ok(gaps);
        };
        let file = if from.seq == 0 { name_of(0) } else { format!("before {}", oldest.name()) };
        add(0, oldest.first.seq, file);
        for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
            let is_whole = segment.end.offset == next.first.offset;
            if is_whole
                || next.first <= from
                || matches!(self.options.mode, Mode::WriteBehind { .. })
            {
                continue;
            }
            let end = end_of(&self.files.disk, segment)?;
            add(end.seq, next.first.seq, name_of(end.seq));
        }
        add(newest.end.seq, until.seq, name_of(newest.end.seq));
        Ok(gaps)
    }

    /// Whether a file holds this position. No I/O.
    pub fn holds(&self, position: Position) -> bool {
        self.files
            .at(position.offset)
            .is_some_and(|segment: &Segment| position.seq < segment.end.seq)
    }
}
