//! Records in memory.

use std::ops::{ControlFlow, Range};

use crate::record::{Fingerprint, HEADER_BYTES, Header, Position, Record, is_intact};

/// Position of consecutive records of one segment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Span {
    /// The seq from which the records' `index` counts.
    pub index_base: u64,
    /// The first record.
    pub first: Position,
    /// Just past the last one.
    pub end: Position,
}

impl Span {
    /// Passes the records in `bytes`, which are those of this span and are checked, to `visit`.
    pub fn visit(&self, bytes: &[u8], visit: &mut dyn FnMut(Record<'_>) -> ControlFlow<()>) {
        let Self { index_base, first, end } = *self;
        let run = Run { index_base, first, end, buffer: bytes.to_vec() };
        let _ = run.visit(first, first.seq..end.seq, visit);
    }

    /// The seq of the first record in `bytes` that is damaged, or was not published before the wall
    /// time `cutoff`.
    pub fn end_of_older(&self, bytes: &[u8], cutoff: i64) -> u64 {
        let mut seq = self.first.seq;
        let mut rest = bytes;
        while let Some(header) = Header::decode(rest)
            && let Some((record, after)) = rest.split_at_checked(header.record_bytes() as usize)
            && is_intact(record)
            && header.timestamp < cutoff
        {
            seq += 1;
            rest = after;
        }
        seq
    }

    /// The fingerprint of the last record in `bytes`, which are the records of this span.
    pub fn fingerprint(&self, bytes: &[u8]) -> Option<Fingerprint> {
        let mut at = self.first;
        let mut last = None;
        let mut rest = bytes;
        while let Some(header) = Header::decode(rest) {
            last = Some(Fingerprint { at, checksum: header.crc });
            at = Position { seq: at.seq + 1, offset: at.offset + header.record_bytes() };
            rest = rest.get(header.record_bytes() as usize..)?;
        }
        last
    }
}

/// Consecutive records of one segment, in memory and checked.
#[derive(Debug, Default)]
pub(crate) struct Run {
    /// The seq from which the records' `index` counts.
    pub(crate) index_base: u64,
    pub(crate) first: Position,
    pub(crate) end: Position,
    /// The records are its first `end.offset - first.offset` bytes. The rest is stale.
    pub(crate) buffer: Vec<u8>,
}

impl Run {
    /// The encoded records from `offset` on.
    pub(crate) fn bytes_from(&self, offset: u64) -> &[u8] {
        let end = (self.end.offset - self.first.offset) as usize;
        let start = offset.saturating_sub(self.first.offset) as usize;
        self.buffer.get(start..end).unwrap_or_default()
    }

    /// Appends the encoded records from `first` on to `bytes`, at most `bytes_max` but at least
    /// one. Returns their span.
    pub(crate) fn copy(&self, first: Position, bytes_max: usize, bytes: &mut Vec<u8>) -> Span {
        let all = self.bytes_from(first.offset);
        let mut end = first;
        let mut length = 0;
        while let Some(header) = Header::decode(&all[length..]) {
            let next = length + header.record_bytes() as usize;
            if next > all.len() || length > 0 && next > bytes_max {
                break;
            }
            end = Position { seq: end.seq + 1, offset: end.offset + header.record_bytes() };
            length = next;
        }
        bytes.extend_from_slice(&all[..length]);
        Span { index_base: self.index_base, first, end }
    }

    pub(crate) const fn holds(&self, offset: u64) -> bool {
        self.first.offset <= offset && offset < self.end.offset
    }

    /// Passes the records from `from` on whose seq is in `seqs` to `visit`. Returns where to
    /// continue, and whether `visit` wants more.
    pub(crate) fn visit(
        &self,
        from: Position,
        seqs: Range<u64>,
        visit: &mut dyn FnMut(Record<'_>) -> ControlFlow<()>,
    ) -> (Position, ControlFlow<()>) {
        let mut position = if self.begins_at(from) { from } else { self.first };
        let mut rest = self.bytes_from(position.offset);
        while position.seq < seqs.end
            && let Some((head, after)) = rest.split_first_chunk::<HEADER_BYTES>()
            && let Some(header) = Header::decode(head)
            && let Some((content, after)) = after.split_at_checked(header.len as usize)
        {
            let next =
                Position { seq: position.seq + 1, offset: position.offset + header.record_bytes() };
            let (prefix, body, origin) = header.split(content);
            let record = Record {
                position,
                next,
                id: header.id,
                timestamp: header.timestamp,
                deliver_at: header.deliver_at,
                body,
                origin,
                prefix,
                checksum: header.crc,
            };
            let is_wanted = position.seq >= seqs.start;
            position = next;
            if is_wanted && visit(record).is_break() {
                return (position, ControlFlow::Break(()));
            }
            rest = after;
        }
        (position, ControlFlow::Continue(()))
    }

    /// Whether a record begins at `position`. A cursor from before a power failure may not match
    /// later records. Then the walk starts at the front and goes by seq.
    fn begins_at(&self, position: Position) -> bool {
        position == self.first
            || Header::decode(self.bytes_from(position.offset)).is_some_and(|header| {
                u64::from(header.index) == position.seq.wrapping_sub(self.index_base)
            })
    }
}
