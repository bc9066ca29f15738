//! A file that only grows, with a mark of how far it is complete (see [`torn`](super::torn)).

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::time::Duration;

use grapevine_storage::sync_all;

use super::attribute;
use super::torn::{Mark, Repair, needed_repair};

/// Tries to get a lock. A starting run holds it for a moment, a writing run keeps it.
const LOCK_TRIES: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// An open file. It is locked and repaired, unless another run writes to it too.
#[derive(Debug)]
pub(super) struct MarkedFile {
    file: File,
    /// Whether this run writes alone and the file system has attributes. With two runs there is no
    /// mark, because it would not cover the other's writes.
    is_marked: bool,
    /// Number of bytes that are on the device.
    whole: u64,
}

/// Whether a run was killed while it wrote to the file, or still writes to it.
pub(super) fn has_mark(path: &Path) -> bool {
    attribute::exists(path)
}

impl MarkedFile {
    /// Takes a file that is open to read and to append, and repairs its end. If another run writes
    /// to the file, both do, as with the official tool, and nothing is repaired.
    ///
    /// `has_lines` is false for a file of gzip members.
    pub(super) fn new(file: File, has_lines: bool) -> io::Result<Self> {
        if lock(&file, LOCK_TRIES) {
            return Self::of_locked(file, has_lines);
        }
        attribute::remove(&file);
        let whole = file.metadata()?.len();
        Ok(Self { file, is_marked: false, whole })
    }

    /// Takes over and repairs a file. `None` if a run writes to it.
    pub(super) fn adopt(file: File, has_lines: bool) -> io::Result<Option<Self>> {
        lock(&file, 1).then(|| Self::of_locked(file, has_lines)).transpose()
    }

    fn of_locked(file: File, has_lines: bool) -> io::Result<Self> {
        repair_end(&file, has_lines)?;
        let whole = file.metadata()?.len();
        let is_marked = set_mark(&file, Mark { whole, end: whole });
        Ok(Self { file, is_marked, whole })
    }

    /// Whether `path` still is this file.
    pub(super) fn is_at(&self, path: &Path) -> io::Result<bool> {
        let open = self.file.metadata()?;
        let named = path.metadata();
        Ok(named.is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())))
    }

    /// Length of the file in bytes.
    pub(super) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Whether the file still has a name.
    pub(super) fn is_there(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 0)
    }

    /// Writes at the end, with one write unless the system takes less.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let len = self.len()?;
        // logrotate's copytruncate shortens files that are being written.
        self.whole = self.whole.min(len);
        let mark = Mark { whole: self.whole, end: len + bytes.len() as u64 };
        // Another run that joins removes the mark, for good.
        self.is_marked = self.is_marked && replace_mark(&self.file, mark);
        if !self.is_marked {
            // A third run may have set a mark without knowing of the others.
            attribute::remove(&self.file);
        }
        self.file.write_all(bytes)
    }

    /// Syncs the file to the device.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        sync_all(&self.file)?;
        self.whole = self.len()?;
        Ok(())
    }

    /// After an error, removes everything written since the last sync. If that fails, the next run
    /// repairs the file.
    pub(super) fn cut_back(&self) {
        if self.is_marked {
            let _ = self.file.set_len(self.whole);
        }
    }

    /// Removes the mark, because a synced file needs no repair.
    pub(super) fn end(&self) {
        attribute::remove(&self.file);
    }
}

/// Locks a file against other runs. The lock ends with the process, however that ends.
fn lock(file: &File, tries: u32) -> bool {
    for attempt in 0..tries {
        if attempt > 0 {
            std::thread::sleep(LOCK_PAUSE);
        }
        match file.try_lock() {
            Ok(()) => return true,
            Err(std::fs::TryLockError::WouldBlock) => {}
            // A file system without locks.
            Err(std::fs::TryLockError::Error(_)) => return false,
        }
    }
    false
}

fn set_mark(file: &File, mark: Mark) -> bool {
    attribute::set(file, mark.to_text().as_bytes(), true)
}

fn replace_mark(file: &File, mark: Mark) -> bool {
    attribute::set(file, mark.to_text().as_bytes(), false)
}

fn repair_end(file: &File, has_lines: bool) -> io::Result<()> {
    let mark = Mark::from_text(&attribute::get(file));
    let len = file.metadata()?.len();
    let mut last = [0];
    if has_lines && len > 0 {
        file.read_exact_at(&mut last, len - 1)?;
    }
    match needed_repair(mark, len, (has_lines && len > 0).then_some(last[0])) {
        Repair::Nothing => return Ok(()),
        Repair::CutTo(whole) => file.set_len(whole)?,
        Repair::EndLine => (&*file).write_all(b"\n")?,
    }
    sync_all(file)
}
