//! Read-ahead for channels that lag behind the tail.

use std::io;
use std::sync::Arc;

use crate::budget::CacheBudget;
use crate::disk::Disk;
use crate::record::{HEADER_BYTES, Position};
use crate::run::Run;
use crate::segment::{Segment, Stop, Walk, walk};

/// Blocks of older records, shared by all channels of the topic.
///
/// A block begins at a reader's position and holds only whole, checked records. Reading from it
/// costs no more than reading from the tail.
#[derive(Debug)]
pub(crate) struct Blocks {
    blocks: Vec<Block>,
    /// Counts uses, to find the block not used for longest.
    uses: u64,
    budget: Arc<CacheBudget>,
    /// Bytes taken from the budget: the length of all buffers.
    taken: u64,
}

#[derive(Debug)]
struct Block {
    run: Run,
    last_use: u64,
    /// For the block of [`Extent::One`]: its uses since it was loaded.
    single_uses: Option<u64>,
    /// The length of the record after the last one, if its header was read too.
    next_record_bytes: Option<u64>,
}

impl Block {
    /// Reads about `wanted` bytes of the records at `from`, but at least one record. The buffer
    /// grows for a long one.
    fn fill<D: Disk>(
        &mut self,
        disk: &D,
        segment: &Segment,
        from: Position,
        mut wanted: usize,
    ) -> io::Result<Loaded> {
        let name = segment.name();
        let left = segment.end.offset - from.offset;
        loop {
            wanted = wanted.min(as_length(left));
            if self.run.buffer.len() < wanted {
                self.run.buffer.resize(wanted, 0);
            }
            let buffer = &mut self.run.buffer[..wanted];
            let there = disk.read_at(&name, segment.file_offset(from.offset), buffer)?;
            let end_offset =
                if there < wanted { from.offset + there as u64 } else { segment.end.offset };
            let found = walk(&buffer[..there], from, segment.index_base, end_offset);
            if found.records > 0 {
                if let Stop::Partial(bytes) = found.stop {
                    self.next_record_bytes = Some(bytes);
                }
                self.run.index_base = segment.index_base;
                self.run.first = from;
                self.run.end = found.end;
                return Ok(Loaded::Good(found));
            }
            match found.stop {
                Stop::Partial(needed) => wanted = with_next_header(needed),
                Stop::Damaged(reason) => return Ok(Loaded::Damaged(reason)),
                Stop::End => return Ok(Loaded::Damaged("truncated before a header")),
            }
        }
    }

    /// Bytes of the next read for single records. They follow the use of this block, so records in
    /// a row come in large reads, and scattered ones in small reads.
    fn next_single_bytes(&self) -> usize {
        let Run { first, end, .. } = self.run;
        let record_bytes = (end.offset - first.offset) / end.seq.saturating_sub(first.seq).max(1);
        let used = as_length(self.single_uses.unwrap_or(0).saturating_mul(record_bytes));
        used.saturating_mul(READ_AHEAD).clamp(SMALL_BLOCK_BYTES, READ_BLOCK_BYTES)
    }
}

/// How many records a reader wants.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Extent {
    /// All records from a position on.
    Onwards,
    /// One record. Such reads share one block, so they do not evict those of other readers.
    One,
}

/// Result of [`Blocks::load`].
pub(crate) enum Loaded {
    /// At least one good record, and how far they go.
    Good(Walk),
    /// No record.
    Damaged(&'static str),
}

/// A read of one block, which needs no lock.
#[derive(Debug)]
pub struct BlockRead<D> {
    disk: D,
    segment: Segment,
    from: Position,
    wanted: usize,
    block: Block,
}

/// The checked records of a [`BlockRead`], for [`Log::end_read`](crate::Log::end_read).
#[derive(Debug)]
pub struct ReadBlock(Block);

impl<D: Disk> BlockRead<D> {
    /// Waits for the device. Returns `None` for damage and errors, which only the log can deal
    /// with when it reads the same place.
    pub fn run(mut self) -> Option<ReadBlock> {
        let loaded = self.block.fill(&self.disk, &self.segment, self.from, self.wanted);
        matches!(loaded, Ok(Loaded::Good(_))).then_some(ReadBlock(self.block))
    }
}

impl Blocks {
    pub(crate) const fn new(budget: Arc<CacheBudget>) -> Self {
        Self { blocks: Vec::new(), uses: 0, budget, taken: 0 }
    }

