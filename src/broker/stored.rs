//! A topic with its files. Defines the order of writes, and handles failed ones.
//!
//! `load` reads the files at a start, `device` syncs them. Nodes and simulated brokers run this
//! code, on real and on simulated disks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use grapevine_protocol::{ChannelName, TopicName};
use grapevine_storage::{ChannelSave, Disk, Lock, Log, LogOptions, TopicFiles};
use parking_lot::MutexGuard;

use crate::{
    Checkpoint, Deleted, FileTask, Notice, Now, Settings, Topic, TopicOwner, Wakes, WhichLog,
};

/// Number of quiet rounds after which a topic frees its buffers and file handles, and removes all
/// finished files.
pub const QUIET_ROUNDS_MAX: u64 = 10;

/// Number of quiet rounds between two checks for messages and files that are too old.
const EXPIRY_ROUNDS: u64 = 60;

/// Options for a topic's files.
#[derive(Clone, Debug)]
pub struct FileOptions {
    /// Options of the log.
    pub log: LogOptions,
    /// Options of the side log.
    pub side: LogOptions,
    /// `--durability=fsync`: a checkpoint counts as written only after a sync.
    pub is_fsync: bool,
}

/// A broker's topic behind a short lock, with its files.
pub struct StoredTopic<D: Disk> {
    core: Lock<Topic<D>>,
    /// `None` for an ephemeral topic, which has no files.
    files: Option<TopicFiles<D>>,
    options: FileOptions,
    /// Whether other nodes have copies.
    pub(crate) is_chapter: bool,
    /// Held while files are written. So an older snapshot never overwrites a newer one, and nothing
    /// is written after a deletion. `true` once the topic's files are gone.
    is_gone: Lock<bool>,
    /// Whether the files are being removed or gone. For syncs, which do not wait for `is_gone`.
    pub(crate) is_deleted: AtomicBool,
    /// One for each log, held during a sync until the log has the result. The system reports a
    /// failure only once, so a second sync would seem to succeed.
    pub(crate) device: [Lock<()>; 2],
    /// Whether data must be written again after a failed sync.
    pub(crate) is_doubtful: AtomicBool,
    /// Messages appended since the last background sync.
    pub(crate) unsynced: AtomicU64,
    /// Whether a checkpoint was written and not synced.
    has_unsynced_checkpoint: AtomicBool,
    /// Whether anything happened since the last round.
    is_touched: AtomicBool,
    /// Number of rounds in a row without activity.
    quiet_rounds: AtomicU64,
}

