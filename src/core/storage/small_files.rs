//! Reads and writes the small files of a node, all by the same rules.
//!
//! - A file is replaced atomically. One whose content reaches other nodes has a checksum.
//! - A write that fails is logged once. Its content stays in memory, where readers find it, until
//!   [`SmallFiles::retry`] has written it or newer content takes its place.
//! - On a full disk, a file without which the node cannot start is overwritten in place. All others
//!   wait for space, because a failure in the middle would destroy their old content.
//! - A file that is lost or cannot be read is never reported as absent.

mod file;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::{info, warn};

pub use self::file::SmallFile;
use crate::checked_files::{self, Fault};
use crate::data_path::of_path;
use crate::disk::Disk;
use crate::lock::Lock;
use crate::reserve::is_disk_full;

/// The small files on one disk. A process has one of these, and its clones share their state.
#[derive(Clone, Debug)]
pub struct SmallFiles<D> {
    disk: D,
    dir: PathBuf,
    writers: Arc<[Writer; SmallFile::ALL.len()]>,
}

/// The text of a file whose content other nodes have too.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SharedText {
    /// It is empty if there is no file.
    Intact(String),
    /// Damage has destroyed it. The reader must fetch it from other nodes, and write it again.
    Lost,
}

/// The writes of one file.
#[derive(Debug, Default)]
struct Writer {
    /// Held during a write, so that no older content lands last.
    writing: Lock<()>,
    /// Never held during I/O.
    state: Mutex<WriterState>,
}

#[derive(Debug, Default)]
struct WriterState {
    /// The newest change, unless it is written or being written.
    pending: Option<Change>,
    last_write: Outcome,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Outcome {
    #[default]
    Written,
    Failed,
    FailedAndLogged,
}

#[derive(Debug)]
enum Change {
    Replace { content: Vec<u8>, is_durable: bool },
    Remove,
}

impl<D: Disk> SmallFiles<D> {
    /// The files on `disk`. Errors name them as files in `dir`. No I/O yet.
    pub fn new(disk: D, dir: impl Into<PathBuf>) -> Self {
        Self { disk, dir: dir.into(), writers: Arc::default() }
    }

    /// The path of a file, for messages.
    pub fn path(&self, file: SmallFile) -> PathBuf {
        self.dir.join(file.name())
    }

    /// The newest content of a file, also if it is not written yet; `None` if there is no file.
    ///
    /// # Errors
    ///
    /// The disk's error, or [`Fault::Lost`].
    pub fn read(&self, file: SmallFile) -> io::Result<Option<Vec<u8>>> {
        let writer = self.writer(file);
        let _writing = writer.writing.lock();
        match &writer.state.lock().pending {
            Some(Change::Replace { content, .. }) => return Ok(Some(content.clone())),
            Some(Change::Remove) => return Ok(None),
            None => {}
        }
        match checked_files::read(&self.disk, file.name()) {
            Err(error) if !checked_files::is_lost(&error) => Err(of_path(&self.path(file), error)),
            read => read,
        }
    }

    /// Reads a file for a caller that can fetch its content from other nodes. It logs a loss.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn read_shared(&self, file: SmallFile) -> io::Result<SharedText> {
        match self.read(file) {
            Ok(bytes) => {
                let bytes = bytes.unwrap_or_default();
                Ok(SharedText::Intact(String::from_utf8_lossy(&bytes).into_owned()))
            }
            Err(error) if checked_files::is_lost(&error) => {
                checked_files::warn_of_loss(file.name());
                Ok(SharedText::Lost)
            }
            Err(error) => Err(error),
        }
    }

    /// Replaces a file, now or as soon as the disk takes it. `is_durable`: the write is synced.
    ///
    /// Threads that take the content from shared state must hold its lock during this call, or
    /// else during [`stage`](Self::stage), so that the newest content comes last.
    pub fn save(&self, file: SmallFile, content: impl Into<Vec<u8>>, is_durable: bool) {
        self.stage(file, content, is_durable);
        self.flush(file);
    }

