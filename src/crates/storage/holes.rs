//! Holes in the log of a copy. Lost power leaves them where files were not synced.

use std::io;

use crate::disk::Disk;
use crate::record::Cursor;
use crate::recovery::{end_of, recover};
use crate::segment::{Segment, seq_in_name};

/// Ends the log on `disk` before its first hole. `is_needed`: whether a copy must have any of the
/// records from one number to another. Returns whether there was a hole.
///
/// Otherwise a reader would skip the hole as if its records were finished. After the cut, other
/// nodes send the missing records again.
///
/// # Errors
///
/// The disk cannot be read or written.
pub fn cut_at_hole<D: Disk>(disk: &D, is_needed: impl Fn(u64, u64) -> bool) -> io::Result<bool> {
    let found = recover(disk)?;
    let mut before: Option<Segment> = None;
    for segment in &found.segments {
        let end = match before {
            Some(before) if before.end.offset < segment.first.offset => end_of(disk, &before)?,
            Some(_) => segment.first,
            None => Cursor::default(),
        };
        if end.seq < segment.first.seq && is_needed(end.seq, segment.first.seq) {
            // Files without a header are not in `segments`.
            let last_kept = before.map(|before| before.first.seq);
            let is_later =
                |name: &String| seq_in_name(name).is_some_and(|seq| Some(seq) > last_kept);
            for later in disk.list()?.iter().rev().filter(|name| is_later(name)) {
                disk.remove(later)?;
            }
            let Some(before) = before else { return Ok(true) };
            disk.truncate(&before.name(), before.position(end.offset))?;
            return Ok(true);
        }
        before = Some(*segment);
    }
    match found.report.damaged.iter().find(|damage| damage.messages > 0) {
        Some(hole) => disk.truncate(&hole.segment, hole.offset).map(|()| true),
        None => Ok(false),
    }
}
