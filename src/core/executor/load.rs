//! Opens the files of chapters: all at the start, and one when it is needed.
//!
//! Chapters have a directory beside the topics, not in them. Most nodes with a replica do not have
//! the topic, and a deleted topic must be remembered until all nodes with replicas know.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{KnownChapter, ReplicaLog};
use grapevine_hooks::mutant;
use grapevine_replication::{Chapter, ChapterState, Input, Leaving};
use grapevine_storage::{
    Disk as _, FoundLog, Salvage, SmallFile, format_1, has_records, read_chapter_state,
};
use tracing::{error, warn};

use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

/// The longest time between two calls of [`Executor::note_alive`].
pub const ALIVE_PERIOD: Duration = Duration::from_secs(60);

const NS_PER_SECOND: i64 = 1_000_000_000;

impl<H: Host> Executor<'_, H> {
    /// Returns the place of a chapter, and opens its log if necessary. A new log gets its files
    /// with its first record.
    pub(crate) fn place(self, chapter: &Chapter) -> io::Result<Place<H::Topic>> {
        if let Some(place) = self.places().get(chapter) {
            return Ok(place);
        }
        let place = Place::Replica(self.open_replica(chapter)?);
        self.places().set(chapter, place.clone());
        Ok(place)
    }

    pub(crate) fn open_replica(self, chapter: &Chapter) -> io::Result<Arc<ReplicaLog<DiskOf<H>>>> {
        let host = self.host();
        ReplicaLog::open(host.chapter_disk(chapter)?, host.replica_options()).map(Arc::new)
    }

    /// Loads all chapters from the disk, after the topics. Returns whether there are any.
    ///
    /// # Errors
    ///
    /// When a file cannot be read. The error names the chapter.
    pub fn load_chapters(self) -> io::Result<bool> {
        let host = self.host();
        let is_stale = self.time_away()? >= self.state().config().forget_after;
        for topic in host.topics() {
            self.discard_copy(&topic).map_err(|error| {
                io::Error::new(error.kind(), format!("topic {}: {error}", topic.name()))
            })?;
        }
        if host.small_files().read(SmallFile::RemainingNodes)?.is_some() {
            host.small_files().remove(SmallFile::RemainingNodes);
        }
        let chapters = host.chapters()?;
        let mut has_chapters = false;
        let in_chapter = |chapter: &Chapter, error: io::Error| {
            io::Error::new(error.kind(), format!("chapter {chapter}: {error}"))
        };
        if !is_stale {
            for chapter in &chapters {
                self.find_own_chapter(chapter).map_err(|error| in_chapter(chapter, error))?;
            }
        }
        for chapter in &chapters {
            has_chapters |=
                self.load_chapter(chapter, is_stale).map_err(|it| in_chapter(chapter, it))?;
        }
        host.replicator().homes_mut().note_id(host.ids().high_water());
        let is_draining = host.replicator().leaving() == Leaving::Drains;
        for topic in host.topics() {
            if is_draining {
                self.note_unexported(&topic, &topic.stored().lock());
            }
            self.fail_back(&topic);
            self.follow_factor(&topic);
            if !topic.stored().lock().inactive_chapters().is_empty() {
                self.state().note_expecting(&topic);
            }
        }
        if host.replicator().has_stale_replicas() {
            warn!(
                "this node was offline for longer than -forget-after; its replicas wait for a node \
                 that knows their state, or for an operator (GET /replicas)"
            );
        }
        Ok(has_chapters)
    }

    /// Loads one chapter. Returns `false` if it was only an empty folder.
    fn load_chapter(self, chapter: &Chapter, is_stale: bool) -> io::Result<bool> {
        let host = self.host();
        let me = self.state().me();
        let disk = host.chapter_disk(chapter)?;
        let file = read_chapter_state(&disk)?;
        if file.is_none() {
            if self.load_forgotten(chapter)? {
                return Ok(true);
            }
            if !has_records(&disk)? {
                return host.remove_chapter(chapter).map(|()| false);
            }
        }
        let mut state = file.and_then(|bytes| ChapterState::decode(&bytes)).unwrap_or_else(|| {
            warn!(%chapter, "the state of a replica is lost; its messages may be redelivered");
            ChapterState::assumed(chapter, me, host.replica_target(&chapter.topic).factor)
        });
        self.convert(chapter, &disk, &mut state)?;
        let replica = self.open_up_to_hole(chapter, &disk, &state)?;
        mutant!(TruncatesAtHole, Salvage::find(disk.clone())?.map(Salvage::remove).transpose()?);
        let set_aside = Salvage::find(disk)?.map(|salvage| salvage.end()).transpose()?;
        let (end, last) = replica.with_log(|log| Ok((log.end(), log.last_found())))?;
        if chapter.writer == me {
            // A power failure may have lost the highest id in use, and `in_order` sorts by id.
            // Records behind a gap do not count here. If the saved mark of the ids is damaged too,
            // and ids were ahead of the clock after a restart, new messages can pass those records.
            host.ids().raise(replica.with_log(|log| Ok(log.highest_found_id()))?);
        }
        self.places().set(chapter, Place::Replica(replica));
        // If no other node has a replica, none can have finished the chapter.
        let is_stale = is_stale && !state.is_only_at(me) && !mutant!(DeliversOldReplicas);
        let must_assume = state.lacks_channels() && chapter.writer == me;
        self.submit(Input::Found { chapter: chapter.clone(), state, end, is_stale });
        self.load_progress(chapter)?;
        if let Some(fingerprint) = last {
            self.submit(Input::LastRecord { chapter, fingerprint });
        }
        if must_assume && let Some(topic) = host.topic(&chapter.topic) {
            let mut channels = Vec::from_iter(topic.stored().lock().channel_names().cloned());
            channels.retain(|name| !name.is_ephemeral());
            self.submit(Input::Assumed { chapter, channels });
        }
        if let Some(end) = set_aside {
            self.submit(Input::SetAside { chapter, end });
        }
        Ok(true)
    }

    /// Opens the log of a chapter at a start. It ends before a gap that another node can fill.
    fn open_up_to_hole(
        self,
        chapter: &Chapter,
        disk: &DiskOf<H>,
        state: &ChapterState,
    ) -> io::Result<Arc<ReplicaLog<DiskOf<H>>>> {
        let found = FoundLog::read(disk)?;
        match state.set_aside_behind_hole(disk, &found) {
            Ok(false) => {
                let options = self.host().replica_options();
                return ReplicaLog::open_found(disk.clone(), options, found).map(Arc::new);
            }
            Ok(true) => {
                warn!(%chapter, "a replica has a gap; other nodes are asked for its messages")
            }
            // The node must start: only consumers can empty a full disk, and syncs may work again.
            Err(error) => error!(%chapter, %error, "cannot repair a replica; its gap is skipped"),
        }
        self.open_replica(chapter)
    }

    /// The replicas that belong to no topic here, for [`ReplicaLog::write_end_mark`].
    pub fn replica_logs(self) -> Vec<Arc<ReplicaLog<DiskOf<H>>>> {
        self.places().replicas()
    }

    /// Tells a topic with `in_order` or `once` of a chapter that this node wrote or delivered. The
    /// topic's journal may lack the last chapter, and its files of ids may lack the last messages.
    fn find_own_chapter(self, chapter: &Chapter) -> io::Result<()> {
        mutant!(ForgetsOldChaptersOnStart, return Ok(()));
        let host = self.host();
        let me = self.state().me();
        let Some(topic) = host.topic(&chapter.topic).filter(|it| it.stored().awaits_chapters())
        else {
            return Ok(());
        };
        if topic.stored().lock().inactive_chapters().contains(&(chapter.name(), true)) {
            return Ok(()); // it has only finished messages
        }
        let disk = host.chapter_disk(chapter)?;
        let state = read_chapter_state(&disk)?.and_then(|bytes| ChapterState::decode(&bytes));
        let primary = state.map_or(chapter.writer, |state| state.term.primary);
        if primary == me || chapter.writer == me {
            topic.stored().found_chapter(chapter.name(), disk, host.now())?;
            // The replicator must know this before it starts to deliver the chapter.
            let is_ordered = topic.stored().lock().may_be_ordered();
            host.replicator().set_ordered(topic.name(), is_ordered);
        }
        Ok(())
    }

    /// Loads a chapter that the other nodes have forgotten. Returns `false` unless its topic still
    /// needs it.
    fn load_forgotten(self, chapter: &Chapter) -> io::Result<bool> {
        let topic = self.host().topic(&chapter.topic);
        let is_forgotten = |topic: &Arc<H::Topic>| {
            topic.stored().lock().inactive_chapters().contains(&(chapter.name(), true))
        };
        let Some(topic) = topic.filter(is_forgotten) else { return Ok(false) };
        self.attach(chapter, &topic, KnownChapter::default())?;
        self.places().set(chapter, Place::Forgotten(topic));
        Ok(true)
    }

    /// Converts the files of format 1 in a chapter's folder. They are removed once the chapter's
    /// state and the topic's journal have all their content.
    fn convert(
        self,
        chapter: &Chapter,
        disk: &DiskOf<H>,
        state: &mut ChapterState,
    ) -> io::Result<()> {
        let host = self.host();
        let found = format_1::read(disk, &disk.list()?)?;
        if found.topic.is_none() && found.channels.is_empty() {
            return Ok(());
        }
        let channels = found.channels.iter();
        let finished = channels.filter_map(|(name, it)| Some((name.clone(), it.state.as_ref()?)));
        state.join_finished(finished.map(|(name, saved)| (name, format_1::finished(saved))));
        let is_saved = host.topic(&chapter.topic).is_none_or(|topic| {
            let stored = topic.stored();
            let owner = host.owner(&topic);
            stored.lock().adopt_chapter(chapter.name(), found);
            stored.save(host.now(), &owner) && stored.sync_all(&owner).is_ok()
        });
        // On a full disk the next start tries again.
        let saved = host.write_state(chapter, &state.encode(), true);
        if is_saved && saved.is_ok() { format_1::remove(disk) } else { Ok(()) }
    }

    /// How long this node was stopped before this start, to a minute.
    fn time_away(self) -> io::Result<Duration> {
        let last = self.host().small_files().read(SmallFile::LastAlive)?;
        let last = last.and_then(|file| String::from_utf8(file).ok()?.trim().parse::<i64>().ok());
        let away = last.map_or(0, |last| self.host().now().wall / NS_PER_SECOND - last);
        Ok(Duration::from_secs(u64::try_from(away).unwrap_or(0)))
    }

    /// The time between two calls of [`note_alive`](Self::note_alive), in whole seconds. The next
    /// start counts its absence from the last one, and must not take a mere restart for longer than
    /// `-forget-after`.
    pub fn alive_period(self) -> Duration {
        let seconds = self.state().config().forget_after.as_secs() / 8;
        Duration::from_secs(seconds.max(1)).min(ALIVE_PERIOD)
    }

    /// Makes the next start take this node for one that has been away for ever, unless
    /// [`note_alive`](Self::note_alive) finds no old replica before that.
    pub(crate) fn note_forgotten(self) {
        warn!(
            "the cluster had forgotten this node; its replicas wait for a node that knows their \
             state, or for an operator (GET /replicas)"
        );
        self.host().small_files().save(SmallFile::LastAlive, "0", true);
    }

    /// Writes the present time to a file, in Unix seconds, for the next start.
    pub fn note_alive(self) {
        // The next start must recognise stale replicas again.
        if self.host().replicator().has_stale_replicas() {
            return;
        }
        let now = (self.host().now().wall / NS_PER_SECOND).to_string();
        self.host().small_files().save(SmallFile::LastAlive, now, false);
    }
}
