//! The life cycle of a topic's chapters: how they begin, get updates and are removed.
//!
//! The topic does not know where the replicas are. Its owner does, and implements
//! [`ReplicationHandle`].
//!
//! These are the rules. `twin_tests.rs` finds a planted bug for each of them.
//!
//! - K1: A chapter ends when a durable channel is deleted, when the topic begins or ceases to hold
//!   messages back, after 8 segments, for a better choice of in-sync replicas, and with the process
//!   (`ending.rs` has all reasons).
//! - K2: A channel begins each log at its high watermark. A chapter is listed for the channels that
//!   are there at its release (`release.rs`).
//! - K3: A new primary gives a chapter to the listed channels that have something left, and creates
//!   those that it lacks. Backlog waits for its release (`give_to_listed`).
//! - K4: A deletion covers the records that this node has, and no later ones. For backlog it counts
//!   from the release on (`ChapterInfo::delete`).
//! - K5: A compacted message is finished in its old place once the new one has as many replicas.
//!   Old replicas on absent nodes count for `repair_after` (`end_compaction`).
//! - K6: An id is in flight once in a channel. After a crash during compaction, two logs have the
//!   same message (`defer_duplicate_id`).
//! - K7: A chapter goes when the replicas agree and this node does not need it. Ephemeral channels,
//!   replays, retention and the hold may need it longer (`unneeded_chapters`).
//! - K8: A chapter whose list of channels is lost goes to all durable channels (`assume_channels`).

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use grapevine_protocol::ChannelName;
use grapevine_storage::{
    Attempt, Batch, ChapterName, DamagedSpan, Disk, Finished, Log, LogId, Position, PriorAttempts,
    Ranges, Reader, Span,
};

use crate::chapter::{ChapterInfo, Role};
use crate::chapters::Purpose;
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::in_flight::PendingMessage;
use crate::topic::ending::EndReason;
use crate::topic::{PublishError, Wakes};
use crate::topic_log::{DeferredPublish, TopicLog};
use crate::{IdSource, Topic};

/// The size of a chapter, in segments, after which the next one begins. This limits how much a node
/// must read in a failover.
const CHAPTER_SEGMENTS_MAX: u64 = 8;

/// Describes a chapter that is about to begin.
#[derive(Clone, Debug)]
pub struct NewChapter {
    /// The topic's durable channels.
    pub listed: BTreeSet<ChannelName>,
    /// Whether other channels may get it, because it is not released to durable ones at once.
    pub began_as_backlog: bool,
    /// Whether it is for messages that compaction moves.
    pub is_compacted: bool,
}

impl NewChapter {
    /// The readers in its first state. One that is added later costs each replica a sync.
    pub fn readers(&self) -> Finished {
        let mut readers = Reader::all_of(&self.listed);
        // A state without readers keeps all records, so a finished mark must not be its only one.
        if self.is_compacted && !readers.is_empty() {
            readers.insert(Reader::Compacted, Ranges::all());
        }
        readers
    }
}

/// The topic's interface to replication. Its methods are called under the topic's lock.
pub trait ReplicationHandle<D: Disk> {
    /// Begins a chapter. Returns its name and its empty log.
    ///
    /// # Errors
    ///
    /// Too few nodes are reachable, or the disk fails.
    fn begin(&mut self, chapter: &NewChapter) -> Result<(ChapterName, Log<D>), PublishError>;

    /// Lists a new channel in an open chapter, for the records from `first` on. Returns `false` if
    /// the replicas know that name already, or the chapter has another primary by now.
    fn list(&mut self, chapter: ChapterName, channel: &ChannelName, first: u64) -> bool;

    /// Schedules the records of a chapter up to `end` to be sent to the replicas.
    fn appended(&mut self, chapter: ChapterName, end: Position);

    /// How many nodes have a chapter up to `end`, or `None` if it is finished and forgotten.
    fn replica_count(&self, chapter: ChapterName, end: Position) -> Option<usize>;

