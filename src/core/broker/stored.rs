//! A topic with its files. This module defines the order of writes, and handles those that fail.
//!
//! [`StoredTopic::load`] reads the files at a start, and the module `device` syncs them. Nodes and
//! simulated brokers run the same code, on real and on simulated disks.
//!
//! ```text
//! the node's checkpointer -> StoredTopic::round -> save
//!   Topic::checkpoint      takes the changes, under the topic's lock
//!   Journal::append        adds them as one frame, without the lock
//!   Topic::checkpointed    names the finished segments, which are then removed
//! ```
//!
//! A topic of format 1 is converted by its first checkpoint, which writes and syncs the journal and
//! then removes the old files. If both exist after a crash, the journal counts.

mod message_keys;
mod owner;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{
    CHAPTER_STATE_FILE, ChapterName, Disk, Frame, IdFiles, Journal, Lock, LockGuard, Log, LogId,
    LogOptions, Position, StoredMessage, TopicFiles, read_backlog_mark, write_backlog_mark,
};

pub use self::owner::{FileTask, Loss, Notice, TopicOwner};
use crate::topic::recovery::missing;
use crate::{
    BatchEnd, Deleted, Forgotten, KnownChapter, Now, PublishError, ReplicationHandle, Searched,
    Settings, Topic, Wakes,
};

/// Number of quiet rounds after which a topic frees its buffers and file handles, and removes its
/// finished files, except for small ones.
pub const QUIET_ROUNDS_MAX: u64 = 10;

/// For how long a quiet log keeps a small last file whose messages are finished.
pub const SMALL_SEGMENT_TIME: Duration = Duration::from_secs(600);

/// Number of quiet rounds between two checks for messages and files that are too old.
pub const EXPIRY_ROUNDS: u64 = 60;

/// The steps of one round that look for deferred publishes. They read 16 MiB.
const LOOK_AHEAD_STEPS_MAX: usize = 64;

/// Options for a topic's files.
#[derive(Clone, Debug)]
pub struct FileOptions {
    /// The options of the own log and of chapters.
    pub log: LogOptions,
    /// The options of the compacted log and of compacted chapters.
    pub compacted: LogOptions,
    /// `--durability=fsync`: a checkpoint counts as written only after a sync.
    pub is_fsync: bool,
}

/// A topic with its files. The topic is behind a lock that is held only briefly.
pub struct StoredTopic<D: Disk> {
    core: Lock<Topic<D>>,
    /// The disk of the compacted log, or `None` for an ephemeral topic, which has no files.
    compacted: Option<D>,
    pub(crate) options: FileOptions,
    /// This lock is held while files are written, so that an older snapshot never follows a newer
    /// one and nothing is written after a deletion.
    files: Lock<Files<D>>,
    /// Whether the files are being removed or are gone. Syncs check this, because they do not take
    /// the lock `files`.
    pub(crate) is_deleted: AtomicBool,
    /// Whether the start has found no saved state that names the channels.
    pub(crate) lacks_channels: AtomicBool,
    /// Whether data must be written again after a failed sync.
    pub(crate) needs_rewrite: AtomicBool,
    /// Messages appended since the last background sync.
    pub(crate) unsynced: AtomicU64,
    /// Whether the journal has a channel or a pause that is not synced.
    has_unsynced_names: AtomicBool,
    /// Whether anything happened since the last round.
    is_touched: AtomicBool,
    /// Number of rounds in a row without activity.
    quiet_rounds: AtomicU64,
    /// Whether retained messages need each round, even while the topic is quiet.
    expires_soon: AtomicBool,
    /// The size of the files that only the hold has kept at the last save.
    held_bytes: AtomicU64,
    /// Until when a quiet topic keeps its small last files, if it has any.
    keeps_small_until: Lock<Option<Moment>>,
    /// Whether the next compaction of replicated messages includes the newest segments.
    is_thorough: AtomicBool,
    /// Notifies an owner that skips the rounds of idle topics that this topic needs them again.
    on_activity: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

struct Files<D> {
    /// `None` for an ephemeral topic.
    journal: Option<Journal<D>>,
    ids: IdFiles<D>,
    /// The end of the last backlog mark that this process has written.
    marked_until: Position,
    is_gone: bool,
}

impl<D: Disk> StoredTopic<D> {
    /// Loads a topic. Also returns the highest message id found.
    ///
    /// Damaged data is reported to `owner` and skipped. The affected messages are lost or delivered
    /// again.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub fn load(
        name: TopicName,
        files: TopicFiles<D>,
        options: FileOptions,
        settings: Arc<Settings>,
        now: Now,
        owner: &dyn TopicOwner,
    ) -> io::Result<(Self, u64)> {
        let (journal, mut found) = Journal::open(files.journal)?;
        let saved = found.positions_in(LogId::OWN);
        let (log, recovery) = Log::open_with_positions(files.log, options.log.clone(), &saved)?;
        owner.tell(Notice::Opened(&recovery));
        let compacted = if files.compacted.list()?.is_empty() {
            None
        } else {
            let saved = found.positions_in(LogId::COMPACTED);
            let disk = files.compacted.clone();
            Some(Log::open_with_positions(disk, options.compacted.clone(), &saved)?.0)
        };
        found.undeferred = read_backlog_mark(&log);
        for flaw in found.flaws.iter() {
            owner.tell(Notice::Lost(Loss::File(flaw)));
        }
        let logs = [Some(&log), compacted.as_ref()].into_iter().flatten();
        let messages = logs.map(|log| log.end().seq - log.start().seq).sum();
        for (channel, _) in found.channels.iter().filter(|(_, found)| found.state.is_none()) {
            owner.tell(Notice::Lost(Loss::Channel { channel, messages }));
        }
        let is_lost = found.topic.is_none() && (!found.channels.is_empty() || log.end().seq > 0);
        if is_lost {
            owner.tell(Notice::Lost(Loss::Topic));
        }
        let missing = missing(&log, compacted.as_ref(), &found)?;
        for lost in &missing {
            owner.tell(Notice::Lost(Loss::Messages(lost)));
        }
        let is_whole = found.flaws.is_empty()
            && missing.is_empty()
            && found
                .chapters
                .values()
                .all(|it| it.originals_end.is_none_or(|end| end <= log.end().seq));
        // With replication the own log is empty, so an empty log does not prove that there were no
        // channels.
        let lacks_channels = found.topic.is_none();
        let mut core = Topic::recover(name, log, compacted, found, settings, now)?;
        if !is_whole {
            // The copy that an export has left may be all that remains of some messages.
            core.take_copy();
        }
        let highest_id = recovery.highest_id.max(core.highest_pending_id());
        let topic = Self::new(core, Some((journal, files.compacted)), options);
        topic.lacks_channels.store(lacks_channels, std::sync::atomic::Ordering::Relaxed);
        Ok((topic, highest_id))
    }

