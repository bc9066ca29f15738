//! Finds the records with a message id or a dedup id, without reading the whole log.
//!
//! The index divides a log into blocks. Of each block it knows the range of the message ids, and
//! two bytes of each dedup id. Publishes extend it. A log that this process has not written is read
//! once, at the first search. Nothing of the index is stored.

use std::collections::VecDeque;
use std::io;
use std::ops::{ControlFlow, Range, RangeInclusive};

use grapevine_storage::{Batch, Disk, Log, Position};

use crate::{KeyExtractor, Named};

/// A block ends with the record that brings it to this size. A search reads whole blocks.
const BLOCK_BYTES: u64 = 32 << 10;

/// What a search is looking for.
#[derive(Clone, Debug)]
pub(crate) enum WantedId {
    Messages(Vec<u64>),
    /// The hash of the id that a publisher has given to its job.
    Dedup(u128),
}

/// The index of one log.
#[derive(Debug, Default)]
pub(crate) struct IdIndex {
    blocks: VecDeque<Block>,
    /// The records that the blocks cover.
    covered: Range<Position>,
}

#[derive(Debug)]
struct Block {
    first: Position,
    ids: RangeInclusive<u64>,
    fingerprints: Vec<u16>,
}

const fn fingerprint(dedup_id: u128) -> u16 {
    dedup_id as u16
}

impl IdIndex {
    /// Adds a batch that was just appended at `first`, unless earlier records are missing.
    #[inline] // for each publish
    pub(crate) fn add_batch(&mut self, batch: &Batch, first: Position) {
        if first != self.covered.end {
            return;
        }
        for message in batch.messages() {
            let Position { seq, offset } = self.covered.end;
            let next = Position { seq: seq + 1, offset: offset + message.bytes as u64 };
            self.add(self.covered.end..next, message.id, message.keys.id);
        }
    }

    #[inline] // for each publish
    fn add(&mut self, record: Range<Position>, id: u64, dedup_id: Option<u128>) {
        let has_space = |block: &Block| record.start.offset - block.first.offset < BLOCK_BYTES;
        if !self.blocks.back().is_some_and(has_space) {
            if let Some(full) = self.blocks.back_mut() {
                full.fingerprints.shrink_to_fit();
            }
            let block = Block { first: record.start, ids: id..=id, fingerprints: Vec::new() };
            self.blocks.push_back(block);
        }

        let block = self.blocks.back_mut().expect("a block has just been added");
        block.ids = id.min(*block.ids.start())..=id.max(*block.ids.end());
        block.fingerprints.extend(dedup_id.map(fingerprint));
        self.covered.end = record.end;
    }

    /// Forgets the blocks that end before `floor`, because all their records are finished.
    pub(crate) fn forget_before(&mut self, floor: Position) {
        while self.blocks.get(1).is_some_and(|next| next.first <= floor) {
            self.blocks.pop_front();
            self.covered.start = self.blocks[0].first;
        }
    }

    /// Reads the records from `floor` on that the index lacks, as far as `bytes_left` allows.
    /// Returns whether it has all of them now.
    pub(crate) fn complete<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        floor: Position,
        extractor: Option<&KeyExtractor>,
        bytes_left: &mut usize,
    ) -> io::Result<bool> {
        // A seek has gone back to records that were finished, or the index has fallen behind them.
        if floor < self.covered.start || self.covered.end < floor {
            *self = Self { blocks: VecDeque::new(), covered: floor..floor };
        }

        let end = log.end();
        while self.covered.end < end && *bytes_left > 0 {
            let from = self.covered.end;
            let after = log.read(from, end.seq, &mut |record| {
                // A letter that an older build has returned has no id, but its body may.
                let of_body = || extractor?.extract(record.body, Named::default()).id;
                self.add(
                    record.position..record.next,
                    record.id,
                    record.keys().id.or_else(of_body),
                );
                let bytes = record.next.offset - record.position.offset;
                *bytes_left = bytes_left.saturating_sub(bytes as usize);
                if *bytes_left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            // The rest may be damaged. Its repair begins the index anew.
            self.covered.end = if after > from { after } else { end };
        }
        Ok(self.covered.end >= end)
    }

    /// The parts of the log that may have such records.
    pub(crate) fn parts_with(&self, wanted: &WantedId) -> Vec<Range<Position>> {
        let may_have = |block: &Block| match wanted {
            WantedId::Messages(ids) => ids.iter().any(|id| block.ids.contains(id)),
            WantedId::Dedup(id) => block.fingerprints.contains(&fingerprint(*id)),
        };
        let ends = self.blocks.iter().skip(1).map(|next| next.first).chain([self.covered.end]);
        let found = self.blocks.iter().zip(ends).filter(|(block, _)| may_have(block));
        found.map(|(block, end)| block.first..end).collect()
    }
}
