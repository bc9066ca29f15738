//! The file operations that a log needs.

use std::io;

/// A flat directory of files, for a log and its checkpoints.
///
/// Clones are cheap and share the directory, so that files can be removed and synced without the
/// log's lock. This package chooses the names, which hold no `/`.
pub trait Disk: Clone + Send + Sync + 'static {
    /// What [`sync_handle`](Self::sync_handle) returns.
    type Handle: SyncHandle;

    /// Names of all files, sorted. A directory that does not exist is empty.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Length of a file in bytes.
    fn len(&self, name: &str) -> io::Result<u64>;

    /// Writes `bytes` at `at`, where the file's data must end. 0 creates or empties the file.
    ///
    /// # Errors
    ///
    /// Any prefix of `bytes` may have been written; the caller truncates back.
    fn append(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()>;

    /// Writes `bytes` at `at` and keeps the rest of the file. Creates a missing file, and fills a
    /// short one with zeros up to `at`.
    fn overwrite(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()>;

    /// Writes `bytes` at `at` into a file that exists, and keeps the rest of it. Until the next
    /// sync, a power failure may undo any part of that.
    fn write_in_place(&self, name: &str, at: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes a file `len` bytes long, with zeros after its data, which appends then overwrite. A
    /// sync is cheaper if it need not store a new length. The zeros may take no disk space.
    fn preallocate(&self, name: &str, len: u64) -> io::Result<()>;

    /// Cuts a file to `len` bytes.
    fn truncate(&self, name: &str, len: u64) -> io::Result<()>;

    /// Fills `buffer` from position `at`. Returns the bytes read, fewer only at the file's end.
    fn read_at(&self, name: &str, at: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// A whole (small) file; `None` if there is none.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Replaces a whole file atomically: a reader, or a restart, sees the old bytes or the new.
    ///
    /// The new bytes are synced before they replace an old file, because a file system may store
    /// the rename first, and a power failure would then leave neither. `durable`: the new file, and
    /// its name, are on the device when this returns.
    fn replace(&self, name: &str, bytes: &[u8], durable: bool) -> io::Result<()>;

    /// Renames a file, and replaces any file of the new name. A restart sees one or the other. A
    /// later sync of the new name makes the change durable. Sync `from` first, or a power failure
    /// may leave an empty file.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Succeeds if there is none.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns a handle that syncs these files and their directory without any lock. Missing files
    /// are left out. `sync` reports a file that cannot be opened.
    fn sync_handle(&self, names: &[&str]) -> Self::Handle;

    /// Syncs small files that were [replaced](Self::replace), and their directory. Skips missing
    /// files.
    fn sync_replaced(&self, names: &[&str]) -> io::Result<()>;

    /// Puts what was appended to a file into the next write of the shared log, without waiting.
    /// The first sync of any such file then serves them all. Returns `false` if the file needs a
    /// sync of its own. No I/O.
    fn queue_sync(&self, _name: &str) -> bool {
        false
    }

    /// Writes a file's bytes again if they are on the device only in the shared log, and any of
    /// them lie at or after `at`. Call it before bytes count as damaged, or are copied unchecked:
    /// after a failed background write, the system may drop pages and read zeros in their place.
    fn restore(&self, _name: &str, _at: u64) -> io::Result<()> {
        Ok(())
    }

    /// Closes cached file handles.
    fn close_idle(&self);

    /// The same directory, but with file handles of its own.
    #[must_use]
    fn reopen(&self) -> Self;
}

/// A disk error, with the name of its file.
#[derive(Debug, thiserror::Error)]
#[error("{name}: {error}")]
pub(crate) struct FileError {
    name: String,
    pub(crate) error: io::Error,
}

/// Adds the name of a file to `error`.
pub(crate) fn of_file(name: &str, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), FileError { name: name.to_owned(), error })
}

/// The same error, for another caller.
pub(crate) fn copy_of(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

/// Files to sync.
pub trait SyncHandle: Send + Sync + 'static {
    /// Returns once everything written to the files before the handle was made is on the device.
    fn sync(&self) -> io::Result<()>;
}
