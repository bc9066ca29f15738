//! Collects entries into groups, and has one caller write each group for all who wait.

use std::io;
use std::time::Duration;

use grapevine_hooks::sometimes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::SharedLogOptions;
use super::format::{Entry, Header};
use super::part::Part;
use crate::disk::Disk;
use crate::waiting::Wait;

/// The most entries in one group, in bytes. Further syncs are direct.
const GROUP_BYTES_MAX: usize = 4 << 20;

/// If the write of a group takes longer, the others sync their own files. Otherwise one write that
/// hangs would hold up all topics.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The two files of the shared log, and the entries that are on their way there.
#[derive(Debug)]
pub(super) struct Groups<D> {
    disk: D,
    options: SharedLogOptions,
    state: Mutex<State>,
    /// Signals the end of each write.
    written: Condvar,
}

#[derive(Debug)]
struct State {
    /// Whether entries are taken. After a failure none are, until the files are removed.
    is_open: bool,
    /// The entries of the group `next`.
    entries: Vec<u8>,
    /// The number of the group that is being collected. The first is 1.
    next: u64,
    /// The groups up to this one have been written or given up.
    ended: u64,
    /// The groups up to this one may be missing.
    failed: u64,
    /// Whether the write under way has taken longer than [`WAIT_MAX`].
    is_late: bool,
    /// The file that gets the groups. `None` while a caller writes to it.
    active: Option<Part>,
    active_bytes: usize,
    other: Other,
    /// Whether the files are to change places although the active one is not full.
    is_switch_wanted: bool,
    generation: u64,
}

/// The file that is not active.
#[derive(Debug)]
enum Other {
    Free(Part),
    /// Its entries are still needed.
    Filled(Part),
    /// [`Groups::reuse_filled`] writes to it.
    Taken,
}

impl<D: Disk> Groups<D> {
    /// The files must not exist.
    pub(super) fn new(disk: D, options: SharedLogOptions) -> Self {
        let [first, second] = new_parts(&options, 0);
        let state = State {
            is_open: true,
            entries: Vec::new(),
            next: 1,
            ended: 0,
            failed: 0,
            is_late: false,
            active: Some(first),
            active_bytes: 0,
            other: Other::Free(second),
            is_switch_wanted: false,
            generation: 2,
        };
        Self { disk, options, state: Mutex::new(state), written: Condvar::new() }
    }

    pub(super) const fn disk(&self) -> &D {
        &self.disk
    }

    /// Adds an entry to the next group, and returns the number of that. `None`: it is refused.
    pub(super) fn add(&self, entry: Entry<'_>) -> Option<u64> {
        let mut state = self.state.lock();
        let has_room = matches!(state.other, Other::Free(_))
            || state.active_bytes + state.entries.len() < self.options.part_bytes;
        let takes_writes = has_room && !state.is_late && state.entries.len() < GROUP_BYTES_MAX;
        // Nothing can take the place of a `Forget`, and each needs a `Write` before it.
        if !state.is_open || matches!(entry, Entry::Write { .. }) && !takes_writes {
            return None;
        }
        entry.encode(&mut state.entries);
        Some(state.next)
    }

    /// Returns whether a group is on the device, after writing it if nobody else does. Unless
    /// `is_patient`, it does not wait long for another caller.
    pub(super) fn commit(&self, group: u64, is_patient: bool) -> bool {
        let mut state = self.state.lock();
        while state.ended < group {
            if state.active.is_some() {
                self.write_next(&mut state);
            } else if state.is_late && !is_patient {
                return false;
            } else {
                self.wait_for_write(&mut state);
            }
        }
        group > state.failed
    }

    fn wait_for_write(&self, state: &mut MutexGuard<'_, State>) {
        let ended = state.ended;
        // The runner may hand tasks to another thread, so it must not be called under the lock.
        MutexGuard::unlocked(state, || {
            Wait::Likely.run(|| {
                let mut state = self.state.lock();
                let is_written = |state: &State| state.ended != ended || state.active.is_some();
                self.written.wait_while_for(&mut state, |it| !is_written(it), WAIT_MAX);
                state.is_late |= !is_written(&state);
            });
        });
    }

    fn write_next(&self, state: &mut MutexGuard<'_, State>) {
        state.switch_if_due(self.options.part_bytes);
        let mut part = state.active.take().expect("no other write is under way");
        let entries = std::mem::take(&mut state.entries);
        let number = state.next;
        state.next += 1;
        let result = MutexGuard::unlocked(state, || part.commit(&self.disk, number, &entries));

        state.active_bytes = part.bytes();
        state.active = Some(part);
        state.ended = number;
        state.is_late = false;
        if let Err(error) = result {
            sometimes!("shared_log_failed");
            warn!(%error, "cannot write the shared log; each file is synced by itself for now");
            // A later group would look like damage to a start, because this one may be missing.
            state.close();
        }
        self.written.notify_all();
    }

