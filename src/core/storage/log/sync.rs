//! Syncing a log to the device, and recovery after a failed sync.
//!
//! Linux reports a failed write to one fsync, marks the pages as clean all the same, and may drop
//! them. The next fsync succeeds without them (fsync(2), "fsyncgate"). So one failure puts in doubt
//! everything written since the last good sync. The log writes nothing more until that range has
//! been written again, to other files.

use std::io;

use super::Log;
use crate::disk::{Disk, SyncHandle};
use crate::open_files::lacks_handles;
use crate::record::Position;
use crate::rewrite::{DOUBT_MARK, Rewrite, Rewritten};
use crate::segment::Segment;

/// A sync that has begun.
#[derive(Debug)]
pub struct Syncing<D: Disk> {
    disk: D,
    handle: D::Handle,
    through: Position,
}

/// Result of a sync, for [`Log::end_sync`].
#[derive(Debug)]
#[must_use = "a failure that the log does not hear of is forgotten by the system as well"]
pub struct Synced {
    through: Position,
    result: io::Result<()>,
}

impl<D: Disk> Syncing<D> {
    /// Waits for the device.
    pub fn run(self) -> Synced {
        let result = self.handle.sync();
        // Writing `DOUBT_MARK` must not bring back the folder of a topic that was deleted
        // meanwhile.
        let is_doubt =
            |error: &io::Error| !lacks_handles(error) && error.kind() != io::ErrorKind::NotFound;
        if result.as_ref().is_err_and(is_doubt) {
            drop(self.disk.replace(DOUBT_MARK, &[], false));
        }
        Synced { through: self.through, result }
    }
}

impl Synced {
    /// Whether the device has taken everything.
    pub const fn is_ok(&self) -> bool {
        self.result.is_ok()
    }
}

impl<D: Disk> Log<D> {
    /// Begins a sync of everything written so far. It then runs without the lock. Returns `None` if
    /// everything is synced. A log may have only one sync under way.
    ///
    /// # Errors
    ///
    /// The error of an earlier sync, until its range has been written again.
    pub fn begin_sync(&mut self) -> io::Result<Option<Syncing<D>>> {
        self.files.device.check()?;
        let names = self.files.take_unsynced();
        if names.is_empty() {
            return Ok(None);
        }
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let disk = self.files.disk.clone();
        let handle = disk.sync_handle(&names);
        Ok(Some(Syncing { disk, handle, through: self.written }))
    }

    /// Lets the next sync share its write with those of other logs: see [`Disk::queue_sync`]. That
    /// sync must still follow.
    pub fn queue_sync(&self) -> bool {
        let name = self.files.only_unsynced().filter(|_| self.files.device.check().is_ok());
        name.is_some_and(|name| self.files.disk.queue_sync(&name))
    }

    /// Makes the next syncs cheaper, for a log whose writers wait for each one: keeps its file
    /// longer than its records. Call it before each sync.
    pub fn preallocate(&mut self) {
        if !self.needs_rewrite() {
            self.files.preallocate(self.options.segment_bytes_max);
        }
    }

    /// Makes the file as long as its records again.
    pub fn end_preallocation(&mut self) {
        self.files.end_preallocation();
    }

    /// Applies the result of a sync. No I/O.
    ///
    /// # Errors
    ///
    /// The device's error. Then nothing written since the last good sync counts as stored.
    pub fn end_sync(&mut self, synced: Synced) -> io::Result<()> {
        match synced.result {
            // Fails while there is doubt, since this sync may have come after the failed one.
            Ok(()) => self.files.device.synced(synced.through),
            // No file handle was left. Nothing was synced, and nothing lost.
            Err(error) if lacks_handles(&error) => Err(error),
            Err(error) => {
                self.files.device.failed(&error);
                self.roll();
                Err(error)
            }
        }
    }

    /// Syncs everything written so far, and waits for it.
    ///
    /// # Errors
    ///
    /// As [`begin_sync`](Self::begin_sync) and [`end_sync`](Self::end_sync).
    pub fn sync(&mut self) -> io::Result<()> {
        match self.begin_sync()? {
            Some(syncing) => self.end_sync(syncing.run()),
            None => Ok(()),
        }
    }

