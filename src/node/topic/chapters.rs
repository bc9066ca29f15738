//! The chapters of a topic: messages with copies on other nodes, written here or taken over.
//!
//! Without `-replicas` a topic has no chapters, and its own log has all messages. With it, this
//! node writes each message into its newest chapter. Consumers get the topic's own log and all
//! chapters as one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use grapevine_broker::{
    BoundFigures, CHAPTER_SEGMENTS_MAX, ConsumerId, ConsumerSettings, Now, PublishError,
    StoredTopic, TopicStats, Wakes,
};
use grapevine_protocol::ChannelName;
use grapevine_protocol::documents::ReplicationStats;
use grapevine_replication::{Chapter, Summary, Wanted};
use grapevine_storage::{Batch, Cursor, Lock};
use parking_lot::MutexGuard;
use tracing::{error, info, warn};

use super::leftovers::Moving;
use super::served::Served;
use super::{Answers, StoreError, Topic, device};

/// Where a batch was stored, for [`Topic::kept`].
pub struct Stored {
    pub(super) chapter: Option<Arc<Served>>,
    pub(super) end: Cursor,
}

/// The chapters of one topic.
#[derive(Default)]
pub(super) struct Chapters {
    /// Whether the topic ever had a chapter.
    pub(super) is_used: AtomicBool,
    /// Chapters that consumers get, or of which they still have messages; oldest first.
    pub(super) served: Lock<Arc<Vec<Arc<Served>>>>,
    /// The chapter that this node writes. Locked while a batch is stored or channels change.
    pub(super) written: Lock<Option<Arc<Served>>>,
    /// All subscribed consumers, for later chapters.
    pub(super) consumers: Lock<BTreeMap<u64, (ChannelName, ConsumerSettings)>>,
    /// Number of publishes with all copies, with fewer, and with too few.
    outcomes: [AtomicU64; 3],
    /// Whether the last publish had fewer copies than wanted.
    is_degraded: AtomicBool,
    /// Counters of removed chapters.
    pub(super) past: Lock<Option<TopicStats>>,
    pub(super) past_bounds: Lock<BoundFigures>,
    /// Leftovers of an old chapter that wait for their copies in the present one.
    pub(super) moving: Lock<Option<Moving>>,
}

impl Chapters {
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    pub(super) fn served(&self) -> Arc<Vec<Arc<Served>>> {
        Arc::clone(&self.served.lock())
    }
}

impl Topic {
    /// Stores a batch in the chapter that this node writes.
    pub(super) fn publish_with_copies(
        self: &Arc<Self>,
        batch: &mut Batch,
        now: Now,
    ) -> Result<Stored, StoreError> {
        let (served, end) = self.write(now, |served| {
            self.keep_bounds(now);
            self.store(&served.core, batch, now)
        })?;
        Ok(Stored { chapter: Some(served), end })
    }

    /// Writes into the present chapter, or begins one. `write` returns the new end of the chapter.
    pub(super) fn write(
        self: &Arc<Self>,
        now: Now,
        write: impl FnOnce(&Served) -> Result<Cursor, StoreError>,
    ) -> Result<(Arc<Served>, Cursor), StoreError> {
        let mut written = self.chapters.written.lock();
        let bytes_max = CHAPTER_SEGMENTS_MAX * self.registry.segment_bytes_max();
        if written.as_ref().is_some_and(|served| served.core.lock().end().offset >= bytes_max) {
            self.end_written(&mut written);
        }
        let served = match &*written {
            Some(served) => Arc::clone(served),
            None => {
                let served = self.begin_chapter(now)?;
                *written = Some(Arc::clone(&served));
                served
            }
        };
        let end = write(&served)?;
        drop(written);
        served.touch();
        self.registry.replication.appended(now.mono, &served.chapter, end);
        Ok((served, end))
    }

    /// Whether this node writes into a chapter.
    pub(super) fn writes(&self, chapter: &Arc<Served>) -> bool {
        self.chapters.written.lock().as_ref().is_some_and(|served| Arc::ptr_eq(served, chapter))
    }

    /// The wanted and the smallest number of copies of a publish.
    fn wanted(&self) -> Wanted {
        self.registry.replication.wanted(self.replicas.load(Ordering::Relaxed))
    }