    /// How many nodes have a chapter up to `end`, with absent ones that are expected to return.
    fn replica_count_with_absent(&self, chapter: ChapterName, end: Position) -> Option<usize> {
        self.replica_count(chapter, end)
    }

    /// Whether this node is the writer of a chapter.
    fn is_own(&self, chapter: ChapterName) -> bool;
}

/// Where a batch was stored.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BatchEnd {
    /// The log, which is needed to sync it.
    pub log_id: LogId,
    /// The chapter's name, if the log is replicated.
    pub name: Option<ChapterName>,
    /// The end of its log after the batch.
    pub end: Position,
}

impl<D: Disk> Topic<D> {
    /// Returns the open chapter for `purpose`, and begins one if there is none.
    pub(crate) fn open_chapter(
        &mut self,
        purpose: Purpose,
        replication: &mut dyn ReplicationHandle<D>,
    ) -> Result<LogId, PublishError> {
        if let Some(id) = self.chapters.open_for(purpose) {
            let Some(TopicLog { records, chapter: Some(chapter), .. }) = self.logs.get_mut(id)
            else {
                unreachable!("a chapter ends before it is removed");
            };
            let end = records.end();
            if end.offset / CHAPTER_SEGMENTS_MAX >= records.options().segment_bytes_max {
                self.end_chapters(EndReason::Full(id));
            } else {
                let are_listed = chapter.list_joining(end.seq, replication);
                if are_listed {
                    return Ok(id);
                }
                self.end_chapters(EndReason::ChannelRefused(id));
            }
        }

        let durable = self.channels.keys().filter(|name| !name.is_ephemeral());
        let listed: BTreeSet<_> = durable.cloned().collect();
        let is_compacted = purpose == Purpose::Compaction;
        let began_as_backlog = listed.is_empty() || (self.is_paused && !is_compacted);
        let new = NewChapter { listed, began_as_backlog, is_compacted };
        let (name, mut log) = replication.begin(&new)?;
        log.set_replicated(true);

        let id = self.next_log_id(purpose);
        let mut chapter = ChapterInfo::begun(name, new.listed, began_as_backlog);
        self.replays.mark_new(&mut chapter);
        self.logs.insert(id, TopicLog::new(log, Position::default(), Some(chapter)));
        self.chapters.open(purpose, id);
        Ok(id)
    }

    /// Allocates the log id for a chapter that is being added.
    pub(crate) fn next_log_id(&mut self, purpose: Purpose) -> LogId {
        self.unsaved.chapters_changed();
        self.chapters.next_log_id(purpose)
    }

    /// Like [`publish`](Self::publish), but appends to a chapter.
    ///
    /// # Errors
    ///
    /// [`PublishError`]; nothing of the batch is stored then.
    pub fn publish_replicated(
        &mut self,
        batch: &mut Batch,
        ids: &IdSource,
        now: Now,
        wakes: &mut Wakes,
        replication: &mut dyn ReplicationHandle<D>,
    ) -> Result<BatchEnd, PublishError> {
        self.accept(batch, now)?;
        if batch.is_empty() && !batch.repeats().is_empty() {
            // Repeats need no new chapter, for which there may be too few nodes.
            let end = self.store(LogId::OWN, batch, ids, now, wakes)?;
            return Ok(BatchEnd { log_id: LogId::OWN, name: None, end });
        }
        let log_id = self.open_chapter(Purpose::Publishes, replication)?;
        let end = self.store(log_id, batch, ids, now, wakes)?;
        Ok(self.ship(log_id, end, replication))
    }

    /// Schedules the new records of a chapter to be sent to the replicas.
    pub(crate) fn ship(
        &self,
        log_id: LogId,
        end: Position,
        replication: &mut dyn ReplicationHandle<D>,
    ) -> BatchEnd {
        let log = self.logs.get(log_id);
        debug_assert!(log.is_some_and(|log| log.records.end() >= end), "the records are stored");
        let name = log.and_then(|log| Some(log.chapter.as_ref()?.name));
        if let Some(name) = name {
            replication.appended(name, end);
        }
        BatchEnd { log_id, name, end }
    }

