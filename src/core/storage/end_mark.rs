//! Saves a start from reading the whole last segment of a log.
//!
//! A clean stop notes the last record, once all records up to it are synced. A start that finds the
//! same record there reads only from it on. It is only a shortcut: without it the start reads the
//! segment. Damage before the mark is found by readers and by the scrub, as in older segments.

use std::io;

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::disk::Disk;
use crate::record::Fingerprint;

pub(crate) const END_MARK_FILE: &str = "end-mark";
const MAGIC: [u8; 4] = *b"gvem";

/// A smaller segment is read in little more time than a mark.
pub(crate) const MARKED_BYTES_MIN: u64 = 256 << 10;

/// A record, up to which its segment was whole and synced.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct EndMark {
    pub(crate) last: Fingerprint,
    /// The highest message id among the newest records up to it.
    pub(crate) highest_id: u64,
}

impl EndMark {
    /// `None` if there is none, or it is damaged.
    pub(crate) fn read<D: Disk>(disk: &D) -> Option<Self> {
        Self::decode(&disk.read(END_MARK_FILE).ok()??).ok()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Decoder::sealed(bytes, MAGIC)?;
        let last = Fingerprint { at: input.position()?, checksum: input.u32()? };
        Ok(Self { last, highest_id: input.u64()? })
    }

    pub(crate) fn write<D: Disk>(self, disk: &D) -> io::Result<()> {
        let mut out = Encoder::sealed(MAGIC);
        out.position(self.last.at);
        out.u32(self.last.checksum);
        out.u64(self.highest_id);
        // To replace a file would cost a sync, and the mark may well be lost.
        disk.remove(END_MARK_FILE)?;
        disk.replace(END_MARK_FILE, &out.seal(), false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Batch, Log, LogOptions, MemoryDisk, Mode, Recovery};

    const FIRST: &str = "00000000000000000000.seg";

    fn open(disk: &MemoryDisk) -> (Log<MemoryDisk>, Recovery) {
        let cache = Arc::default();
        let options = LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 1 << 30, cache };
        Log::open(disk.clone(), options).unwrap()
    }

    /// Appends messages of 1,000 bytes, in batches of 100.
    fn append(log: &mut Log<MemoryDisk>, batches: u64, byte: u8) {
        for _ in 0..batches {
            let mut batch = Batch::new();
            (0..100).for_each(|_| batch.push(&[byte; 1000], 0));
            log.append(&mut batch, log.end().seq + 1, 1, 0).unwrap();
        }
    }

    fn stopped_cleanly() -> MemoryDisk {
        let disk = MemoryDisk::new();
        let (mut log, _) = open(&disk);
        append(&mut log, 50, 1);
        log.sync().unwrap();
        log.write_end_mark().unwrap();
        disk
    }

    /// Opens the log with its mark and without. Returns the bytes that the first way has read.
    fn bytes_to_find_the_same(disk: &MemoryDisk) -> u64 {
        let (marked, unmarked) = (disk.snapshot(), disk.snapshot());
        unmarked.remove(END_MARK_FILE).unwrap();
        let [found, expected] = [&marked, &unmarked].map(|disk| {
            let (log, recovery) = open(disk);
            (log.end(), log.last_found(), recovery)
        });
        assert_eq!(found, expected);
        marked.bytes_read()
    }

    #[test]
    fn a_start_reads_only_what_follows_the_mark() {
        let disk = stopped_cleanly();
        assert!(bytes_to_find_the_same(&disk) < 10_000);

        append(&mut open(&disk).0, 2, 2);
        disk.truncate(FIRST, disk.len(FIRST).unwrap() - 10).unwrap();
        assert!(bytes_to_find_the_same(&disk) < 1_000_000);
    }

    #[test]
    fn a_mark_does_not_count_for_other_records_or_a_shorter_file() {
        for has_other_records in [false, true] {
            let disk = stopped_cleanly();
            disk.truncate(FIRST, 4_000_000).unwrap();
            if has_other_records {
                append(&mut open(&disk).0, 20, 2);
            }
            assert!(bytes_to_find_the_same(&disk) >= 4_000_000);
        }
    }

    #[test]
    fn records_that_are_not_synced_get_no_mark() {
        let disk = MemoryDisk::new();
        let (mut log, _) = open(&disk);
        append(&mut log, 50, 1);
        log.write_end_mark().unwrap();
        assert_eq!(disk.list().unwrap(), [FIRST]);
    }
}
