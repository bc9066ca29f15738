//! Says, outside the shared log, that one of its files exists and how long it is.
//!
//! Large files named "log" get removed, emptied, or left out of a copy. Without the mark, a start
//! could not tell that from a clean stop. So the names of the marks do not look like those files.

use std::io;

use crate::codec::{Decoder, Encoder};
use crate::disk::{Disk, SyncHandle as _, of_file};

/// The marks of the log's two files, in the data path.
pub(crate) const LENGTH_MARK_FILES: [&str; 2] = ["redo-length.0", "redo-length.1"];

const MAGIC: [u8; 4] = *b"gvlm";

/// The mark of one file. That file is on the device with at least this length.
#[derive(Clone, Copy, Debug)]
pub(super) struct LengthMark(&'static str);

impl LengthMark {
    /// The mark of the log's file with this number.
    pub(super) const fn of(number: usize) -> Self {
        Self(LENGTH_MARK_FILES[number])
    }

    /// Writes and syncs the mark. `is_new`: it does not exist yet.
    pub(super) fn write<D: Disk>(self, disk: &D, len: usize, is_new: bool) -> io::Result<()> {
        let mut mark = Encoder::sealed(MAGIC);
        mark.u64(len as u64);
        if is_new {
            disk.append(self.0, 0, &mark.seal())?;
        } else {
            // Publishers wait for this, and a new file would cost commits of the file system.
            disk.write_in_place(self.0, 0, &mark.seal())?;
        }
        disk.sync_handle(&[self.0]).sync()
    }

    /// The least length of the file, which is 0 if it need not exist.
    pub(super) fn read<D: Disk>(self, disk: &D) -> io::Result<u64> {
        let Some(mark) = disk.read(self.0).map_err(|error| of_file(self.0, error))? else {
            return Ok(0);
        };
        let len = Decoder::sealed(&mark, MAGIC).and_then(|mut it| it.u64());
        // A torn mark still says that the file was there.
        Ok(len.unwrap_or(1))
    }

    /// Removes the mark from the device. Only then may its file go.
    pub(super) fn remove<D: Disk>(self, disk: &D) -> io::Result<()> {
        disk.remove(self.0)?;
        disk.sync_replaced(&[])
    }
}
