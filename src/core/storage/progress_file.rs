//! The file `progress` of a chapter: the attempts and delays of its unfinished messages.
//!
//! ```text
//! each block    length u32 | "gvpv" | version u32 | chapter | channel | changes | crc32c
//! each change   seq u64 | is present u8 | attempts u16 | due i64 | term u32 | change u32
//! ```
//! Blocks are appended, and a later change of a record replaces an earlier one. Each block names
//! its chapter, so that the bytes of another file never count after a power failure.
//!
//! In format 5, blocks have "gvpr", and their changes end with the due time.

use std::collections::BTreeMap;
use std::io;

use grapevine_protocol::ChannelName;

use crate::attempt::{Attempt, PriorAttempts};
use crate::codec::{DecodeError, Decoder, Encoder};
use crate::disk::{Disk, SyncHandle as _, of_file};
use crate::log_id::ChapterName;
use crate::rewrite::EIO;

/// Has the attempts of a chapter. A chapter in which no message has failed has none.
pub const PROGRESS_FILE: &str = "progress";

const MAGIC: [u8; 4] = *b"gvpv";
const FORMAT_5_MAGIC: [u8; 4] = *b"gvpr";
const LENGTH_BYTES: usize = 4;
const CHANGE_BYTES: usize = 27;
const FORMAT_5_CHANGE_BYTES: usize = 19;

/// Most changes in one block. Damage costs the block in which it lies.
const BLOCK_CHANGES_MAX: usize = 1_000;

/// The longest block after its length. Its head and its checksum take less than 128 bytes.
const BLOCK_BYTES_MAX: usize = 128 + BLOCK_CHANGES_MAX * CHANGE_BYTES;

/// The earlier deliveries in one chapter, by channel.
pub type ChannelAttempts = BTreeMap<ChannelName, PriorAttempts>;

/// The seq of a record, and its attempts. `None`: it no longer has any.
type Change = (u64, Option<Attempt>);

/// Bytes that are on their way into the file.
#[derive(Debug)]
pub struct ProgressWrite {
    chapter: ChapterName,
    /// The length of the file to which they are appended. `None`: they replace the file.
    at: Option<u64>,
    bytes: Vec<u8>,
}

impl ProgressWrite {
    /// A write that replaces the file with `all`.
    pub fn whole(chapter: ChapterName, all: &ChannelAttempts) -> Self {
        let mut write = Self { chapter, at: None, bytes: Vec::new() };
        for (channel, attempts) in all {
            write.add(channel, attempts.iter().map(|(seq, attempt)| (*seq, Some(*attempt))));
        }
        write
    }

    /// An empty write at the end of a file of this `length`.
    pub const fn after(chapter: ChapterName, length: u64) -> Self {
        Self { chapter, at: Some(length), bytes: Vec::new() }
    }

    /// The bytes that a file with so many attempts has at least.
    pub const fn bytes_for(attempts: usize) -> u64 {
        (attempts * CHANGE_BYTES) as u64
    }

    /// Adds changes of one channel.
    pub fn add(&mut self, channel: &ChannelName, changes: impl Iterator<Item = Change>) {
        let mut changes = changes.peekable();
        while changes.peek().is_some() {
            let some = Vec::from_iter(changes.by_ref().take(BLOCK_CHANGES_MAX));
            let block = encode_block(self.chapter, channel, some);
            debug_assert!(block.len() <= BLOCK_BYTES_MAX, "the reader would take it for damage");
            self.bytes.extend((block.len() as u32).to_le_bytes());
            self.bytes.extend(block);
        }
    }

    /// The length of the file after this write.
    pub fn end(&self) -> u64 {
        self.at.unwrap_or(0) + self.bytes.len() as u64
    }

    /// Writes to the chapter's folder. `is_durable`: the whole file is synced before this returns.
    ///
    /// # Errors
    ///
    /// The disk's error. The next write must then be a [whole](Self::whole) one.
    pub fn write_to<D: Disk>(&self, disk: &D, is_durable: bool) -> io::Result<()> {
        let Some(at) = self.at else { return disk.replace(PROGRESS_FILE, &self.bytes, is_durable) };
        if !self.bytes.is_empty() {
            disk.append(PROGRESS_FILE, at, &self.bytes)?;
        }
        if is_durable { disk.sync_handle(&[PROGRESS_FILE]).sync() } else { Ok(()) }
    }
}

/// What a start finds in the file.
#[derive(Debug, Default)]
pub struct FoundProgress {
    attempts: ChannelAttempts,
    is_damaged: bool,
}

impl FoundProgress {
    /// Reads the file of a chapter, as far as it is sound. A missing file has no attempts.
    ///
    /// # Errors
    ///
    /// Any error of the disk that is no damage.
    pub fn read<D: Disk>(disk: &D, chapter: ChapterName) -> io::Result<Self> {
        match disk.read(PROGRESS_FILE) {
            Ok(bytes) => Ok(Self::decode(&bytes.unwrap_or_default(), chapter)),
            Err(error) if error.raw_os_error() == Some(EIO) => {
                Ok(Self { is_damaged: true, ..Self::default() })
            }
            Err(error) => Err(of_file(PROGRESS_FILE, error)),
        }
    }