    /// Returns what a failed sync has put in doubt, to write it again without the lock. `None`:
    /// nothing is in doubt. Segments are not released until [`end_rewrite`](Self::end_rewrite). No
    /// I/O.
    pub fn begin_rewrite(&mut self) -> Option<Rewrite<D>> {
        let doubt = self.files.device.begin_rewrite()?;
        let from = doubt.max(self.floor);
        let needs_rewrite = |segment: &&Segment| segment.end.offset > from.offset;
        Some(Rewrite {
            disk: self.files.disk.clone(),
            is_whole: from == doubt,
            from,
            segments: self.files.list().iter().filter(needs_rewrite).copied().collect(),
            memory: self.tail.copy(from.offset, self.written.offset),
        })
    }

    /// Switches to the new files. The log can then be written again.
    ///
    /// # Errors
    ///
    /// The disk's error. The log is unchanged, and the caller may retry.
    pub fn end_rewrite(&mut self, rewritten: Rewritten) -> io::Result<()> {
        self.files.device.is_rewriting = false;
        rewritten.result?;
        self.files.replace_end(&rewritten.segments);
        self.files.device.renewed(self.written);
        Ok(())
    }

    /// Writes again what a failed sync of the last process may have lost. If that fails, the log
    /// opens all the same, and [`needs_rewrite`](Self::needs_rewrite).
    pub(super) fn doubt_and_rewrite(&mut self) {
        self.files.device.failed(&io::Error::other("a sync failed before the last restart"));
        self.files.device.is_inherited = true;
        self.roll();
        if let Some(rewrite) = self.begin_rewrite() {
            drop(self.end_rewrite(rewrite.run()));
        }
    }

    /// Whether a failed sync left data that must be written again. No I/O.
    pub fn needs_rewrite(&self) -> bool {
        self.files.device.check().is_err()
    }

    /// All records below this position are on the device.
    pub const fn synced(&self) -> Position {
        self.files.device.through
    }
}

/// How far a log is synced.
#[derive(Debug)]
pub(crate) struct Device {
    /// Everything below is synced.
    through: Position,
    /// A position at or below `through`, which becomes the next `before`.
    mark: Position,
    /// A synced position at least one block before `through`. The block of `through` is written
    /// again with later records, and may be lost with them.
    before: Position,
    doubt: Option<Doubt>,
    /// Whether the doubt is from the last process. It may have renamed some copies already, whose
    /// names are not on the device.
    is_inherited: bool,
    is_rewriting: bool,
}

/// The error of a failed sync.
#[derive(Debug)]
struct Doubt {
    code: Option<i32>,
    kind: io::ErrorKind,
    text: String,
}

impl Device {
    /// `through`: everything below was synced when the log was opened.
    pub(crate) const fn new(through: Position) -> Self {
        Self {
            through,
            mark: through,
            before: through,
            doubt: None,
            is_inherited: false,
            is_rewriting: false,
        }
    }

    /// Whether `segment` may have unsynced data.
    pub(crate) const fn lacks(&self, segment: &Segment) -> bool {
        segment.end.offset > self.through.offset
            || (segment.is_empty() && segment.end.offset == self.through.offset)
    }

    /// # Errors
    ///
    /// The error of the failed sync, while there is doubt.
    pub(crate) fn check(&self) -> io::Result<()> {
        let Some(doubt) = &self.doubt else { return Ok(()) };
        Err(match doubt.code {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(doubt.kind, doubt.text.clone()),
        })
    }

    /// Whether all files must stay, because of a rewrite.
    pub(crate) const fn needs_files(&self) -> bool {
        self.is_rewriting || self.is_inherited
    }

    fn synced(&mut self, through: Position) -> io::Result<()> {
        self.check()?;
        self.through = self.through.max(through);
        if self.through.offset - self.mark.offset >= BLOCK_BYTES {
            self.before = self.mark;
            self.mark = self.through;
        }
        Ok(())
    }

    fn failed(&mut self, error: &io::Error) {
        let code = error.raw_os_error();
        let kind = error.kind();
        let text = error.to_string();
        self.doubt = Some(Doubt { code, kind, text });
    }

    /// Begins a rewrite. Returns where the doubt begins, if there is any.
    fn begin_rewrite(&mut self) -> Option<Position> {
        self.is_rewriting = self.doubt.is_some();
        self.is_rewriting.then_some(self.before)
    }

    /// Ends the doubt: everything below `through` is in new, synced files.
    fn renewed(&mut self, through: Position) {
        *self = Self::new(through);
    }
}

/// The most that a disk writes at once, in bytes. Pages have 4 KiB, or 64 KiB on some machines.
const BLOCK_BYTES: u64 = 64 * 1024;
