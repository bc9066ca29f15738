//! Syncs of open files.
//!
//! On macOS the standard library syncs with `F_FULLFSYNC`, which also empties the drive's cache.
//! Some file systems, such as SMB, refuse that request. They get fsync(2) instead, as in Go.

use std::fs::File;
use std::io;

use rustix::io::{Errno, retry_on_intr};

#[cfg(test)]
thread_local! {
    /// How often this thread has called [`sync_data`].
    pub(crate) static DATA_SYNCS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Syncs the content of a file, and what is needed to read it.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    #[cfg(test)]
    DATA_SYNCS.set(DATA_SYNCS.get() + 1);
    file.sync_data().or_else(|error| fsync_if_refused(file, error))
}

/// Syncs a file with all its metadata.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| fsync_if_refused(file, error))
}

/// Only a refusal leads to a second sync, which after a failed write could falsely succeed.
fn fsync_if_refused(file: &File, error: io::Error) -> io::Result<()> {
    if cfg!(target_vendor = "apple") && is_refusal(&error) {
        return Ok(retry_on_intr(|| rustix::fs::fsync(file))?);
    }
    Err(error)
}

/// Whether an error says that the file system does not offer an operation. Systems differ in the
/// number: `ENOTSUP` is not `EOPNOTSUPP` on macOS, and ZFS on FreeBSD may answer `EINVAL`.
pub(crate) fn is_refusal(error: &io::Error) -> bool {
    let refusals = [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS, Errno::INVAL];
    Errno::from_io_error(error).is_some_and(|errno| {
        // `F_FULLFSYNC` reaches a file system as an ioctl, so it may be refused like one.
        refusals.contains(&errno) || cfg!(target_vendor = "apple") && errno == Errno::NOTTY
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_is_not_hidden_by_a_second_sync() {
        let file = tempfile::tempfile().unwrap();
        for errno in [Errno::IO, Errno::NOSPC, Errno::DQUOT] {
            let error = fsync_if_refused(&file, errno.into()).unwrap_err();
            assert_eq!(Errno::from_io_error(&error), Some(errno));
        }
        let refused = fsync_if_refused(&file, Errno::NOTSUP.into());
        assert_eq!(refused.is_ok(), cfg!(target_vendor = "apple"));
    }
}
