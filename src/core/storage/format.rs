//! The format of a data path, and how builds that do not know it are kept out.
//!
//! The file `format` has its number. Builds of format 1 do not read that file, and would take a
//! topic with a journal for one without channels. But they stop at the note of an import that they
//! cannot read, and show its text. So a data path has such a note too.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use crate::data_path::{DataPath, of_path};
use crate::disk::Disk as _;
use crate::files::{create_dir, read_file, remove_file, replace_file, sync_dir};
use crate::staging::{COMMIT_FILE, STAGING_DIR};

/// The format that this build usually writes.
pub const FORMAT: u32 = 2;

/// The same, with folders of topics that have a suffix for capitals. Builds of format 2 would not
/// find these topics.
const FORMAT_WITH_SUFFIXES: u32 = 3;

/// Either of them, while some settings of the cluster are only in the file `recent-settings`.
/// Builds of format 3 would start without these. A clean stop writes them to the other files.
const FORMAT_WITH_RECENT_SETTINGS: u32 = 4;

/// Any of them, while acknowledged writes may be only in the shared log. Builds of format 4 would
/// start without these. A clean stop removes that log.
const FORMAT_WITH_SHARED_LOG: u32 = 5;

pub(crate) const FORMAT_FILE: &str = "format";

/// All notes that keep older builds out begin so. These builds expect a list of topics here.
const NOTE_START: &str = "{\"topics\":\"this is no import, leave it here: ";

const NOTE_END: &str = "the data path has format 2, which only a newer Grapevine reads; start \
                        that one, or let it run grapevine check -write-format=1 PATH\"}";

/// The note of format 1 for a data path with chapters, which the first builds of that format do not
/// know.
const CHAPTER_NOTE_END: &str = "the data path has messages with copies on other nodes (-replicas), \
                               which only a newer Grapevine knows; start that one with \
                               -replicas=1, and let consumers take them, then older ones can open \
                               it\"}";

/// Whether the note of an import is one that keeps older builds out.
pub(crate) fn is_note(bytes: &[u8]) -> bool {
    bytes.starts_with(NOTE_START.as_bytes())
}

fn parse(text: &[u8]) -> Option<u64> {
    String::from_utf8_lossy(text).trim_matches(|c: char| !c.is_ascii_digit()).parse().ok()
}

/// Whether the data path `dir` has the format with a shared log, or its format is not known.
pub(crate) fn may_have_shared_log(dir: &Path) -> bool {
    let format = read_file(&dir.join(FORMAT_FILE)).ok().flatten().and_then(|text| parse(&text));
    format.is_none_or(|it| !(FORMAT.into()..FORMAT_WITH_SHARED_LOG.into()).contains(&it))
}