    pub(super) fn is_open(&self) -> bool {
        self.state.lock().is_open
    }

    /// Takes no more entries, and gives up those that wait. Returns when no write is under way.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_open = false;
        while state.active.is_none() {
            self.wait_for_write(&mut state);
        }
        state.close();
        self.written.notify_all();
    }

    /// Takes entries again, after [`remove_files`](Self::remove_files).
    pub(super) fn reopen(&self) {
        let mut state = self.state.lock();
        debug_assert!(!state.is_open && state.entries.is_empty());
        let [first, second] = new_parts(&self.options, state.generation);
        state.generation += 2;
        state.active = Some(first);
        state.active_bytes = 0;
        state.other = Other::Free(second);
        state.is_switch_wanted = false;
        state.is_open = true;
    }

    /// Removes both files of a closed log. No entry in them may be needed.
    pub(super) fn remove_files(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        debug_assert!(!state.is_open, "nobody else touches the files of a closed log");
        let mut active = state.active.take().expect("a closed log has no write under way");
        let mut other = std::mem::replace(&mut state.other, Other::Taken);
        // The older file goes first, because the newer one may say which of its entries are wrong.
        let removed = MutexGuard::unlocked(&mut state, || match &mut other {
            Other::Free(part) | Other::Filled(part) => {
                part.remove(&self.disk).and_then(|()| active.remove(&self.disk))
            }
            Other::Taken => unreachable!("only one caller at a time frees files"),
        });
        state.active = Some(active);
        state.other = other;
        removed
    }

    /// Whether neither file has a group, and none is on its way.
    pub(super) fn is_unused(&self) -> bool {
        let state = self.state.lock();
        let is_empty = state.active.as_ref().is_some_and(|part| part.last_group() == 0);
        is_empty && state.entries.is_empty() && matches!(state.other, Other::Free(_))
    }

    /// The share of the active file that is used.
    pub(super) fn fill(&self) -> f64 {
        self.state.lock().active_bytes as f64 / self.options.part_bytes as f64
    }

    /// Lets the files change places, now or before the next write.
    pub(super) fn switch(&self) {
        let mut state = self.state.lock();
        state.is_switch_wanted = matches!(state.other, Other::Free(_));
        state.switch_if_due(self.options.part_bytes);
    }

    /// The last group in the file that is not active, if that has any.
    pub(super) fn last_filled(&self) -> Option<u64> {
        match &self.state.lock().other {
            Other::Filled(part) => Some(part.last_group()),
            Other::Free(_) | Other::Taken => None,
        }
    }

    /// Frees that file. No entry in it may be needed.
    pub(super) fn reuse_filled(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let Other::Filled(mut part) = std::mem::replace(&mut state.other, Other::Taken) else {
            unreachable!("only one caller at a time frees files")
        };
        state.generation += 1;
        let header = new_header(&self.options, state.generation);
        debug_assert!(part.generation() < header.generation);
        let reused = MutexGuard::unlocked(&mut state, || part.reuse(&self.disk, header));
        // After a failure the old header may still be on the device, and with it all entries.
        state.other = if reused.is_ok() { Other::Free(part) } else { Other::Filled(part) };
        reused
    }
}

impl State {
    fn close(&mut self) {
        self.is_open = false;
        self.entries = Vec::new();
        self.ended = self.next;
        self.failed = self.next;
        self.next += 1;
    }

    fn switch_if_due(&mut self, part_bytes: usize) {
        let is_due = self.is_switch_wanted || self.active_bytes >= part_bytes;
        let (Some(active), Other::Free(free)) = (&mut self.active, &mut self.other) else { return };
        if !is_due || active.last_group() == 0 {
            return;
        }
        std::mem::swap(active, free);
        self.other = match std::mem::replace(&mut self.other, Other::Taken) {
            Other::Free(filled) => Other::Filled(filled),
            other => other,
        };
        self.active_bytes = 0;
        self.is_switch_wanted = false;
    }
}

/// Both files, with the two generations after `last`.
fn new_parts(options: &SharedLogOptions, last: u64) -> [Part; 2] {
    [0, 1].map(|i| Part::new(i, new_header(options, last + 1 + i as u64)))
}

fn new_header(options: &SharedLogOptions, generation: u64) -> Header {
    let salt = xxh3_64_with_seed(&generation.to_le_bytes(), options.seed);
    Header { generation, salt, page_bytes: options.page_bytes }
}