    /// Removes a file, now or as soon as the disk allows it.
    pub fn remove(&self, file: SmallFile) {
        self.writer(file).state.lock().pending = Some(Change::Remove);
        self.flush(file);
    }

    /// The first half of [`save`](Self::save): sets the newest content, without I/O. Returns
    /// `false` if it takes the place of a change that already waits for a flush or a retry.
    pub fn stage(&self, file: SmallFile, content: impl Into<Vec<u8>>, is_durable: bool) -> bool {
        let change = Change::Replace { content: content.into(), is_durable };
        self.writer(file).state.lock().pending.replace(change).is_none()
    }

    /// The second half: writes the newest content, unless the disk has it.
    pub fn flush(&self, file: SmallFile) {
        let Err(error) = self.try_flush(file) else { return };
        let mut state = self.writer(file).state.lock();
        if state.last_write == Outcome::Failed {
            state.last_write = Outcome::FailedAndLogged;
            drop(state);
            warn!(%error, "cannot write a file; the change stays in memory, and is retried");
        }
    }

    /// The same for a caller that must not go on without the write.
    ///
    /// # Errors
    ///
    /// The disk's error. The write is retried all the same.
    pub fn try_flush(&self, file: SmallFile) -> io::Result<()> {
        let writer = self.writer(file);
        let _writing = writer.writing.lock();
        let Some(change) = writer.state.lock().pending.take() else { return Ok(()) };
        if let Err(error) = self.apply(file, &change) {
            let mut state = writer.state.lock();
            state.pending.get_or_insert(change);
            if state.last_write == Outcome::Written {
                state.last_write = Outcome::Failed;
            }
            return Err(of_path(&self.path(file), error));
        }
        let before = std::mem::replace(&mut writer.state.lock().last_write, Outcome::Written);
        if before == Outcome::FailedAndLogged {
            info!(file = file.name(), "a file is up to date again");
        }
        Ok(())
    }

    /// Tries the writes again that have failed. The node calls this each second, and at its stop.
    pub fn retry(&self) {
        for file in SmallFile::ALL {
            let last_write = self.writer(file).state.lock().last_write;
            if last_write != Outcome::Written {
                self.flush(file);
            }
        }
    }

    /// The length of a file on the disk; 0 if there is none.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn bytes(&self, file: SmallFile) -> io::Result<u64> {
        match self.disk.len(file.name()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            len => len.map_err(|error| of_path(&self.path(file), error)),
        }
    }

    /// What a file's checksum shows to be wrong. It changes nothing.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn fault(&self, file: SmallFile) -> io::Result<Option<Fault>> {
        if !file.has_checksum() {
            return Ok(None);
        }
        checked_files::fault(&self.disk, file.name())
            .map_err(|error| of_path(&self.path(file), error))
    }

    /// Restores damaged files and copies from each other, and gives the files of older builds their
    /// copies. A lost file stays as it is, so that its reader fetches the content.
    ///
    /// Failed writes are only logged, because a node must start on a full disk.
    pub fn repair(&self) {
        checked_files::repair(&self.disk);
    }

    fn writer(&self, file: SmallFile) -> &Writer {
        &self.writers[file as usize]
    }

    fn apply(&self, file: SmallFile, change: &Change) -> io::Result<()> {
        let name = file.name();
        let Change::Replace { content, is_durable } = change else { return self.disk.remove(name) };
        match checked_files::replace(&self.disk, name, content, *is_durable) {
            Err(full) if is_disk_full(&full) && file.is_needed_to_start() => {
                let Ok(old_len) = self.disk.len(name) else { return Err(full) };
                self.overwrite(name, old_len, content)
            }
            replaced => replaced,
        }
    }

    /// Writes a file in place, which needs no space. A node must start on a full disk, so that
    /// consumers can take its messages.
    fn overwrite(&self, name: &str, old_len: u64, content: &[u8]) -> io::Result<()> {
        self.disk.overwrite(name, 0, content)?;
        let len = content.len() as u64;
        if len < old_len {
            self.disk.truncate(name, len)?;
        }
        self.disk.sync_replaced(&[name])
    }
}
