//! Adding a chapter that another process wrote: either another node, or this one before a restart.
//!
//! A node delivers its old chapters only after the other nodes have answered. Until then these
//! chapters are *inactive*: the topic keeps their cursors for the journal, and does nothing else
//! with them.

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};

use grapevine_leases::JobLease;
use grapevine_protocol::ChannelName;
use grapevine_storage::{
    ChapterName, Disk, Finished, Found, Log, LogId, Position, PriorAttempts, Ranges, Reader,
    SavedChapter, SavedCursor, SavedMessage,
};

use crate::channel::RestoredLog;
use crate::chapter::{ChapterInfo, ListedChannel, Role};
use crate::chapters::Purpose;
use crate::clock::Now;
use crate::cursor::ChannelCursor;
use crate::in_flight::PendingMessage;
use crate::progress::FoundRecords;
use crate::replay_marks::replays_of;
use crate::topic::{Topic, Wakes};
use crate::topic_log::{DeferredPublish, TopicLog};

/// What the replicas know about a chapter.
#[derive(Clone, Debug, Default)]
pub struct KnownChapter {
    /// The listed channels and the other readers, and what each has finished.
    pub channels: Finished,
    /// What each channel gets again. Adding the chapter takes that out of `channels`.
    pub replayed: BTreeMap<ChannelName, crate::Replayed>,
    /// See [`NewChapter::began_as_backlog`](crate::NewChapter::began_as_backlog).
    pub began_as_backlog: bool,
    /// Earlier deliveries of unfinished messages.
    pub prior_attempts: BTreeMap<ChannelName, PriorAttempts>,
    /// The leases of the topic. The chapter may have their messages.
    pub leases: Vec<(ChannelName, Vec<JobLease>)>,
}

impl KnownChapter {
    /// Describes a chapter that `channels` have finished. Its backlog counts as released too,
    /// perhaps by another node, so that the first channel of this node does not get it again.
    pub fn finished(mut channels: Finished) -> Self {
        channels.insert(Reader::Backlog, Ranges::all());
        Self { channels, ..Self::default() }
    }

    /// The listed channels, and what each has finished.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (&ChannelName, &Ranges)> {
        self.channels.iter().filter_map(|(reader, done)| Some((reader.channel()?, done)))
    }

    /// Whether compaction or a return from the dead letters has written its records.
    pub(crate) fn is_compacted(&self) -> bool {
        self.channels.contains_key(&Reader::Compacted)
    }

    /// Whether the list of channels is lost. A chapter that really began without a channel would
    /// have begun as a backlog.
    pub fn lacks_channels(&self) -> bool {
        self.channels.is_empty() && !self.began_as_backlog
    }

    /// For a chapter that began as a backlog, the first record that its last primary had not
    /// released.
    pub fn backlog_from(&self) -> u64 {
        match self.channels.get(&Reader::Backlog) {
            Some(high_watermark) => high_watermark.first_missing(0),
            // States of older builds lack this. They released a chapter as a whole.
            None if self.channels.values().any(|done| !done.is_empty()) => u64::MAX,
            None => 0,
        }
    }
}

/// A channel's saved state in an inactive chapter.
#[derive(Clone, Debug, Default)]
pub(crate) struct InactiveCursor {
    pub(crate) cursor: SavedCursor,
    pub(crate) pending: Vec<SavedMessage>,
}

/// A chapter from another node is read whole only up to this fraction of a segment.
const READ_SHARE: u64 = 32;

/// A chapter whose log has been searched, outside the topic's lock.
pub struct Searched<D: Disk> {
    log: Log<D>,
    findings: Findings,
}

/// What the search of a log has found.
struct Findings {
    /// Where the search began.
    from: Position,
    /// Whether `deferred` lacks all deferred publishes. Channels then find them as they read.
    is_unread: bool,
    deferred: Vec<DeferredPublish>,
    /// For the seqs at which a channel or the backlog may begin, the position to read from.
    positions: BTreeMap<u64, Position>,
    found: FoundRecords,
}

