//! Opens the files of chapters: all at the start, and one when it is needed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{KeptCopy, KnownPart};
use grapevine_protocol::TopicName;
use grapevine_replication::{Chapter, ChapterState, Input};
use grapevine_storage::{ChapterDir, DirDisk, Disk as _, cut_at_hole, format_1};
use tracing::{debug, warn};

use super::places::Place;
use crate::node::registry::Registry;
use crate::node::upkeep::health::Task;

/// When this node ran last, in Unix seconds.
const ALIVE_FILE: &str = "last-alive";
const NS_PER_SECOND: i64 = 1_000_000_000;

impl Registry {
    /// Opens the log of a copy.
    pub(super) fn open_copy(&self, chapter: &Chapter) -> io::Result<Arc<KeptCopy<DirDisk>>> {
        let dir = self.data_path().chapter_dir(&chapter.topic, &chapter.folder());
        KeptCopy::open(dir.disk(), self.copy_options()).map(Arc::new)
    }

    /// The background sync of copies for other nodes; their own topics have another.
    pub(crate) fn sync_copies(&self) {
        for (chapter, kept) in self.replication.places.kept() {
            let topic = Some(&chapter.topic);
            if kept.must_sync() {
                match kept.sync() {
                    Ok(()) => self.health.succeeded(Task::Copy, topic),
                    // Removed during its sync.
                    Err(_) if self.replication.places.get(&chapter).is_none() => {}
                    Err(error) => self.health.failed(Task::Copy, topic, &error),
                }
            }
        }
    }

    /// Loads all chapters from the disk, at the start.
    ///
    /// # Errors
    ///
    /// When a file cannot be read.
    pub(crate) fn load_chapters(&self) -> io::Result<()> {
        let mut has_copies = self.replication.has_wishes() || self.policies.policies().has_copies();
        let is_old = self.time_away()? >= self.replication.options.config.forget_after;
        if !is_old {
            self.find_own_chapters()?;
        }
        for (topic, folder) in self.data_path().chapters()? {
            let Ok(topic) = TopicName::new(&topic) else { continue };
            let Some(chapter) = Chapter::in_folder(&topic, &folder) else {
                warn!(%topic, folder, "not the folder of a chapter, left alone");
                continue;
            };
            let dir = self.data_path().chapter_dir(&topic, &folder);
            let in_dir = |error: io::Error| {
                io::Error::new(error.kind(), format!("{}: {error}", dir.path().display()))
            };
            let Some(bytes) = dir.read_state().map_err(in_dir)? else {
                self.load_alone(&chapter, &dir).map_err(in_dir)?;
                continue;
            };
            let mut state = ChapterState::decode(&bytes).unwrap_or_else(|| {
                warn!(%chapter, "damaged state of a copy skipped; its messages may come again");
                ChapterState::default()
            });
            self.convert(&chapter, &dir, &mut state).map_err(in_dir)?;
            if state.holders.len() > 1 {
                let is_needed = |from, to| state.needs_any(from, to);
                if cut_at_hole(&dir.disk(), is_needed).map_err(in_dir)? {
                    warn!(%chapter, "a copy ends before a gap; other nodes have the rest");
                }
            }
            let kept = self.open_copy(&chapter).map_err(in_dir)?;
            let end = kept.end();
            self.replication.places.set(&chapter, Place::Kept(kept));
            // What only this node has, no other can have finished.
            let has_others = state.holders.iter().any(|&node| node != self.replication.me);
            let is_old = is_old && has_others;
            let found = Input::Found { chapter: chapter.clone(), state, end, is_old };
            self.replication.tell(self.clock.moment(), found);
            if self.wants_back(&chapter) {
                self.replication.tell(self.clock.moment(), Input::WantedBack(&chapter));
            }
            has_copies = true;
        }
        if has_copies {
            self.keep_copies();
        }
        if self.replication.report().iter().any(|report| report.is_old) {
            warn!(
                "this node was away for longer than -forget-after; its copies wait for a node that \
                 knows them, or for an operator (GET /replicas)"
            );
        }
        Ok(())
    }

