//! Lets a reader that lags behind wait for the disk without the log's lock, so that appends go on.

use super::Log;
use crate::blocks::{BlockRead, ReadBlock};
use crate::disk::Disk;
use crate::record::Position;

impl<D: Disk> Log<D> {
    /// The seq up to which a read from `from` needs no disk; `None` if its first record does. No
    /// I/O.
    pub fn end_in_memory(&self, from: Position) -> Option<u64> {
        if from.offset >= self.end.offset || self.tail.at(from.offset).is_some() {
            return Some(u64::MAX);
        }
        // Seqs may grow without bytes, so the reader gets at least one step further.
        self.blocks.end_of_block(from.offset).map(|end| end.seq.max(from.seq + 1))
    }

    /// Begins to read the block at `from`. Returns `None` if it is in memory, or if only
    /// [`read`](Self::read) can tell what is there: at a gap, or at damage. No I/O.
    pub fn begin_read(&mut self, from: Position) -> Option<BlockRead<D>> {
        let segment = *self.files.at(from.offset)?;
        let is_plain = (segment.first.seq..segment.end.seq).contains(&from.seq)
            && self.skips.binary_search_by_key(&from.offset, |(from, _)| *from).is_err()
            && self.damage_at(from).is_none();
        if !is_plain || self.end_in_memory(from).is_some() {
            return None;
        }
        Some(self.blocks.begin_read(self.files.disk.clone(), segment, from, self.floor.offset))
    }

    /// Keeps the records that such a read has found. No I/O.
    pub fn end_read(&mut self, block: ReadBlock) {
        self.blocks.end_read(block);
    }
}
