//! The bytes ahead of a cursor that do not count towards `max_bytes`, because their records are
//! finished or pending.
//!
//! Files and other nodes know such records only by their seqs. So after a start or a failover, a
//! part of the log is *unmeasured*, and all its bytes count. It is read only if that puts
//! the channel over its limit.

use std::io;
use std::ops::{ControlFlow, Range};

use grapevine_storage::{Disk, Log, Position};

use super::ChannelCursor;

/// A jump of more bytes than this is not read through.
const READ_JUMP_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct PassedBytes {
    /// The size of the passed records from `floor` on, without those in `unmeasured`.
    bytes: u64,
    /// The offset of the first record that counts towards limits.
    floor: u64,
    unmeasured: Range<Position>,
}

impl PassedBytes {
    /// Nothing is known about the records in `unread`, and earlier ones do not count.
    pub(super) const fn unknown(unread: Range<Position>) -> Self {
        Self { bytes: 0, floor: unread.start.offset, unmeasured: unread }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Notes that the records at these offsets are passed from now on.
    pub(super) fn add(&mut self, offsets: Range<u64>) {
        self.bytes += self.counted_part(offsets);
    }

    /// Notes that the cursor has moved over such records.
    pub(super) fn remove(&mut self, offsets: Range<u64>) {
        self.bytes = self.bytes.saturating_sub(self.counted_part(offsets));
    }

    /// Notes that nothing is known about new records at the end. Returns `false` if that would
    /// leave two unmeasured parts.
    pub(super) fn add_unmeasured(&mut self, new: Range<Position>) -> bool {
        if self.unmeasured.is_empty() {
            self.unmeasured = new;
        } else if self.unmeasured.end == new.start {
            self.unmeasured.end = new.end;
        } else {
            return false;
        }
        true
    }

    fn counted_part(&self, Range { start, end }: Range<u64>) -> u64 {
        let start = start.max(self.floor);
        let unmeasured = self.unmeasured.start.offset..self.unmeasured.end.offset;
        let unknown = end.min(unmeasured.end).saturating_sub(start.max(unmeasured.start));
        end.saturating_sub(start) - unknown
    }
}

impl ChannelCursor {
    /// Whether the channel may count bytes of this log that no waiting message has.
    pub(crate) fn has_unmeasured(&self) -> bool {
        let unmeasured = &self.passed_bytes.unmeasured;
        unmeasured.start.max(self.next) < unmeasured.end && self.passed_messages() > 0
    }

    /// Reads the unmeasured records, as far as `bytes_left` allows.
    pub(crate) fn measure<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        bytes_left: &mut usize,
    ) -> io::Result<()> {
        while *bytes_left > 0 && self.has_unmeasured() {
            let end = self.passed_bytes.unmeasured.end;
            let from = self.passed_bytes.unmeasured.start.max(self.next);
            let mut passed = 0;
            let mut jump_end = None;
            let after = log.read(from, end.seq, &mut |record| {
                let offset = record.position.offset;
                let to = self.jumps.end_of(record.position.seq).map(|to| to.min(end));
                if let Some(to) = to.filter(|to| to.offset > offset + READ_JUMP_BYTES_MAX) {
                    passed += to.offset - offset;
                    jump_end = Some(to);
                    return ControlFlow::Break(());
                }

                let bytes = record.next.offset - offset;
                if !self.will_deliver(&record) {
                    passed += bytes;
                }
                *bytes_left = bytes_left.saturating_sub(bytes as usize);
                if *bytes_left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;

            // A log that ends early would otherwise be read for ever.
            let after = jump_end.unwrap_or(if after > from { after } else { end });
            self.passed_bytes.bytes += passed;
            self.passed_bytes.unmeasured.start = after.min(end);
        }
        Ok(())
    }
}