    /// Notes a new durable channel. It gets the next message, and any backlog.
    pub(crate) fn list_channel(&mut self, channel: &ChannelName) {
        mutant!(PausedChannelSkipsLog, return self.end_chapters(EndReason::ChannelDeleted));
        self.end_chapters(EndReason::ChannelCreated(channel));
        for (_, log) in self.logs.iter_mut().filter(|(_, log)| log.backlog() > 0) {
            if let Some(chapter) = &mut log.chapter {
                chapter.list(channel, log.high_watermark.seq);
                self.unsaved.chapters_changed();
            }
        }
    }

    /// Notes that a durable channel was deleted.
    pub(crate) fn unlist_channel(&mut self, channel: &ChannelName) {
        self.end_chapters(EndReason::ChannelDeleted);
        for (_, log) in self.logs.iter_mut() {
            if let Some(chapter) = log.chapter.as_mut().filter(|it| it.role == Role::Primary) {
                chapter.delete(channel, log.high_watermark.seq, log.records.end().seq);
                self.unsaved.chapters_changed();
            }
        }
        self.finish_inactive(channel);
    }

    /// The log id of a chapter, and this node's role for it.
    pub fn chapter(&self, name: ChapterName) -> Option<(LogId, Role)> {
        let id = self.logs.id_of(name)?;
        Some((id, self.logs.get(id)?.role()?))
    }

    /// The names of all chapters, except the inactive ones.
    pub fn chapter_names(&self) -> Vec<ChapterName> {
        self.logs.iter().filter_map(|(_, log)| Some(log.chapter.as_ref()?.name)).collect()
    }

    /// The number of unfinished messages in a chapter: its backlog, plus those of the channel that
    /// has the most.
    pub fn unfinished_in(&self, name: ChapterName) -> u64 {
        let Some(id) = self.logs.id_of(name) else { return 0 };
        let of_channels = self.channels.values().map(|channel| channel.unfinished_in(id));
        of_channels.max().unwrap_or(0) + self.logs.get(id).map_or(0, TopicLog::backlog)
    }

