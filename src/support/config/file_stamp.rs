//! Notices that a file has changed, without reading it.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Metadata that changes with a file's content, also if an editor replaces the file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct FileStamp {
    modified_s: i64,
    modified_ns: i64,
    len: u64,
    device: u64,
    inode: u64,
}

impl FileStamp {
    /// Reads the metadata of the file at `path`.
    pub fn of(path: &Path) -> std::io::Result<Self> {
        let metadata = std::fs::metadata(path)?;
        Ok(Self {
            modified_s: metadata.mtime(),
            modified_ns: metadata.mtime_nsec(),
            len: metadata.len(),
            device: metadata.dev(),
            inode: metadata.ino(),
        })
    }
}
