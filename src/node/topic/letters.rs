//! Dead letters: those of this topic's channels, and those that this topic keeps for another.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use grapevine_broker::{DeadLetter, Letter, Wakes};
use grapevine_protocol::documents::LetterView;
use grapevine_storage::{Batch, Cursor, Disk};

use super::{Source, StoreError, Stored, Topic};

/// File in the folder of a topic with dead letters: the origin of each, one JSON object a line.
/// Older builds ignore the file and deliver the letters.
const NOTES_FILE: &str = "letters.notes";

/// Size of `NOTES_FILE` in bytes above which its older half is dropped.
const NOTES_BYTES_MAX: u64 = 4 << 20;

impl Topic {
    /// Whether [`dead_letters`](Self::dead_letters) would return any. No I/O.
    pub(crate) fn has_dead_letters(&self) -> bool {
        let mut has_any = self.core.lock().has_dead_letters();
        self.for_each_dying(|chapter| has_any |= chapter.has_dead_letters());
        has_any
    }

    /// Messages to store as dead letters.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn dead_letters(&self) -> io::Result<Vec<DeadLetter>> {
        let mut letters = self.core.lock().dead_letters();
        self.for_each_dying(|chapter| {
            if letters.as_ref().is_ok_and(Vec::is_empty) {
                letters = chapter.dead_letters();
            }
        });
        letters
    }

    /// Runs `work` on the chapters that may give up messages. A draining node hands its chapters
    /// over as they are.
    fn for_each_dying(&self, mut work: impl FnMut(&mut super::Core)) {
        if !self.registry.drain.is_on() {
            self.for_each_chapter(|served| {
                if !served.is_ceased() {
                    work(&mut served.core.lock());
                }
            });
        }
    }

    /// Finishes messages that are stored as dead letters.
    pub(crate) fn bury(&self, letters: &[&DeadLetter]) {
        let bury = |part: &mut super::Core| {
            letters.iter().for_each(|letter| part.bury(&letter.channel, letter.id));
        };
        bury(&mut self.core.lock());
        self.core.touch();
        self.for_each_chapter(|served| {
            bury(&mut served.core.lock());
            served.touch();
        });
    }

    /// Stores dead letters of another topic of this node, even if the node drains. They have no
    /// copies on other nodes.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish).
    pub(crate) async fn keep_letters(
        self: &Arc<Self>,
        letters: &mut Batch,
    ) -> Result<(), StoreError> {
        let end = self.store_from(Source::Topic, &self.core, letters, self.now())?;
        self.kept(Stored { chapter: None, end }).await
    }

    /// Letters that this topic keeps. `from`: the end that the last call returned.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub(crate) fn kept_letters(&self, from: Option<Cursor>) -> io::Result<(Vec<Letter>, Cursor)> {
        self.core.lock().kept_letters(from)
    }

    /// Drops the letters before `end`. `false`: the topic has a channel, which got them.
    pub(crate) fn drop_kept(&self, end: Cursor) -> bool {
        let is_dropped = self.core.lock().drop_kept(end);
        self.save();
        is_dropped
    }

    /// Stores messages for one of the topic's channels alone. `false`: there is no such channel.
    ///
    /// # Errors
    ///
    /// The disk's error. Some of them may have been delivered already.
    pub(crate) fn take_back(
        self: &Arc<Self>,
        channel: &str,
        letters: &[Letter],
    ) -> io::Result<bool> {
        let mut wakes = Wakes::default();
        for (_, timestamp, body) in letters {
            // The same letter may be stored twice, so each copy gets a new id.
            let id = self.registry.ids.reserve(1, self.now().wall);
            let given = self.core.give(channel, (id, *timestamp, body), &mut wakes);
            if !matches!(given, Ok(true)) {
                wakes.wake();
                return given;
            }
        }
        // Consumers wake after the save, so that each message is stored before it is finished.
        let is_saved = self.core.save(self.now(), &self.owner());
        wakes.wake();
        if is_saved { Ok(true) } else { Err(io::Error::other("cannot write a checkpoint")) }
    }

    /// Writes the origins of new letters to `NOTES_FILE`.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub(crate) fn note_letters(&self, notes: &[LetterView]) -> io::Result<()> {
        let Some(dir) = &self.dir else { return Ok(()) };
        let (disk, mut text) = (dir.disk(), Vec::new());
        for note in notes {
            text.push(b'\n'); // first, because a crash may have cut the last line
            serde_json::to_writer(&mut text, note)?;
        }
        let noted = self.core.unless_gone(|| {
            let len = match disk.len(NOTES_FILE) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
                len => len?,
            };
            if len <= NOTES_BYTES_MAX {
                return disk.append(NOTES_FILE, len, &text);
            }
            let old = disk.read(NOTES_FILE)?.unwrap_or_default();
            disk.replace(NOTES_FILE, &[&old[old.len() / 2..], &text].concat(), false)
        });
        noted.unwrap_or(Ok(()))
    }

    /// The notes about letters, by the ids of the letters. Damaged lines are left out.
    ///
    /// # Errors
    ///
    /// The disk's error.
    pub(crate) fn letter_notes(&self) -> io::Result<BTreeMap<String, LetterView>> {
        let Some(dir) = &self.dir else { return Ok(BTreeMap::new()) };
        let text = dir.disk().read(NOTES_FILE)?.unwrap_or_default();
        let notes = text.split(|&byte| byte == b'\n');
        let notes = notes.filter_map(|line| serde_json::from_slice::<LetterView>(line).ok());
        Ok(notes.map(|note| (note.id.clone(), note)).collect())
    }
}
