//! Connects the folders of a data path to its [shared log](crate::SharedLog).

use std::io;
use std::path::{Component, Path};
use std::sync::{Arc, OnceLock};

use grapevine_protocol::Moment;

use crate::chapter_dir::CHAPTERS_DIR;
use crate::data_path::{DataPath, TOPICS_DIR};
use crate::files::DirDisk;
use crate::shared_log::{Redo, SharedDisk, SharedLog, SharedLogOptions};

/// A folder in a data path.
pub type DataDisk = SharedDisk<DirDisk>;

/// How the folders of one data path use its shared log.
#[derive(Debug)]
pub(crate) struct SharedLogLink {
    root: Arc<Path>,
    log: OnceLock<Arc<SharedLog<DirDisk>>>,
    preview: OnceLock<Arc<Redo>>,
}

impl SharedLogLink {
    /// The link for the data path `root`. No I/O.
    pub(crate) fn new(root: &Path) -> Self {
        Self { root: root.into(), log: OnceLock::new(), preview: OnceLock::new() }
    }

    /// Gives the folder of a topic or chapter its access to the shared log.
    pub(crate) fn wrap(&self, disk: DirDisk) -> DataDisk {
        let (log, preview) = (self.log.get(), self.preview.get());
        if log.is_none() && preview.is_none() {
            return DataDisk::direct(disk);
        }
        let folder = disk.dir().strip_prefix(&self.root).ok().and_then(Path::to_str);
        let folder = folder.expect("topics and chapters have valid names").to_owned();
        match preview {
            Some(redo) => DataDisk::preview(disk, redo, &folder),
            None => DataDisk::new(disk, log, &folder),
        }
    }
}

impl DataPath {
    /// Reads the shared log that a crash has left, if there is one. Pass it to
    /// [`redo_file`](Self::redo_file) for each of its paths, and then to
    /// [`end_redo`](Self::end_redo), before any topic or chapter is opened.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn read_shared_log(&self) -> io::Result<Redo> {
        let redo = Redo::read(&self.disk())?;
        // An older build may have restored a backup here, and has left these files alone.
        Ok(if self.may_have_shared_log() { redo } else { redo.without_writes() })
    }

    /// See [`Redo::write`].
    ///
    /// # Errors
    ///
    /// The disk's error, or `path` is not that of a file of a topic or chapter.
    pub fn redo_file(&self, redo: &Redo, path: &str) -> io::Result<()> {
        let relative = Path::new(path);
        let is_plain = relative.components().all(|it| matches!(it, Component::Normal(_)));
        let is_ours = relative.starts_with(TOPICS_DIR) || relative.starts_with(CHAPTERS_DIR);
        let Some(folder) = relative.parent().filter(|_| is_plain && is_ours) else {
            return Err(io::Error::other(format!(
                "the shared log names the foreign file {path:?}"
            )));
        };
        redo.write(path, &DirDisk::sharing(self.dir().join(folder), Arc::clone(self.open_files())))
    }

    /// Removes the old shared log.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn end_redo(&self, redo: &Redo) -> io::Result<()> {
        redo.finish(&self.disk())
    }

    /// Lets all topics and chapters read as they would after `redo`, which is not carried out.
    pub fn preview_redo(&self, redo: Redo) {
        self.shared_log_link().preview.get_or_init(|| Arc::new(redo));
    }

    /// Lets the topics and chapters that are opened from now on share their syncs. Call
    /// [`mark_format`](Self::mark_format) before. No I/O.
    pub fn open_shared_log(&self, options: SharedLogOptions, now: Moment) {
        let link = self.shared_log_link();
        link.log
            .get_or_init(|| Arc::new(SharedLog::new(self.disk().inner().clone(), options, now)));
    }

    /// The shared log, if it was opened.
    pub fn shared_log(&self) -> Option<&Arc<SharedLog<DirDisk>>> {
        self.shared_log_link().log.get()
    }
}