impl DataPath {
    /// Checks that this build knows the format of the data path.
    ///
    /// # Errors
    ///
    /// A newer build has written it, or the file cannot be read.
    pub fn check_format(&self) -> io::Result<()> {
        let text = self.read_format()?.unwrap_or_default();
        match parse(&text) {
            Some(format) if format > FORMAT_WITH_SHARED_LOG.into() => {
                Err(io::Error::other(format!(
                    "the data path has format {format}, and this build reads formats up to \
                     {FORMAT_WITH_SHARED_LOG}; start the newer Grapevine that wrote it"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn read_format(&self) -> io::Result<Option<Vec<u8>>> {
        self.disk().read(FORMAT_FILE).map_err(|error| of_path(&self.dir().join(FORMAT_FILE), error))
    }

    /// The format that [`mark_format`](Self::mark_format) would write now. It grows when the first
    /// topic needs that. No I/O.
    pub fn format(&self) -> u32 {
        if self.shared_log_link().is_marked() {
            FORMAT_WITH_SHARED_LOG
        } else {
            self.format_without_shared_log()
        }
    }

    pub(crate) fn format_without_shared_log(&self) -> u32 {
        if self.has_recent_settings().load(Ordering::SeqCst) {
            FORMAT_WITH_RECENT_SETTINGS
        } else if self.folders().has_suffix() {
            FORMAT_WITH_SUFFIXES
        } else {
            FORMAT
        }
    }

    /// Notes whether the file `recent-settings` is about to be written, or is gone again. Call
    /// [`mark_format`](Self::mark_format) afterwards. No I/O.
    pub fn set_recent_settings(&self, has_any: bool) {
        self.has_recent_settings().store(has_any, Ordering::SeqCst);
    }

    /// Marks the data path as one of this format, unless it is. Call it before a journal is
    /// written, and again after an import, which removes the note.
    ///
    /// # Errors
    ///
    /// The disk's error. Then no journal must be written.
    pub fn mark_format(&self) -> io::Result<()> {
        let number = format!("{}\n", self.format());
        if self.read_format()?.is_none_or(|text| text != number.as_bytes()) {
            self.disk().replace(FORMAT_FILE, number.as_bytes(), true)?;
        }
        self.write_note(NOTE_END)
    }

    /// Lets builds of format 1 in, after all topics were written in that format.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub fn mark_format_1(&self) -> io::Result<()> {
        remove_file(&self.dir().join(FORMAT_FILE))?;
        if !self.chapters()?.is_empty() {
            return self.write_note(CHAPTER_NOTE_END);
        }
        let dir = self.dir().join(STAGING_DIR);
        remove_file(&dir.join(COMMIT_FILE))?;
        drop(std::fs::remove_dir(dir)); // an empty one stops no build
        sync_dir(self.dir())
    }

    fn write_note(&self, end: &str) -> io::Result<()> {
        let dir = self.dir().join(STAGING_DIR);
        let note = [NOTE_START, end].concat();
        if read_file(&dir.join(COMMIT_FILE))?.is_some_and(|found| found == note.as_bytes()) {
            return Ok(());
        }
        create_dir(&dir)?;
        replace_file(&dir, COMMIT_FILE, note.as_bytes(), true)?;
        sync_dir(self.dir())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::staging::Staging;

    #[test]
    fn older_builds_are_kept_out_and_newer_data_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        data_path.check_format().unwrap();
        data_path.mark_format().unwrap();
        data_path.check_format().unwrap();
        assert!(folder.path().join(STAGING_DIR).join(COMMIT_FILE).exists());
        let staging = Staging::of(&data_path);
        assert!(staging.committed().unwrap().is_none() && !staging.exists().unwrap());

        data_path.mark_format_1().unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        data_path.disk().replace(FORMAT_FILE, b"6\r\n", false).unwrap();
        let error = data_path.check_format().unwrap_err().to_string();
        assert!(error.contains("has format 6"), "{error}");
    }

    #[test]
    fn builds_of_format_3_are_kept_out_while_there_are_recent_settings() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("recent-settings"), "").unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        data_path.mark_format().unwrap();
        data_path.check_format().unwrap();
        assert_eq!(data_path.read_format().unwrap().unwrap(), b"4\n");
        data_path.set_recent_settings(false);
        data_path.mark_format().unwrap();
        assert_eq!(data_path.read_format().unwrap().unwrap(), b"2\n");
    }

    #[test]
    fn builds_of_format_2_are_kept_out_only_while_a_folder_has_a_suffix_for_capitals() {
        let folder = tempfile::tempdir().unwrap();
        let format_after_start = || {
            let data_path = DataPath::open(folder.path()).unwrap();
            data_path.check_format().unwrap();
            data_path.mark_format().unwrap();
            data_path.read_format().unwrap().unwrap()
        };
        let topic = folder.path().join("topics/Orders+1.topic");
        std::fs::create_dir_all(&topic).unwrap();
        assert_eq!(format_after_start(), b"3\n");
        std::fs::remove_dir(topic).unwrap();
        assert_eq!(format_after_start(), b"2\n");
    }
}
