//! Saves a start from reading the backlog in a topic's own log.
//!
//! A start searches the messages that no channel has yet for deferred publishes. This file names a
//! range that has none. It is only a shortcut: without it the start reads the range.

use std::io;
use std::ops::Range;

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::disk::Disk;
use crate::log::Log;
use crate::record::Position;

const FILE: &str = "backlog-mark";
const MAGIC: [u8; 4] = *b"gvbm";

/// Notes that a log has no deferred publish in `range`, which ends where a segment begins.
///
/// # Errors
///
/// The disk's error.
pub fn write_backlog_mark<D: Disk>(disk: &D, range: &Range<Position>) -> io::Result<()> {
    let mut out = Encoder::sealed(MAGIC);
    out.position(range.start);
    out.position(range.end);
    disk.replace(FILE, &out.seal(), false)
}

/// Reads the range, right after `log` was opened. `None` if there is none that can be trusted.
pub fn read_backlog_mark<D: Disk>(log: &Log<D>) -> Option<Range<Position>> {
    let bytes = log.disk().read(FILE).ok()??;
    // While the segment after the range exists, no new record can get a position within it.
    let is_fixed = |range: &Range<Position>| {
        log.segments().iter().any(|it| it.first == range.end && it.first < it.end)
    };
    let range = decode(&bytes).ok().filter(is_fixed);
    if range.is_none() && log.disk().remove(FILE).is_ok() {
        drop(log.disk().sync_replaced(&[]));
    }
    range
}

fn decode(bytes: &[u8]) -> Result<Range<Position>, DecodeError> {
    let mut input = Decoder::sealed(bytes, MAGIC)?;
    Ok(input.position()?..input.position()?)
}
