//! The files of the data path.
//!
//! ```text
//! <data>/topics/<topic>.topic/00000000000000000000.seg   a segment of the topic's log
//!                             journal, journal.old        see `journal`
//!                             ~.side/                     the compacted log of the topic
//! <data>/chapters/                                        see `chapter_dir`
//! <data>/backup/                                          see `backup`
//! <data>/importing/                                       see `staging`
//! <data>/reserve                                          see `reserve`
//! <data>/shared-log.0, shared-log.1                       see `shared_log`
//! <data>/redo-length.0, redo-length.1                     see `shared_log`
//! <data>/<name>                                           the node's own; see `small_files`
//! ```
//! `topic_folders` has the exact names of the folders of topics.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock};
use tracing::warn;

use crate::chapter_dir::ChapterNames;
use crate::data_disk::{DataDisk, SharedLogLink};
use crate::disk::{Disk as _, of_file};
use crate::files::{DirDisk, TEMPORARY_SUFFIX, create_dir, if_found, remove_file, replace_file};
use crate::folder_sync::FolderSync;
use crate::journal::{JOURNAL_FILE, Journal, TopicFiles};
use crate::open_files::OpenFiles;
use crate::reserve::is_disk_full;
use crate::small_files::{SmallFile, SmallFiles};
use crate::snapshot::Snapshots;
use crate::topic_folders::{Case, TOPIC_SUFFIX, TopicFolders, topic_of_folder};
use crate::waiting::Wait;

/// The directory of a node's files. It is locked against a second node while any clone of this
/// exists.
#[derive(Clone, Debug)]
pub struct DataPath {
    dir: Arc<Path>,
    /// The locked directory. `syncfs` on this handle reports every write that has failed.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "it only holds the lock"))]
    lock: Arc<DirLock>,
    open_files: Arc<OpenFiles>,
    folders: Arc<TopicFolders>,
    snapshots: Arc<Snapshots>,
    chapter_names: Arc<ChapterNames>,
    topics_sync: Arc<FolderSync>,
    shared_log_link: Arc<SharedLogLink>,
    small_files: SmallFiles<DataDisk>,
}

