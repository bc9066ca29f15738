//! Holes in the log of a replica: records that are damaged or missing, with good ones behind them.
//!
//! A reader would skip a hole as if its records were finished, and other nodes only send what
//! follows the end of a log. So a start ends the log before its first hole. The good records behind
//! it may be the last ones in the cluster, so they are set aside for [`Salvage`](crate::Salvage).

use std::io;

use crate::cut_damage::copy_rest;
use crate::disk::Disk;
use crate::record::Position;
use crate::recovery::{FoundLog, Recovered, read_file_of};
use crate::salvage::unused_name;
use crate::segment::{Segment, seq_in_name};

/// Where a log must end.
struct Cut {
    /// The last segment that stays, with its new end. `None`: no segment stays.
    last: Option<Segment>,
    /// The next good record in the file of that segment, if there is one.
    rest: Option<Position>,
}

/// Ends the log on `disk` before its first hole that matters, and sets aside the records behind it.
/// Returns whether there was such a hole. `is_needed`: whether a replica must have any of the
/// records from one seq up to another.
///
/// # Errors
///
/// The disk cannot be read or written. No record is lost then, and the call may be repeated.
pub fn set_aside_behind_hole<D: Disk>(
    disk: &D,
    is_needed: impl Fn(u64, u64) -> bool,
) -> io::Result<bool> {
    FoundLog::read(disk)?.set_aside_behind_hole(disk, is_needed)
}

impl FoundLog {
    /// As [`set_aside_behind_hole`]. Unless it returns `Ok(false)`, the files must be read again.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn set_aside_behind_hole<D: Disk>(
        &self,
        disk: &D,
        is_needed: impl Fn(u64, u64) -> bool,
    ) -> io::Result<bool> {
        let names = disk.list()?;
        let seqs = Vec::from_iter(names.iter().filter_map(|name| seq_in_name(name)));
        let Some(Cut { last, rest }) = find_cut(disk, &self.0, &seqs, &is_needed)? else {
            return Ok(false);
        };
        if let (Some(last), Some(first)) = (last, rest) {
            let rest = Segment::empty(first, last.index_base);
            copy_rest(disk, &last, &rest, &unused_name(&rest.name(), &names))?;
        }
        // Files without a header are not in `found`, so they are picked by their names.
        let last_seq = last.map(|last| last.first.seq);
        let is_later = |name: &&String| seq_in_name(name).is_some_and(|seq| Some(seq) > last_seq);
        let in_use = disk.list()?;
        for later in names.iter().rev().filter(is_later) {
            disk.rename(later, &unused_name(later, &in_use))?;
        }
        disk.sync_replaced(&[])?;
        if let Some(last) = last {
            disk.truncate(&last.name(), last.bytes())?;
        }
        Ok(true)
    }
}

/// `seqs`: those in the names of all segment files, also of files without a header.
fn find_cut<D: Disk>(
    disk: &D,
    found: &Recovered,
    seqs: &[u64],
    is_needed: &impl Fn(u64, u64) -> bool,
) -> io::Result<Option<Cut>> {
    let Some(first) = found.segments.front() else {
        return Ok((!seqs.is_empty()).then_some(Cut { last: None, rest: None }));
    };
    let is_needed = |from: u64, until: u64| from < until && is_needed(from, until);
    if is_needed(0, first.first.seq) {
        return Ok(Some(Cut { last: None, rest: None }));
    }
    for (i, segment) in found.segments.iter().enumerate() {
        let next = found.segments.get(i + 1).map(|next| next.first);
        let is_short = next.is_some_and(|next| segment.end.offset < next.offset);
        // A log would go on behind such a file, as if it had all of its records.
        let is_before_headerless = next.is_none() && seqs.last() > Some(&segment.first.seq);
        let name = segment.name();
        // The file was preallocated, so its length does not tell where its records end.
        let is_long = next.is_some() && disk.len(&name)? > segment.bytes();
        let is_damaged = found.report.damaged.iter().any(|damage| damage.segment == name);
        if !is_short && !is_long && !is_before_headerless && !is_damaged {
            continue;
        }
        let read = read_file_of(disk, segment)?;
        if let Some(hole) = read.skipped.iter().find(|it| is_needed(it.start.seq, it.end.seq)) {
            let last = Some(Segment { end: hole.start, ..*segment });
            return Ok(Some(Cut { last, rest: Some(hole.end) }));
        }
        if is_before_headerless || next.is_some_and(|next| is_needed(read.end.seq, next.seq)) {
            return Ok(Some(Cut { last: Some(Segment { end: read.end, ..*segment }), rest: None }));
        }
    }
    Ok(None)
}
