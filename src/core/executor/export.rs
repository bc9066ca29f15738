//! Makes chapters of unreplicated messages, so that they can be handed over or get replicas.
//!
//! The broker's [`Export`] chooses the messages. This module writes their chapter, in an order that
//! survives a crash at any point:
//!
//! 1. The state of a deleted chapter. A start removes the folder.
//! 2. The records, which are then synced.
//! 3. A checkpoint of the topic that marks the chapter as a copy.
//! 4. The attempts of the messages, and then the real state. A start still removes the folder,
//!    unless originals are missing.
//! 5. A checkpoint without the mark and the originals. Only then are their files removed.
//!
//! The messages are copied, and their files are not linked. A copy begins at record 0 and has only
//! what is needed, so it is an ordinary chapter.

use std::io;
use std::sync::Arc;

use grapevine_broker::{Export, ExportSize, KnownChapter, LargeFile, Moving, ReplicaLog, Topic};
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::TopicName;
use grapevine_replication::{Chapter, ChapterState, HomeRole, Leaving};
use grapevine_storage::{Batch, ProgressWrite, read_chapter_state};
use tracing::info;

use crate::home::HomeExport;
use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

/// The size at which a chapter of unread messages ends. The originals stay on the disk until then.
const CHAPTER_BYTES_MAX: u64 = 32 << 20;

/// The size at which a chapter ends on a full disk, where only the reserve for checkpoints is
/// left.
const SMALL_CHAPTER_BYTES_MAX: u64 = 256 << 10;

/// Space for a few chapters, and for two segments of the default size.
const AMPLE_BYTES_MIN: u64 = 320 << 20;

/// The most topics that are exported side by side. Each needs disk space for one chapter.
pub const EXPORTS_AT_ONCE_MAX: usize = 8;

/// The size of the largest file of retained messages that is copied whole into `space`. The rest
/// is left for publishes.
pub(crate) const fn file_bytes_max(space: u64) -> u64 {
    space / 3 * 2
}

/// The result of [`Executor::export`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ExportStep {
    /// Messages were exported, and there may be more.
    Moved,
    /// Nothing is left, consumers must answer first, or no node can take the messages.
    Idle,
}