impl<D: Disk> Searched<D> {
    /// Reads `log` from `from` on, which [`Topic::search_from`] has returned. Other topics wait
    /// meanwhile, so of a long log it reads only the files in which channels begin.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn new(
        mut log: Log<D>,
        from: Option<Position>,
        known: &KnownChapter,
        now: Now,
    ) -> io::Result<Self> {
        let readers = known.channels.iter().filter(|(reader, _)| **reader != Reader::Retention);
        let firsts = readers.map(|(_, done)| done.first_missing(0));
        let mut wanted = Vec::from_iter(firsts.chain([known.backlog_from()]));
        wanted.sort_unstable_by(|a, b| b.cmp(a));

        let start = log.start();
        let end = log.end();
        let read_max = log.options().segment_bytes_max / READ_SHARE;
        let is_unread = from.is_none() && end.offset - start.offset > read_max;
        let from = from.unwrap_or_default().clamp(start, end);

        let mut deferred = Vec::new();
        let mut positions = BTreeMap::new();
        let mut last_end = from;
        if is_unread {
            wanted.dedup();
            for seq in wanted.into_iter().filter(|seq| *seq < end.seq) {
                positions.insert(seq, find_record(&mut log, seq)?);
            }
        } else if wanted.last().is_some_and(|&first| first < end.seq) || from > start {
            log.read(from, end.seq, &mut |record| {
                while let Some(seq) = wanted.pop_if(|seq| *seq <= record.position.seq) {
                    // The record may be damaged, and a channel must not begin after it.
                    positions.insert(
                        seq,
                        if seq == record.position.seq { record.position } else { last_end },
                    );
                }
                last_end = record.next;
                deferred.extend(DeferredPublish::of(LogId::OWN, &record, now));
                ControlFlow::Continue(())
            })?;
        }
        log.go_idle();
        let found = FoundRecords::default();
        Ok(Self { log, findings: Findings { from, is_unread, deferred, positions, found } })
    }

    /// Reads the records that become pending. `saved` has the channels' positions in the journal.
    pub(crate) fn find_jobs(
        &mut self,
        known: &KnownChapter,
        saved: &BTreeMap<ChannelName, Position>,
    ) -> io::Result<()> {
        let Self { log, findings: Findings { from, positions, found, .. } } = self;
        let start = log.start();
        let end = log.end();
        let start_of = |name: &ChannelName, finished: &Ranges| match saved.get(name) {
            Some(position) => (*position).clamp(start, end),
            None => first_unfinished(positions, finished, *from, start..end),
        };
        *found = FoundRecords::read(log, known, start_of)?;
        log.go_idle();
        Ok(())
    }
}

