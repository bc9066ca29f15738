//! Finding the next good record after damage.

use std::io;

use crate::disk::Disk;
use crate::record::{HEADER_BYTES, Header, Position, is_intact};
use crate::segment::Segment;

/// Finds the first good record after the bad one at `at`. Returns `None` if the rest of the segment
/// has none.
///
/// The search first trusts the bad record's length. If a good record with the next index follows,
/// only the body was damaged. Nothing inside that body can then pass for a record. Otherwise every
/// byte is tried as the start of a header.
pub(crate) fn resync<D: Disk>(
    disk: &D,
    segment: &Segment,
    at: Position,
) -> io::Result<Option<Position>> {
    resync_in(disk, &segment.name(), segment, at)
}

/// As [`resync`], for a segment in a file with another name.
pub(crate) fn resync_in<D: Disk>(
    disk: &D,
    name: &str,
    segment: &Segment,
    at: Position,
) -> io::Result<Option<Position>> {
    let mut search = Search::new(disk, name, segment, at);
    match search.after_trusted_length(at)? {
        Trusted::Good(found) => Ok(Some(found)),
        Trusted::End => search.after_wrong_length(at),
        Trusted::Nothing => search.scan(at, 0),
    }
}

/// Finds the first good record of a file whose header is lost, and with it the first index.
pub(crate) fn first_record_in<D: Disk>(
    disk: &D,
    name: &str,
    segment: &Segment,
) -> io::Result<Option<Position>> {
    let mut search = Search::new(disk, name, segment, segment.first);
    if let Some(header) = search.header_at(segment.first.offset)?
        && search.is_record(segment.first.offset, &header)?
    {
        let seq = segment.index_base + u64::from(header.index);
        return Ok(Some(Position { seq, ..segment.first }));
    }
    search.scan(segment.first, u32::MAX.into())
}

struct Search<'a, D> {
    disk: &'a D,
    name: &'a str,
    segment: &'a Segment,
    /// Bytes that may still be checksummed. Without a limit, bodies full of forged headers would
    /// make the search quadratic. Beyond it, the rest of the segment counts as damaged.
    checked_bytes_max: u64,
    scratch: Vec<u8>,
}

enum Trusted {
    Good(Position),
    End,
    Nothing,
}

impl<'a, D: Disk> Search<'a, D> {
    fn new(disk: &'a D, name: &'a str, segment: &'a Segment, at: Position) -> Self {
        let checked_bytes_max = (segment.end.offset - at.offset)
            .saturating_mul(CHECKED_PER_BYTE)
            .saturating_add(CHECKED_BYTES_MIN);
        Self { disk, name, segment, checked_bytes_max, scratch: Vec::new() }
    }

    /// The bad record seems to be the last one. But a wrong bit in its length may lead to the end
    /// of the segment by chance. The checksum does not cover the length, so it tells.
    fn after_wrong_length(&mut self, at: Position) -> io::Result<Option<Position>> {
        let Some(next) = self.scan(at, 0)? else { return Ok(None) };
        Ok(self.is_intact(at.offset, next.offset - at.offset)?.then_some(next))
    }

    fn after_trusted_length(&mut self, at: Position) -> io::Result<Trusted> {
        let Some(header) = self.header_at(at.offset)? else { return Ok(Trusted::Nothing) };
        let offset = at.offset + header.record_bytes();
        if offset == self.segment.end.offset {
            return Ok(Trusted::End);
        }
        let expected = (at.seq - self.segment.index_base).saturating_add(1);
        match self.header_at(offset)? {
            Some(next) if u64::from(next.index) == expected && self.is_record(offset, &next)? => {
                Ok(Trusted::Good(Position { seq: at.seq + 1, offset }))
            }
            Some(_) | None => Ok(Trusted::Nothing),
        }
    }

    /// Tries each byte after `at`. `index_unknown`: by how much the index of `at` may be too low.
    fn scan(&mut self, at: Position, index_unknown: u64) -> io::Result<Option<Position>> {
        let lowest = at.seq - self.segment.index_base;
        let mut window = vec![0; WINDOW_BYTES];
        let mut start = at.offset + 1;
        loop {
            let left = self.segment.end.offset.saturating_sub(start);
            let wanted = window.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            let file_offset = self.segment.file_offset(start);
            let there = self.disk.read_at(self.name, file_offset, &mut window[..wanted])?;
            if there < HEADER_BYTES {
                return Ok(None);
            }
            for i in 0..=there - HEADER_BYTES {
                // Cheapest test first: this loop runs once per byte. All flags fit one byte.
                if window[i + 13..i + 16] != [0; 3] {
                    continue;
                }
                let Some(header) = Header::decode(&window[i..there]) else { break };
                let offset = start + i as u64;
                // Each record in between takes at least the bytes of a header.
                let highest = lowest + index_unknown + (offset - at.offset) / HEADER_BYTES as u64;
                let index = u64::from(header.index);
                let seq = self.segment.index_base + index;
                let is_plausible =
                    (lowest..=highest).contains(&index) && seq < self.segment.end.seq;
                if is_plausible && self.is_record(offset, &header)? {
                    return Ok(Some(Position { seq, offset }));
                }
            }
            start += (there - HEADER_BYTES + 1) as u64;
        }
    }

    fn header_at(&mut self, offset: u64) -> io::Result<Option<Header>> {
        let mut bytes = [0; HEADER_BYTES];
        if offset.saturating_add(HEADER_BYTES as u64) > self.segment.end.offset {
            return Ok(None);
        }
        let there = self.disk.read_at(self.name, self.segment.file_offset(offset), &mut bytes)?;
        Ok(Header::decode(&bytes[..there]))
    }

    /// Whether the header belongs to a whole, intact record.
    fn is_record(&mut self, offset: u64, header: &Header) -> io::Result<bool> {
        let bytes = header.record_bytes();
        if !header.has_known_flags() || bytes > self.segment.end.offset - offset {
            return Ok(false);
        }
        // Binary bodies look like many headers of long records. These must not use up the search.
        if bytes > self.checked_bytes_max / CHECKED_PER_BYTE && !self.is_followed(offset, header)? {
            return Ok(false);
        }
        self.is_intact(offset, bytes)
    }

    /// Whether the segment ends after this record, or goes on with the next index.
    fn is_followed(&mut self, offset: u64, header: &Header) -> io::Result<bool> {
        let next = self.header_at(offset + header.record_bytes())?;
        Ok(next.is_none_or(|next| next.index == header.index.wrapping_add(1)))
    }

    /// Whether these bytes are one record with the right checksum.
    fn is_intact(&mut self, offset: u64, bytes: u64) -> io::Result<bool> {
        let Some(left) = self.checked_bytes_max.checked_sub(bytes) else { return Ok(false) };
        self.checked_bytes_max = left;
        self.scratch.resize(bytes as usize, 0);
        let file_offset = self.segment.file_offset(offset);
        let there = self.disk.read_at(self.name, file_offset, &mut self.scratch)?;
        Ok(there == self.scratch.len() && is_intact(&self.scratch))
    }
}

/// Bytes of one read while scanning: large enough that the cost of the calls does not matter.
const WINDOW_BYTES: usize = 256 * 1024;
/// Checksummed bytes allowed per byte scanned. Valid data needs about one. At some GB/s this bounds
/// the search through a 100 MiB segment of forged headers below a second.
const CHECKED_PER_BYTE: u64 = 16;
/// Checksummed bytes allowed for a search of any length.
const CHECKED_BYTES_MIN: u64 = 16 * 1024 * 1024;