impl<D: Disk> StoredTopic<D> {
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
        let (log, _) = Log::open(files.log.clone(), options.log.clone())?;
        let files = (!name.is_ephemeral()).then_some(files);
        Ok(Self::new(Topic::new(name, log, settings), files, options))
    }

    pub(crate) fn new(core: Topic<D>, files: Option<TopicFiles<D>>, options: FileOptions) -> Self {
        let is_doubtful = AtomicBool::new(core.is_doubtful());
        Self {
            core: Lock::new(core),
            files,
            options,
            is_chapter: false,
            is_gone: Lock::new(false),
            is_deleted: AtomicBool::new(false),
            device: Default::default(),
            is_doubtful,
            unsynced: AtomicU64::new(0),
            has_unsynced_checkpoint: AtomicBool::new(false),
            is_touched: AtomicBool::new(true),
            quiet_rounds: AtomicU64::new(0),
        }
    }

    /// Locks the topic. After a change, call [`touch`](Self::touch); then the next round saves it.
    pub fn lock(&self) -> MutexGuard<'_, Topic<D>> {
        self.core.lock()
    }

    /// Lets the next round save the topic.
    pub fn touch(&self) {
        self.is_touched.store(true, Ordering::Relaxed);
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
        let is_gone = self.is_gone.lock();
        (!*is_gone).then(work)
    }

    fn has_channel(&self, channel: &str) -> bool {
        self.lock().has_channel(channel)
    }

    /// Saves a new channel; `false` if that failed.
    pub fn channel_created(&self, channel: &ChannelName, now: Now, owner: &dyn TopicOwner) -> bool {
        let is_written = self.save_channels(channel.is_ephemeral(), now, owner);
        let marked = self.unless_gone(|| match &self.files {
            // With a mark, the next start knows the channel even without its checkpoint.
            Some(files) if !channel.is_ephemeral() && self.has_channel(channel) => {
                files.mark_channel(channel)
            }
            Some(_) | None => Ok(()),
        });
        if let Some(marked @ Err(_)) = &marked {
            owner.tell(Notice::Tried(FileTask::Checkpoint, marked));
        }
        is_written
    }

    /// Saves that a channel was deleted, then calls `remove` for its files. Does not call it if the
    /// channel exists again by now, with files of its own, or if the topic is gone.
    pub fn channel_deleted(
        &self,
        channel: &str,
        is_ephemeral: bool,
        now: Now,
        owner: &dyn TopicOwner,
        remove: impl FnOnce(),
    ) {
        // First the topic's state: without channels, new messages wait in the topic.
        self.save_channels(is_ephemeral, now, owner);
        self.unless_gone(|| {
            if !self.has_channel(channel) {
                remove();
            }
        });
    }

    /// Saves that a channel was created or deleted.
    ///
    /// An ephemeral channel has no file. While there are others, the regular round saves the topic:
    /// thousands of channels may come and go together.
    fn save_channels(&self, is_ephemeral: bool, now: Now, owner: &dyn TopicOwner) -> bool {
        let has_others = || self.lock().channel_names().nth(1).is_some();
        (is_ephemeral && has_others()) || self.save(now, owner)
    }

    /// Refuses all operations from now on, and calls `remove` for the files.
    pub fn delete(&self, remove: impl FnOnce()) -> Deleted {
        let deleted = self.lock().exit();
        let mut is_gone = self.is_gone.lock();
        *is_gone = true;
        self.is_deleted.store(true, Ordering::SeqCst);
        remove();
        deleted
    }

    /// Saves all changes, then removes finished segments. `false` if a write failed; the next round
    /// tries again.
    pub fn save(&self, now: Now, owner: &dyn TopicOwner) -> bool {
        self.save_files(self.options.is_fsync, now, owner)
    }

    /// The last save before the process ends. Call [`sync_all`](Self::sync_all) afterwards.
    pub fn save_last(&self, now: Now, owner: &dyn TopicOwner) -> bool {
        mutant!(Y04, self.lock().forget_attempts());
        self.lock().touch_grown();
        // With `--durability=fsync`, each file is synced before it replaces the old one. After a
        // failed sync the old file stays, so the next start reads only what is on the device.
        self.save_files(self.options.is_fsync, now, owner)
    }

    fn save_files(&self, is_durable: bool, now: Now, owner: &dyn TopicOwner) -> bool {
        let is_gone = self.is_gone.lock();
        if *is_gone {
            return false;
        }
        let checkpoint = self.lock().checkpoint(now, false);
        let is_durable = is_durable || checkpoint.has_side;
        if !is_durable && (checkpoint.state.is_some() || !checkpoint.channels.is_empty()) {
            self.has_unsynced_checkpoint.store(true, Ordering::Relaxed);
        }
        let written = self.files.as_ref().map_or(Ok(()), |files| {
            if checkpoint.has_side {
                self.sync(WhichLog::Side, owner)?;
            }
            write(files, &checkpoint, is_durable, owner)?;
            let must_sync = self.is_chapter && self.lock().would_release(&checkpoint);
            if must_sync { files.sync_checkpoints() } else { Ok(()) }
        });
        if written.is_err() {
            self.touch(); // the next round tries again
        }
        owner.tell(Notice::Tried(FileTask::Checkpoint, &written));
        let (forgotten, disk, side_disk) = {
            let mut core = self.lock();
            let forgotten = core.checkpointed(&checkpoint, written.is_ok());
            let (disk, side_disk) = core.disks();
            (forgotten, disk, side_disk)
        };
        // Removed through the log's own disks, which would otherwise keep the files open.
        remove_segments(&disk, &forgotten.log, owner);
        if let Some(side_disk) = side_disk {
            remove_segments(&side_disk, &forgotten.side, owner);
        }
        written.is_ok()
    }

    /// Whether written data may not be synced yet.
    pub fn is_unsynced(&self) -> bool {
        self.unsynced_messages() > 0 || self.has_unsynced_checkpoint.load(Ordering::Relaxed)
    }

    /// Syncs the log and the checkpoints before the process ends.
    ///
    /// # Errors
    ///
    /// A sync fails.
    pub fn sync_all(&self, owner: &dyn TopicOwner) -> io::Result<()> {
        // Needed even without new messages: `--durability=memory` may write old ones only now.
        let synced = self.sync(WhichLog::Main, owner);
        if let Some(files) = &self.files
            && self.has_unsynced_checkpoint.swap(false, Ordering::Relaxed)
        {
            files.sync_checkpoints()?;
        }
        synced
    }

    /// The regular round: writes a checkpoint, and moves old messages to the side log. Returns
    /// whether all writes succeeded; `None` if there was nothing to do.
    ///
    /// `lacks_room`: the disk is full, so all finished data must go.
    pub fn round(&self, lacks_room: bool, now: Now, owner: &dyn TopicOwner) -> Option<bool> {
        self.mend(owner);
        let quiet_rounds = match self.is_touched.swap(false, Ordering::Relaxed) {
            true => 0,
            false => self.quiet_rounds().saturating_add(1),
        };
        self.quiet_rounds.store(quiet_rounds, Ordering::Relaxed);
        let is_quiet = quiet_rounds == QUIET_ROUNDS_MAX;
        let is_aging =
            quiet_rounds > 0 && quiet_rounds.is_multiple_of(EXPIRY_ROUNDS) && self.lock().ages();
        if quiet_rounds > 0 && !is_quiet && !lacks_room && !is_aging {
            return None;
        }
        if is_quiet || lacks_room {
            self.lock().give_up_last();
        }
        self.lock().retention.yields = lacks_room;
        self.drop_excess(now, owner);
        let mut is_written = self.save(now, owner);
        let damaged = self.lock().take_damage();
        owner.tell(Notice::Damaged(&damaged));
        if self.make_room(is_quiet || lacks_room, owner) {
            is_written = self.save(now, owner);
            // There may be more to move.
            self.is_touched.store(!is_quiet, Ordering::Relaxed);
            self.quiet_rounds.fetch_sub(u64::from(is_quiet), Ordering::Relaxed);
        } else if is_quiet || is_aging {
            self.lock().rest();
        }
        Some(is_written)
    }

    /// See [`Topic::give`]. The message is safe once [`save`](Self::save) has succeeded.
    ///
    /// # Errors
    ///
    /// The disk's error; `Unsupported` for an ephemeral topic.
    pub fn give(
        &self,
        channel: &str,
        letter: (u64, i64, &[u8]),
        wakes: &mut Wakes,
    ) -> io::Result<bool> {
        let Some(files) = &self.files else { return Err(io::ErrorKind::Unsupported.into()) };
        let side_options = &self.options.side;
        let mut open = || Log::open(files.side.clone(), side_options.clone()).map(|(log, _)| log);
        let given = self.unless_gone(|| self.lock().give(channel, letter, &mut open, wakes));
        self.touch();
        given.unwrap_or(Ok(false))
    }

    /// Drops messages that are too old or too many, in steps. The lock is free between two steps.
    fn drop_excess(&self, now: Now, owner: &dyn TopicOwner) {
        if !self.lock().is_bounded() {
            return;
        }
        // The next pull meets the same error and reports it.
        while self.lock().drop_excess(now).unwrap_or(false) {}
        // The topic reports the losses of its chapters.
        if !self.is_chapter && self.lock().takes_first_loss() {
            owner.tell(Notice::Bounded);
        }
    }

    /// Moves old unfinished messages to the side log. Returns whether there were any.
    fn make_room(&self, is_thorough: bool, owner: &dyn TopicOwner) -> bool {
        // The places of a chapter's messages are the same at every node.
        let Some(files) = self.files.as_ref().filter(|_| !self.is_chapter) else { return false };
        let side_options = &self.options.side;
        let mut open = || Log::open(files.side.clone(), side_options.clone()).map(|(log, _)| log);
        let moved = self.unless_gone(|| self.lock().relocate(is_thorough, &mut open));
        let (has_moved, result) = match moved.unwrap_or(Ok(false)) {
            Ok(has_moved) => (has_moved, Ok(())),
            Err(error) => (false, Err(error)),
        };
        if result.is_err() {
            self.touch(); // the next round tries again
        }
        owner.tell(Notice::Tried(FileTask::Move, &result));
        if has_moved {
            owner.tell(Notice::Moved);
        }
        has_moved
    }
}