    fn decode(mut bytes: &[u8], chapter: ChapterName) -> Self {
        let mut found = Self::default();
        let mut has_skipped = false;
        while !bytes.is_empty() {
            let Some((channel, changes, rest)) = first_block(bytes, chapter) else {
                // The length may be damaged too, so the next block can begin anywhere.
                has_skipped = true;
                bytes = &bytes[1..];
                continue;
            };
            // Bytes at the end are only a write that a crash has cut short.
            found.is_damaged |= has_skipped;
            let attempts = found.attempts.entry(channel).or_default();
            for (seq, attempt) in changes {
                match attempt {
                    Some(attempt) => attempts.insert(seq, attempt),
                    None => attempts.remove(&seq),
                };
            }
            bytes = rest;
        }
        found
    }

    /// Whether damage has cost some of the attempts.
    pub const fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// The attempts. Some may be those of messages that are finished.
    pub fn into_attempts(self) -> ChannelAttempts {
        self.attempts
    }
}

fn encode_block(chapter: ChapterName, channel: &ChannelName, changes: Vec<Change>) -> Vec<u8> {
    let mut block = Encoder::sealed(MAGIC);
    block.chapter(Some(chapter));
    block.name(channel);
    block.list(changes.into_iter(), |block, (seq, attempt)| {
        block.u64(seq);
        block.bool(attempt.is_some());
        let Attempt { term, change, attempts, due } = attempt.unwrap_or_default();
        block.u16(attempts);
        block.u64(due.cast_unsigned());
        block.u32(term);
        block.u32(change);
    });
    block.seal()
}

/// The block at the start of `bytes` and the bytes after it, if it is sound and of this chapter.
fn first_block(bytes: &[u8], chapter: ChapterName) -> Option<(ChannelName, Vec<Change>, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    let length = Some(u32::from_le_bytes(*length) as usize).filter(|it| *it <= BLOCK_BYTES_MAX)?;
    let (block, rest) = rest.split_at_checked(length)?;
    let has_versions = block.starts_with(&MAGIC);
    let magic = if has_versions { MAGIC } else { FORMAT_5_MAGIC };
    let mut input = Decoder::sealed(block, magic).ok()?;
    if input.chapter().ok()? != Some(chapter) {
        return None;
    }
    let channel = ChannelName::new(input.name().ok()?).ok()?;
    let changes = input.list(FORMAT_5_CHANGE_BYTES, |it| decode_change(it, has_versions)).ok()?;
    Some((channel, changes, rest))
}

fn decode_change(input: &mut Decoder<'_>, has_version: bool) -> Result<Change, DecodeError> {
    let seq = input.u64()?;
    let is_present = input.bool()?;
    let mut attempt = Attempt::new(input.u16()?, input.u64()?.cast_signed());
    if has_version {
        attempt.term = input.u32()?;
        attempt.change = input.u32()?;
    }
    Ok((seq, is_present.then_some(attempt)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDisk;

    const CHAPTER: ChapterName = ChapterName { epoch: 1, writer: 2, number: 3 };

    fn channel() -> ChannelName {
        ChannelName::new("c").unwrap()
    }

    fn failed(seqs: std::ops::Range<u64>) -> ChannelAttempts {
        let attempts = seqs.map(|seq| (seq, Attempt::new(2, -(seq as i64))));
        [(channel(), attempts.collect())].into()
    }

    #[test]
    fn later_changes_replace_and_remove_earlier_ones() {
        let disk = MemoryDisk::default();
        let whole = ProgressWrite::whole(CHAPTER, &failed(0..2));
        whole.write_to(&disk, false).unwrap();
        let again = Attempt::new(3, 9).stamped(None, 7);
        let mut changes = ProgressWrite::after(CHAPTER, whole.end());
        changes.add(&channel(), [(0, None), (1, Some(again))].into_iter());
        changes.write_to(&disk, true).unwrap();

        let found = FoundProgress::read(&disk, CHAPTER).unwrap();
        assert!(!found.is_damaged());
        assert_eq!(found.into_attempts(), [(channel(), [(1, again)].into())].into());
        let other = ChapterName { number: 4, ..CHAPTER };
        assert!(FoundProgress::read(&disk, other).unwrap().into_attempts().is_empty());
    }

    #[test]
    fn damage_costs_one_block_and_a_torn_end_is_no_damage() {
        let bytes = ProgressWrite::whole(CHAPTER, &failed(0..2_000)).bytes;
        for place in [0, 5, 40, 1_000] {
            let mut damaged = bytes.clone();
            damaged[place] ^= 1;
            let found = FoundProgress::decode(&damaged, CHAPTER);
            assert!(found.is_damaged());
            assert_eq!(found.into_attempts(), failed(1_000..2_000));
        }
        let found = FoundProgress::decode(&bytes[..bytes.len() - 1], CHAPTER);
        assert!(!found.is_damaged());
        assert_eq!(found.into_attempts(), failed(0..1_000));
    }
}
