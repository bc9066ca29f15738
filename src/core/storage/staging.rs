//! Importing topics: they are built in a separate directory and then moved into `topics/`.
//!
//! ```text
//! <data>/importing/topics/<topic>.topic/   laid out as <data>/topics/
//!                  commit                  there: everything above is complete and on the device
//! ```
//! Without `commit`, only the topics named in the file `finished` are usable. With it, all topics
//! left here must be moved to their places. Each of these steps can be repeated, so a crash between
//! two of them costs nothing.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::data_path::{DataPath, TOPICS_DIR, TopicDir, remove_dir};
use crate::device::sync_all;
use crate::files::{create_dir, read_file, replace_file, sync_dir};

/// The directory in which topics are built. The data path stays locked while this value exists.
#[derive(Clone, Debug)]
pub struct Staging {
    data_path: DataPath,
    dir: PathBuf,
}

impl Staging {
    /// The staging directory of `data_path`. No I/O yet.
    pub fn of(data_path: &DataPath) -> Self {
        Self { dir: data_path.dir().join(STAGING_DIR), data_path: data_path.clone() }
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Whether there is an import, complete or not. The note of an earlier release does not count.
    pub fn exists(&self) -> io::Result<bool> {
        if self.dir.join(TOPICS_DIR).try_exists()? {
            return Ok(true);
        }
        let note = read_file(&self.dir.join(COMMIT_FILE))?;
        Ok(self.dir.try_exists()? && !note.is_some_and(|note| is_note(&note)))
    }

    /// Where `topic`, a valid name, is built.
    pub fn topic_dir(&self, topic: &str) -> TopicDir {
        TopicDir::within(&self.dir, &Arc::default(), topic, &self.data_path)
    }

    /// The note given to [`commit`](Self::commit), or `None` without a commit.
    pub fn committed(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(read_file(&self.dir.join(COMMIT_FILE))?.filter(|note| !is_note(note)))
    }

    /// Syncs everything, then marks it as complete, atomically. `note` is for the process that
    /// finishes the import after a crash.
    ///
    /// # Errors
    ///
    /// The disk's error. [`committed`](Self::committed) tells whether the commit has happened.
    pub fn commit(&self, note: &[u8]) -> io::Result<()> {
        self.sync()?;
        replace_file(&self.dir, COMMIT_FILE, note, true)
    }

    /// Syncs everything, then notes which topics are finished, in case the import is interrupted.
    ///
    /// # Errors
    ///
    /// The disk's error. An earlier note may still be there.
    pub fn keep(&self, note: &[u8]) -> io::Result<()> {
        self.sync()?;
        replace_file(&self.dir, FINISHED_FILE, note, true)
    }

    /// The last note given to [`keep`](Self::keep), or `None` if there was none.
    pub fn kept(&self) -> io::Result<Option<Vec<u8>>> {
        read_file(&self.dir.join(FINISHED_FILE))
    }

    /// Syncs everything, with one call for the file system if it can: there may be thousands of
    /// topics.
    fn sync(&self) -> io::Result<()> {
        create_dir(&self.dir.join(TOPICS_DIR))?;
        if self.data_path.sync_file_system().is_err() {
            sync_tree(&self.dir)?;
            sync_dir(self.data_path.dir())?;
        }
        Ok(())
    }

    /// Moves `topic` into `topics/`. Succeeds if it was moved already.
    ///
    /// # Errors
    ///
    /// The disk's error, or `AlreadyExists` if a topic that is not empty has that name. The caller
    /// may retry.
    pub fn take_place(&self, topic: &str) -> io::Result<()> {
        let staged = self.topic_dir(topic);
        let target = self.data_path.topic_dir(topic);
        if !staged.path().try_exists()? {
            return Ok(());
        }
        if !target.is_empty()? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        target.remove_all(false)?;
        create_dir(&self.data_path.dir().join(TOPICS_DIR))?;
        fs::rename(staged.path(), target.path())
    }

    /// Syncs the moves of [`take_place`](Self::take_place).
    pub fn sync_places(&self) -> io::Result<()> {
        create_dir(&self.data_path.dir().join(TOPICS_DIR))?;
        sync_dir(&self.data_path.dir().join(TOPICS_DIR))?;
        sync_dir(self.data_path.dir())
    }

    /// Removes the directory with everything in it. Succeeds if there is none.
    pub fn remove(&self) -> io::Result<()> {
        remove_dir(&self.dir)?;
        sync_dir(self.data_path.dir())
    }
}

/// Whether the file `commit` has the note with which releases up to 0.6.0 kept older builds out.
fn is_note(bytes: &[u8]) -> bool {
    bytes.starts_with(b"{\"topics\":\"this is no import, leave it here: ")
}

/// Syncs a directory with everything in it.
fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            sync_all(&File::open(entry.path())?)?;
        }
    }
    sync_dir(dir)
}

/// Not `topics`, so that nothing in it is taken for a topic.
pub(crate) const STAGING_DIR: &str = "importing";
/// Names the topics that are finished while others are not.
const FINISHED_FILE: &str = "finished";
/// Written last.
const COMMIT_FILE: &str = "commit";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Disk as _;

    #[test]
    fn topics_appear_with_the_commit_and_not_before() {
        let folder = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        let staging = Staging::of(&data_path);
        assert!(!staging.exists().unwrap());
        staging.topic_dir("t").create(false).unwrap();
        staging.topic_dir("t").disk().replace("topic.state", b"state", false).unwrap();
        assert!(staging.exists().unwrap());
        assert_eq!(staging.committed().unwrap(), None);
        assert!(data_path.topics().unwrap().is_empty());

        staging.commit(b"note").unwrap();
        assert_eq!(staging.committed().unwrap().as_deref(), Some(&b"note"[..]));
        data_path.topic_dir("t").create(false).unwrap(); // empty: may be replaced
        for _ in 0..2 {
            staging.take_place("t").unwrap();
            staging.sync_places().unwrap();
            let state = data_path.topic_dir("t").disk().read("topic.state").unwrap();
            assert_eq!(state.as_deref(), Some(&b"state"[..]), "the second time changes nothing");
        }
        staging.remove().unwrap();
        staging.remove().unwrap();
        assert!(!staging.exists().unwrap());
        assert_eq!(data_path.topics().unwrap(), ["t"]);
    }

    #[test]
    fn a_topic_that_has_a_channel_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        let staging = Staging::of(&data_path);
        staging.topic_dir("t").create(false).unwrap();
        data_path.topic_dir("t").create(false).unwrap();
        data_path.topic_dir("t").disk().replace("c.channel", b"", false).unwrap();
        let error = staging.take_place("t").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(data_path.topic_dir("t").disk().list().unwrap(), ["c.channel"]);
    }
}