    /// Figures of the topic's copies; `None` for a topic without copies. `summary`: the unfinished
    /// messages that this node serves.
    pub(crate) fn replication(&self, summary: Option<&Summary>) -> Option<ReplicationStats> {
        let replicas = self.replicas.load(Ordering::Relaxed);
        let count = |outcome: usize| self.chapters.outcomes[outcome].load(Ordering::Relaxed);
        (replicas > 1 || summary.is_some()).then(|| ReplicationStats {
            replicas: replicas.into(),
            copies_min: summary.map_or(replicas.into(), |summary| summary.copies_min as u64),
            degraded: count(1),
            refused: count(2),
            behind: summary.map_or(0, |summary| summary.behind),
        })
    }

    /// Sets the number of nodes that should have each message, from the next one on.
    pub(crate) fn set_replicas(&self, replicas: u8) {
        let is_new = || self.replicas.swap(replicas, Ordering::Relaxed) != replicas;
        if !self.name.is_ephemeral() && is_new() {
            let topic = &self.name;
            info!(%topic, replicas, "another number of nodes is to have each message");
            self.end_chapter(None);
        }
    }

    fn begin_chapter(self: &Arc<Self>, now: Now) -> Result<Arc<Served>, StoreError> {
        if self.registry.drain.is_on() {
            return Err(StoreError::Draining);
        }
        if self.is_exiting() {
            return Err(PublishError::Exiting.into());
        }
        let (mut channels, lasting) = (self.channel_names(), self.channels_for_copies());
        channels.retain(|channel| channel.is_ephemeral() || lasting.contains(channel));
        self.registry.older_builds.bar_for_chapter().map_err(PublishError::Disk)?;
        let replication = &self.registry.replication;
        let begun = replication.begin(now.mono, &self.name, &lasting, self.wanted());
        let chapter = begun.inspect_err(|_| {
            self.registry.older_builds.chapter_removed();
            self.count_copies(0);
        })?;
        let dir = self.registry.data_path().chapter_dir(&chapter.topic, &chapter.folder());
        let (options, settings) =
            (self.registry.file_options(&self.name), self.registry.settings());
        let name = self.name.clone();
        let created =
            StoredTopic::create_chapter(name, dir.files(), options, settings, &channels, now);
        let core = created.map_err(|error| {
            self.registry.replication.ended(now.mono, &chapter, Cursor::default());
            PublishError::Disk(error)
        })?;
        let served = Arc::new(Served::new(chapter, core, &self.registry));
        let place = crate::node::replication::Place::Served(Arc::clone(&served));
        self.registry.replication.places().set(&served.chapter, place);
        self.attach(&served);
        Ok(served)
    }

    pub(super) fn end_written(&self, written: &mut MutexGuard<'_, Option<Arc<Served>>>) {
        if let Some(served) = written.take() {
            let (now, end) = (self.now().mono, served.core.lock().end());
            self.registry.replication.ended(now, &served.chapter, end);
        }
    }

    /// Ends the current chapter (with `only`, just that one). The next message begins another.
    pub(crate) fn end_chapter(&self, only: Option<&Chapter>) {
        let mut written = self.chapters.written.lock();
        let chapter = written.as_ref().map(|served| &served.chapter);
        if only.is_none_or(|only| chapter == Some(only)) {
            self.end_written(&mut written);
        } else if let Some(only) = only {
            // The chapter has already ended, or never began. The core still needs an answer.
            let end = match self.registry.replication.places().get(only) {
                Some(crate::node::replication::Place::Served(served)) => served.core.lock().end(),
                Some(_) | None => Cursor::default(),
            };
            drop(written);
            self.registry.replication.ended(self.now().mono, only, end);
        }
    }