/// Writes the changed channels, then the topic's state.
fn write<D: Disk>(
    files: &TopicFiles<D>,
    checkpoint: &Checkpoint,
    is_durable: bool,
    owner: &dyn TopicOwner,
) -> io::Result<()> {
    for (channel, save) in &checkpoint.channels {
        write_channel(files, channel, save, is_durable, owner)?;
    }
    match &checkpoint.state {
        Some(state) => files.write_state(&state.encode(), is_durable),
        None => Ok(()),
    }
}

fn write_channel<D: Disk>(
    files: &TopicFiles<D>,
    channel: &ChannelName,
    save: &ChannelSave,
    is_durable: bool,
    owner: &dyn TopicOwner,
) -> io::Result<()> {
    mutant!(Y02, return files.save_channel(channel, &without_entries(save), is_durable));
    mutant!(Y09 && files.load_channel(channel).is_ok_and(|stored| !stored.is_gone), return Ok(()));
    if let ChannelSave::Changes { .. } = save {
        owner.before_changes(channel)?;
    }
    files.save_channel(channel, save, is_durable)?;
    if let ChannelSave::Whole { had_changes: true, .. } = save {
        owner.after_changes(channel);
    }
    Ok(())
}

fn remove_segments<D: Disk>(disk: &D, names: &[String], owner: &dyn TopicOwner) {
    for segment in names {
        if let Err(error) = disk.remove(segment) {
            owner.tell(Notice::NotRemoved { segment, error: &error });
        }
    }
}

