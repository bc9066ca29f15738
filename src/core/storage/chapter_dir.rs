//! The files of chapters, which are the replicated logs of topics.
//!
//! ```text
//! <data>/chapters/<topic>.topic/<node>-<epoch>-<number>/00000000000000000000.seg   its log
//!                                                       chapter.state   its state
//!                                                       progress        its attempts
//! ```
//! Chapters are not in the topics' own folders, because most nodes with a replica do not have the
//! topic. A deleted topic is remembered here until all nodes with replicas know of the deletion.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::data_disk::{DataDisk, SharedLogLink};
use crate::data_path::{DataPath, of_path, remove_dir};
use crate::disk::{Disk, of_file};
use crate::files::{DirDisk, create_dir, if_found, names_in, sync_dir};
use crate::folder_sync::FolderSync;
use crate::open_files::OpenFiles;
use crate::rewrite::EIO;
use crate::snapshot::Snapshots;
use crate::topic_folders::topic_of_folder;
use crate::waiting::Wait;

/// The directory of one chapter.
#[derive(Clone, Debug)]
pub struct ChapterDir {
    dir: Arc<Path>,
    open_files: Arc<OpenFiles>,
    snapshots: Arc<Snapshots>,
    names: Arc<ChapterNames>,
    shared_log_link: Arc<SharedLogLink>,
}

/// What a process knows about the durability of the folders above its chapters.
#[derive(Debug, Default)]
pub(crate) struct ChapterNames {
    /// The chapters that were created without a sync.
    unsynced: Mutex<BTreeSet<Arc<Path>>>,
    /// The syncs of the folder of all chapters.
    root: FolderSync,
}

impl ChapterDir {
    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// The directory as the disk of the chapter's log.
    pub fn disk(&self) -> DataDisk {
        let dir = self.dir.to_path_buf();
        let disk = DirDisk::in_folder(dir, &self.dir, &self.open_files, &self.snapshots);
        self.shared_log_link.wrap(disk)
    }

    /// See [`read_chapter_state`].
    pub fn read_state(&self) -> io::Result<Option<Vec<u8>>> {
        read_chapter_state(&self.disk())
    }

    /// Creates the directory, and syncs all names above it.
    pub fn create(&self) -> io::Result<()> {
        create_dir(&self.dir)?;
        let topic = self.dir.parent().expect("a chapter lies in its topic's folder");
        sync_dir(topic)?;
        self.names.root.sync(topic.parent().expect("that lies in the folder of all chapters"))?;
        self.names.unsynced.lock().remove(&self.dir);
        Ok(())
    }

    /// Replaces the state file atomically. Creates the directory if it is missing. `durable`: the
    /// file and all names above it are synced before this returns.
    pub fn write_state(&self, bytes: &[u8], durable: bool) -> io::Result<()> {
        if !self.dir.join(CHAPTER_STATE_FILE).try_exists()? {
            self.names.unsynced.lock().insert(Arc::clone(&self.dir));
            create_dir(&self.dir)?;
        }
        self.disk().replace(CHAPTER_STATE_FILE, bytes, durable)?;
        if durable && self.names.unsynced.lock().contains(&self.dir) {
            self.create()?;
        }
        Ok(())
    }

    /// Removes the chapter with everything in it. Succeeds if there is none. `durable`: the
    /// removal is synced before this returns.
    pub fn remove_all(&self, durable: bool) -> io::Result<()> {
        // The state goes last, because a start delivers records that it finds without one. The
        // newest file goes first, so that a crash leaves a shorter log and not one with a hole.
        let disk = self.disk();
        for name in disk.list()?.iter().rev().filter(|name| *name != CHAPTER_STATE_FILE) {
            drop(disk.remove(name)); // what is left makes the next step fail
        }
        let change = self.snapshots.before_change(&self.dir);
        remove_dir(&self.dir)?;
        self.names.unsynced.lock().remove(&self.dir);
        let topic = self.dir.parent().expect("a chapter lies in its topic's folder");
        drop(Wait::Likely.run(|| fs::remove_dir(topic))); // only if it was the last chapter
        drop(change);
        if durable && if_found(sync_dir(topic))?.is_none() {
            let all = topic.parent().expect("that lies in the folder of all chapters");
            if_found(self.names.root.sync(all))?;
        }
        Ok(())
    }
}

/// What is known of the chapter on `disk`, encoded; `None` if there is no such file. A file that
/// the device cannot read counts as damaged, and is returned empty.
///
/// # Errors
///
/// Any other error of the disk.
pub fn read_chapter_state<D: Disk>(disk: &D) -> io::Result<Option<Vec<u8>>> {
    match disk.read(CHAPTER_STATE_FILE) {
        Err(error) if error.raw_os_error() == Some(EIO) => Ok(Some(Vec::new())),
        read => read.map_err(|error| of_file(CHAPTER_STATE_FILE, error)),
    }
}

impl DataPath {
    /// The folders of all chapters, with the topics they belong to, sorted.
    pub fn chapters(&self) -> io::Result<Vec<(String, String)>> {
        let list = |dir: &Path| names_in(dir).map_err(|error| of_path(dir, error));
        let mut found = Vec::new();
        for topic in list(&self.dir().join(CHAPTERS_DIR))? {
            let Some(name) = topic_of_folder(&topic) else { continue };
            let folders = list(&self.dir().join(CHAPTERS_DIR).join(&topic))?;
            found.extend(folders.into_iter().map(|folder| (name.to_owned(), folder)));
        }
        Ok(found)
    }

    /// The directory of a chapter, which need not exist. `topic` must be a valid name, and `folder`
    /// must not have a `/`.
    pub fn chapter_dir(&self, topic: &str, folder: &str) -> ChapterDir {
        let topics = self.dir().join(CHAPTERS_DIR);
        let dir = topics.join(self.folders().in_chapters(topic)).join(folder);
        ChapterDir {
            dir: dir.into(),
            open_files: Arc::clone(self.open_files()),
            snapshots: Arc::clone(self.snapshots()),
            names: Arc::clone(self.chapter_names()),
            shared_log_link: Arc::clone(self.shared_log_link()),
        }
    }
}

/// Has what is known of the chapter. A log that only this node keeps has none.
pub const CHAPTER_STATE_FILE: &str = "chapter.state";
pub(crate) const CHAPTERS_DIR: &str = "chapters";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chapter_is_found_until_it_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        assert_eq!(data_path.chapters().unwrap(), []);
        let chapter = data_path.chapter_dir("..", "a-1-1");
        assert_eq!(chapter.read_state().unwrap(), None);
        for durable in [true, false] {
            chapter.write_state(b"state", durable).unwrap();
        }
        data_path.chapter_dir("t", "b-1-2").write_state(b"", false).unwrap();
        assert_eq!(chapter.read_state().unwrap().as_deref(), Some(&b"state"[..]));
        let pair = |topic: &str, folder: &str| (topic.to_owned(), folder.to_owned());
        assert_eq!(data_path.chapters().unwrap(), [pair("..", "a-1-1"), pair("t", "b-1-2")]);
        assert_eq!(data_path.topics().unwrap(), [""; 0], "a replica is no topic of this node");
        for durable in [true, false, true] {
            chapter.remove_all(durable).unwrap();
        }
        assert_eq!(data_path.chapters().unwrap(), [pair("t", "b-1-2")]);
    }
}