    /// Waits until a publish may be answered with `OK`. With `--durability=fsync` the batch must be
    /// synced, with `-replicas` the copies must be stored.
    ///
    /// # Errors
    ///
    /// The sync fails, or there are fewer copies than `-min-replicas`.
    pub async fn kept(self: &Arc<Self>, stored: Stored) -> Result<(), StoreError> {
        let Stored { chapter, end } = stored;
        let is_fsync = self.registry.is_fsync;
        let Some(served) = chapter else {
            if is_fsync {
                device::sync_through(self, end).await.map_err(PublishError::Disk)?;
            }
            return Ok(());
        };
        let syncing =
            async { if is_fsync { device::sync_through(&served, end).await } else { Ok(()) } };
        let (synced, copies) = tokio::join!(syncing, served.copies(end));
        synced.map_err(PublishError::Disk)?;
        if self.count_copies(copies) < 2 { Ok(()) } else { Err(StoreError::TooFewCopies) }
    }

    /// Counts a publish by its number of copies. Returns the index in [`Chapters::outcomes`].
    fn count_copies(&self, copies: usize) -> usize {
        let outcome = self.registry.replication.count(copies, self.wanted());
        self.chapters.outcomes[outcome].fetch_add(1, Ordering::Relaxed);
        self.report_copies(copies, outcome > 0);
        outcome
    }

    /// Logs when new messages begin to have too few copies, and when that ends.
    fn report_copies(&self, copies: usize, is_degraded: bool) {
        let (topic, was_degraded) = (&self.name, &self.chapters.is_degraded);
        if was_degraded.load(Ordering::Relaxed) == is_degraded
            || was_degraded.swap(is_degraded, Ordering::Relaxed) == is_degraded
        {
            return;
        }
        match is_degraded {
            true => warn!(%topic, copies, "new messages have fewer copies than asked for"),
            false => info!(%topic, copies, "new messages have all copies again"),
        }
    }

    /// Whether an acknowledgement must wait for [`kept`](Self::kept).
    pub(crate) fn must_wait(&self, stored: &Stored) -> bool {
        self.registry.is_fsync || stored.chapter.is_some()
    }