/// Why a topic exports its messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Purpose {
    /// This node drains.
    Drain,
    /// They must go to the topic's home, or to its next one.
    Home,
    /// The topic has got replicas or a retention. This node goes on delivering them.
    Replicas,
    /// They are finished, and were stored before the topic had a retention, or by release 0.2.0.
    /// Deliveries go on meanwhile.
    Retention,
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
    /// Exports the oldest unreplicated messages of a topic into one chapter, if there is a purpose.
    /// The topic's deliveries are suspended meanwhile. If the messages leave this node, that lasts
    /// until all are exported, or until that is impossible.
    ///
    /// # Errors
    ///
    /// The disk fails or is full. The messages stay where they are, and deliveries resume.
    pub fn export(self, topic: &Arc<H::Topic>) -> io::Result<ExportStep> {
        if !self.state().exports().begin(topic.name()) {
            return Ok(ExportStep::Idle);
        }
        let step = self.export_chapter(topic);
        self.state().exports().end(topic.name());
        step
    }

    fn export_chapter(self, topic: &Arc<H::Topic>) -> io::Result<ExportStep> {
        let planned = self.host().with_topic(topic, |core, now, wakes| {
            // Older messages may have been handed over, so a stop does not resume deliveries.
            if self.state().is_stopping() {
                return Ok(None);
            }
            let was_exporting = core.is_exporting();
            let purpose = self.purpose_of_export(topic.name(), core);
            if matches!(purpose, Some(Purpose::Drain | Purpose::Home)) && !was_exporting {
                info!(topic = %topic.name(), "handing unreplicated messages over");
            }
            let moves_unfinished = purpose.is_some_and(|it| it != Purpose::Retention);
            if moves_unfinished {
                self.lease_in_flight(topic, core, Moving::Unreplicated, (now, wakes));
            }
            core.set_exporting(moves_unfinished, now, wakes);
            self.note_unexported(topic, core);
            let Some(purpose) = purpose else { return Ok(None) };
            let Some(size) = self.export_size(core, purpose)? else { return Ok(None) };
            let export = core.plan_export(size, now);
            // With `in_order`, consumers must answer first. They get one period for that, so that a
            // long job does not stop the other keys.
            if export.is_none()
                && purpose == Purpose::Replicas
                && (was_exporting || !core.is_ordered())
            {
                core.set_exporting(false, now, wakes);
                self.state().exports().postpone(topic.name(), now.mono);
            }
            Ok(export.map(|export| (export, purpose)))
        });
        let planned = planned.inspect_err(|_: &io::Error| {
            self.state().exports().postpone(topic.name(), self.host().now().mono);
            if !self.state().is_stopping() {
                self.end_exports(topic);
            }
        })?;
        let Some((export, purpose)) = planned else { return Ok(ExportStep::Idle) };
        let factor = self.host().replica_target(topic.name()).factor;
        let (chapter, state) = self.host().replicator().name_export(topic.name(), factor);
        let written = self.write_export(topic, export, purpose, &chapter, state);
        if !matches!(written, Ok(Written::Chapter)) {
            self.remove(&chapter);
            topic.stored().lock().take_copy();
        }
        if written.is_err() {
            self.state().exports().postpone(topic.name(), self.host().now().mono);
        }
        // Outside of a drain, or of a move of its home, the topic goes on with the new chapter.
        let resumes = written.is_err() || purpose == Purpose::Replicas;
        if resumes && !self.state().is_stopping() {
            self.end_exports(topic);
        }
        self.review_action(topic.name());
        Ok(if written? == Written::Nothing { ExportStep::Idle } else { ExportStep::Moved })
    }

    /// Why a topic, whose lock is `core`, must export now.
    fn purpose_of_export(self, name: &TopicName, core: &mut Topic<DiskOf<H>>) -> Option<Purpose> {
        let for_home = self.home_export(name, core);
        if for_home == HomeExport::Needed {
            return Some(Purpose::Home);
        }
        // Only chapters are replayed, so a retention needs them even at a single node.
        let leaving = self.host().replicator().leaving();
        let retains = core.retains_in_chapters() && leaving == Leaving::No;
        if !retains && !self.has_node_for_export() {
            return None;
        }

        let has_handover_begun = core.is_exporting() && core.unexported() > 0;
        let bytes_max =
            self.finished_file_bytes_max(core, file_bytes_max(self.space_for_exports()));
        if !has_handover_begun && core.has_finished_file(bytes_max, self.host().now()) {
            let has_moved = leaving == Leaving::Drains || core.is_closed();
            let is_due = has_moved || self.state().exports().allowance() > 0;
            return is_due.then_some(Purpose::Retention);
        }

        if core.unexported() == 0 {
            return None;
        }
        match leaving {
            Leaving::Drains if for_home == HomeExport::NoHome => Some(Purpose::Drain),
            Leaving::No if matches!(self.home_role(name), HomeRole::NoHome | HomeRole::Serves) => {
                let schedule = self.state().exports();
                let is_due = schedule.factor_of_backlog(name).is_some_and(|it| it > 1 || retains)
                    && schedule.allowance() > 0;
                is_due.then_some(Purpose::Replicas)
            }
            Leaving::No | Leaving::Drains | Leaving::Stops => None,
        }
    }

    /// The size of the next chapter of a topic, whose lock is `core`. `None`: it must wait.
    ///
    /// A node with little space exports in small steps, each after the last has gone. That is
    /// necessary if it is not the home, because no consumer can empty its disk. So do retained
    /// messages that leave this node.
    ///
    /// # Errors
    ///
    /// A file of retained messages must be copied whole, and there is no space for that.
    fn export_size(
        self,
        core: &mut Topic<DiskOf<H>>,
        purpose: Purpose,
    ) -> io::Result<Option<ExportSize>> {
        let file_bytes = core.retained_file_bytes(self.host().now());
        let free = self.space_for_exports();
        let space = self.state().exports().reserve(core.name(), file_bytes, free);
        let large_file = self.large_file(core, purpose);
        let mut size = ExportSize {
            bytes_max: CHAPTER_BYTES_MAX,
            file_bytes_max: file_bytes_max(space),
            large_file,
        };
        // Only a node that deletes retained messages anyway may do so for an export.
        let is_short = free.saturating_add(free - space) <= self.host().spare_bytes();
        let would_give_up = file_bytes > size.file_bytes_max
            && large_file == LargeFile::GiveUp
            && purpose != Purpose::Retention;
        if would_give_up && !is_short {
            let text = format!("no disk space to copy {file_bytes} bytes of retained messages");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        if purpose == Purpose::Replicas {
            size.bytes_max = CHAPTER_BYTES_MAX.min(self.state().config().repair_rate);
            return Ok(Some(size));
        }
        let is_gradual = purpose == Purpose::Home || large_file == LargeFile::Divide;
        if !is_gradual || self.has_ample_space() {
            return Ok(Some(size));
        }
        sometimes!("export_on_full_disk");
        // A home may use the reserve of a full disk.
        let space = if purpose == Purpose::Home { self.host().free_bytes() } else { space };
        size.bytes_max = (space / 2).clamp(SMALL_CHAPTER_BYTES_MAX, CHAPTER_BYTES_MAX);
        let is_waiting = self.host().replicator().has_exported_chapter(core.name());
        Ok((!is_waiting).then_some(size))
    }

    /// What a topic, whose lock is `core`, does with a file that there is no space to copy.
    fn large_file(self, core: &Topic<DiskOf<H>>, purpose: Purpose) -> LargeFile {
        // A home must not wait for retained messages, so these follow the unfinished ones.
        if purpose != Purpose::Home && self.may_divide_files(core) {
            LargeFile::Divide
        } else if self.home_role(core.name()) == HomeRole::NoHome {
            LargeFile::GiveUp
        } else {
            LargeFile::Follow
        }
    }

    /// Whether the chapters that a topic, whose lock is `core`, makes of retained messages leave
    /// this node one by one. It then needs no space for a whole file.
    fn may_divide_files(self, core: &Topic<DiskOf<H>>) -> bool {
        if !core.retains_in_chapters() || self.host().check_disk_space().is_err() {
            return false;
        }
        let drains = self.host().replicator().leaving() == Leaving::Drains;
        let is_replicated =
            self.state().exports().factor_of_backlog(core.name()).is_some_and(|factor| factor > 1);
        let home = match self.home_role(core.name()) {
            // With `in_order` this node keeps its replicas, so that it can take them back.
            HomeRole::NoHome if drains && !core.may_be_ordered() => None,
            HomeRole::Follows(home) if drains || !is_replicated => Some(home),
            _ => return false,
        };
        let now = self.host().now().mono;
        self.host().replicator().has_taker_for_retained(now, core.name(), home)
    }

    /// The size of the largest file of finished messages that this topic can export.
    pub(crate) fn finished_file_bytes_max(self, core: &Topic<DiskOf<H>>, whole_max: u64) -> u64 {
        if self.may_divide_files(core) { u64::MAX } else { whole_max }
    }

    /// The free bytes that copies of retained messages may take.
    pub(crate) fn space_for_exports(self) -> u64 {
        if self.host().check_disk_space().is_ok() { self.host().free_bytes() } else { 0 }
    }

    /// The bytes of retained messages that are being copied. Their originals go afterwards.
    pub fn bytes_being_exported(self) -> u64 {
        self.state().exports().reserved_bytes()
    }

    /// Whether the disk can keep exported chapters. The originals go only file by file.
    pub(crate) fn has_ample_space(self) -> bool {
        self.host().check_disk_space().is_ok() && self.host().free_bytes() >= AMPLE_BYTES_MIN
    }

    /// Fails while the disk is too full for an export.
    fn check_space_for_export(self, purpose: Purpose) -> io::Result<()> {
        match purpose {
            Purpose::Drain | Purpose::Replicas | Purpose::Retention => {
                self.host().check_disk_space()
            }
            Purpose::Home => Ok(()),
        }
    }

    pub(crate) fn is_draining(self) -> bool {
        self.host().replicator().leaving() != Leaving::No
    }

    /// Whether another node can take the messages.
    fn has_node_for_export(self) -> bool {
        let now = self.host().now().mono;
        let replicator = self.host().replicator();
        !replicator.available_nodes(now).is_empty()
    }

    /// The number of retained messages that a topic, whose lock is `core`, is going to export.
    pub(crate) fn retained_to_export(self, core: &mut Topic<DiskOf<H>>) -> u64 {
        let now = self.host().now();
        let is_due = core.retained_to_export(u64::MAX, now) > 0
            && self.host().replicator().may_hand_over(now.mono);
        if !is_due {
            return 0;
        }
        core.retained_to_export(
            self.finished_file_bytes_max(core, file_bytes_max(self.space_for_exports())),
            now,
        )
    }

    /// How many retained messages this node has yet to export for homes on other nodes. A topic
    /// whose lock is busy counts as one, so that a stop goes on waiting for it.
    pub(crate) fn retained_to_export_for_homes(self) -> u64 {
        let of_topic = |name: TopicName| {
            let topic = self.host().topic(&name)?;
            // A topic that is being exported has its lock most of the time.
            let Some(mut core) = self.host().try_lock(&topic) else { return Some(1) };
            core.is_closed().then(|| self.retained_to_export(&mut core))
        };
        let names = self.state().exports().topics_with_backlogs();
        names
            .into_iter()
            .filter(|it| self.home_role(it) != HomeRole::NoHome)
            .filter_map(of_topic)
            .sum()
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
    pub(crate) fn unattached_messages(self, topic: &H::Topic, core: &Topic<DiskOf<H>>) -> u64 {
        let chapters = core.inactive_chapters().into_iter();
        let chapters = chapters.map(|(name, _)| Chapter::of(topic.name(), name));
        chapters.map(|chapter| self.host().replicator().unfinished_as_primary(&chapter)).sum()
    }

    fn write_export(
        self,
        topic: &Arc<H::Topic>,
        mut export: Export,
        purpose: Purpose,
        chapter: &Chapter,
        state: ChapterState,
    ) -> io::Result<Written> {
        let host = self.host();
        self.check_space_for_export(purpose)?;
        let deleted = ChapterState { is_deleted: true, ..state.clone() };
        host.write_state(chapter, &deleted.encode(), true)?;
        let log = self.open_replica(chapter)?;
        self.copy_messages(topic, &mut export, purpose, &log)?;
        topic.stored().lock().mark_copy(chapter.name());
        // The export goes on without the mark if this fails, because it may free the disk.
        topic.stored().save(host.now(), &host.owner(topic));
        let written = host.with_topic(topic, |core, now, _| -> io::Result<Written> {
            let known = core.exported_chapter(&export).filter(|_| !self.state().is_stopping());
            let Some(KnownChapter { channels, began_as_backlog, prior_attempts, .. }) = known
            else {
                return Ok(Written::Nothing);
            };
            if export.is_empty() {
                core.end_export(&export, None);
                return Ok(if export.has_advanced() { Written::Skip } else { Written::Nothing });
            }
            // The journal forgets these attempts with the originals. After a crash, a failed job
            // would otherwise run early.
            if !prior_attempts.is_empty() {
                let attempts = ProgressWrite::whole(chapter.name(), &prior_attempts);
                attempts.write_to(&host.chapter_disk(chapter)?, true)?;
            }
            // Under the topic's lock, so that no channel changes between the state and the drop.
            let state = ChapterState { channels, began_as_backlog, ..state };
            host.write_state(chapter, &state.encode(), true)?;
            core.end_export(&export, Some(chapter.name()));
            let end = log.end();
            self.places().set(chapter, Place::Replica(log));
            let factor = state.factor;
            let mut replicator = host.replicator();
            replicator.add_exported(now.mono, chapter, state, end, prior_attempts);
            drop(replicator);
            self.report_unreplicated(topic.name(), core, factor);
            if purpose == Purpose::Replicas {
                sometimes!("backlog_replicated");
            }
            if matches!(purpose, Purpose::Replicas | Purpose::Retention) {
                self.state().exports().spend(end.offset);
            }
            Ok(Written::Chapter)
        })?;
        topic.stored().save(host.now(), &host.owner(topic));
        host.wake_driver();
        self.state().note_expecting(topic);
        Ok(written)
    }

    /// Takes the last step of an export early, if the state of its chapter is about to be saved.
    /// Other nodes hear of the chapter after that, and a start could not discard it any more.
    pub(crate) fn commit_export(self, chapter: &Chapter) {
        let is_exporting = self.state().exports().is_running(&chapter.topic);
        let topic = is_exporting.then(|| self.host().topic(&chapter.topic)).flatten();
        if let Some(topic) = topic.filter(|_| chapter.writer == self.state().me()) {
            topic.stored().save(self.host().now(), &self.host().owner(&topic));
        }
    }

    /// Removes the chapter of an export that a crash has interrupted, since the topic still has its
    /// messages. Call this before the chapters are loaded.
    pub(crate) fn discard_copy(self, topic: &H::Topic) -> io::Result<()> {
        let Some(name) = topic.stored().lock().take_copy() else { return Ok(()) };
        mutant!(KeepsInterruptedExport, return Ok(()));
        let chapter = Chapter::of(topic.name(), name);
        if !self.host().has_chapter(&chapter) {
            return Ok(());
        }
        let file = read_chapter_state(&self.host().chapter_disk(&chapter)?)?;
        let state = file.and_then(|bytes| ChapterState::decode(&bytes));
        // If the last checkpoint has failed, other nodes may have heard of the chapter. They would
        // wait for its records.
        if state.is_some_and(|it| it.replica_nodes.iter().all(|&node| node == self.state().me())) {
            sometimes!("interrupted_export_discarded");
            self.host().remove_chapter(&chapter)?;
        }
        Ok(())
    }

    /// Copies the messages of an export into `log`, and syncs them.
    fn copy_messages(
        self,
        topic: &H::Topic,
        export: &mut Export,
        purpose: Purpose,
        log: &ReplicaLog<DiskOf<H>>,
    ) -> io::Result<()> {
        let mut batch = Batch::new();
        loop {
            batch.clear();
            let has_more = topic.stored().lock().read_export(export, &mut batch)?;
            self.check_space_for_export(purpose)?;
            log.with_log(|log| log.append(&mut batch, 0, 0, 0))?;
            if !has_more {
                return log.sync();
            }
        }
    }
}
