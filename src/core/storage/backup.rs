//! The backup of a data path, which is itself a data path.
//!
//! ```text
//! <data>/backup/              the last backup, which is complete and synced
//!               backup.json   its manifest
//! <data>/backup.new.tmp/      a backup that is being made
//! <data>/backup.old.tmp/      a backup that is being removed
//! ```
//! It is inside the data path because hard links cannot leave a file system, and a service may have
//! no other place to write. There is only one, so backups cannot pile up and fill the disk.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::MutexGuard;
use rustix::fs::{FlockOperation, flock, statvfs};

use crate::chapter_dir::CHAPTERS_DIR;
use crate::checked_files;
use crate::data_path::{DataPath, TOPICS_DIR, of_path, remove_dir};
use crate::device::sync_all;
use crate::files::{
    DirDisk, TEMPORARY_SUFFIX, create_dir, if_found, names_in, read_file, remove_file,
    replace_file, sync_dir,
};
use crate::own_files::is_own;
use crate::reserve::RESERVE_FILE;
use crate::shared_log::{LENGTH_MARK_FILES, SHARED_LOG_FILES};
use crate::snapshot::copy_file;

const BACKUP_DIR: &str = "backup";
const NEW_DIR: &str = "backup.new.tmp";
const OLD_DIR: &str = "backup.old.tmp";
/// Describes a backup. A folder without it is somebody else's, and is never removed.
pub const MANIFEST_FILE: &str = "backup.json";

/// Bytes that a backup leaves free, so that it is not what makes the node refuse publishes.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// Levels of folders in a backup: itself, `chapters`, a topic, and a chapter.
pub(crate) const LEVELS_MAX: usize = 4;

/// Calls a function for each of some folders, in any order or side by side.
pub type ForEachFolder = fn(&[PathBuf], &(dyn Fn(&PathBuf) + Sync));

/// Why a backup was not made or removed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Another thread works on a backup.
    #[error("a backup is being made or removed; try again when that has ended")]
    Busy,
    /// A process has locked the last backup as its data path.
    #[error("{} is in use by a node or by grapevine check", .0.display())]
    InUse(PathBuf),
    /// Something else has the name of the backup.
    #[error("{} has no {MANIFEST_FILE}, so it is not a backup; move it away", .0.display())]
    Foreign(PathBuf),
    /// The files that must be copied do not fit.
    #[error("the backup needs {needed} bytes of free space, and the disk has {free}")]
    NoSpace {
        /// Bytes that must be free.
        needed: u64,
        /// Bytes that are free.
        free: u64,
    },
    /// The disk's error. `Unsupported`: the file system has no hard links.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl DataPath {
    /// The folder of the backup, whether or not there is one.
    pub fn backup_dir(&self) -> PathBuf {
        self.dir().join(BACKUP_DIR)
    }

    /// The manifest of the backup; `None` if there is no backup.
    pub fn backup_manifest(&self) -> io::Result<Option<Vec<u8>>> {
        let dir = self.backup_dir();
        if dir.is_dir() { read_file(&dir.join(MANIFEST_FILE)) } else { Ok(None) }
    }

    /// Whether this data path is itself a backup, on which no node has run yet.
    pub fn is_backup(&self) -> bool {
        self.dir().join(MANIFEST_FILE).exists()
    }

    /// Prepares a backup. The last one stays until the new one is complete.
    pub fn begin_backup(&self) -> Result<NewBackup<'_>, BackupError> {
        let turn = self.snapshots().take_turn().ok_or(BackupError::Busy)?;
        self.remove_unfinished_backups()?;
        self.check_last_backup()?;
        let backup = NewBackup { data_path: self, dir: self.dir().join(NEW_DIR), _turn: turn };
        create_dir(&backup.dir).map_err(|error| of_path(&backup.dir, error))?;
        Ok(backup)
    }

    /// Removes the backup. Returns whether there was one.
    pub fn remove_backup(&self, for_each: ForEachFolder) -> Result<bool, BackupError> {
        let _turn = self.snapshots().take_turn().ok_or(BackupError::Busy)?;
        self.remove_unfinished_backups()?;
        let was_there = self.set_last_backup_aside()?;
        sync_dir(self.dir())?;
        self.remove_old_topics(for_each);
        self.remove_unfinished_backups()?;
        Ok(was_there)
    }

    /// Removes most of the backup that is set aside. Each file may wait for the device, which
    /// serves several in the time of one. Errors show when the rest is removed.
    fn remove_old_topics(&self, for_each: ForEachFolder) {
        let old = self.dir().join(OLD_DIR);
        for dir in [TOPICS_DIR, CHAPTERS_DIR].map(|name| old.join(name)) {
            // What a symbolic link leads to is not ours.
            if !old.is_symlink() && !dir.is_symlink() {
                let folders = names_in(&dir).into_iter().flatten().map(|name| dir.join(name));
                for_each(&Vec::from_iter(folders), &|folder| drop(remove_dir(folder)));
            }
        }
    }

    /// Removes what a crash has left of a backup. Call it when a node starts. If the data path is
    /// itself a backup, it is none from now on, so no other node will replace it.
    pub fn clean_up_backups(&self) -> io::Result<()> {
        remove_file(&self.dir().join(MANIFEST_FILE))?;
        self.remove_unfinished_backups()
    }

    fn remove_unfinished_backups(&self) -> io::Result<()> {
        let [new, old] = [NEW_DIR, OLD_DIR].map(|name| self.dir().join(name));
        if new.exists() && old.exists() && !self.backup_dir().exists() {
            // The new backup did not get as far as to take the place of the old one.
            fs::rename(&old, self.backup_dir())?;
        }
        [new, old].iter().try_for_each(|dir| remove_dir(dir).map_err(|it| of_path(dir, it)))
    }

    /// Fails unless the last backup may be removed. Returns whether there is one.
    fn check_last_backup(&self) -> Result<bool, BackupError> {
        let dir = self.backup_dir();
        let Some(handle) = if_found(File::open(&dir))? else { return Ok(false) };
        if flock(&handle, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(BackupError::InUse(dir));
        }
        flock(&handle, FlockOperation::Unlock).map_err(io::Error::from)?;
        if dir.join(MANIFEST_FILE).exists() { Ok(true) } else { Err(BackupError::Foreign(dir)) }
    }

    /// Renames the last backup, so that no crash leaves a part of it under its name.
    fn set_last_backup_aside(&self) -> Result<bool, BackupError> {
        let is_there = self.check_last_backup()?;
        if is_there {
            fs::rename(self.backup_dir(), self.dir().join(OLD_DIR))?;
        }
        Ok(is_there)
    }
}