    /// Appends records from another replica and releases them. Returns the end of the log, and the
    /// channels that were created for the records.
    ///
    /// # Errors
    ///
    /// The log ends before `after`, because an earlier write has failed; or as
    /// [`Log::append_span`].
    pub fn append_span(
        &mut self,
        name: ChapterName,
        after: Position,
        span: Span,
        bytes: &[u8],
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<(Position, Vec<ChannelName>)> {
        let id = self.logs.id_of(name).filter(|_| !self.is_exiting);
        let found = id.and_then(|id| Some((id, self.logs.get_mut(id)?)));
        let (id, log) = found.ok_or(io::ErrorKind::NotFound)?;
        crate::replica_log::must_reach(log.records.end(), after)?;
        let first = span.first.max(log.records.end());
        log.records.append_span(span, bytes)?;
        let end = log.records.end();
        if log.role() == Some(Role::Demoted) {
            return Ok((end, Vec::new()));
        }
        log.deferred.extend(DeferredPublish::all_in(id, &mut log.records, first..end, now)?);
        if let Some(dedup) = &mut self.dedup {
            dedup.recall_appended(name, &mut log.records, first, now)?;
        }

        let mut records = Vec::new();
        if log.chapter.as_ref().is_some_and(ChapterInfo::awaits_records) {
            log.records.read(first, end.seq, &mut |record| {
                records.push((PendingMessage::new(id, &record), record.deliver_at != 0));
                ControlFlow::Continue(())
            })?;
        }
        let created = self.give_to_listed(id, now, wakes);
        self.attach_late_jobs(id, records.iter().map(|(it, is_deferred)| (it, *is_deferred)), now);
        Ok((end, created))
    }

    /// Applies what other nodes have reported: channels that are new to a chapter, and finished
    /// records. Consumers may still answer those that are in flight. Returns the channels that were
    /// created.
    pub fn apply_remote_progress(
        &mut self,
        name: ChapterName,
        finished: &Finished,
        now: Now,
        wakes: &mut Wakes,
    ) -> Vec<ChannelName> {
        let Some((id, Role::Primary)) = self.chapter(name).filter(|_| !self.is_exiting) else {
            return Vec::new();
        };
        // If this process was restored from a snapshot, other nodes may know that its compaction
        // has ended. The old records are then finished, but their messages are not.
        let compacting = self.moves.seqs_of_last(id);
        if let Some(done) = finished.get(&Reader::Retention)
            && let Some(chapter) = self.logs.get_mut(id).and_then(|it| it.chapter.as_mut())
        {
            chapter.apply_remote_retention(done);
        }

        // Replays come before their channels, which then skip what was replayed elsewhere.
        for (reader, done) in finished {
            if let Reader::Replay(mark) = reader {
                self.adopt_replay(id, *mark, done, now, wakes);
            }
        }

        for (reader, done) in finished {
            let Reader::Channel(name) = reader else { continue };
            let Some(chapter) = self.logs.get_mut(id).and_then(|it| it.chapter.as_mut()) else {
                break;
            };
            let channel = self.channels.get_mut(name).filter(|it| it.cursors().get(id).is_some());
            match channel {
                Some(channel) if chapter.is_listed(name) => {
                    channel.finish_elsewhere(id, &done.without(&compacting));
                }
                // The channel has come late to the chapter, so it starts over as a listed one.
                Some(channel) => {
                    channel.leave_log(id, wakes);
                    chapter.apply_remote_progress(name, done);
                }
                None => chapter.apply_remote_progress(name, done),
            }
        }
        if let Some(gone) = finished.get(&Reader::Backlog) {
            self.drop_letters_gone_elsewhere(id, gone.first_missing(0));
        }
        self.give_to_listed(id, now, wakes)
    }

    /// Gives a chapter to all listed channels that have unfinished records in it, and creates those
    /// that the topic lacks (rule K3). Returns the new channels.
    pub(crate) fn give_to_listed(
        &mut self,
        id: LogId,
        now: Now,
        wakes: &mut Wakes,
    ) -> Vec<ChannelName> {
        let created = self.create_listed(id, now);
        let Some(log) = self.logs.get_mut(id) else { return created };
        let age = log.age();
        let start = log.records.start();
        let high_watermark = log.high_watermark;
        let Some(chapter) = log.chapter.as_mut() else { return created };
        for name in Vec::from_iter(chapter.with_something_left(high_watermark.seq).cloned()) {
            let channel = self.channels.get_mut(&name).filter(|it| it.cursors().get(id).is_none());
            let Some(channel) = channel else { continue };
            // A search for deferred publishes would read the whole chapter under the lock.
            let mut cursor = ChannelCursor::new(age, start);
            cursor.end = high_watermark;
            cursor.deferred_from = high_watermark;
            cursor.finish_elsewhere(&chapter.take_finished(&name));
            cursor.is_handed_over = chapter.is_suspended;
            channel.add_released(id, cursor, wakes);
        }
        self.release(id, now, wakes);
        if !created.is_empty() {
            self.release_all(now, wakes);
        }
        created
    }

    /// Creates the listed channels that the topic lacks and that have unfinished records.
    pub(crate) fn create_listed(&mut self, id: LogId, now: Now) -> Vec<ChannelName> {
        mutant!(FailoverOmitsChannels, return Vec::new());
        let Some(TopicLog { records: log, chapter: Some(chapter), .. }) = self.logs.get(id) else {
            return Vec::new();
        };
        let left = chapter.with_something_left(log.end().seq);
        let missing = Vec::from_iter(left.filter(|name| !self.has_channel(name)).cloned());
        for name in missing.iter() {
            self.insert_channel(name, now);
        }
        missing
    }

    /// Stops delivering a chapter, because another node has become its primary. Take the
    /// [`updates`](Self::updates) first.
    pub fn demote_chapter(&mut self, name: ChapterName) {
        let Some((id, Role::Primary)) = self.chapter(name) else { return };
        topic_decision!(self.name, "gives up chapter {name}, because it has another primary");
        self.set_role(id, Role::Demoted);
        for (_, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            channel.demote(id);
        }
    }

    /// Notes that the other nodes have forgotten a chapter. It stays for as long as this node needs
    /// it (rule K7).
    pub fn forget_chapter(&mut self, name: ChapterName, wakes: &mut Wakes) {
        if let Some(id) = self.logs.id_of(name) {
            self.set_handed_over(name, None, wakes);
            if let Some(log) = self.logs.get_mut(id) {
                log.end_retention_with_replicas();
            }
            self.set_role(id, Role::LocalOnly);
            for channel in self.channels.values_mut() {
                channel.pass_finished(id);
            }
            if let Some(log) = self.logs.get_mut(id) {
                log.records.set_replicated(false);
            }
            self.end_wait_for_repair(id, wakes);
        }
    }

    fn set_role(&mut self, id: LogId, role: Role) {
        self.end_chapters(EndReason::GivenUp(id));
        let chapter = self.logs.get_mut(id).and_then(|log| log.chapter.as_mut());
        chapter.expect("only a chapter has a role").role = role;
        self.unsaved.chapters_changed();
    }

    /// Notes that the saved state of a chapter shows its records below `seq` as finished.
    pub fn free_chapter(&mut self, name: ChapterName, seq: u64) {
        let log = self.logs.id_of(name).and_then(|id| self.logs.get_mut(id));
        if let Some(chapter) = log.and_then(|log| log.chapter.as_mut()) {
            chapter.note_saved_as_finished(seq);
        }
    }

    /// The chapters that no other node expects this one to deliver, and that nothing here needs.
    pub fn unneeded_chapters(&mut self, now: Now) -> Vec<(ChapterName, Role)> {
        let mut unneeded = Vec::new();
        let held = self.held_logs();
        for id in self.logs.oldest_first(|_, it| it.role().is_some_and(|it| it != Role::Primary)) {
            let readers = self.channels.iter_mut().filter(|(_name, _)| {
                mutant!(DropsLogOfEphemeralReader && _name.is_ephemeral(), return false);
                true
            });
            // `needs` also drops what another node delivers, so it must be called on every channel.
            let is_read = readers.fold(false, |is_read, (_, channel)| channel.needs(id) | is_read);
            let Some(TopicLog { records: log, chapter: Some(chapter), .. }) = self.logs.get(id)
            else {
                continue;
            };
            let name = chapter.name;
            let role = chapter.role;
            let end = log.end();
            let is_busy = |log: &TopicLog<D>| log.backlog() > 0 || log.unsaved.is_some();
            let is_needed = is_read
                || held.contains(&id)
                || self.logs.get(id).is_some_and(is_busy)
                || (role == Role::LocalOnly && self.retained_from(id, end, now) < end);
            if !is_needed {
                unneeded.push((name, role));
            }
        }
        unneeded
    }

    /// Removes a chapter, along with its messages in all channels. Returns its log.
    pub(crate) fn remove_chapter(&mut self, id: LogId, wakes: &mut Wakes) -> Option<Log<D>> {
        self.end_chapters(EndReason::GivenUp(id));
        for channel in self.channels.values_mut() {
            channel.leave_log(id, wakes);
        }
        self.unsaved.chapters_changed();
        self.logs.remove(id).map(|log| log.records)
    }
}

/// What has happened to one chapter since the last updates. Pass it on in the order of the fields.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ChapterUpdates {
    /// Where the log ends, if the chapter has ended.
    pub ended: Option<Position>,
    /// The readers of the chapter, and the records that they have finished. New readers
    /// come first, so that the chapter never seems finished while one of them needs it.
    pub finished: Vec<(Reader, Ranges)>,
    /// New deliveries and delays of unfinished messages.
    pub attempts: Vec<(ChannelName, PriorAttempts)>,
    /// Whether some of this is recorded only in the chapter's state, which must then be saved at
    /// once.
    pub must_save: bool,
    /// All damage in its log that is not repaired, if that has changed.
    pub damage: Option<Vec<DamagedSpan>>,
    /// Whether consumers have answered all messages of a chapter that is being handed over.
    pub is_answered: bool,
}

