//! Connects the folders of a data path to its [shared log](crate::SharedLog).

use std::io;
use std::path::{Component, Path};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use grapevine_protocol::Moment;

use crate::chapter_dir::CHAPTERS_DIR;
use crate::data_path::{DataPath, TOPICS_DIR};
use crate::files::DirDisk;
use crate::format::may_have_shared_log;
use crate::shared_log::{Redo, SHARED_LOG_FILES, SharedDisk, SharedLog, SharedLogOptions};

/// A folder in a data path.
pub type DataDisk = SharedDisk<DirDisk>;

/// How the folders of one data path use its shared log.
#[derive(Debug)]
pub(crate) struct SharedLogLink {
    root: Arc<Path>,
    /// Whether the format must keep builds out that do not know the shared log.
    is_marked: AtomicBool,
    log: OnceLock<Arc<SharedLog<DirDisk>>>,
    preview: OnceLock<Arc<Redo>>,
}

impl SharedLogLink {
    /// Looks at the data path `root`.
    pub(crate) fn find(root: &Path) -> Self {
        // An older build may have restored a backup here, and has left these files alone.
        let has_files = SHARED_LOG_FILES.iter().any(|name| root.join(name).exists());
        let is_marked = AtomicBool::new(has_files && may_have_shared_log(root));
        Self { root: root.into(), is_marked, log: OnceLock::new(), preview: OnceLock::new() }
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.is_marked.load(Ordering::SeqCst)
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
        Ok(if self.shared_log_link().is_marked() { redo } else { redo.without_writes() })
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

    /// Removes the old shared log. Call [`mark_format`](Self::mark_format) afterwards.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn end_redo(&self, redo: &Redo) -> io::Result<()> {
        redo.finish(&self.disk())?;
        self.set_shared_log_mark(false);
        Ok(())
    }

    /// Lets all topics and chapters read as they would after `redo`, which is not carried out.
    pub fn preview_redo(&self, redo: Redo) {
        self.shared_log_link().preview.get_or_init(|| Arc::new(redo));
    }

    /// Notes whether a shared log is about to be opened, or is gone again. Call
    /// [`mark_format`](Self::mark_format) afterwards. No I/O.
    pub fn set_shared_log_mark(&self, has_log: bool) {
        self.shared_log_link().is_marked.store(has_log, Ordering::SeqCst);
    }

    /// Lets the topics and chapters that are opened from now on share their syncs. No I/O.
    pub fn open_shared_log(&self, options: SharedLogOptions, now: Moment) {
        let link = self.shared_log_link();
        assert!(link.is_marked(), "an older build would lose what only the shared log has");
        link.log
            .get_or_init(|| Arc::new(SharedLog::new(self.disk().inner().clone(), options, now)));
    }

    /// The shared log, if it was opened.
    pub fn shared_log(&self) -> Option<&Arc<SharedLog<DirDisk>>> {
        self.shared_log_link().log.get()
    }
}
