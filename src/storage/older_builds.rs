//! Keeping older builds from opening a data path with files that they do not know.
//!
//! The first builds ignore unknown files, and would deliver finished messages again, or miss some.
//! But they stop at the note of an import that they cannot read, and show its text. So this module
//! writes such a note, with an explanation. An orderly stop removes it, unless there are chapters.
//! A build without copies would serve the topics without the messages in them.

use std::collections::BTreeSet;
use std::fs;
use std::io;

use crate::data_path::DataPath;
use crate::files::{create_dir, read_file, remove_file, replace_file, sync_dir};
use crate::staging::{COMMIT_FILE, STAGING_DIR};
use crate::waiting::Lock;

/// Files of a data path that older builds do not know, and the note that keeps these builds out.
#[derive(Debug)]
pub struct OlderBuilds {
    data_path: DataPath,
    state: Lock<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Files that older builds do not know, by topic and channel.
    files: BTreeSet<(String, String)>,
    /// Number of chapters.
    chapters: usize,
    /// The note that exists, or an empty text. `None`: not checked yet, since an import may remove
    /// it before.
    note: Option<&'static str>,
}

impl OlderBuilds {
    /// Creates the state for `data_path`. No I/O yet.
    pub fn of(data_path: &DataPath) -> Self {
        Self { data_path: data_path.clone(), state: Lock::default() }
    }

    /// Keeps older builds out, because `channel` has, or will get, a file that they do not know.
    ///
    /// # Errors
    ///
    /// When the note cannot be written. Then the file must not be written either.
    pub fn bar(&self, topic: &str, channel: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        if self.note(&mut state)?.is_empty() {
            self.write(&mut state, NOTE_OF_CHANGES)?;
        }
        state.files.insert((topic.to_owned(), channel.to_owned()));
        Ok(())
    }

    /// Keeps older builds out, because there is, or will be, another chapter.
    ///
    /// # Errors
    ///
    /// When the note cannot be written. Then the chapter must not be written either.
    pub fn bar_for_chapter(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if self.note(&mut state)? != NOTE_OF_CHAPTERS {
            self.write(&mut state, NOTE_OF_CHAPTERS)?;
        }
        state.chapters += 1;
        Ok(())
    }

    /// Notes that a chapter is gone.
    pub fn chapter_removed(&self) {
        let mut state = self.state.lock();
        state.chapters = state.chapters.saturating_sub(1);
    }

    /// Notes that `channel` has no such file any more. `None`: no channel of `topic` has one.
    pub fn removed(&self, topic: &str, channel: Option<&str>) {
        let mut state = self.state.lock();
        state.files.retain(|(of, name)| of != topic || channel.is_some_and(|gone| gone != name));
    }

    /// Lets older builds in again if no such file is left.
    ///
    /// # Errors
    ///
    /// When the note cannot be removed.
    pub fn admit(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let is_needed = !state.files.is_empty() || state.chapters > 0;
        if is_needed || self.note(&mut state)?.is_empty() {
            return Ok(());
        }
        let dir = self.data_path.dir().join(STAGING_DIR);
        remove_file(&dir.join(COMMIT_FILE))?;
        state.note = Some("");
        fs::remove_dir(dir)
    }

    fn write(&self, state: &mut State, note: &'static str) -> io::Result<()> {
        let dir = self.data_path.dir().join(STAGING_DIR);
        create_dir(&dir)?;
        replace_file(&dir, COMMIT_FILE, note.as_bytes(), true)?;
        sync_dir(self.data_path.dir())?;
        state.note = Some(note);
        Ok(())
    }

    fn note(&self, state: &mut State) -> io::Result<&'static str> {
        if let Some(note) = state.note {
            return Ok(note);
        }
        let found = read_file(&self.data_path.dir().join(STAGING_DIR).join(COMMIT_FILE))?;
        let found = found.unwrap_or_default();
        let note = NOTES.into_iter().find(|note| note.as_bytes() == found).unwrap_or_default();
        state.note = Some(note);
        Ok(note)
    }
}

/// Whether the note of an import is one that keeps older builds out.
pub(crate) fn is_note(bytes: &[u8]) -> bool {
    NOTES.iter().any(|note| bytes == note.as_bytes())
}

const NOTES: [&str; 2] = [NOTE_OF_CHANGES, NOTE_OF_CHAPTERS];

/// The first builds expect a list of topics here. They show the text, say what they expected, and
/// advise to move the directory away.
const NOTE_OF_CHANGES: &str = "{\"topics\":\"this is no import, leave it here: the data path is \
                               that of a newer Grapevine which has not stopped in order; start \
                               that one and stop it with SIGTERM, then older ones can open it\"}";

/// The note for chapters. Builds that know only the other note stop at this one as well.
const NOTE_OF_CHAPTERS: &str = "{\"topics\":\"this is no import, leave it here: the data path has \
                                messages with copies on other nodes (-replicas), which only a \
                                newer Grapevine knows; start that one with -replicas=1, and let \
                                consumers take them, then older ones can open it\"}";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::staging::Staging;

    #[test]
    fn older_builds_are_kept_out_while_a_channel_needs_it() {
        let folder = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        let note = folder.path().join(STAGING_DIR).join(COMMIT_FILE);
        let older = OlderBuilds::of(&data_path);
        older.admit().unwrap();
        for channel in ["c", "d"] {
            older.bar("t", channel).unwrap();
        }
        assert!(note.exists());
        let staging = Staging::of(&data_path);
        assert_eq!(staging.committed().unwrap(), None, "this build knows what it means");
        assert!(!staging.exists().unwrap());

        older.removed("t", Some("c"));
        older.admit().unwrap();
        assert!(note.exists(), "there is another");
        let next_start = OlderBuilds::of(&data_path);
        next_start.bar("t", "d").unwrap();
        next_start.removed("t", None);
        next_start.admit().unwrap();
        assert!(!folder.path().join(STAGING_DIR).exists(), "as it was");
    }

    #[test]
    fn chapters_keep_out_builds_that_know_only_changes() {
        let folder = tempfile::tempdir().unwrap();
        let older = OlderBuilds::of(&DataPath::open(folder.path()).unwrap());
        let note = || fs::read(folder.path().join(STAGING_DIR).join(COMMIT_FILE)).ok();
        older.bar("t", "c").unwrap();
        assert_eq!(note().as_deref(), Some(NOTE_OF_CHANGES.as_bytes()));
        older.bar_for_chapter().unwrap();
        older.removed("t", None);
        older.admit().unwrap();
        assert_eq!(note().as_deref(), Some(NOTE_OF_CHAPTERS.as_bytes()));
        older.chapter_removed();
        older.admit().unwrap();
        assert_eq!(note(), None);
    }

    #[test]
    fn an_import_that_is_left_to_finish_is_not_taken_for_the_note() {
        let folder = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        let staging = Staging::of(&data_path);
        staging.commit(b"note").unwrap();
        OlderBuilds::of(&data_path).admit().unwrap();
        assert_eq!(staging.committed().unwrap().as_deref(), Some(&b"note"[..]));
    }
}