/// What one channel has done with replicated messages.
#[derive(Debug, Default)]
pub(crate) struct Updates {
    pub(crate) finished: Vec<(LogId, u64, u64)>,
    pub(crate) attempts: Vec<(LogId, u64, Attempt)>,
}

impl Updates {
    /// Notes that the records from `from` up to `until` are finished.
    #[inline] // for each FIN
    pub(crate) fn finish(&mut self, log_id: LogId, from: u64, until: u64) {
        if !log_id.is_chapter() {
            return;
        }
        match self.finished.last_mut() {
            Some(last) if (last.0, last.2) == (log_id, from) => last.2 = until,
            Some(_) | None => self.finished.push((log_id, from, until)),
        }
    }

    /// Notes that the record of a message is finished.
    #[inline] // for each FIN
    pub(crate) fn finish_one(&mut self, pending: &PendingMessage) {
        self.finish(pending.log_id, pending.position.seq, pending.position.seq + 1);
    }

    /// Notes the attempts of a message. `due` is the end of its delay, or 0 if it has none.
    pub(crate) fn note_attempts(&mut self, pending: &PendingMessage, due: i64) {
        if pending.log_id.is_chapter() && pending.has_run() {
            self.attempts.push((
                pending.log_id,
                pending.position.seq,
                Attempt::new(pending.attempts(), due),
            ));
        }
    }
}