/// A backup that is being made. Call its methods in their order here. If it is dropped before it
/// is finished, its files are removed.
#[derive(Debug)]
pub struct NewBackup<'a> {
    data_path: &'a DataPath,
    dir: PathBuf,
    _turn: MutexGuard<'a, ()>,
}

impl NewBackup<'_> {
    /// Fixes the moment of the backup: it will have the topics and chapters as they are now.
    pub fn fix_moment(&self) {
        self.data_path.snapshots().begin(self.data_path.dir(), &self.dir);
    }

    /// Links and copies the files, except those of the node itself that are `left_out`. Returns the
    /// folder that has them.
    pub fn write(&self, left_out: &[&str]) -> Result<&Path, BackupError> {
        let data_path = self.data_path;
        let topics = data_path.topics()?.into_iter();
        let mut folders = Vec::from_iter(topics.map(|it| data_path.topic_dir(&it).path().into()));
        for (topic, folder) in data_path.chapters()? {
            folders.push(data_path.chapter_dir(&topic, &folder).path().into());
        }
        // A start ignores stray files too. A folder that has just gone was linked before that.
        folders.retain(|folder: &PathBuf| !folder.is_file());
        let needed = data_path.snapshots().link_rest(&folders)? + FREE_BYTES_MIN;
        // Some file systems do not know their size.
        if let Some(disk) = statvfs(&self.dir).ok().filter(|disk| disk.f_blocks > 0) {
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            if free < needed {
                return Err(BackupError::NoSpace { needed, free });
            }
        }
        // These files are replaced whole, and none must be as old as the topics.
        // All are read through the page cache, so they are whole without the shared log.
        let left_out =
            [left_out, &[RESERVE_FILE, MANIFEST_FILE], &SHARED_LOG_FILES, &LENGTH_MARK_FILES]
                .concat();
        copy_files(data_path.dir(), &self.dir, |it| is_own(it) && !left_out.contains(&it))?;
        checked_files::complete_writes(&DirDisk::new(&self.dir))?;
        data_path.snapshots().copy_growing()?;
        Ok(&self.dir)
    }

    /// Syncs the backup, and lets it replace the last one.
    pub fn finish(self, manifest: &[u8], for_each: ForEachFolder) -> Result<(), BackupError> {
        replace_file(&self.dir, MANIFEST_FILE, manifest, false)?;
        sync_backup(&self.dir).map_err(|error| of_path(&self.dir, error))?;
        self.data_path.set_last_backup_aside()?;
        fs::rename(&self.dir, self.data_path.backup_dir())?;
        sync_dir(self.data_path.dir())?;
        self.data_path.remove_old_topics(for_each);
        Ok(())
    }
}

impl Drop for NewBackup<'_> {
    fn drop(&mut self) {
        self.data_path.snapshots().end();
        if let Err(error) = self.data_path.remove_unfinished_backups() {
            tracing::warn!(%error, "cannot remove a backup; the next backup or start tries again");
        }
    }
}

/// Copies the files that are directly in `from`.
fn copy_files(from: &Path, to: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<()> {
    for name in names_in(from)? {
        let path = from.join(&name);
        if name.ends_with(TEMPORARY_SUFFIX) || !is_wanted(&name) || !path.is_file() {
            continue;
        }
        let copy = |file: File| {
            create_dir(to)?;
            copy_file(&file, file.metadata()?.len(), &to.join(&name)).map(drop)
        };
        if_found(File::open(&path))
            .and_then(|file| file.map_or(Ok(()), copy))
            .map_err(|error| of_path(&path, error))?;
    }
    Ok(())
}

/// Syncs all files of the backup in `dir`.
pub(crate) fn sync_backup(dir: &Path) -> io::Result<()> {
    // One call serves all files. Unlike a sync of a linked segment, it also leaves the report
    // of a failed write to the log that must act on it.
    #[cfg(target_os = "linux")]
    if crate::data_path::syncfs_reports_errors() {
        return Ok(rustix::fs::syncfs(File::open(dir)?)?);
    }
    sync_tree(dir, LEVELS_MAX)
}

fn sync_tree(dir: &Path, levels: usize) -> io::Result<()> {
    for name in names_in(dir)? {
        let path = dir.join(name);
        if !path.is_dir() {
            sync_all(&File::open(path)?)?;
        } else if levels > 1 {
            sync_tree(&path, levels - 1)?;
        }
    }
    sync_dir(dir)
}
