//! Keeps the last segment of a log longer than its records while it is synced very often.
//!
//! A sync that must store a new length of the file also commits the file system's journal. Without
//! that, a small sync on ext4 takes about a third less time. The zeros go when the log goes on in
//! another segment, becomes idle or is closed. After a crash, the start cuts them off.

use std::io;

use crate::disk::Disk;
use crate::segment::Segment;

/// Syncs of a segment before it is preallocated. A topic with fewer keeps exact files.
const SYNCS_MIN: u32 = 16;

/// A preallocated file is a multiple of this many bytes long.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// The maximum number of bytes that are preallocated at a time.
pub(crate) const STEP_BYTES_MAX: u64 = 256 * 1024;

/// A step is at most this fraction of a segment.
const STEPS_PER_SEGMENT: u64 = 16;

/// The preallocation of a log's last segment.
#[derive(Debug, Default)]
pub(crate) struct Preallocation {
    syncs: u32,
    /// The length that the file was given; 0 if none.
    len: u64,
}

impl Preallocation {
    /// Makes the file of `last` longer if its records have reached its end. A failure only makes
    /// syncs slower.
    pub(crate) fn before_sync<D: Disk>(&mut self, disk: &D, last: &Segment, segment_bytes: u64) {
        self.syncs = self.syncs.saturating_add(1);
        if self.syncs > SYNCS_MIN && last.bytes() >= self.len {
            let step = (segment_bytes / STEPS_PER_SEGMENT).min(STEP_BYTES_MAX);
            self.len = (last.bytes() + step + 1).next_multiple_of(PAGE_BYTES);
            drop(disk.preallocate(&last.name(), self.len));
        }
    }

    /// Cuts the zeros off. If that fails they stay, and readers ignore them.
    pub(crate) fn end<D: Disk>(&mut self, disk: &D, last: Option<&Segment>) {
        let Self { len, .. } = std::mem::take(self);
        if let Some(last) = last.filter(|last| last.bytes() < len) {
            drop(disk.truncate(&last.name(), last.bytes()));
        }
    }
}

/// Whether the file of `segment` has nothing but preallocated zeros from the offset `from` on.
pub(crate) fn is_preallocated<D: Disk>(disk: &D, segment: &Segment, from: u64) -> io::Result<bool> {
    let end = segment.bytes();
    if !end.is_multiple_of(PAGE_BYTES) {
        return Ok(false);
    }
    let name = segment.name();
    let mut page = [0; PAGE_BYTES as usize];
    for file_offset in (segment.file_offset(from)..end).step_by(page.len()) {
        let there = disk.read_at(&name, file_offset, &mut page)?;
        if page[..there].iter().any(|&byte| byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Batch, DirDisk, Log, LogOptions, MemoryDisk, Mode};

    const FIRST: &str = "00000000000000000000.seg";

    fn open<D: Disk>(disk: &D) -> (Log<D>, crate::Recovery) {
        let options = LogOptions {
            mode: Mode::WriteThrough,
            segment_bytes_max: 100_000,
            cache: Arc::default(),
        };
        Log::open(disk.clone(), options).unwrap()
    }

    fn append<D: Disk>(log: &mut Log<D>) {
        let mut batch = Batch::new();
        batch.push(&[0; 100], 0);
        log.append(&mut batch, 1, 1, 0).unwrap();
    }

    fn append_and_sync<D: Disk>(log: &mut Log<D>, count: u32) {
        for _ in 0..count {
            append(log);
            log.preallocate();
            log.sync().unwrap();
        }
    }

    fn is_exact<D: Disk>(log: &Log<D>) -> bool {
        log.disk().len(FIRST).unwrap() == log.segments()[0].bytes
    }

    #[test]
    fn only_a_segment_that_is_synced_often_is_longer_than_its_records() {
        let folder = tempfile::tempdir().unwrap();
        let (mut log, _) = open(&DirDisk::new(folder.path()));
        append_and_sync(&mut log, SYNCS_MIN);
        assert!(is_exact(&log));
        append_and_sync(&mut log, 1);
        assert!(!is_exact(&log));
        log.go_idle();
        assert!(is_exact(&log));
        append_and_sync(&mut log, 2 * SYNCS_MIN);
        log.roll();
        append(&mut log);
        assert!(is_exact(&log));
    }

    #[test]
    fn a_start_after_a_crash_has_all_synced_records_and_reports_no_damage() {
        for count in [SYNCS_MIN + 1, 100, 750] {
            let disk = MemoryDisk::default();
            let (mut log, _) = open(&disk);
            append_and_sync(&mut log, count);
            let synced = log.end();
            append(&mut log);
            disk.crash(&mut |_| 0);
            let (log, recovery) = open(&disk);
            assert_eq!((log.end(), recovery.torn_bytes, recovery.damaged.len()), (synced, 0, 0));
            assert!(is_exact(&log));
        }
    }

    #[test]
    fn half_a_record_before_the_zeros_is_cut_off() {
        let disk = MemoryDisk::default();
        let (mut log, _) = open(&disk);
        append_and_sync(&mut log, 2 * SYNCS_MIN);
        let synced = log.end();
        append(&mut log);
        disk.crash(&mut |_| 10);
        let (log, recovery) = open(&disk);
        assert!(log.end() == synced && recovery.torn_bytes > 0 && is_exact(&log));
    }
}