    /// Runs one turn of a consumer with the locks of all chapters.
    pub(super) fn turn_with_chapters<R>(
        self: &Arc<Self>,
        now: Now,
        answers: impl FnOnce(&mut Answers<'_>) -> R,
    ) -> R {
        let all = self.chapters.served();
        let mut wakes = Wakes::default();
        self.core.touch();
        let (result, due) = {
            let mut core = self.core.lock();
            let mut locked: Vec<_> = all.iter().map(|served| served.core.lock()).collect();
            let chapters = locked.iter_mut().zip(all.iter());
            let chapters = chapters.map(|(core, served)| (&mut **core, !served.is_ceased()));
            let chapters = chapters.collect();
            let (core, wakes) = (&mut *core, &mut wakes);
            let mut turn = Answers { core, has_chapters: true, chapters, now, wakes };
            let result = answers(&mut turn);
            let due = turn.chapters.iter().filter_map(|(core, _)| core.next_due());
            let due = due.chain(turn.core.next_due()).min();
            (result, due)
        };
        all.iter().for_each(|served| served.touch());
        wakes.wake();
        if let Some(due) = due {
            self.schedule(due);
        }
        result
    }

    /// Runs `work` on each chapter that this node serves.
    pub(super) fn on_chapters(
        self: &Arc<Self>,
        work: impl FnMut(&mut super::Core, Now, &mut Wakes),
    ) {
        self.on_chapters_if(|served| !served.is_ceased(), work);
    }

    /// Runs `work` also on the chapters that another node serves now. Consumers may still have
    /// messages of them.
    pub(super) fn on_all_chapters(
        self: &Arc<Self>,
        work: impl FnMut(&mut super::Core, Now, &mut Wakes),
    ) {
        self.on_chapters_if(|_| true, work);
    }

    fn on_chapters_if(
        self: &Arc<Self>,
        wants: impl Fn(&Served) -> bool,
        mut work: impl FnMut(&mut super::Core, Now, &mut Wakes),
    ) {
        if !self.chapters.is_used() {
            return;
        }
        for served in self.chapters.served().iter().filter(|served| wants(served)) {
            self.with_core(&served.core, self.now(), &mut work);
            served.touch();
        }
    }

    /// Adds a consumer to all chapters, later ones included.
    pub(super) fn subscribe_to_chapters(&self, channel: &str, settings: ConsumerSettings) {
        let Ok(channel) = ChannelName::new(channel) else { return };
        let again = copy(&settings);
        // Noted first, so that a chapter attached at the same time gets the consumer too.
        self.chapters.consumers.lock().insert(settings.id.0, (channel.clone(), settings));
        for served in self.chapters.served().iter() {
            subscribe(served, &channel, &again);
        }
    }

    pub(super) fn unsubscribe_from_chapters(
        self: &Arc<Self>,
        channel: &ChannelName,
        consumer: ConsumerId,
    ) {
        self.chapters.consumers.lock().remove(&consumer.0);
        self.on_all_chapters(|core, _, wakes| {
            core.unsubscribe(channel, consumer, wakes);
        });
    }

    /// Deletes the topic's chapters, here and on other nodes.
    pub(super) fn delete_chapters(&self) {
        // This waits for a publish that begins the first chapter.
        self.end_chapter(None);
        for served in self.chapters.served().iter() {
            drop(served.core.lock().exit());
            self.detach(served);
        }
        self.registry.replication.topic_deleted(self.now().mono, &self.name);
    }

    /// Deletes ended chapters that only ephemeral channels had, once they have finished them. As in
    /// a topic without copies, no later channel gets these messages.
    ///
    /// Without `is_emptied`, only chapters of this process go: another node may have more messages
    /// of the others.
    pub(crate) fn forget_consumed(&self, is_emptied: bool) {
        if !self.chapters.is_used() {
            return;
        }
        let now = self.now();
        let is_consumed = |served: &Served| {
            let mut core = served.core.lock();
            if has_lasting_channel(&core) {
                return false;
            }
            let stats = core.stats(now, &|_| true);
            let of_channels = stats.channels.iter();
            let open = of_channels.map(|of| of.depth + of.in_flight_count + of.deferred_count);
            stats.depth + open.sum::<u64>() == 0
        };
        let replication = &self.registry.replication;
        for served in self.chapters.served().iter() {
            let Served { chapter, .. } = &**served;
            let is_whole = (chapter.writer, chapter.epoch) == replication.identity();
            let may_go = (is_whole || is_emptied) && !served.is_ceased() && !self.writes(served);
            if may_go && is_consumed(served) {
                replication.give_up(now.mono, chapter);
            }
        }
    }

    /// Adds the figures of the chapters to those of the topic's own log.
    pub(super) fn add_chapters(
        &self,
        stats: &mut TopicStats,
        wants: &dyn Fn(&ChannelName) -> bool,
    ) {
        let now = self.now();
        if let Some(past) = &*self.chapters.past.lock() {
            stats.add(past.clone(), false);
        }
        for served in self.chapters.served().iter().filter(|served| !served.is_ceased()) {
            stats.add(served.core.lock().stats(now, wants), false);
        }
    }

    /// Runs `work` on each chapter in `served`.
    pub(super) fn for_each_chapter(&self, mut work: impl FnMut(&Served)) {
        if self.chapters.is_used() {
            self.chapters.served().iter().for_each(|served| work(served));
        }
    }

    /// Writes messages of chapters that are only in memory, before the node stops.
    pub(super) fn write_chapters(&self) {
        self.for_each_chapter(|served| {
            if let Err(error) = served.core.lock().flush() {
                error!(
                    chapter = %served.chapter, %error,
                    "cannot write the topic log; messages in memory are lost"
                );
            }
        });
    }
}

pub(super) fn has_lasting_channel(core: &super::Core) -> bool {
    core.channel_names().any(|channel| !channel.is_ephemeral())
}

/// Adds a consumer to a chapter, if the chapter has the channel.
pub(super) fn subscribe(served: &Served, channel: &ChannelName, settings: &ConsumerSettings) {
    let mut core = served.core.lock();
    if core.has_channel(channel) && !core.has_consumer(channel, settings.id) {
        // Fails only if there are too many consumers. The others take the messages.
        let _ = core.subscribe(channel, copy(settings));
    }
}

/// Copies the settings, for another part of the topic.
pub(super) fn copy(settings: &ConsumerSettings) -> ConsumerSettings {
    ConsumerSettings {
        id: settings.id,
        signal: Arc::clone(&settings.signal),
        msg_timeout: settings.msg_timeout,
        sample_rate: settings.sample_rate,
        locality: settings.locality,
        seed: settings.seed,
    }
}