/// A directory that this process has locked.
#[derive(Debug)]
struct DirLock(File);

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread is starting shares the handle, and
        // with it the lock, until it runs its program (flock(2)).
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// Why a data path cannot be used. Nothing has been changed in it.
#[derive(Debug, thiserror::Error)]
pub enum DataPathError {
    /// The directory does not exist, is no directory, or may not be read.
    #[error("failed to open data-path {}: {error}", dir.display())]
    Open {
        /// The directory.
        dir: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// Another process has the lock. The text is nsqd's (nsqd/nsqd.go:102 and internal/dirlock).
    #[error(
        "failed to lock data-path: cannot flock directory {} (possibly in use by another instance \
         of nsqd)",
        dir.display()
    )]
    Locked {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory is not writable.
    #[error("data-path {} is not writable: {error}", dir.display())]
    NotWritable {
        /// The directory.
        dir: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
}

impl DataPath {
    /// Locks `dir`, which must exist, and makes sure that it can be written.
    ///
    /// # Errors
    ///
    /// See [`DataPathError`]; the node must not start.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, DataPathError> {
        let dir = dir.as_ref();
        let open_error = |error| DataPathError::Open { dir: dir.to_owned(), error };
        let lock = File::open(dir).map_err(open_error)?;
        if !lock.metadata().map_err(open_error)?.is_dir() {
            return Err(open_error(io::ErrorKind::NotADirectory.into()));
        }
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| DataPathError::Locked { dir: dir.to_owned() })?;
        let lock = DirLock(lock);
        let case = probe_case(dir)
            .map_err(|error| DataPathError::NotWritable { dir: dir.to_owned(), error })?;
        let folders = Arc::new(TopicFolders::find(dir, case).map_err(open_error)?);
        let open_files = Arc::default();
        let disk = DataDisk::direct(DirDisk::sharing(dir, Arc::clone(&open_files)));
        let small_files = SmallFiles::new(disk, dir);
        Ok(Self {
            dir: dir.into(),
            lock: Arc::new(lock),
            open_files,
            folders,
            snapshots: Arc::default(),
            chapter_names: Arc::default(),
            topics_sync: Arc::default(),
            shared_log_link: Arc::new(SharedLogLink::new(dir)),
            small_files,
        })
    }

    pub(crate) fn folders(&self) -> &TopicFolders {
        &self.folders
    }

    pub(crate) const fn snapshots(&self) -> &Arc<Snapshots> {
        &self.snapshots
    }

    pub(crate) const fn chapter_names(&self) -> &Arc<ChapterNames> {
        &self.chapter_names
    }

    pub(crate) const fn shared_log_link(&self) -> &Arc<SharedLogLink> {
        &self.shared_log_link
    }

    /// Writes and removes a file of `bytes` bytes, to test whether the directory is writable.
    pub fn probe(&self, bytes: usize) -> io::Result<()> {
        self.disk().replace(PROBE_FILE, &vec![0; bytes], false)?;
        remove_file(&self.dir.join(PROBE_FILE))
    }

    /// The directory itself.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The limit on open segment files that all topics share.
    pub const fn open_files(&self) -> &Arc<OpenFiles> {
        &self.open_files
    }

    /// Syncs the whole file system of the data path: one call for all topics, but also for the
    /// files of other programs.
    ///
    /// # Errors
    ///
    /// The device's error, perhaps for another program's file. `Unsupported` if this system does
    /// not report such errors.
    pub fn sync_file_system(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if syncfs_reports_errors() {
            return Ok(rustix::fs::syncfs(&self.lock.0)?);
        }
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Syncs what a process that has crashed may have left only in the system's memory. A file
    /// whose write fails still reports that to its own next sync.
    ///
    /// # Errors
    ///
    /// The device's error, perhaps for another program's file.
    pub fn sync_after_crash(&self) -> io::Result<()> {
        match self.sync_file_system() {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                rustix::fs::sync();
                Ok(())
            }
            synced => synced,
        }
    }

    /// Names of the topics that have a directory, sorted. Other entries are logged and left alone.
    pub fn topics(&self) -> io::Result<Vec<String>> {
        let dir = self.dir.join(TOPICS_DIR);
        topics_in(&dir).map_err(|error| of_path(&dir, error))
    }

    /// Where a topic's files are, whether or not it exists. `topic` must be a valid topic name.
    pub fn topic_dir(&self, topic: &str) -> TopicDir {
        TopicDir::within(&self.dir, &self.topics_sync, topic, self)
    }

    /// The directory as a disk, for files of the node itself.
    pub fn disk(&self) -> DataDisk {
        DataDisk::direct(DirDisk::sharing(&*self.dir, Arc::clone(&self.open_files)))
    }

    /// The files that describe the node and its cluster.
    pub const fn small_files(&self) -> &SmallFiles<DataDisk> {
        &self.small_files
    }
}

/// Where the files of one topic are.
#[derive(Clone, Debug)]
pub struct TopicDir {
    dir: Arc<Path>,
    topics_sync: Arc<FolderSync>,
    open_files: Arc<OpenFiles>,
    snapshots: Arc<Snapshots>,
    shared_log_link: Arc<SharedLogLink>,
}

impl TopicDir {
    /// The directory of `topic`, which must be a valid name. `data_dir` is the data path, or a
    /// directory with the same layout. `topics_sync` syncs its folder of all topics.
    pub(crate) fn within(
        data_dir: &Path,
        topics_sync: &Arc<FolderSync>,
        topic: &str,
        data_path: &DataPath,
    ) -> Self {
        let dir = data_dir.join(TOPICS_DIR).join(data_path.folders.in_topics(topic));
        Self {
            dir: dir.into(),
            topics_sync: Arc::clone(topics_sync),
            open_files: Arc::clone(&data_path.open_files),
            snapshots: Arc::clone(&data_path.snapshots),
            shared_log_link: Arc::clone(&data_path.shared_log_link),
        }
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Whether the topic has no message and no channel. True if there is no directory.
    pub fn is_empty(&self) -> io::Result<bool> {
        let names = self.disk().list()?;
        let is_state = |name: &str| name.starts_with(JOURNAL_FILE) || name == "topic.state";
        let is_nothing = |name: &String| is_state(name) || name.ends_with(TEMPORARY_SUFFIX);
        Ok(names.iter().all(is_nothing) && Journal::open(self.disk())?.1.channels.is_empty())
    }

    /// Creates the directory unless it exists. `durable`: synced before returning.
    pub fn create(&self, durable: bool) -> io::Result<()> {
        create_dir(&self.dir)?;
        if !durable {
            return Ok(());
        }
        let topics = self.dir.parent().expect("a topic lies in the folder of all topics");
        // Removed, so that the next call creates it again: a second sync would not report this
        // error.
        self.topics_sync.sync(topics).inspect_err(|_| drop(fs::remove_dir(&self.dir)))
    }

    /// Writes and removes a file of `bytes` bytes, to test whether the disk takes it. Also removes
    /// the directory, unless the topic `exists`.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn probe(&self, bytes: usize, exists: bool) -> io::Result<()> {
        create_dir(&self.dir)?;
        let probed = self.disk().replace(PROBE_FILE, &vec![0; bytes], false);
        let removed = self.disk().remove(PROBE_FILE);
        if !exists {
            drop(fs::remove_dir(&self.dir)); // only if it is empty
        }
        probed.and(removed)
    }

