//! One redo log for all files of a node, so that topics share their syncs.
//!
//! A small sync copies the file's new bytes into an entry of this log, and all callers that wait at
//! the same time share one write to the device. The log only makes syncs cheaper. The sync of a new
//! file or of many bytes is direct, and so is each one while the log is full, fails or hangs.
//!
//! A file with entries is *settled* by a direct sync, after which they are not needed. The log has
//! two files. While one is being filled, the files with entries in the other are settled, so that
//! it can be reused. After a crash, the start writes all entries into their files.
//!
//! | file | holds |
//! |---|---|
//! | `disk` | [`SharedDisk`]: the wrapper through which logs and journals use it |
//! | `file` | [`SharedFile`]: one file's unsynced bytes, its entries, and its failures |
//! | `groups`, `part` | the queue of entries, and the writes to the two files |
//! | `format` | their bytes |
//! | `length_mark` | the small files that let a start notice a missing or shortened log |
//! | `redo` | [`Redo`]: reading the entries, and writing them into their files |

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::Moment;
use parking_lot::Mutex;

use crate::disk::Disk;
use crate::lock::Lock;

mod disk;
mod file;
mod format;
mod groups;
mod length_mark;
mod part;
mod redo;
#[cfg(test)]
mod tests;

pub use self::disk::{SharedDisk, SharedHandle};
pub use self::file::SharedFile;
pub(crate) use self::format::SHARED_LOG_FILES;
use self::format::{Entry, PAGE_BYTES_MIN};
use self::groups::Groups;
pub(crate) use self::length_mark::LENGTH_MARK_FILES;
pub use self::redo::{Redo, SharedLogFault};

/// The settling for one file of the log ends when the other one is this full, at the latest.
const FILL_AT_REUSE: f64 = 0.8;

/// The sizes and times of a [`SharedLog`].
#[derive(Clone, Copy, Debug)]
pub struct SharedLogOptions {
    /// The most that the device writes at once, in bytes.
    pub page_bytes: usize,
    /// The size at which each of the two files is full.
    pub part_bytes: usize,
    /// A sync of more bytes than this is direct.
    pub entry_bytes_max: usize,
    /// The time for which one file is filled, and over which the settling for the other is spread.
    pub period: Duration,
    /// A random number that publishers cannot guess.
    pub seed: u64,
}

impl SharedLogOptions {
    /// The options for a real disk of this size in bytes.
    pub fn for_disk(disk_bytes: u64, seed: u64) -> Self {
        Self {
            page_bytes: 4096,
            part_bytes: (disk_bytes / 256).clamp(256 << 10, 64 << 20) as usize,
            entry_bytes_max: 64 << 10,
            // Linux would write the files' pages that often anyway.
            period: Duration::from_secs(30),
            seed,
        }
    }
}

/// The shared log of a node. Its owner calls [`settle`](Self::settle) several times a second.
#[derive(Debug)]
pub struct SharedLog<D> {
    options: SharedLogOptions,
    groups: Groups<D>,
    /// All files that have entries or were synced lately, by their paths.
    files: Mutex<BTreeMap<String, Arc<SharedFile<D>>>>,
    /// Held for all work that frees the log's files.
    round: Lock<Round<D>>,
}

/// The work of one period.
#[derive(Debug)]
struct Round<D> {
    began: Moment,
    /// The last group in the file that is to be reused. `None`: there is no such file.
    last_group: Option<u64>,
    /// The files that have yet to be settled for that, and their number at first.
    left: Vec<Arc<SharedFile<D>>>,
    count: usize,
    /// Whether the log has been closed for good.
    is_last: bool,
}

impl<D: Disk> SharedLog<D> {
    /// A log in the folder `disk`, which must have none: see [`Redo`]. Its first entry makes the
    /// first file.
    pub fn new(disk: D, options: SharedLogOptions, now: Moment) -> Self {
        assert!(options.page_bytes >= PAGE_BYTES_MIN, "a page holds a header");
        let round =
            Round { began: now, last_group: None, left: Vec::new(), count: 0, is_last: false };
        let groups = Groups::new(disk, options);
        Self { options, groups, files: Mutex::default(), round: Lock::new(round) }
    }

    /// Settles the files whose turn has come, and frees the room of their entries.
    ///
    /// # Errors
    ///
    /// The disk's error. The entries stay, and a later call tries again.
    pub fn settle(&self, now: Moment) -> io::Result<()> {
        let round = &mut *self.round.lock();
        if round.is_last {
            return Ok(());
        }
        let is_due = now.since(round.began) >= self.options.period;
        // An unused log goes too, so that it keeps neither disk space nor old messages.
        if !self.groups.is_open() || is_due && self.groups.is_unused() {
            self.remove(round)?;
            if is_due {
                self.begin_round(round, now);
                self.groups.reopen();
            }
            return Ok(());
        }

        if round.last_group.is_none() {
            if is_due {
                self.groups.switch();
            }
            let Some(last_group) = self.groups.last_filled() else { return Ok(()) };
            self.begin_round(round, now);
            round.last_group = Some(last_group);
            round.left = self.files_needing_groups_through(last_group);
            round.count = round.left.len();
        }
        self.settle_share(round, now)
    }

