//! What the shared log knows about one file of a topic or chapter.

use std::io;

use grapevine_hooks::{mutant, sometimes};
use parking_lot::Mutex;

use super::format::Entry;
use super::groups::Groups;
use super::redo::{Redo, split_path};
use crate::disk::{Disk, SyncHandle as _, copy_of, of_file};
use crate::lock::{Lock, LockGuard};
use crate::open_files::lacks_handles;
use crate::rewrite::DOUBT_MARK;
use crate::segment::seq_in_name;

/// A file whose syncs may go through the shared log.
///
/// Invariant: while it has a confirmed `Tail`, each byte before the tail is on the device, in the
/// file itself or in an entry. So is the file's name.
#[derive(Debug)]
pub struct SharedFile<D> {
    path: String,
    /// Its folder. This keeps no file open, which would hold the space of a deleted topic.
    disk: D,
    state: Mutex<State>,
    /// Held for each direct sync until its result is noted. The system reports a failure only once.
    device: Lock<()>,
}

#[derive(Debug, Default)]
struct State {
    /// `None`: the next sync must be direct.
    tail: Option<Tail>,
    /// Counts the tails. A direct sync confirms only the one that it has begun.
    tails: u64,
    /// Where the bytes of its entries end. 0: the shared log has none that a start would use.
    entries_end: u64,
    last_group: u64,
    /// The first group with bytes that may be on the device only there.
    first_unsettled: Option<u64>,
    /// The first group with an entry since the file last began to be settled.
    first_since_settling: Option<u64>,
    /// Whether a sync has failed. The system then takes the pages for written, so another sync
    /// would succeed without them.
    needs_redo: bool,
    /// A failure that the file's owner has yet to hear of.
    error: Option<io::Error>,
    was_synced_lately: bool,
}

/// The bytes that were appended since the last sync began.
#[derive(Debug, Default)]
struct Tail {
    /// Whether the direct sync before the first of them has succeeded.
    is_confirmed: bool,
    /// Where the last append has ended.
    end: Option<u64>,
    bytes: Vec<u8>,
}

impl<D: Disk> SharedFile<D> {
    pub(super) fn new(path: String, disk: D) -> Self {
        Self { path, disk, state: Mutex::default(), device: Lock::default() }
    }

    /// Notes a successful append.
    pub(super) fn appended(&self, at: u64, bytes: &[u8], bytes_max: usize) {
        let mut state = self.state.lock();
        let Some(tail) = &mut state.tail else { return };
        // Large writes go to the device only once, by a direct sync.
        if tail.end.is_some_and(|end| end != at) || tail.bytes.len() + bytes.len() > bytes_max {
            state.tail = None;
            return;
        }
        tail.end = Some(at + bytes.len() as u64);
        tail.bytes.extend_from_slice(bytes);
    }

    /// Makes the next sync a direct one, because the file has changed other than by an append.
    pub(super) fn drop_tail(&self) {
        self.state.lock().tail = None;
    }

    /// Puts the tail into an entry. Returns the group that makes it durable, which is 0 if it is
    /// already. `None`: the sync must be direct.
    pub(super) fn begin_shared_sync(&self, groups: &Groups<D>) -> Option<u64> {
        let state = &mut *self.state.lock();
        let tail = state.tail.as_mut().filter(|tail| tail.is_confirmed)?;
        state.was_synced_lately = true;
        let Some(end) = tail.end.filter(|_| !tail.bytes.is_empty()) else {
            return Some(state.first_unsettled.map_or(0, |_| state.last_group));
        };
        let offset = end - tail.bytes.len() as u64;
        let group = groups.add(Entry::Write { path: &self.path, offset, bytes: &tail.bytes })?;
        tail.bytes = Vec::new();
        state.entries_end = state.entries_end.max(end);
        state.last_group = group;
        state.first_unsettled.get_or_insert(group);
        state.first_since_settling.get_or_insert(group);
        Some(group)
    }

    /// Begins a new tail, before a direct sync. Returns its number.
    pub(super) fn begin_direct_sync(&self) -> u64 {
        let mut state = self.state.lock();
        state.was_synced_lately = true;
        state.tail = Some(Tail::default());
        state.tails += 1;
        state.tails
    }