    /// Whether this node wrote the chapter for a topic with `in_order`. If another node went on
    /// delivering it, the new messages of this node would pass the old ones.
    fn wants_back(&self, chapter: &Chapter) -> bool {
        chapter.writer == self.replication.me
            && self.existing_topic(&chapter.topic).is_some_and(|topic| topic.is_ordered())
    }

    /// Tells topics with `in_order` or `once` which chapters this node delivered. Their journals
    /// may lack the last one.
    fn find_own_chapters(&self) -> io::Result<()> {
        for (topic, folder) in self.data_path().chapters()? {
            let topic = self.existing_topic(&topic).filter(|topic| topic.minds_parts());
            let Some(topic) = topic else { continue };
            let state = self.data_path().chapter_dir(topic.name(), &folder).read_state()?;
            let state = state.and_then(|bytes| ChapterState::decode(&bytes));
            if let Some(chapter) = Chapter::in_folder(topic.name(), &folder)
                && state.is_some_and(|state| {
                    state.claim.node == self.replication.me || self.wants_back(&chapter)
                })
            {
                topic.found_part(chapter.name())?;
            }
        }
        Ok(())
    }

    /// Loads a chapter that the other nodes have forgotten, if its topic still keeps it. Any other
    /// folder without a state was left by an unfinished removal.
    fn load_alone(&self, chapter: &Chapter, dir: &ChapterDir) -> io::Result<()> {
        let topic = self.existing_topic(&chapter.topic);
        let Some(topic) = topic.filter(|it| it.resting_parts().contains(&(chapter.name(), true)))
        else {
            return dir.remove_all();
        };
        topic.add_part(chapter.name(), KnownPart::default())?;
        self.replication.places.set(chapter, Place::Alone(topic));
        self.keep_copies();
        Ok(())
    }

    /// Takes over the files of format 1 in a chapter's folder. They go once the chapter's state and
    /// the topic's journal have all that they say.
    fn convert(
        &self,
        chapter: &Chapter,
        dir: &ChapterDir,
        state: &mut ChapterState,
    ) -> io::Result<()> {
        let disk = dir.disk();
        let found = format_1::read(&disk, &disk.list()?)?;
        if found.topic.is_none() && found.channels.is_empty() {
            return Ok(());
        }
        let channels = found.channels.iter();
        let finished = channels.filter_map(|(name, it)| Some((name.clone(), it.state.as_ref()?)));
        state.join_finished(finished.map(|(name, saved)| (name, format_1::finished(saved))));
        let topic = self.existing_topic(&chapter.topic);
        let is_saved = topic.is_none_or(|topic| topic.adopt_part(chapter.name(), found));
        // On a full disk the next start tries again.
        let saved = self.mark_format().and_then(|()| dir.write_state(&state.encode(), true));
        if is_saved && saved.is_ok() { format_1::remove(&disk) } else { Ok(()) }
    }

    /// How long this node was stopped before this start, to a minute.
    fn time_away(&self) -> io::Result<Duration> {
        let last = self.data_path().read_file(ALIVE_FILE)?;
        let last = last.and_then(|file| String::from_utf8(file).ok()?.trim().parse::<i64>().ok());
        let away = last.map_or(0, |last| self.clock.now().wall / NS_PER_SECOND - last);
        Ok(Duration::from_secs(u64::try_from(away).unwrap_or(0)))
    }

    /// Writes the present time to `ALIVE_FILE`, for the next start.
    pub(super) fn note_alive(&self) {
        let now = (self.clock.now().wall / NS_PER_SECOND).to_string();
        if let Err(error) = self.data_path().replace_file(ALIVE_FILE, now.as_bytes(), false) {
            debug!(%error, "the next start will not know how long this node was away");
        }
    }
}
