//! Writing again what a failed sync may have lost.

use std::io;

use crate::disk::{Disk, SyncHandle as _};
use crate::record::Position;
use crate::segment::Segment;

/// Copies a range of a log that may not be on the device to new files.
///
/// The log takes no records meanwhile, so this needs no lock. Bytes come from memory if they are
/// still there, else from the old file. Unreadable bytes become zeros: the log skips them as
/// damaged, and everything after them keeps its position.
#[derive(Debug)]
pub struct Rewrite<D> {
    pub(crate) disk: D,
    /// Whether it is all that is in doubt. Finished messages are left out.
    pub(crate) is_whole: bool,
    /// Where the range begins.
    pub(crate) from: Position,
    /// The old files that end after `from`.
    pub(crate) segments: Vec<Segment>,
    /// Records that are still in memory, by the offset of the first.
    pub(crate) memory: Vec<(u64, Vec<u8>)>,
}

/// Result of a [`Rewrite`], for [`Log::end_rewrite`](crate::Log::end_rewrite).
#[derive(Debug)]
pub struct Rewritten {
    /// Complete on the device, unless `result` is an error.
    pub(crate) segments: Vec<Segment>,
    pub(crate) result: io::Result<()>,
}

impl<D: Disk> Rewrite<D> {
    /// Writes and syncs the copies. Each replaces its old file atomically, so that a crash leaves
    /// the old bytes or the new.
    pub fn run(self) -> Rewritten {
        let mut segments = Vec::new();
        let result = self.write(&mut segments);
        Rewritten { segments, result }
    }

    fn write(&self, done: &mut Vec<Segment>) -> io::Result<()> {
        for old in &self.segments {
            let new = Segment { first: old.first.max(self.from), ..*old };
            let temporary = format!("{}{COPY_SUFFIX}", new.name());
            match self.copy(old, &new, &temporary) {
                Ok(()) => done.push(new),
                // Lost before. The log reports this when it reads there.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    drop(self.disk.remove(&temporary));
                    return Err(error);
                }
            }
        }
        let names: Vec<String> = done.iter().map(Segment::name).collect();
        self.disk.sync_handle(&names.iter().map(String::as_str).collect::<Vec<_>>()).sync()?;
        if self.is_whole {
            // If this fails, the next start copies the files once more.
            drop(self.disk.remove(DOUBT_MARK));
        }
        Ok(())
    }

    fn copy(&self, old: &Segment, new: &Segment, temporary: &str) -> io::Result<()> {
        let name = old.name();
        let mut buffer = Vec::new();
        self.disk.len(&name)?;
        self.disk.restore(&name, old.file_offset(new.first.offset))?;
        self.disk.append(temporary, 0, &new.encode_header())?;
        let mut offset = new.first.offset;
        while offset < new.end.offset {
            let bytes = (new.end.offset - offset).min(COPY_BYTES);
            buffer.clear();
            buffer.resize(bytes as usize, 0);
            read_around_bad_pages(&self.disk, &name, old.file_offset(offset), &mut buffer)?;
            self.remember(offset, &mut buffer);
            self.disk.append(temporary, new.file_offset(offset), &buffer)?;
            offset += bytes;
        }
        self.disk.sync_handle(&[temporary]).sync()?;
        self.disk.rename(temporary, &new.name())
    }

    /// Overwrites `buffer`, which begins at `offset`, with the records still in memory.
    fn remember(&self, offset: u64, buffer: &mut [u8]) {
        let end = offset + buffer.len() as u64;
        for (first, bytes) in &self.memory {
            let from = offset.max(*first);
            let to = end.min(first + bytes.len() as u64);
            if from < to {
                let at = (from - offset) as usize;
                let source = (from - first) as usize;
                let count = (to - from) as usize;
                buffer[at..at + count].copy_from_slice(&bytes[source..source + count]);
            }
        }
    }
}

/// As [`Disk::read_at`], but pages that the device cannot read become zeros, which are damage.
pub(crate) fn read_around_bad_pages<D: Disk>(
    disk: &D,
    name: &str,
    file_offset: u64,
    buffer: &mut [u8],
) -> io::Result<usize> {
    let is_lost = |error: &io::Error| error.raw_os_error() == Some(EIO);
    match disk.read_at(name, file_offset, buffer) {
        Err(error) if is_lost(&error) => {}
        other => return other,
    }
    let mut there = 0;
    for (page, at) in buffer.chunks_mut(PAGE_BYTES).zip((file_offset..).step_by(PAGE_BYTES)) {
        there += match disk.read_at(name, at, page) {
            Err(error) if is_lost(&error) => {
                page.fill(0);
                page.len()
            }
            other => other?,
        };
    }
    Ok(there)
}

/// Ends the name of an unfinished copy, which is useless after a crash.
pub(crate) const COPY_SUFFIX: &str = ".copy";
/// An empty file, there until everything in doubt is written again. Without it, the next process
/// would append to files that are not on the device: it reads them from the system's memory, and
/// its syncs succeed.
///
/// Older builds remove it as an unfinished copy.
pub(crate) const DOUBT_MARK: &str = "doubt.copy";
/// Bytes copied at a time.
pub(crate) const COPY_BYTES: u64 = 256 * 1024;
/// Bytes that the kernel reads, or loses, at once.
const PAGE_BYTES: usize = 4096;
/// `EIO` on Linux and BSD: the device cannot read the bytes.
pub(crate) const EIO: i32 = 5;
