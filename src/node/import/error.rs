//! Errors of the import.

use std::io;
use std::path::{Path, PathBuf};

/// Why the import failed. Each of nsqd's files is unchanged or moved aside. The next start tries
/// again.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A file cannot be read, written or moved.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// `nsqd.dat` is not what nsqd writes; nsqd would not start either.
    #[error(
        "{}: {reason}; want {{\"topics\":[{{\"name\",\"paused\",\"channels\":[{{\"name\",\
         \"paused\"}}]}}]}}",
        path.display()
    )]
    Metadata {
        /// The file.
        path: PathBuf,
        /// What is wrong with it, and where.
        reason: String,
    },
    /// nsqd's topic would replace one that has messages or channels here.
    #[error(
        "nsqd's topic {topic} exists already: move away either {} or its entry in nsqd.dat and its \
         {topic}*.diskqueue.* files",
        dir.display()
    )]
    TopicExists {
        /// The topic.
        topic: String,
        /// The existing topic's directory.
        dir: PathBuf,
    },
    /// The data read back differs from the data written.
    #[error("topic {topic}: {reason}; check the disk")]
    ReadBack {
        /// The topic.
        topic: String,
        /// What differs.
        reason: &'static str,
    },
    /// nsqd has changed its files after the import, before they could be moved.
    #[error(
        "{} has changed since it was imported, so nsqd has run here in between: move {} away to \
         import again",
        file.display(),
        staging.display()
    )]
    Changed {
        /// nsqd's file.
        file: PathBuf,
        /// The directory with the imported data.
        staging: PathBuf,
    },
    /// The node was told to stop. Finished topics stay, and the next start continues.
    #[error("interrupted; the import continues at the next startup")]
    Interrupted,
    /// The list of remaining steps cannot be read.
    #[error("{}: {reason}; move the directory away to import again", staging.display())]
    Commit {
        /// The directory of that list.
        staging: PathBuf,
        /// What is wrong with the list.
        reason: String,
    },
}

impl ImportError {
    /// Adds `path` to an I/O error, for `map_err`.
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Io { path: path.to_owned(), error }
    }
}