    fn begin_round(&self, round: &mut Round<D>, now: Moment) {
        round.began = now;
        // A handle that is still under way must stay the only state of its file.
        self.files.lock().retain(|_, file| Arc::strong_count(file) > 1 || !file.has_become_idle());
    }

    /// Settles only a share of the files, because all at once would hold up the publishers.
    fn settle_share(&self, round: &mut Round<D>, now: Moment) -> io::Result<()> {
        let Some(last_group) = round.last_group else { return Ok(()) };
        let by_time = now.since(round.began).div_duration_f64(self.options.period);
        let share = by_time.max(self.groups.fill() / FILL_AT_REUSE).min(1.0);
        let left_max = ((1.0 - share) * round.count as f64) as usize;
        mutant!(ReusesSharedLogEarly, round.left.clear());
        while round.left.len() > left_max {
            let file = round.left.pop().expect("one is left");
            // Its owner may have synced it directly meanwhile.
            if file.needs_groups_through(last_group)
                && let Err(error) = file.settle(&self.groups)
            {
                // The others come first next time.
                round.left.insert(0, file);
                return Err(error);
            }
        }
        if !round.left.is_empty() {
            return Ok(());
        }

        self.groups.reuse_filled()?;
        sometimes!("shared_log_reused");
        round.last_group = None;
        self.forget_groups_through(last_group);
        Ok(())
    }

    /// The files that have yet to be settled. Before [`close`](Self::close), an owner may pass them
    /// to [`settle_file`](Self::settle_file) on several threads.
    pub fn unsettled_files(&self) -> Vec<Arc<SharedFile<D>>> {
        self.files_needing_groups_through(u64::MAX)
    }

    /// Syncs a file itself.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn settle_file(&self, file: &SharedFile<D>) -> io::Result<()> {
        file.settle(&self.groups)
    }

    /// Settles all files and removes the log. All later syncs are direct.
    ///
    /// # Errors
    ///
    /// The disk's error. The next start then needs the log.
    pub fn close(&self) -> io::Result<()> {
        let round = &mut *self.round.lock();
        round.is_last = true;
        self.remove(round)
    }

    /// Ends the use of the log, until it is reopened.
    fn remove(&self, round: &mut Round<D>) -> io::Result<()> {
        self.groups.close();
        round.last_group = None;
        round.left = Vec::new();
        let settled = self.unsettled_files().into_iter().map(|file| file.settle(&self.groups));
        settled.fold(Ok(()), Result::and)?;
        self.groups.remove_files()?;
        self.forget_groups_through(u64::MAX);
        Ok(())
    }

    /// Makes sure that no start undoes a change to the bytes of a file from `offset` on.
    fn before_change(&self, path: &str, offset: u64) -> io::Result<()> {
        let Some(file) = self.file(path) else { return Ok(()) };
        file.drop_tail();
        if !file.has_entries_from(offset) || mutant!(KeepsEntriesOfChangedFile) {
            return Ok(());
        }
        // A power failure may undo the change, and the old file must then be whole.
        file.settle(&self.groups)?;
        match self.groups.add(Entry::Forget { path }) {
            Some(group) if self.groups.commit(group, true) => {
                sometimes!("entries_forgotten");
                file.forget_groups_through(group);
                Ok(())
            }
            Some(_) | None => self.remove(&mut self.round.lock()),
        }
    }

    fn all_files(&self) -> Vec<Arc<SharedFile<D>>> {
        self.files.lock().values().cloned().collect()
    }

    fn files_needing_groups_through(&self, last_group: u64) -> Vec<Arc<SharedFile<D>>> {
        let mut files = self.all_files();
        files.retain(|file| file.needs_groups_through(last_group));
        files
    }

    fn forget_groups_through(&self, last_group: u64) {
        for file in self.all_files() {
            file.forget_groups_through(last_group);
        }
    }

    fn file(&self, path: &str) -> Option<Arc<SharedFile<D>>> {
        self.files.lock().get(path).cloned()
    }

    fn file_or_new(&self, path: String, disk: &D) -> Arc<SharedFile<D>> {
        let new = |path: &String| Arc::new(SharedFile::new(path.clone(), disk.reopen()));
        Arc::clone(self.files.lock().entry(path).or_insert_with_key(new))
    }

    fn drop_tail(&self, path: &str) {
        if let Some(file) = self.file(path) {
            file.drop_tail();
        }
    }

    /// Forgets a file that has no entries, because its name is now that of another one.
    fn drop_file(&self, path: &str) {
        let dropped = self.files.lock().remove(path);
        if let Some(file) = dropped {
            file.drop_tail();
        }
    }

    const fn groups(&self) -> &Groups<D> {
        &self.groups
    }

    const fn entry_bytes_max(&self) -> usize {
        self.options.entry_bytes_max
    }
}