    pub(super) fn lock_device(&self) -> LockGuard<'_, ()> {
        self.device.lock()
    }

    /// Reports a failure that another sync has taken from the system.
    pub(super) fn take_error(&self) -> io::Result<()> {
        self.state.lock().error.take().map_or(Ok(()), Err)
    }

    /// Notes the result of the direct sync that has begun the tail `number`.
    pub(super) fn end_direct_sync(&self, number: u64, is_synced: bool) {
        let state = &mut *self.state.lock();
        if !is_synced {
            state.tail = None;
            state.needs_redo |= state.first_unsettled.is_some();
        } else if let Some(tail) = state.tail.as_mut().filter(|_| state.tails == number) {
            // An unconfirmed tail has made no entries, so the sync has covered them all.
            tail.is_confirmed = true;
            state.first_unsettled = None;
        }
    }

    /// Whether any of the groups up to `last` has bytes that the file on the device may lack.
    pub(super) fn needs_groups_through(&self, last: u64) -> bool {
        self.state.lock().first_unsettled.is_some_and(|first| first <= last)
    }

    /// Syncs the file itself, so that its entries are not needed any more.
    pub(super) fn settle(&self, groups: &Groups<D>) -> io::Result<()> {
        let _device = self.lock_device();
        {
            let mut state = self.state.lock();
            if state.first_unsettled.is_none() {
                return Ok(());
            }
            state.first_since_settling = None;
        }
        let (_, name) = split_path(&self.path);
        let synced = match self.redo_after_failure(groups) {
            Ok(true) => Ok(()),
            Ok(false) => self.disk.sync_handle(&[name]).sync(),
            Err(error) => Err(error),
        };
        match synced {
            // The file has been removed with its folder.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(self.note_failed_settling(error)),
            Ok(()) => {}
        }
        let mut state = self.state.lock();
        state.first_unsettled = state.first_since_settling;
        Ok(())
    }

    fn note_failed_settling(&self, error: io::Error) -> io::Error {
        if lacks_handles(&error) {
            return error;
        }
        sometimes!("settling_failed");
        let mut state = self.state.lock();
        state.tail = None;
        state.needs_redo = true;
        // Bytes that are in no entry may be lost too. Only the owner can write those again.
        state.error = Some(copy_of(&error));
        drop(state);
        // The process may end before the owner's next sync.
        if seq_in_name(split_path(&self.path).1).is_some() {
            drop(self.disk.replace(DOUBT_MARK, &[], false));
        }
        of_file(&self.path, error)
    }

    /// After a failed sync, writes the entries into the file again and syncs it. Returns whether
    /// that was needed. The caller holds the lock of the device.
    pub(super) fn redo_after_failure(&self, groups: &Groups<D>) -> io::Result<bool> {
        if !self.state.lock().needs_redo || mutant!(TrustsFileAfterFailedSettling) {
            return Ok(false);
        }
        Redo::read_for(groups.disk(), &self.path)?.write(&self.path, &self.disk)?;
        self.state.lock().needs_redo = false;
        Ok(true)
    }

    /// See [`Disk::restore`].
    pub(super) fn restore(&self, offset: u64, groups: &Groups<D>) -> io::Result<()> {
        mutant!(TrustsDroppedPages, return Ok(()));
        if !self.needs_groups_through(u64::MAX) || !self.has_entries_from(offset) {
            return Ok(());
        }
        // The owner must hear of the failure, which the repair below would take from the system.
        drop(self.settle(groups));
        let _device = self.lock_device();
        // Even a good sync proves nothing, because Linux forgets the failures of closed files.
        self.state.lock().needs_redo = true;
        self.redo_after_failure(groups).map(drop)
    }

    /// Whether a start would write bytes at or after `offset`.
    pub(super) fn has_entries_from(&self, offset: u64) -> bool {
        self.state.lock().entries_end > offset
    }

    /// Notes that no start will use the entries in the groups up to `last`.
    pub(super) fn forget_groups_through(&self, last: u64) {
        let mut state = self.state.lock();
        if state.last_group <= last {
            state.entries_end = 0;
            state.first_unsettled = None;
        }
    }

    /// Whether there is nothing to remember, and the file has had no sync since the last call.
    pub(super) fn has_become_idle(&self) -> bool {
        let mut state = self.state.lock();
        let was_synced = std::mem::take(&mut state.was_synced_lately);
        !was_synced && state.entries_end == 0 && state.error.is_none()
    }
}
