//! Writes the [mark](crate::end_mark) that lets the next start skip the last segment.

use std::io;

use super::Log;
use crate::disk::Disk;
use crate::end_mark::{EndMark, MARKED_BYTES_MIN};
use crate::recovery::read_rest_of;

impl<D: Disk> Log<D> {
    /// Whether the next start would read much without a new mark. No I/O.
    pub fn wants_end_mark(&self) -> bool {
        let bytes_min = MARKED_BYTES_MIN.min(self.options.segment_bytes_max / 4);
        let Some(last) = self.files.list().back() else { return false };
        let marked = self.end_mark.map_or(0, |at| at.offset).max(last.first.offset);
        last.end.offset.saturating_sub(marked) >= bytes_min
    }

    /// Writes the mark, if the whole log is synced.
    ///
    /// # Errors
    ///
    /// The disk's error. The next start only takes longer then.
    pub fn write_end_mark(&mut self) -> io::Result<()> {
        let Some(last) = self.files.list().back().copied() else { return Ok(()) };
        if self.needs_rewrite() || self.synced() < last.end {
            return Ok(());
        }
        // The last write has the last record. Without any, the start has found that.
        let from = self.files.last_write().or(self.last_found.map(|it| it.at));
        let Some(from) = from.filter(|at| (last.first..last.end).contains(at)) else {
            return Ok(());
        };
        let rest = read_rest_of(&self.files.disk, &last, from)?;
        let Some(record) = rest.last.filter(|_| rest.end == last.end) else { return Ok(()) };
        let highest_id = rest.highest_id.max(self.highest_found_id);
        EndMark { last: record, highest_id }.write(&self.files.disk)?;
        self.end_mark = Some(record.at);
        Ok(())
    }
}