    /// Creates a topic in an existing directory. An ephemeral topic uses no disk.
    ///
    /// # Errors
    ///
    /// The log cannot be opened.
    pub fn create(
        name: TopicName,
        files: TopicFiles<D>,
        options: FileOptions,
        settings: Arc<Settings>,
    ) -> io::Result<Self> {
        let (log, _) = Log::open(files.log, options.log.clone())?;
        let files = (!name.is_ephemeral()).then(|| (Journal::new(files.journal), files.compacted));
        Ok(Self::new(Topic::new(name, log, settings), files, options))
    }

    pub(crate) fn new(
        mut core: Topic<D>,
        files: Option<(Journal<D>, D)>,
        options: FileOptions,
    ) -> Self {
        let needs_rewrite = AtomicBool::new(core.needs_rewrite());
        let (journal, compacted) = files.unzip();
        let ids = IdFiles::new(core.own_log().disk().clone());
        Self {
            core: Lock::new(core),
            compacted,
            options,
            files: Lock::new(Files {
                journal,
                ids,
                marked_until: Position::default(),
                is_gone: false,
            }),
            is_deleted: AtomicBool::new(false),
            lacks_channels: AtomicBool::new(false),
            needs_rewrite,
            unsynced: AtomicU64::new(0),
            has_unsynced_names: AtomicBool::new(false),
            is_touched: AtomicBool::new(true),
            quiet_rounds: AtomicU64::new(0),
            expires_soon: AtomicBool::new(false),
            held_bytes: AtomicU64::new(0),
            keeps_small_until: Lock::default(),
            is_thorough: AtomicBool::new(false),
            on_activity: OnceLock::new(),
        }
    }