impl<D: Disk> Topic<D> {
    /// Moves what the channels have done into the updates of their chapters.
    pub(crate) fn collect_updates(&mut self) {
        for (name, channel) in &mut self.channels {
            let skipped = |id| {
                mutant!(FinishesSkippedDamage, return Ranges::new());
                self.logs.get(id).map(|log| log.records.skipped()).unwrap_or_default()
            };
            for (id, (done, prior_attempts)) in channel.take_updates(skipped) {
                if let Some(chapter) = self.logs.get_mut(id).and_then(|log| log.chapter.as_mut()) {
                    chapter.note(name, done, prior_attempts);
                }
            }
        }
    }

    /// Takes the updates for the replicas. Pass them on before the topic's lock is released, so
    /// that they keep their order.
    pub fn updates(&mut self) -> Vec<(ChapterName, ChapterUpdates)> {
        if self.logs.chapter_count() == 0 {
            return Vec::new();
        }
        self.collect_updates();
        let retains = self.retains_in_chapters();
        let durable = || self.channels.iter().filter(|(name, _)| !name.is_ephemeral());

        let mut all = Vec::new();
        for (id, log) in self.logs.iter_mut() {
            let Some(chapter) = log.chapter.as_mut() else { continue };
            if retains && !id.is_compacted() {
                chapter.retain_from(log.records.start().seq, log.high_watermark.seq);
            }
            let mut updates = chapter.take_updates(log.high_watermark);
            updates.damage = log.records.take_unrepaired();

            if let Some(handover) = chapter.waits_for_answers
                && !durable().any(|(_, it)| handover.waits_for(it) && it.has_in_flight(id))
            {
                chapter.waits_for_answers = None;
                updates.is_answered = true;
            }

            // The other nodes have forgotten a chapter that is only local.
            if chapter.role != Role::LocalOnly && updates != ChapterUpdates::default() {
                all.push((chapter.name, updates));
            }
        }
        all
    }
}