/// The position of the record `seq`, or of the damage that has destroyed it. It reads one file up
/// to that place.
pub(crate) fn find_record<D: Disk>(log: &mut Log<D>, seq: u64) -> io::Result<Position> {
    let firsts = log.segments().into_iter().map(|segment| segment.first);
    let mut found =
        firsts.take_while(|first| first.seq <= seq).last().unwrap_or_default().max(log.start());
    if found.seq < seq {
        log.read(found, seq + 1, &mut |record| {
            if record.position.seq <= seq {
                found = if record.position.seq == seq { record.position } else { record.next };
            }
            if record.position.seq < seq {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
    }
    Ok(found)
}

/// The position of the record `seq`, or an earlier one, in a log that spans `all`.
fn position_of(positions: &BTreeMap<u64, Position>, seq: u64, all: Range<Position>) -> Position {
    if seq >= all.end.seq {
        return all.end;
    }
    positions.range(..=seq).next_back().map_or(all.start, |(_, position)| *position)
}

/// Where a channel without a saved position begins. `positions` covers the log from `searched_from`
/// on.
fn first_unfinished(
    positions: &BTreeMap<u64, Position>,
    finished: &Ranges,
    searched_from: Position,
    all: Range<Position>,
) -> Position {
    let first = position_of(positions, finished.first_missing(0), all.clone());
    // If the search began after the first unfinished record, its position is not known.
    if first <= searched_from { all.start } else { first }
}

impl<D: Disk> Topic<D> {
    /// The channels' positions in an inactive chapter, as the journal has them.
    pub(crate) fn saved_positions(&self, name: ChapterName) -> BTreeMap<ChannelName, Position> {
        let Some(id) = self.chapters.inactive_id(name) else { return BTreeMap::new() };
        let all = self.channels.iter();
        all.filter_map(|(name, it)| Some((name.clone(), it.inactive(id)?.cursor.next))).collect()
    }

    /// Forgets those positions for the channels that have a replay in `known`. Another primary may
    /// have begun it since the journal was written.
    pub fn forget_replayed_positions(&mut self, name: ChapterName, known: &KnownChapter) {
        for (channel, _) in known.listed() {
            let replays = replays_of(&known.channels, channel);
            if replays.iter().any(|replay| known.channels[replay] != Ranges::all()) {
                self.forget_position(name, channel);
            }
        }
    }

    /// Forgets the position that the journal has for one channel in an inactive chapter.
    pub(crate) fn forget_position(&mut self, name: ChapterName, channel: &str) {
        if let Some(id) = self.chapters.inactive_id(name)
            && let Some(channel) = self.channels.get_mut(channel)
        {
            channel.set_inactive(id, None);
        }
    }

    /// Gives an inactive chapter the id of a compacted log, if it is compacted and has another one.
    /// An export and release 0.5.0 choose the id without a look at its state.
    pub(crate) fn renumber_compacted(&mut self, name: ChapterName, known: &KnownChapter) {
        let id = self.chapters.inactive_id(name);
        let Some(old) = id.filter(|id| known.is_compacted() && !id.is_compacted()) else { return };
        let Some(saved) = self.chapters.remove_inactive(old) else { return };
        let id = self.next_log_id(Purpose::Compaction);
        self.chapters.add_inactive(id, saved);
        for channel in self.channels.values_mut() {
            let Some(mut inactive) = channel.inactive(old).cloned() else { continue };
            for pending in &mut inactive.pending {
                pending.log_id = id;
            }
            channel.set_inactive(old, None);
            channel.set_inactive(id, Some(inactive));
        }
    }

    /// The inactive chapters, and for each whether the other nodes have forgotten it.
    pub fn inactive_chapters(&self) -> Vec<(ChapterName, bool)> {
        self.chapters.inactive_names()
    }

    /// Forgets an inactive chapter, because it is gone or another node is its primary.
    pub fn drop_inactive(&mut self, name: ChapterName) {
        self.stop_awaiting(name);
        self.chapters.take_gaps(name);
        let Some(id) = self.chapters.inactive_id(name) else { return };
        self.chapters.remove_inactive(id);
        self.unsaved.chapters_changed();
        for channel in self.channels.values_mut() {
            channel.set_inactive(id, None);
        }
    }

    /// Adds an inactive chapter whose folder has files of format 1. `found` is their content.
    pub fn adopt_chapter(&mut self, name: ChapterName, found: Found) {
        if self.chapters.inactive_id(name).is_some() {
            return;
        }
        let id = self.next_log_id(Purpose::Publishes);
        let topic = found.topic.unwrap_or_default();
        let mut high_watermark = topic.high_watermark;
        let has_channels = !found.channels.is_empty();
        for (name, found) in found.channels {
            let (Some(channel), Some(mut state)) = (self.channels.get_mut(&*name), found.state)
            else {
                continue;
            };
            let cursor = state.cursors.remove(&LogId::OWN).unwrap_or_default();
            high_watermark = high_watermark.max(cursor.known_end);
            for pending in state.pending.iter_mut() {
                pending.log_id = id;
            }
            channel.set_inactive(id, Some(InactiveCursor { cursor, pending: state.pending }));
        }
        let backlog_from = (topic.is_paused || !has_channels).then_some(high_watermark);
        self.chapters
            .add_inactive(id, SavedChapter { name, backlog_from, ..SavedChapter::default() });
    }

    /// Notes that a channel was emptied or deleted. That covers all records of inactive chapters.
    pub(crate) fn finish_inactive(&mut self, channel: &str) {
        if self.chapters.finish_inactive(channel) {
            self.unsaved.chapters_changed();
        }
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.forget_inactive();
        }
    }

    /// Fills in the channels of a chapter whose state is lost: all durable channels get it. Returns
    /// them, for [`announce_channels`](Self::announce_channels). If there are none, the chapter
    /// becomes a backlog.
    pub(crate) fn assume_channels(
        &self,
        name: ChapterName,
        known: &mut KnownChapter,
    ) -> Vec<ChannelName> {
        mutant!(LostStateHasNoChannels, return Vec::new());
        let saved = self.chapters.inactive(name).map(|(_, saved)| saved);
        if !known.lacks_channels() || saved.is_some_and(|saved| saved.is_local_only) {
            return Vec::new();
        }
        let durable = self.channels.keys().filter(|name| !name.is_ephemeral());
        let durable = Vec::from_iter(durable.cloned());
        known.channels.extend(durable.iter().map(|name| (Reader::of(name), Ranges::new())));
        // If the journal has the chapter, it also knows what a pause holds back.
        known.began_as_backlog = durable.is_empty() || (self.is_paused && saved.is_none());
        durable
    }

    /// Reports to the replicas, with the next updates, that these channels get a chapter.
    pub(crate) fn announce_channels(&mut self, name: ChapterName, channels: Vec<ChannelName>) {
        let log = self.logs.id_of(name).and_then(|id| self.logs.get_mut(id));
        if let Some(chapter) = log.and_then(|log| log.chapter.as_mut()) {
            chapter.announce(channels);
        }
    }

    /// The position from which a chapter's log must be searched for deferred publishes. `None`: the
    /// topic has never had the chapter, and its channels may as well find them as they read.
    pub fn search_from(&self, name: ChapterName, known: &KnownChapter) -> Option<Position> {
        // Limits must not take deferred messages for waiting ones, even if those are finished.
        let has_limits = self.limits.policies().has_limits(&self.name);
        let Some((id, saved)) = self.chapters.inactive(name) else {
            return has_limits.then(Position::default);
        };
        let saved_end = |channel: &crate::Channel| {
            let cursor = &channel.inactive(id)?.cursor;
            Some(if has_limits && cursor.deferred_ahead > 0 {
                cursor.next
            } else {
                cursor.known_end
            })
        };
        let listed = known.listed().filter(|(_, done)| **done != Ranges::all());
        let of_listed = listed.map(|(name, _)| self.channels.get(name).and_then(saved_end));
        let ends = of_listed.map(Option::unwrap_or_default);
        let ends = ends.chain(self.channels.values().filter_map(saved_end));
        Some(ends.chain(saved.backlog_from).min().unwrap_or_default())
    }

    /// Gives a chapter to the channels (rule K3). Returns the channels that were created for it.
    ///
    /// # Errors
    ///
    /// The topic is closing, or already has the chapter.
    pub fn add_chapter(
        &mut self,
        name: ChapterName,
        searched: Searched<D>,
        known: KnownChapter,
        now: Now,
        wakes: &mut Wakes,
    ) -> io::Result<Vec<ChannelName>> {
        if self.is_exiting || self.logs.id_of(name).is_some() {
            return Err(io::Error::other("the topic is closing, or has the chapter already"));
        }
        let is_compacted = known.is_compacted() && !mutant!(ReplaysCompactedCopies);
        let purpose = if is_compacted { Purpose::Compaction } else { Purpose::Publishes };
        let id = self.chapters.inactive_id(name).unwrap_or_else(|| self.next_log_id(purpose));
        let saved = self.chapters.remove_inactive(id);
        let reason =
            if saved.is_some() { "the journal has it" } else { "it comes from another node" };
        let jobs: usize = known.prior_attempts.values().map(PriorAttempts::len).sum();
        topic_decision!(self.name, "attaches chapter {name} with {jobs} jobs, because {reason}");
        if is_compacted {
            sometimes!("compacted_chapter_attached");
        }
        self.stop_awaiting(name);

        let Searched { mut log, mut findings } = searched;
        for publish in findings.deferred.iter_mut() {
            publish.pending.log_id = id;
        }
        let start = log.start();
        let end = log.end();
        let reported = position_of(&findings.positions, known.backlog_from(), start..end);
        let backlog_from = backlog_from(&known, saved.as_ref(), reported);
        let high_watermark = backlog_from.map_or(end, |from| from.clamp(start, end));
        let mut chapter =
            chapter_info(name, known, saved, backlog_from.map(|_| high_watermark.seq), end.seq);
        if id.is_compacted() && chapter.is_retained() {
            // Release 0.5.0 has retained these copies. Nothing else would ever end that.
            chapter.retain_from(end.seq, high_watermark.seq);
        }
        log.set_replicated(chapter.role != Role::LocalOnly);
        let mut log = TopicLog::new(log, high_watermark, Some(chapter));
        let released = findings.deferred.partition_point(|it| it.pending.position < high_watermark);
        log.deferred = findings.deferred.split_off(released);
        if findings.is_unread {
            log.unread_end = end;
        }
        self.logs.insert(id, log);
        self.unsaved.chapters_changed();

        let created = self.create_listed(id, now);
        self.attach_channels(id, &findings, now, wakes);
        self.release_all(now, wakes);
        self.fill_awaited_gaps(name, id, now, wakes);
        Ok(created)
    }

    /// Lets each channel that gets a chapter go on where it has stopped.
    fn attach_channels(&mut self, id: LogId, findings: &Findings, now: Now, wakes: &mut Wakes) {
        let Findings { from, is_unread, ref deferred, ref positions, ref found } = *findings;
        let Some(log) = self.logs.get_mut(id) else { return };
        let start = log.records.start();
        let end = log.records.end();
        let high_watermark = log.high_watermark;
        let age = log.age();
        let has_backlog = log.backlog() > 0;
        let Some(chapter) = &mut log.chapter else { return };
        for (name, channel) in &mut self.channels {
            let saved_end = channel.inactive(id).map(|saved| saved.cursor.known_end);
            if saved_end.is_some() || chapter.is_listed(name) {
                let finished = chapter.take_finished(name);
                let prior_attempts = chapter.take_jobs(name);
                let first =
                    first_unfinished(positions, &finished, from, start..end).min(high_watermark);
                let progress = found.progress(name, id, finished, prior_attempts);
                let mut cursor = ChannelCursor::new(age, high_watermark);
                cursor.deferred_from = if is_unread {
                    high_watermark
                } else if saved_end.unwrap_or(first) < from {
                    from
                } else {
                    start
                };
                let restored = RestoredLog { id, records: &log.records, deferred };
                let late_jobs =
                    channel.add_chapter(restored, (first, cursor), progress, now, wakes);
                chapter.await_records(name, late_jobs);
                self.next_due = self.next_due.min(channel.next_due());
            }
            if has_backlog {
                chapter.list(name, high_watermark.seq);
            }
        }
    }

    /// Gives their jobs to records of a chapter that were missing or damaged when it was attached.
    /// The flag of a record says whether it is a deferred publish.
    pub(crate) fn attach_late_jobs<'a>(
        &mut self,
        id: LogId,
        records: impl Iterator<Item = (&'a PendingMessage, bool)>,
        now: Now,
    ) {
        let Some(chapter) = self.logs.get_mut(id).and_then(|log| log.chapter.as_mut()) else {
            return;
        };
        for (record, is_deferred) in records {
            for (name, channel) in &mut self.channels {
                if let Some(attempt) = chapter.take_job(name, record.position.seq) {
                    sometimes!("job_attached_late");
                    channel.attach_job(record, is_deferred, attempt, now);
                    self.next_due = self.next_due.min(channel.next_due());
                }
            }
        }
    }
}

/// Where the backlog of a chapter begins, if it can have one. Other nodes say `reported`.
fn backlog_from(
    known: &KnownChapter,
    saved: Option<&SavedChapter>,
    reported: Position,
) -> Option<Position> {
    match saved.and_then(|saved| saved.backlog_from) {
        Some(own) if known.channels.contains_key(&Reader::Backlog) => Some(reported.max(own)),
        Some(own) => Some(own),
        None => known.began_as_backlog.then_some(reported),
    }
}

/// Builds the state of a chapter that is being added. `high_watermark` is where its backlog begins,
/// if it can have one.
fn chapter_info(
    name: ChapterName,
    mut known: KnownChapter,
    saved: Option<SavedChapter>,
    high_watermark: Option<u64>,
    end: u64,
) -> ChapterInfo {
    let mut prior_attempts = std::mem::take(&mut known.prior_attempts);
    let listed = known.listed().map(|(name, finished)| {
        let prior_attempts = prior_attempts.remove(name).unwrap_or_default();
        (name.clone(), ListedChannel { finished: finished.clone(), prior_attempts })
    });
    let mut chapter = ChapterInfo::found(name, listed.collect(), high_watermark.is_some());
    chapter.adopt_beginnings(&known.channels);
    chapter.adopt_retained(&known.channels);

    let saved = saved.unwrap_or_default();
    if saved.is_local_only && !chapter.has_listed() && !chapter.is_retained() {
        chapter.role = Role::LocalOnly;
    }
    for (channel, records) in saved.deleted {
        if let Ok(channel) = ChannelName::new(channel) {
            chapter.delete(&channel, high_watermark.unwrap_or(end), records.min(end));
        }
    }
    chapter
}