    /// Locks the topic. After a change, call [`touch`](Self::touch) so that the next round saves
    /// it.
    pub fn lock(&self) -> LockGuard<'_, Topic<D>> {
        self.core.lock()
    }

    /// The topic's lock, for owners that must not wait for it with a thread.
    pub const fn shared(&self) -> &Lock<Topic<D>> {
        &self.core
    }

    /// Lets the next round save the topic.
    pub fn touch(&self) {
        if !self.is_touched.swap(true, Ordering::AcqRel) {
            self.report_activity();
        }
    }

    /// Registers `report`, which is called whenever the topic may no longer be
    /// [idle](Self::is_idle). It may run under the topic's locks. Only the first registration has
    /// an effect.
    pub fn on_activity(&self, report: impl Fn() + Send + Sync + 'static) {
        self.on_activity.get_or_init(|| Box::new(report));
    }

    pub(crate) fn report_activity(&self) {
        if let Some(report) = self.on_activity.get() {
            report();
        }
    }

    /// Whether the owner may skip the topic's rounds while the disk is not full. It must then call
    /// [`schedule_expiry`](Self::schedule_expiry) in place of each [`EXPIRY_ROUNDS`] of them.
    pub fn is_idle(&self) -> bool {
        !self.is_touched()
            && self.quiet_rounds() > QUIET_ROUNDS_MAX
            && !self.expires_soon.load(Ordering::Relaxed)
            && !self.needs_rewrite.load(Ordering::Relaxed)
            && self.held_bytes() == 0
    }

    /// The size of the files that only the [hold](crate::Hold) keeps. An idle topic has none.
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Ordering::Relaxed)
    }

    /// Whether messages or files of the topic may become too old.
    pub fn ages(&self) -> bool {
        let keeps_small = self.keeps_small_until.lock().is_some();
        keeps_small || self.lock().ages()
    }

    /// Lets the next round of an idle topic check for messages and files that are too old.
    pub fn schedule_expiry(&self) {
        self.quiet_rounds.store(EXPIRY_ROUNDS - 1, Ordering::Relaxed);
    }

    /// Whether the next round has something to do.
    pub fn is_touched(&self) -> bool {
        self.is_touched.load(Ordering::Relaxed)
    }

    /// Number of rounds in a row without activity.
    pub fn quiet_rounds(&self) -> u64 {
        self.quiet_rounds.load(Ordering::Relaxed)
    }

    /// Runs `work` unless the topic's files are gone. Meanwhile no file is written or removed.
    pub fn unless_gone<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        let files = self.files.lock();
        (!files.is_gone).then(work)
    }

    /// Whether [`takes_lack_of_channels`](Self::takes_lack_of_channels) would return `true`.
    pub fn lacks_channels(&self) -> bool {
        self.lacks_channels.load(Ordering::Relaxed)
    }

    /// Returns `true` once if the start did not find the topic's channels. In that case, create all
    /// channels that other nodes know in one step, or the first one would take all the messages.
    pub fn takes_lack_of_channels(&self) -> bool {
        self.lacks_channels.swap(false, Ordering::Relaxed)
    }

    /// Saves the creation or deletion of a channel. Returns `false` if that failed.
    ///
    /// An ephemeral channel is not saved. While the topic has other channels, saving it is left to
    /// the regular round, because thousands of channels may come and go at once.
    pub fn save_channel(&self, channel: &ChannelName, now: Now, owner: &dyn TopicOwner) -> bool {
        let has_others = || self.lock().channel_names().nth(1).is_some();
        (channel.is_ephemeral() && has_others()) || self.save(now, owner)
    }

    /// Refuses all operations from now on, and calls `remove` for the files. Its argument says
    /// whether the removal must be synced.
    pub fn delete(&self, remove: impl FnOnce(bool)) -> Deleted {
        let deleted = self.lock().exit();
        let mut files = self.files.lock();
        files.is_gone = true;
        self.is_deleted.store(true, Ordering::SeqCst);
        remove(self.options.is_fsync && !mutant!(DeletesWithoutSync));
        deleted
    }

    /// Saves all changes, and then removes finished segments. Returns `false` if a write failed, in
    /// which case the next round tries again.
    pub fn save(&self, now: Now, owner: &dyn TopicOwner) -> bool {
        let mut files = self.files.lock();
        if files.is_gone {
            return false;
        }
        let (checkpoint, is_whole) = {
            let mut core = self.lock();
            let is_whole =
                files.journal.as_ref().is_some_and(|it| it.wants_whole(core.saved_bytes()));
            (core.checkpoint(now, is_whole), is_whole)
        };
        let written = match (&mut files.journal, &checkpoint.frame) {
            (Some(journal), Some(frame)) => {
                self.write(journal, frame, is_whole, checkpoint.has_compacted, owner)
            }
            (None, _) | (_, None) => Ok(()),
        };
        if written.is_err() {
            if let Some(journal) = &mut files.journal {
                journal.miss_frame();
            }
            self.touch(); // the next round tries again
        }
        let ids = self.save_ids(&mut files.ids, now);
        owner.tell(Notice::Tried(
            FileTask::Checkpoint,
            if written.is_ok() { &ids } else { &written },
        ));
        self.mark_backlog(&mut files);
        // Segments are removed even if their dedup ids could not be written, because nothing else
        // frees a full disk.
        let mut core = self.lock();
        let forgotten = core.checkpointed(&checkpoint, written.is_ok());
        self.held_bytes.store(core.held_bytes(), Ordering::Relaxed);
        drop(core);
        for forgotten in forgotten.iter() {
            remove_segments(forgotten, owner);
        }
        written.is_ok()
    }

    /// Notes how much of the topic's own backlog a start need not read, once for each segment.
    fn mark_backlog(&self, files: &mut Files<D>) {
        let mut core = self.lock();
        let Some(range) = core.undeferred_backlog().filter(|it| it.end != files.marked_until)
        else {
            return;
        };
        let disk = core.own_log().disk().clone();
        drop(core);
        // If this fails, the next start only takes longer.
        if write_backlog_mark(&disk, &range).is_ok() {
            files.marked_until = range.end;
        }
    }

    fn write(
        &self,
        journal: &mut Journal<D>,
        frame: &Frame,
        is_whole: bool,
        has_compacted: bool,
        owner: &dyn TopicOwner,
    ) -> io::Result<()> {
        #[cfg(feature = "mutants")]
        let frame = &with_planted_bugs(frame, is_whole);
        if has_compacted {
            self.sync(LogId::COMPACTED, owner)?;
        }
        if !frame.created.is_empty() {
            self.has_unsynced_names.store(true, Ordering::Relaxed);
        }
        let is_durable = self.options.is_fsync || has_compacted;
        if !is_whole {
            return journal.append(frame, is_durable);
        }
        journal.rewrite(frame, is_durable)
    }

    /// The last save before the process ends. Call [`sync_all`](Self::sync_all) afterwards.
    pub fn save_last(&self, now: Now, owner: &dyn TopicOwner) -> bool {
        mutant!(ForgetsAttemptsOnStop, self.lock().forget_attempts());
        self.unless_gone(|| self.lock().own_log().end_preallocation());
        self.lock().touch_grown();
        self.save(now, owner)
    }

    /// Whether written data may not be synced yet.
    pub fn is_unsynced(&self) -> bool {
        self.unsynced_messages() > 0
            || self.files.lock().journal.as_ref().is_some_and(Journal::is_unsynced)
    }

    /// Syncs the logs and the journal before the process ends.
    ///
    /// # Errors
    ///
    /// A sync fails.
    pub fn sync_all(&self, owner: &dyn TopicOwner) -> io::Result<()> {
        // Needed even without new messages: `--durability=memory` may write old ones only now.
        let synced = self.sync_logs(owner);
        self.sync_journal().and(synced)
    }

    /// Saves the next start from reading large last segments, or the zeros at their ends. Call it
    /// at the end of a stop.
    pub fn write_end_marks(&self, owner: &dyn TopicOwner) {
        let log_ids = self.lock().log_ids();
        for log_id in log_ids {
            self.unless_gone(|| {
                if let Some(log) = self.lock().log_mut(log_id) {
                    log.records.end_preallocation();
                }
            });
            let wants_mark =
                self.lock().log_mut(log_id).is_some_and(|it| it.records.wants_end_mark());
            if wants_mark && self.sync(log_id, owner).is_ok() {
                // If this fails, the next start only takes longer.
                let write =
                    || drop(self.lock().log_mut(log_id).map(|it| it.records.write_end_mark()));
                self.unless_gone(write);
            }
        }
    }

    /// Syncs the journal if it has new channels. Otherwise a power failure would lose them, and
    /// their messages with them.
    pub(crate) fn sync_names(&self) -> io::Result<()> {
        if self.has_unsynced_names.swap(false, Ordering::Relaxed) {
            self.sync_journal()
        } else {
            Ok(())
        }
    }

    fn sync_journal(&self) -> io::Result<()> {
        let Files { journal: Some(journal), is_gone: false, .. } = &mut *self.files.lock() else {
            return Ok(());
        };
        journal.sync().inspect_err(|_| self.touch()) // the next round writes it anew
    }

    /// Runs the regular round, which writes a checkpoint and moves old messages to the compacted
    /// log. Returns whether all writes succeeded, or `None` if there was nothing to do.
    ///
    /// If `is_disk_full`, all finished data is removed.
    pub fn round(&self, is_disk_full: bool, now: Now, owner: &dyn TopicOwner) -> Option<bool> {
        self.rewrite_unsynced(owner);
        let quiet_rounds = if self.is_touched.swap(false, Ordering::Relaxed) {
            0
        } else {
            self.quiet_rounds().saturating_add(1)
        };
        self.quiet_rounds.store(quiet_rounds, Ordering::Relaxed);
        let is_quiet = quiet_rounds == QUIET_ROUNDS_MAX;
        let is_aging =
            quiet_rounds > 0 && quiet_rounds.is_multiple_of(EXPIRY_ROUNDS) && self.ages();
        let expires_soon = self.expires_soon.load(Ordering::Relaxed);
        let has_hold_ended = self.held_bytes() > 0 && !self.lock().is_holding();
        // Held chapters are removed only while their topic is not idle.
        self.is_touched.fetch_or(has_hold_ended, Ordering::Relaxed);
        let must_free = is_disk_full || has_hold_ended;
        if quiet_rounds > 0 && !is_quiet && !must_free && !is_aging && !expires_soon {
            return None;
        }
        if is_disk_full
            || is_aging && self.keeps_small_until.lock().is_some_and(|it| it <= now.mono)
        {
            self.lock().give_up_last();
            *self.keeps_small_until.lock() = None;
        } else if is_quiet {
            let has_small = self.lock().give_up_last_unless_small();
            *self.keeps_small_until.lock() = has_small.then(|| now.mono + SMALL_SEGMENT_TIME);
        }
        self.lock().set_disk_full(is_disk_full);
        self.drop_excess(now, owner);
        self.sweep_key_queues(now);
        self.sync_new_retries(owner);
        let mut is_written = self.save(now, owner);
        self.expires_soon.store(self.lock().expires_soon(), Ordering::Relaxed);
        let damaged = self.lock().take_damage();
        owner.tell(Notice::Damaged(&damaged));
        self.is_thorough.fetch_or(is_quiet || is_disk_full, Ordering::Relaxed);
        if self.compact(is_quiet || is_disk_full, owner) {
            is_written = self.save(now, owner);
            // There may be more to move.
            self.is_touched.fetch_or(!is_quiet, Ordering::Relaxed);
            if is_quiet {
                self.quiet_rounds.fetch_sub(1, Ordering::Relaxed);
            }
        } else if is_quiet || is_aging || expires_soon && quiet_rounds > QUIET_ROUNDS_MAX {
            self.unless_gone(|| self.lock().rest());
        }
        Some(is_written)
    }

    /// Runs the regular round for chapters, which ends one compaction and begins the next. Returns
    /// whether there may be [updates](Topic::updates) for the replicas.
    pub fn compact_chapters(
        &self,
        replication: &mut dyn ReplicationHandle<D>,
        owner: &dyn TopicOwner,
    ) -> bool {
        let has_compacted = self.lock().end_compaction(replication);
        if has_compacted {
            self.touch();
            owner.tell(Notice::Compacted);
        }
        let is_thorough = self.is_thorough.load(Ordering::Relaxed);
        if self.lock().is_compacting() || !has_compacted && !is_thorough && self.quiet_rounds() > 0
        {
            return has_compacted;
        }
        let begun = self.lock().begin_compaction(is_thorough, replication);
        // There may be more to move.
        self.is_thorough.fetch_and(matches!(begun, Ok(Some(_))), Ordering::Relaxed);
        let result = match begun {
            Ok(Some(to)) => {
                self.sync(to.log_id, owner).inspect_err(|_| self.lock().abort_compaction())
            }
            Err(PublishError::Disk(error)) => Err(error),
            Ok(None) | Err(_) => Ok(()),
        };
        if result.is_err() {
            self.touch(); // the next round tries again
        }
        owner.tell(Notice::Tried(FileTask::Compaction, &result));
        true
    }

    /// See [`Topic::return_to_channel`]. The messages are synced when this returns.
    ///
    /// # Errors
    ///
    /// The disk fails, or there are too few nodes for the replicas. An ephemeral topic returns
    /// `Unsupported`.
    pub fn return_to_channel(
        &self,
        channel: &str,
        letters: &[StoredMessage<'_>],
        replication: Option<&mut dyn ReplicationHandle<D>>,
        now: Now,
        wakes: &mut Wakes,
        owner: &dyn TopicOwner,
    ) -> Result<Option<BatchEnd>, PublishError> {
        let mut open = || self.open_compacted();
        let given = self.unless_gone(|| {
            self.lock().return_to_channel(channel, letters, &mut open, replication, wakes)
        });
        self.touch();
        let Some(stored) = given.transpose()?.flatten() else { return Ok(None) };
        self.sync(stored.log_id, owner)?;
        if self.save(now, owner) {
            Ok(Some(stored))
        } else {
            Err(io::Error::other("cannot write a checkpoint").into())
        }
    }

    fn open_compacted(&self) -> io::Result<Log<D>> {
        let compacted = self.compacted.clone().ok_or(io::ErrorKind::Unsupported)?;
        Ok(Log::open(compacted, self.options.compacted.clone())?.0)
    }

    /// Gives a chapter that another process wrote to the channels. Returns the channels that were
    /// created for it.
    ///
    /// # Errors
    ///
    /// The log cannot be read; or as [`Topic::add_chapter`].
    pub fn add_chapter(
        &self,
        name: ChapterName,
        mut log: Log<D>,
        mut known: KnownChapter,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<Vec<ChannelName>> {
        self.recall_chapter(name, &mut log, now)?;
        let assumed = self.lock().assume_channels(name, &mut known);
        known.replayed = crate::replay_marks::reopen_replayed(&mut known.channels);

        self.lock().renumber_compacted(name, &known);
        let from = self.lock().search_from(name, &known);
        let mut searched = Searched::new(log, from, &known, now)?;
        let positions = self.lock().saved_positions(name);
        searched.find_jobs(&known, &positions)?;
        let mut core = self.lock();
        let leases = std::mem::take(&mut known.leases);
        let created = core.add_chapter(name, searched, known, now, wakes)?;
        // Under the same lock, so that no other message takes their keys or places.
        for (channel, leases) in &leases {
            core.hold(channel, leases, now);
        }
        core.announce_channels(name, assumed);
        core.wake_for_free_keys(wakes);
        self.needs_rewrite.fetch_or(core.needs_rewrite(), Ordering::Relaxed);
        self.touch();
        Ok(created)
    }

    /// Removes a chapter from the topic, and ends all writes to its files. Take the
    /// [updates](Topic::updates) first. With `is_kept`, the files stay as a replica for another
    /// primary. Returns the log, if the topic had the chapter.
    ///
    /// # Errors
    ///
    /// A chapter that is kept cannot be written or synced. It then stays in the topic.
    pub fn close_chapter(
        &self,
        name: ChapterName,
        is_kept: bool,
        wakes: &mut Wakes,
        owner: &dyn TopicOwner,
    ) -> io::Result<Option<Log<D>>> {
        let Some((id, _)) = self.lock().chapter(name) else { return Ok(None) };
        if is_kept {
            // With `--durability=memory`, some records may exist only in memory.
            self.lock().log_mut(id).map_or(Ok(()), |log| log.records.flush())?;
            self.sync(id, owner)?;
        }
        let _files = self.files.lock();
        let device = self.device(id);
        let _no_sync = device.lock();
        let mut core = self.lock();
        // These files have waited for the next checkpoint, and nobody would free them again.
        let expired = if is_kept { core.release_expired(id) } else { None };
        let log = core.remove_chapter(id, wakes);
        drop(core);
        if let Some(expired) = expired {
            remove_segments(&expired, owner);
        }
        for log in log.iter() {
            log.disk().close_idle();
        }
        self.touch();
        Ok(log)
    }

    /// Drops messages that are too old or exceed a limit. It works in steps, and releases the lock
    /// between them.
    fn drop_excess(&self, now: Now, owner: &dyn TopicOwner) {
        if !self.lock().has_limits() {
            return;
        }
        // The next pull meets the same error and reports it.
        while self.lock().drop_excess(now).unwrap_or(false) {}
        if self.lock().takes_first_loss() {
            owner.tell(Notice::LimitReached);
        }
    }

    /// Looks for deferred publishes that channels lack, and releases the lock between the steps.
    /// Returns whether it has read any records. The caller must then reschedule the topic's timer.
    pub fn look_ahead(&self, now: Now) -> bool {
        if !self.is_touched() && self.quiet_rounds() > 0 {
            return false;
        }
        let steps = (0..LOOK_AHEAD_STEPS_MAX).take_while(|_| self.lock().look_ahead(now)).count();
        if steps > 0 {
            self.touch();
        }
        steps > 0
    }

    /// Moves old unfinished messages to the compacted log. Returns whether there were any.
    fn compact(&self, is_thorough: bool, owner: &dyn TopicOwner) -> bool {
        let mut open = || self.open_compacted();
        let moved = self.unless_gone(|| self.lock().compact(is_thorough, &mut open));
        let (has_compacted, result) = match moved.unwrap_or(Ok(false)) {
            Ok(has_compacted) => (has_compacted, Ok(())),
            Err(error) => (false, Err(error)),
        };
        if result.is_err() {
            self.touch(); // the next round tries again
        }
        owner.tell(Notice::Tried(FileTask::Compaction, &result));
        if has_compacted {
            owner.tell(Notice::Compacted);
        }
        has_compacted
    }
}

fn remove_segments<D: Disk>(forgotten: &Forgotten<D>, owner: &dyn TopicOwner) {
    let Forgotten { disk, segments, has_replicas } = forgotten;
    // The chapter's state shows that the records are finished. Without it, a start would mistake
    // the gap for damage.
    let synced = if *has_replicas { disk.sync_replaced(&[CHAPTER_STATE_FILE]) } else { Ok(()) };
    for segment in segments {
        let removed = synced.is_ok().then(|| disk.remove(segment));
        if let Err(error) = removed.as_ref().unwrap_or(&synced) {
            owner.tell(Notice::NotRemoved { segment, error });
        }
    }
}

/// Implements the planted bugs `CheckpointOmitsPending` and `IgnoresFailedCheckpoint`.
#[cfg(feature = "mutants")]
fn with_planted_bugs(frame: &Frame, is_whole: bool) -> Frame {
    let mut frame = frame.clone();
    mutant!(
        CheckpointOmitsPending,
        for (_, entry) in &mut frame.channels {
            entry.state.pending.clear();
        }
    );
    mutant!(
        IgnoresFailedCheckpoint && !is_whole,
        frame.channels.retain(|(name, _)| frame.created.contains(name))
    );
    frame
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use grapevine_protocol::Moment;
    use grapevine_storage::{Batch, MemoryDisk, Mode};

    use super::*;
    use crate::Notice;
    use crate::TopicOwner;
    use crate::edge_tests::settings;
    use crate::{IdSource, Loss};

    static IDS: IdSource = IdSource::new(1, 0);
    const NOW: Now = Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 };

    /// Records losses.
    #[derive(Default)]
    struct Owner {
        losses: Mutex<Vec<String>>,
    }

    impl TopicOwner for Owner {
        fn tell(&self, notice: Notice<'_>) {
            if let Notice::Lost(loss) = notice {
                let text = match loss {
                    Loss::Channel { channel, messages } => {
                        format!("{channel} gets {messages} again")
                    }
                    other => format!("{other:?}"),
                };
                self.losses.lock().push(text);
            }
        }
    }

    fn files() -> TopicFiles<MemoryDisk> {
        let disk = MemoryDisk::default();
        TopicFiles { log: disk.clone(), compacted: MemoryDisk::default(), journal: disk }
    }

    fn options(mode: Mode) -> FileOptions {
        let log = LogOptions { mode, segment_bytes_max: 10_000, cache: Arc::default() };
        let compacted = LogOptions { mode: Mode::WriteThrough, ..log.clone() };
        FileOptions { log, compacted, is_fsync: false }
    }

    fn name() -> TopicName {
        TopicName::new("t").expect("a name")
    }

    /// A topic with a channel `c`.
    fn topic(files: &TopicFiles<MemoryDisk>, mode: Mode) -> StoredTopic<MemoryDisk> {
        let topic =
            StoredTopic::create(name(), files.clone(), options(mode), settings(100)).unwrap();
        let channel = ChannelName::new("c").expect("a name");
        assert!(topic.lock().create_channel(&channel, NOW, &mut Wakes::default()));
        assert!(topic.save_channel(&channel, NOW, &Owner::default()));
        topic
    }

    fn publish(topic: &StoredTopic<MemoryDisk>) {
        let mut batch = Batch::new();
        batch.push(b"message", 0);
        topic.lock().publish(&mut batch, &IDS, NOW, &mut Wakes::default()).unwrap();
        topic.appended(1);
        topic.touch();
    }

    /// Loads the topic. Returns the depth of its channel, and the losses found.
    fn load(files: &TopicFiles<MemoryDisk>) -> (u64, Vec<String>) {
        let owner = Owner::default();
        let options = options(Mode::WriteThrough);
        let loaded = StoredTopic::load(name(), files.clone(), options, settings(100), NOW, &owner);
        let depth = loaded.unwrap().0.lock().stats(NOW, &|_| true).channels[0].depth;
        (depth, owner.losses.into_inner())
    }

    #[test]
    fn a_bad_first_block_in_the_only_file_costs_only_the_messages_in_it() {
        let files = files();
        let owner = Owner::default();
        let topic = topic(&files, Mode::WriteThrough);
        for _ in 0..250 {
            publish(&topic);
        }
        topic.lock().empty_channel("c", &mut Wakes::default());
        for _ in 0..100 {
            publish(&topic);
        }
        assert!(topic.save_last(NOW, &owner));
        let mut segments = files.log.list().unwrap();
        segments.retain(|name| name.ends_with(".seg"));
        assert_eq!(segments, ["00000000000000000212.seg"], "no other file tells where it begins");

        files.log.damage(&segments[0], |bytes| bytes[..512].fill(0));

        assert_eq!(load(&files), (100, Vec::new()));
    }

    #[test]
    fn a_clean_stop_syncs_what_was_only_in_memory() {
        let files = files();
        let owner = Owner::default();
        let topic = topic(&files, Mode::WriteBehind { messages_max: 10 });
        publish(&topic);
        assert!(topic.sync_now(&owner).is_some(), "the message is only in memory");
        assert_eq!(topic.round(false, NOW, &owner), Some(true));

        topic.lock().exit();
        topic.lock().flush().unwrap();
        assert!(topic.save_last(NOW, &owner));
        topic.sync_all(&owner).unwrap();
        files.log.crash(&mut |_| 0);
        assert_eq!(load(&files), (1, Vec::new()));
    }

    #[test]
    fn a_start_after_a_crash_does_not_read_the_backlog_of_a_channel() {
        let files = files();
        let topic = topic(&files, Mode::WriteThrough);
        for _ in 0..20_000 {
            publish(&topic);
        }
        topic.round(false, NOW, &Owner::default());
        let before = files.log.bytes_read();
        assert_eq!(load(&files), (20_000, Vec::new()));
        let read = files.log.bytes_read() - before;
        assert!(read < files.log.bytes() / 10, "{read} of {} bytes", files.log.bytes());
    }

    /// A topic without a channel: 20,000 messages, a deferred one, and 500 more.
    fn files_with_a_backlog() -> TopicFiles<MemoryDisk> {
        let files = files();
        let options = options(Mode::WriteThrough);
        let topic = StoredTopic::create(name(), files.clone(), options, settings(100)).unwrap();
        for _ in 0..20_000 {
            publish(&topic);
        }
        let mut batch = Batch::new();
        batch.push(b"later", NOW.wall + 60_000_000_000);
        topic.lock().publish(&mut batch, &IDS, NOW, &mut Wakes::default()).unwrap();
        for _ in 0..500 {
            publish(&topic);
        }
        topic.round(false, NOW, &Owner::default());
        files
    }

    /// Starts the topic. Returns the waiting and the deferred messages of its first channel.
    fn load_for_a_new_channel(files: &TopicFiles<MemoryDisk>) -> (u64, u64) {
        let options = options(Mode::WriteThrough);
        let owner = Owner::default();
        let loaded = StoredTopic::load(name(), files.clone(), options, settings(100), NOW, &owner);
        let (topic, _) = loaded.unwrap();
        let mut core = topic.lock();
        core.create_channel(&ChannelName::new("c").unwrap(), NOW, &mut Wakes::default());
        let channel = core.stats(NOW, &|_| true).channels.remove(0);
        (channel.depth, channel.deferred_count)
    }

    #[test]
    fn a_start_reads_the_backlog_of_a_topic_only_from_its_first_deferred_publish_on() {
        let files = files_with_a_backlog();
        assert_eq!(load_for_a_new_channel(&files), (20_500, 1));
        let read = files.log.bytes_read();
        assert!(read < files.log.bytes() / 10, "{read} of {} bytes", files.log.bytes());
    }

    #[test]
    fn a_backlog_mark_is_removed_if_the_log_has_lost_its_range() {
        let files = files_with_a_backlog();
        let segments = files.log.list().unwrap().into_iter().filter(|it| it.ends_with(".seg"));
        for segment in segments.skip(50) {
            files.log.remove(&segment).unwrap();
        }
        load_for_a_new_channel(&files);
        assert_eq!(files.log.read("backlog-mark").unwrap(), None);
    }

    #[test]
    fn a_flipped_byte_in_the_journal_loses_no_channel_and_no_message() {
        let files = files();
        let topic = topic(&files, Mode::WriteThrough);
        publish(&topic);
        topic.save_last(NOW, &Owner::default());
        for at in 0..files.journal.read("journal").unwrap().unwrap().len() {
            let disk = files.log.snapshot();
            disk.damage("journal", |bytes| bytes[at] ^= 0x10);
            let files =
                TopicFiles { log: disk.clone(), journal: disk, compacted: files.compacted.clone() };
            assert_eq!(load(&files).0, 1, "byte {at}");
        }
    }

    #[test]
    fn nothing_is_written_after_a_deletion() {
        let files = files();
        let owner = Owner::default();
        let topic = topic(&files, Mode::WriteThrough);
        publish(&topic);
        topic.delete(|_| {
            for name in files.log.list().unwrap().iter() {
                files.log.remove(name).unwrap();
            }
        });
        topic.round(false, NOW, &owner);
        assert!(!topic.save_last(NOW, &owner));
        assert_eq!(files.log.list().unwrap(), Vec::<String>::new());
    }
}
