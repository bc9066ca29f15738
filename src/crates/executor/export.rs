//! Makes chapters of the unreplicated messages of a draining node, so that they can be handed over.
//!
//! The broker's [`Export`] chooses the messages. This module writes their chapter, in an order that
//! survives a crash at any point:
//!
//! 1. The state of a deleted chapter. A start removes the folder.
//! 2. The records, which are then synced.
//! 3. The real state. From now on a start delivers the copies, and the originals too.
//! 4. A checkpoint of the topic without the originals. Only then are their files removed.

use std::io;
use std::sync::Arc;

use grapevine_broker::{Export, KnownChapter, Now, ReplicaLog, Topic};
use grapevine_replication::{Chapter, ChapterState, HomeRole, Leaving, Subject};
use grapevine_storage::Batch;

use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

/// The size at which a chapter of unread messages ends. The originals stay on the disk until then.
const CHAPTER_BYTES_MAX: u64 = 32 << 20;

/// The same on a full disk, where only the reserve for checkpoints is left.
const SMALL_CHAPTER_BYTES_MAX: u64 = 256 << 10;

/// The result of [`Executor::export`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ExportStep {
    /// Messages were exported, and there may be more.
    Moved,
    /// Nothing is left, consumers must answer first, or no node can take the messages.
    Idle,
}

/// What has come of one export.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Written {
    /// The replicator has a new chapter.
    Chapter,
    /// The channels have skipped records that are damaged or not needed.
    Skip,
    /// The export was void.
    Nothing,
}

