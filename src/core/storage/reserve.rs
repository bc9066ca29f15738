//! Disk space that is kept for freeing a full disk.
//!
//! Removing finished files frees a full disk. Before that, checkpoints must be written and the few
//! messages still needed moved, which takes some space itself.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::device::is_refusal;
use crate::files::remove_file;

/// A file that occupies disk space until the disk is full.
///
/// While it is given up, publishers must be refused, or they would use the space.
#[derive(Debug)]
pub struct Reserve {
    path: PathBuf,
    bytes: u64,
    is_given_up: AtomicBool,
}

impl Reserve {
    /// Creates the file in `dir`, if there is space for it.
    pub fn open(dir: &Path) -> Self {
        let disk_bytes = statvfs(dir).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
        let bytes = (disk_bytes / SHARE).clamp(BYTES_MIN, BYTES_MAX);
        let reserve =
            Self { path: dir.join(RESERVE_FILE), bytes, is_given_up: AtomicBool::new(false) };
        if fs::metadata(&reserve.path).map_or(0, |file| file.len()) != bytes {
            drop(reserve.make()); // optional: without it, a full disk is harder to free
        }
        reserve
    }

    /// Whether its space is in use.
    pub fn is_given_up(&self) -> bool {
        self.is_given_up.load(Ordering::Relaxed)
    }

    /// Frees its space, because the disk is full.
    pub fn give_up(&self) {
        if !self.is_given_up.swap(true, Ordering::Relaxed) {
            drop(remove_file(&self.path));
        }
    }

    /// Creates the file again, if as much space is left for others. `false`: the disk is too full.
    pub fn restore(&self) -> bool {
        if self.is_given_up() && self.make().is_ok() {
            self.is_given_up.store(false, Ordering::Relaxed);
        }
        !self.is_given_up()
    }

    /// Creates the file, at first with twice its size. The disk must have space for others too.
    fn make(&self) -> io::Result<()> {
        let make = || {
            let mut options = OpenOptions::new();
            let options = options.write(true).create(true).truncate(true).mode(0o600);
            let file = options.open(&self.path)?;
            crate::files::inherit_owner(&self.path);
            match fallocate(&file, FallocateFlags::empty(), 0, 2 * self.bytes) {
                Err(errno) if is_refusal(&errno.into()) => fill(&file, 2 * self.bytes)?,
                other => other?,
            }
            file.set_len(self.bytes)
        };
        make().inspect_err(|_| drop(remove_file(&self.path)))
    }
}

/// Whether an operation failed because the disk, or this user's share of it, is full.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Fills the file with zeros, where the file system cannot reserve space.
fn fill(file: &fs::File, bytes: u64) -> io::Result<()> {
    let block = vec![0; BYTES_MIN as usize];
    for at in (0..bytes).step_by(block.len()) {
        file.write_all_at(&block, at)?;
    }
    Ok(())
}

/// The reserve is one part in this many of the disk.
const SHARE: u64 = 64;
/// The smallest reserve, in bytes.
const BYTES_MIN: u64 = 256 * 1024;
/// The largest reserve, in bytes: space for the messages of one segment that are moved.
const BYTES_MAX: u64 = 8 * 1024 * 1024;
pub(crate) const RESERVE_FILE: &str = "reserve";

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_reserve_is_given_up_and_made_again() {
        let folder = tempfile::tempdir().unwrap();
        let reserve = Reserve::open(folder.path());
        let file = folder.path().join(RESERVE_FILE);
        assert_eq!(fs::metadata(&file).unwrap().len(), reserve.bytes);
        assert!(!reserve.is_given_up());
        reserve.give_up();
        assert!(reserve.is_given_up() && !file.exists());
        assert!(reserve.restore() && file.exists());
        assert!(is_disk_full(&Errno::DQUOT.into()) && is_disk_full(&Errno::NOSPC.into()));
    }
}