/// The bug Y02.
#[cfg(feature = "mutants")]
fn without_entries(save: &ChannelSave) -> ChannelSave {
    let mut save = save.clone();
    match &mut save {
        ChannelSave::Whole { state, .. } => state.entries.clear(),
        ChannelSave::Changes { changes, .. } => changes.entries.clear(),
    }
    save
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use std::time::Duration;

    use grapevine_protocol::Moment;
    use grapevine_storage::{Batch, MemoryDisk, Mode, Ranges};

    use super::*;
    use crate::{IdSource, KnownChapter, Loss};

    static IDS: IdSource = IdSource::new(1, 0);
    const NOW: Now = Now { mono: Moment(1), wall: 1_800_000_000_000_000_000 };

    /// Records losses. Refuses files of changes while `refuses_changes` is set.
    #[derive(Default)]
    struct Owner {
        losses: Mutex<Vec<String>>,
        refuses_changes: AtomicBool,
    }

    impl TopicOwner for Owner {
        fn tell(&self, notice: Notice<'_>) {
            if let Notice::Lost(loss) = notice {
                let text = match loss {
                    Loss::Checkpoint { channel, error: None, messages } => {
                        format!("{channel} gets {messages} again")
                    }
                    other => format!("{other:?}"),
                };
                self.losses.lock().push(text);
            }
        }

        fn before_changes(&self, _: &ChannelName) -> io::Result<()> {
            match self.refuses_changes.load(Ordering::Relaxed) {
                true => Err(io::ErrorKind::StorageFull.into()),
                false => Ok(()),
            }
        }

        fn after_changes(&self, _: &ChannelName) {}
    }

    fn files() -> TopicFiles<MemoryDisk> {
        let disk = MemoryDisk::default();
        TopicFiles { log: disk.clone(), side: MemoryDisk::default(), checkpoints: disk }
    }

    fn options(mode: Mode) -> FileOptions {
        let log = LogOptions { mode, segment_bytes_max: 10_000, cache: Arc::default() };
        let side = LogOptions { mode: Mode::WriteThrough, ..log.clone() };
        FileOptions { log, side, is_fsync: false }
    }

    fn settings() -> Arc<Settings> {
        Arc::new(Settings {
            mem_queue_size: 100,
            msg_timeout_max: Duration::from_secs(900),
            channel_consumers_max: 0,
            latency_window: None,
            clock_steps: Default::default(),
        })
    }

    fn name() -> TopicName {
        TopicName::new("t").expect("a name")
    }

    /// A topic with a channel `c`.
    fn topic(files: &TopicFiles<MemoryDisk>, mode: Mode) -> StoredTopic<MemoryDisk> {
        let topic = StoredTopic::create(name(), files.clone(), options(mode), settings()).unwrap();
        let channel = ChannelName::new("c").expect("a name");
        assert!(topic.lock().create_channel(&channel, NOW, &mut Wakes::default()));
        assert!(topic.channel_created(&channel, NOW, &Owner::default()));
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
        let loaded = StoredTopic::load(name(), files.clone(), options, settings(), NOW, &owner);
        let depth = loaded.unwrap().0.lock().stats(NOW, &|_| true).channels[0].depth;
        (depth, owner.losses.into_inner())
    }

    #[test]
    fn an_orderly_stop_brings_to_the_device_what_was_only_in_memory() {
        let (files, owner) = (files(), Owner::default());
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
    fn a_channel_without_its_checkpoint_is_known_and_gets_everything_again() {
        let files = files();
        let topic = topic(&files, Mode::WriteThrough);
        publish(&topic);
        topic.save(NOW, &Owner::default());
        files.checkpoints.remove("c.channel").unwrap();
        assert_eq!(load(&files), (1, vec!["c gets 1 again".to_owned()]));
    }

    #[test]
    fn changes_are_not_written_while_older_builds_could_open_them() {
        let (files, owner) = (files(), Owner::default());
        let topic = topic(&files, Mode::WriteThrough);
        topic.lock().set_whole_bytes_max(0);
        let has_changes = || files.checkpoints.read("c.changes").unwrap().is_some();
        let save = || {
            publish(&topic);
            topic.lock().touch_grown();
            topic.save(NOW, &owner)
        };
        assert!(save() && !has_changes(), "the first checkpoint is whole");
        owner.refuses_changes.store(true, Ordering::Relaxed);
        assert!(!save() && !has_changes());
        owner.refuses_changes.store(false, Ordering::Relaxed);
        assert!(save() && !has_changes(), "the one after a failure is whole");
        assert!(save() && has_changes());
    }

    #[test]
    fn a_chapter_that_lost_its_end_with_the_power_gets_it_from_another_copy() {
        let (other, files, owner) = (files(), files(), Owner::default());
        let writer = topic(&other, Mode::WriteThrough);
        (0..6).for_each(|_| publish(&writer));
        let send = |to: &StoredTopic<MemoryDisk>, bytes_max: usize| {
            let (mut bytes, end) = (Vec::new(), to.lock().end());
            let span = writer.lock().read_span(end, bytes_max, &mut bytes).unwrap().unwrap();
            to.lock().append_span(span, &bytes, NOW, &mut Wakes::default()).unwrap();
        };
        let send_all = |to: &StoredTopic<MemoryDisk>| {
            while to.lock().end() < writer.lock().end() {
                send(to, 10_000);
            }
        };
        let copy = topic(&files, Mode::WriteThrough).as_chapter();
        send(&copy, 1);
        copy.sync_all(&owner).unwrap();
        let kept = copy.lock().end();
        send_all(&copy);
        copy.lock().touch_grown();
        assert!(copy.save(NOW, &owner));
        files.checkpoints.sync_replaced(&["c.channel", "topic.state"]).unwrap();
        files.log.crash(&mut |_| 0);

        let options = options(Mode::WriteThrough);
        let channels = [(ChannelName::new("c").expect("a name"), Ranges::new())].into();
        let known = KnownChapter { channels: &channels, is_early: false, tries: None };
        let loaded =
            StoredTopic::load_chapter(name(), files, options, settings(), NOW, &owner, known);
        let copy = loaded.unwrap().0;
        assert_eq!(copy.lock().end(), kept, "not where the checkpoint says");
        send_all(&copy);
        assert_eq!(copy.lock().stats(NOW, &|_| true).channels[0].depth, 6);
    }

    #[test]
    fn nothing_is_written_after_a_deletion() {
        let (files, owner) = (files(), Owner::default());
        let topic = topic(&files, Mode::WriteThrough);
        publish(&topic);
        topic.delete(|| {
            files.log.list().unwrap().iter().for_each(|name| files.log.remove(name).unwrap());
        });
        topic.round(false, NOW, &owner);
        assert!(!topic.save_last(NOW, &owner));
        assert_eq!(files.log.list().unwrap(), Vec::<String>::new());
    }
}
