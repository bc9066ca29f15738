//! Ranges of a log that no file holds any more.

use std::io;

use super::Log;
use crate::disk::Disk;
use crate::options::Mode;
use crate::record::Cursor;
use crate::recovery::end_of;
use crate::segment::{Segment, name_of};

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
    pub fn gaps(&self, from: Cursor, until: Cursor) -> io::Result<Vec<Gap>> {
        let segments = self.files.list();
        let mut gaps = Vec::new();
        let mut add = |first: u64, last: u64, file: String| {
            let (from, until) = (first.max(from.seq), last.min(until.seq));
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
    pub fn holds(&self, cursor: Cursor) -> bool {
        self.files.at(cursor.offset).is_some_and(|segment: &Segment| cursor.seq < segment.end.seq)
    }
}