impl<H: Host> Executor<'_, H> {
    /// Exports the oldest unreplicated messages of a topic into one chapter, if this node drains,
    /// or if they must go to the topic's home.
    /// The topic's deliveries are suspended until all are exported, or until that is impossible.
    ///
    /// # Errors
    ///
    /// The disk fails or is full. The messages stay where they are, and deliveries resume.
    pub fn export(self, topic: &Arc<H::Topic>) -> io::Result<ExportStep> {
        let planned = self.host().with_topic(topic, |core, now, wakes| {
            // Older messages may have been handed over, so a stop does not resume deliveries.
            if self.state().is_stopping() {
                return None;
            }
            let duty = self.has_export_duty(topic.name(), core);
            let is_exporting = duty.unwrap_or_else(|| core.unexported() > 0 && self.may_export());
            if is_exporting && !core.is_exporting() {
                self.share_pauses(topic, core, now);
            }
            core.set_exporting(is_exporting, now, wakes);
            self.note_unexported(topic, core);
            core.plan_export(self.export_bytes_max(topic, duty == Some(true))?)
        });
        let Some(export) = planned else { return Ok(ExportStep::Idle) };
        let factor = self.host().replica_target(topic.name()).factor;
        let (chapter, state) = self.host().replicator().name_export(topic.name(), factor);
        let written = self.write_export(topic, export, &chapter, state);
        if !matches!(written, Ok(Written::Chapter)) {
            self.remove(&chapter);
        }
        if written.is_err() && !self.state().is_stopping() {
            self.end_exports(topic);
        }
        self.review_duty(topic.name());
        Ok(if written? == Written::Nothing { ExportStep::Idle } else { ExportStep::Moved })
    }

    /// The size of the next chapter. No consumer can empty the full disk of a node that is not the
    /// home, so it exports in small steps, each after the last has gone. `None`: it must wait.
    fn export_bytes_max(self, topic: &H::Topic, is_for_home: bool) -> Option<u64> {
        if !is_for_home || self.host().check_disk_space().is_ok() {
            return Some(CHAPTER_BYTES_MAX);
        }
        let replicator = self.host().replicator();
        let chapters = replicator.chapter_names(topic.name());
        let is_waiting = chapters.iter().any(|it| replicator.unfinished_as_primary(it) > 0);
        (!is_waiting).then_some(SMALL_CHAPTER_BYTES_MAX)
    }

    /// Fails while the disk is too full for an export of this topic.
    fn check_space_for_export(self, topic: &H::Topic) -> io::Result<()> {
        match self.home_role(topic.name()) {
            HomeRole::NoHome => self.host().check_disk_space(),
            _ => Ok(()),
        }
    }

    pub(crate) fn is_draining(self) -> bool {
        self.host().replicator().leaving() != Leaving::No
    }

    /// Whether this node drains, and another one can take its messages with their keys.
    fn may_export(self) -> bool {
        let now = self.host().now().mono;
        let replicator = self.host().replicator();
        replicator.leaving() == Leaving::Drains
            && replicator.all_speak_version_3()
            && !replicator.available_nodes(now).is_empty()
    }

    /// Tells the cluster of the pauses of a topic, whose lock is `core`. Without replicas no other
    /// node has heard of them, and the queues that it creates for the messages must begin paused.
    fn share_pauses(self, topic: &H::Topic, core: &mut Topic<DiskOf<H>>, now: Now) {
        let name = topic.name();
        let stats = core.stats(now, &|channel| !channel.is_ephemeral());
        let channels = stats.channels.into_iter().filter(|channel| channel.is_paused);
        let paused = channels.map(|channel| Subject::Channel(name.clone(), channel.name));
        for subject in paused.chain(stats.is_paused.then(|| Subject::Topic(name.clone()))) {
            if !self.is_paused(&subject) {
                self.change_setting(&subject, true);
            }
        }
    }

    /// Resumes the deliveries of a topic.
    pub(crate) fn end_exports(self, topic: &Arc<H::Topic>) {
        self.host().with_topic(topic, |core, now, wakes| core.set_exporting(false, now, wakes));
    }

    /// Tells the replicator whether the chapters of a topic, whose lock is `core`, must wait for an
    /// export.
    pub(crate) fn note_unexported(self, topic: &H::Topic, core: &Topic<DiskOf<H>>) {
        let awaits_export = core.may_be_ordered() && core.unexported() > 0;
        self.host().replicator().set_awaits_export(topic.name(), awaits_export);
    }

    /// Lets the chapters of those topics go whose consumers have finished the rest, or that are
    /// deleted.
    pub(crate) fn review_awaited_exports(self) {
        let names = self.host().replicator().topics_awaiting_export();
        for name in names {
            let Some(topic) = self.host().topic(&name) else {
                self.host().replicator().set_awaits_export(&name, false);
                continue;
            };
            if let Some(core) = self.host().try_lock(&topic) {
                self.note_unexported(&topic, &core);
            }
        }
    }

    /// Whether this node must refuse more records of a chapter that a draining node has exported.
    /// Unlike a replica, such a chapter is going to count against this node's limit.
    pub(crate) fn is_beyond_limit(self, chapter: &Chapter) -> bool {
        let Some(spare) = self.host().bytes_to_spare() else { return false };
        if self.home_role(&chapter.topic).is_home() {
            return false; // no other node could deliver the messages
        }
        self.host().replicator().incoming_bytes(chapter).is_some_and(|incoming| incoming >= spare)
    }

    /// The unfinished messages of the chapters that a topic, whose lock is `core`, is about to get.
    /// Its statistics lack them.
    pub fn unattached_messages(self, topic: &H::Topic, core: &Topic<DiskOf<H>>) -> u64 {
        let chapters = core.inactive_chapters().into_iter();
        let chapters = chapters.map(|(name, _)| Chapter::of(topic.name(), name));
        chapters.map(|chapter| self.host().replicator().unfinished_as_primary(&chapter)).sum()
    }

    fn write_export(
        self,
        topic: &Arc<H::Topic>,
        mut export: Export,
        chapter: &Chapter,
        state: ChapterState,
    ) -> io::Result<Written> {
        let host = self.host();
        self.check_space_for_export(topic)?;
        let deleted = ChapterState { is_deleted: true, ..state.clone() };
        host.write_state(chapter, &deleted.encode(), true)?;
        let log = self.open_replica(chapter)?;
        self.copy_messages(topic, &mut export, &log)?;
        let written = host.with_topic(topic, |core, now, _| -> io::Result<Written> {
            let known = core.exported_chapter(&export).filter(|_| !self.state().is_stopping());
            let Some(KnownChapter { channels, began_as_backlog, prior_attempts }) = known else {
                return Ok(Written::Nothing);
            };
            if export.is_empty() {
                core.end_export(&export, None);
                return Ok(if export.has_advanced() { Written::Skip } else { Written::Nothing });
            }
            // Under the topic's lock, so that no channel changes between the state and the drop.
            let state = ChapterState { channels, began_as_backlog, ..state };
            host.write_state(chapter, &state.encode(), true)?;
            core.end_export(&export, Some(chapter.name()));
            let end = log.end();
            self.places().set(chapter, Place::Replica(log));
            host.replicator().add_exported(now.mono, chapter, state, end, prior_attempts);
            Ok(Written::Chapter)
        })?;
        host.wake_driver();
        self.state().note_expecting(topic);
        topic.stored().save(host.now(), &host.owner(topic));
        Ok(written)
    }

    /// Copies the messages of an export into `log`, and syncs them.
    fn copy_messages(
        self,
        topic: &H::Topic,
        export: &mut Export,
        log: &ReplicaLog<DiskOf<H>>,
    ) -> io::Result<()> {
        let mut batch = Batch::new();
        loop {
            batch.clear();
            let has_more = topic.stored().lock().read_export(export, &mut batch)?;
            self.check_space_for_export(topic)?;
            log.with_log(|log| log.append(&mut batch, 0, 0, 0))?;
            if !has_more {
                return log.sync();
            }
        }
    }
}