    /// Whether a block holds `offset`.
    pub(crate) fn hold(&self, offset: u64) -> bool {
        self.blocks.iter().any(|block| block.run.holds(offset))
    }

    /// The block that holds `offset`.
    pub(crate) fn at(&mut self, offset: u64) -> Option<&Run> {
        self.uses += 1;
        let block = self.blocks.iter_mut().find(|block| block.run.holds(offset))?;
        block.last_use = self.uses;
        block.single_uses = block.single_uses.map(|uses| uses + 1);
        Some(&block.run)
    }

    /// Reads the records at `from` into a block: at least one, however long it is.
    /// Blocks that end at or below `floor_offset` are reused first.
    pub(crate) fn load<D: Disk>(
        &mut self,
        disk: &D,
        segment: &Segment,
        from: Position,
        extent: Extent,
        floor_offset: u64,
    ) -> io::Result<Loaded> {
        let (i, wanted) = self.empty_block_for(segment, from, extent, floor_offset);
        let block = &mut self.blocks[i];
        let before = block.run.buffer.len();
        let mut loaded = block.fill(disk, segment, from, wanted);
        if !matches!(loaded, Ok(Loaded::Good(_))) {
            let restored = disk.restore(&segment.name(), segment.file_offset(from.offset));
            loaded = restored.and_then(|()| block.fill(disk, segment, from, wanted));
        }
        if matches!(loaded, Ok(Loaded::Good(_))) {
            block.last_use = self.uses;
        }
        let grown = block.run.buffer.len() - before;
        self.count(grown);
        loaded
    }

    /// Takes a block out, so that the records at `from` can be read into it without the log's lock.
    pub(crate) fn begin_read<D: Disk>(
        &mut self,
        disk: D,
        segment: Segment,
        from: Position,
        floor_offset: u64,
    ) -> BlockRead<D> {
        let (i, wanted) = self.empty_block_for(&segment, from, Extent::Onwards, floor_offset);
        let block = self.blocks.swap_remove(i);
        self.uncount(block.run.buffer.len());
        BlockRead { disk, segment, from, wanted, block }
    }

    /// Takes such a block back.
    pub(crate) fn end_read(&mut self, ReadBlock(mut block): ReadBlock) {
        let oldest = self.blocks.iter().enumerate().min_by_key(|(_, block)| block.last_use);
        // Other readers may have filled the place of the block meanwhile.
        if let Some((i, _)) = oldest.filter(|_| self.blocks.len() >= BLOCKS_MAX) {
            let evicted = self.blocks.swap_remove(i);
            self.uncount(evicted.run.buffer.len());
        }
        block.last_use = self.uses;
        self.count(block.run.buffer.len());
        self.blocks.push(block);
    }

    /// Where the records of the block that holds `offset` end.
    pub(crate) fn end_of_block(&self, offset: u64) -> Option<Position> {
        self.blocks.iter().find(|block| block.run.holds(offset)).map(|block| block.run.end)
    }

    /// Empties a block for the records at `from`. Returns its index, and the bytes to read.
    fn empty_block_for(
        &mut self,
        segment: &Segment,
        from: Position,
        extent: Extent,
        floor_offset: u64,
    ) -> (usize, usize) {
        // Thousands of topics with a few messages each must not fill the budget with empty blocks.
        let left = as_length(segment.end.offset - from.offset).min(READ_BLOCK_BYTES);
        let useful = left.next_power_of_two().max(SMALL_BLOCK_BYTES);
        let long_record = self.long_record_at(from);
        let for_singles = self.blocks.iter().position(|block| block.single_uses.is_some());
        let (i, bytes) = match (extent, for_singles) {
            (Extent::Onwards, _) => (self.choose(floor_offset, useful), READ_BLOCK_BYTES),
            (Extent::One, None) => (self.choose(floor_offset, useful), SMALL_BLOCK_BYTES),
            (Extent::One, Some(i)) => (i, self.blocks[i].next_single_bytes()),
        };
        self.resize(i, useful, long_record.unwrap_or(0));
        let block = &mut self.blocks[i];
        block.next_record_bytes = None;
        block.single_uses = (extent == Extent::One).then_some(0);
        block.run.end = block.run.first;
        block.last_use = 0;
        (i, long_record.unwrap_or(bytes.min(block.run.buffer.len())))
    }