    /// Removes the topic with everything in it. Succeeds if there is none. `durable`: the removal
    /// is synced before this returns.
    pub fn remove_all(&self, durable: bool) -> io::Result<()> {
        let change = self.snapshots.before_change(&self.dir);
        remove_dir(&self.dir)?;
        drop(change);
        if !durable {
            return Ok(());
        }
        let topics = self.dir.parent().expect("a topic lies in the folder of all topics");
        if_found(self.topics_sync.sync(topics)).map(drop)
    }

    /// The directory as the disk of the topic's log.
    pub fn disk(&self) -> DataDisk {
        self.disk_in(self.dir.to_path_buf())
    }

    fn disk_in(&self, dir: PathBuf) -> DataDisk {
        let disk = DirDisk::in_folder(dir, &self.dir, &self.open_files, &self.snapshots);
        self.shared_log_link.wrap(disk)
    }

    /// The disks of the topic.
    pub fn files(&self) -> TopicFiles<DataDisk> {
        let compacted = self.disk_in(self.dir.join(COMPACTED_DIR));
        TopicFiles { log: self.disk(), compacted, journal: self.disk() }
    }
}

/// Writes and removes a file in `dir`, to see whether it is also found under a name in capitals.
fn probe_case(dir: &Path) -> io::Result<Case> {
    let case_of = |name: &str| match dir.join(name.to_ascii_uppercase()).exists() {
        true => Case::Insensitive,
        false => Case::Sensitive,
    };
    match replace_file(dir, PROBE_FILE, &[], false) {
        // Only consumers can empty a full disk, so a node that has run here must start again.
        Err(error) if is_disk_full(&error) && dir.join(SmallFile::NodeId.name()).exists() => {
            return Ok(case_of(SmallFile::NodeId.name()));
        }
        written => written?,
    }
    let case = case_of(PROBE_FILE);
    remove_file(&dir.join(PROBE_FILE))?;
    Ok(case)
}

/// Whether syncfs(2) reports failed writes. Before Linux 5.8 it succeeds all the same.
#[cfg(target_os = "linux")]
pub(crate) fn syncfs_reports_errors() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(a)), Some(Ok(b))) if (a, b) >= (5, 8))
}

pub(crate) fn remove_dir(dir: &Path) -> io::Result<()> {
    if_found(Wait::Likely.run(|| remove_files(dir).and_then(|()| fs::remove_dir_all(dir))))
        .map(drop)
}

/// Removes the files below a folder one by one. As one operation, the removal of a large topic
/// would look like a disk that hangs. Symbolic links are not followed.
fn remove_files(dir: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(dir)?.is_dir() {
        return remove_file(dir);
    }
    fs::read_dir(dir)?.try_for_each(|entry| if_found(remove_files(&entry?.path())).map(drop))
}

pub(crate) fn of_path(path: &Path, error: io::Error) -> io::Error {
    of_file(&path.display().to_string(), error)
}

/// Names of the topics that have a directory in `dir`, sorted.
fn topics_in(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in if_found(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        let file_name = entry.file_name();
        let file_name = file_name.to_string_lossy();
        let path = entry.path();
        match topic_of_folder(&file_name) {
            Some(name) if entry.file_type()?.is_dir() => names.push(name.to_owned()),
            _ if file_name.ends_with(TOPIC_SUFFIX) => {
                warn!(path = %path.display(), "not a valid name, ignored");
            }
            _ => warn!(path = %path.display(), "not a topic directory, ignored"),
        }
    }
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

pub(crate) const TOPICS_DIR: &str = "topics";
/// The folder of the compacted log.
const COMPACTED_DIR: &str = "~.side";
/// Written and removed to see whether the directory can be written at all.
const PROBE_FILE: &str = ".writable";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_ends_although_a_starting_child_still_has_its_handle() {
        let folder = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        let _of_child = data_path.lock.0.try_clone().unwrap();
        drop(data_path);
        DataPath::open(folder.path()).unwrap();
    }
}