    /// The bytes to read for the record at `from`, if it is known to be long. A read of the usual
    /// size would end inside the next long record, and that part would be read twice.
    fn long_record_at(&self, from: Position) -> Option<usize> {
        let before = self.blocks.iter().find(|block| block.run.end == from)?;
        let bytes = with_next_header(before.next_record_bytes?);
        (bytes >= LONG_RECORD_BYTES).then_some(bytes)
    }

    /// Frees everything.
    pub(crate) fn clear(&mut self) {
        self.blocks = Vec::new();
        self.budget.give_back(self.taken);
        self.taken = 0;
    }

    /// A block to overwrite: one that is finished, a new one of `bytes`, or the one not used for
    /// longest.
    fn choose(&mut self, floor_offset: u64, bytes: usize) -> usize {
        let is_finished = |block: &Block| {
            block.run.end.offset <= floor_offset || block.run.first == block.run.end
        };
        let chosen = self.blocks.iter().position(is_finished).or_else(|| {
            let may_add = self.blocks.len() < BLOCKS_MAX && self.budget.try_take(bytes as u64);
            if may_add {
                return Some(self.add(bytes));
            }
            let oldest = self.blocks.iter().enumerate().min_by_key(|(_, block)| block.last_use);
            oldest.map(|(i, _)| i)
        });
        chosen.unwrap_or_else(|| {
            // No memory is left: one small block keeps reading possible.
            self.budget.take(SMALL_BLOCK_BYTES as u64);
            self.add(SMALL_BLOCK_BYTES)
        })
    }

    fn add(&mut self, bytes: usize) -> usize {
        self.taken += bytes as u64;
        let run = Run { buffer: vec![0; bytes], ..Run::default() };
        self.blocks.push(Block { run, last_use: 0, single_uses: None, next_record_bytes: None });
        self.blocks.len() - 1
    }

    /// Counts bytes that a block has got, as for one long record. The budget cannot refuse them.
    fn count(&mut self, bytes: usize) {
        self.taken += bytes as u64;
        self.budget.take(bytes as u64);
    }

    fn uncount(&mut self, bytes: usize) {
        self.taken -= bytes as u64;
        self.budget.give_back(bytes as u64);
    }

    /// Frees what a long record needed, except for `kept` bytes. Lets a smaller block grow to
    /// `useful` bytes, if there is memory for that.
    fn resize(&mut self, i: usize, useful: usize, kept: usize) {
        let buffer = &mut self.blocks[i].run.buffer;
        let excess = buffer.len().saturating_sub(READ_BLOCK_BYTES.max(kept));
        let missing = useful.saturating_sub(buffer.len());
        if excess > 0 {
            buffer.truncate(buffer.len() - excess);
            buffer.shrink_to_fit();
            self.uncount(excess);
        } else if missing > 0 && self.budget.try_take(missing as u64) {
            buffer.resize(useful, 0);
            self.taken += missing as u64;
        }
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        self.budget.give_back(self.taken);
    }
}

/// The next header tells how much the next read needs.
fn with_next_header(record_bytes: u64) -> usize {
    as_length(record_bytes).saturating_add(HEADER_BYTES)
}

fn as_length(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Bytes of one read: some hundred messages, so that the call adds little to the cost of each.
pub(crate) const READ_BLOCK_BYTES: usize = 128 * 1024;
/// Bytes from which a record is read on its own.
const LONG_RECORD_BYTES: usize = READ_BLOCK_BYTES / 4;
/// Bytes of a read for a lone message, or when the node's memory is used up.
const SMALL_BLOCK_BYTES: usize = 4 * 1024;
/// Read-ahead for single records, as a multiple of the bytes used in their block.
const READ_AHEAD: usize = 4;
/// Blocks of one log. Channels at more positions than this read some records repeatedly.
const BLOCKS_MAX: usize = 8;
