//! What a topic knows about a chapter (a replicated log), above all which channels receive it.
//!
//! The replicas know the chapter's *listed* channels, and what each of them has finished. Ephemeral
//! channels are never listed.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::ChannelName;
use grapevine_storage::{
    Attempt, ChapterName, Disk, Finished, LogId, Position, PriorAttempts, Ranges, Reader,
    ReplayMark, SavedChapter,
};

use crate::cursor::ChannelCursor;
use crate::replay_marks::ChapterReplays;
use crate::topic::handover::Handover;
use crate::topic::replication::ChapterUpdates;
use crate::topic_log::TopicLog;
use crate::{Channel, ReplicationHandle, repeat_marks};

/// This node's role for a chapter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// This node delivers the chapter's messages.
    Primary,
    /// Another node has become the primary. Consumers may still answer the messages that they have,
    /// and ephemeral channels keep reading.
    Demoted,
    /// The other nodes have forgotten the chapter. It stays here for ephemeral channels, the hold
    /// and retention.
    LocalOnly,
}

/// What other nodes have reported about a listed channel, and the channel has yet to take.
#[derive(Debug, Default)]
pub(crate) struct ListedChannel {
    pub(crate) finished: Ranges,
    pub(crate) prior_attempts: PriorAttempts,
}

/// The state of a chapter.
#[derive(Debug)]
pub(crate) struct ChapterInfo {
    pub(crate) name: ChapterName,
    pub(crate) role: Role,
    /// Whether the chapter began while the topic held messages back or had no durable channel. If
    /// so, it goes to the channels that exist when it is released.
    pub(crate) began_as_backlog: bool,
    /// Whether this process wrote the chapter. If so, no other node has more of its records.
    pub(crate) is_of_this_process: bool,
    /// Whether this process still appends to the chapter.
    pub(crate) is_open: bool,
    /// The chapter's saved state has shown the records below this seq as finished.
    saved_as_finished: u64,
    /// Whether a handover has stopped the deliveries.
    pub(crate) is_suspended: bool,
    /// The handover that is waiting until no message of the chapter is in flight.
    pub(crate) waits_for_answers: Option<Handover>,
    /// Damaged records that are finished, or that no node is going to repair.
    pub(crate) given_up: Ranges,
    listed: BTreeMap<ChannelName, ListedChannel>,
    /// Listed channels that were deleted before the release, each with the number of records that
    /// the chapter had at the time.
    deleted: BTreeMap<ChannelName, u64>,
    /// Readers that the replicas do not know yet, each with the records before its first.
    newly_listed: Vec<(Reader, Ranges)>,
    /// New channels that must be listed before the next record is written.
    joining: Vec<ChannelName>,
    /// The seq from which each channel has got all records, if that is known.
    received_from: BTreeMap<ChannelName, u64>,
    /// Whether backlog was released or dropped since the last updates.
    has_less_backlog: bool,
    /// If the replicas retain the chapter too: the first record that they retain.
    retained_from: Option<u64>,
    pub(crate) replays: ChapterReplays,
    /// The late messages whose retries are stored too. No replay delivers them.
    repeats: Ranges,
    updates: ChapterUpdates,
}

impl ChapterInfo {
    /// The state of a chapter that this process begins.
    pub(crate) fn begun(
        name: ChapterName,
        listed: BTreeSet<ChannelName>,
        began_as_backlog: bool,
    ) -> Self {
        let received_from = listed.iter().map(|name| (name.clone(), 0)).collect();
        let listed = listed.into_iter().map(|name| (name, ListedChannel::default())).collect();
        Self {
            received_from,
            is_of_this_process: true,
            is_open: true,
            ..Self::found(name, listed, began_as_backlog)
        }
    }

    /// The state of a chapter that another process wrote.
    pub(crate) fn found(
        name: ChapterName,
        listed: BTreeMap<ChannelName, ListedChannel>,
        began_as_backlog: bool,
    ) -> Self {
        Self {
            name,
            role: Role::Primary,
            began_as_backlog,
            is_of_this_process: false,
            is_open: false,
            saved_as_finished: 0,
            is_suspended: false,
            waits_for_answers: None,
            given_up: Ranges::new(),
            listed,
            deleted: BTreeMap::new(),
            newly_listed: Vec::new(),
            joining: Vec::new(),
            received_from: BTreeMap::new(),
            has_less_backlog: began_as_backlog,
            retained_from: None,
            replays: ChapterReplays::default(),
            repeats: Ranges::new(),
            updates: ChapterUpdates::default(),
        }
    }

    /// Takes from the chapter's state where the listed channels began.
    pub(crate) fn adopt_beginnings(&mut self, finished: &Finished) {
        for name in finished.keys().filter_map(Reader::channel) {
            let first = finished.keys().filter_map(|reader| reader.beginning_of(name)).min();
            self.received_from.entry(name.clone()).or_insert(first.unwrap_or(0));
        }
    }

    /// The seq from which a channel has got all records, if that is known.
    pub(crate) fn received_from(&self, channel: &str) -> Option<u64> {
        self.received_from.get(channel).copied()
    }

    /// Notes that a channel has got the records from `first` on.
    pub(crate) fn set_received_from(&mut self, channel: &ChannelName, first: u64) {
        self.received_from.insert(channel.clone(), first);
        // A state without readers keeps all records, so a finished mark must not be its only one.
        if self.is_listed(channel) {
            self.newly_listed.push(Reader::beginning(channel, first));
        }
    }

    /// Takes from the chapter's state what is retained and replayed.
    pub(crate) fn adopt_retained(&mut self, finished: &Finished) {
        if let Some(done) = finished.get(&Reader::Retention) {
            self.apply_remote_retention(done);
        }
        self.replays = ChapterReplays::found(finished);
    }

    /// Takes what another node has reported for the retention.
    pub(crate) fn apply_remote_retention(&mut self, done: &Ranges) {
        self.retained_from = self.retained_from.max(Some(done.first_missing(0)));
        self.repeats.union(&repeat_marks::marked(done));
    }

    /// The records that a replay from the seq `first` on does not deliver.
    pub(crate) fn left_out_of_replay(&self, first: u64) -> Ranges {
        let mut left_out = self.repeats.clone();
        left_out.insert(0, first.max(self.replicas_retain_from().unwrap_or(0)));
        left_out
    }

    /// Adds records that no replay delivers, and tells the replicas if they retain the chapter.
    pub(crate) fn add_repeats(&mut self, repeats: &Ranges) {
        self.repeats.union(repeats);
        if self.is_retained() {
            self.updates.finished.push((Reader::Retention, repeat_marks::marks(repeats)));
        }
    }

    /// Notes that the chapter's saved state shows the records below `seq` as finished.
    pub(crate) fn note_saved_as_finished(&mut self, seq: u64) {
        self.saved_as_finished = self.saved_as_finished.max(seq);
    }

    /// Only the files below this seq may be removed, because the next start treats any other gap as
    /// damage.
    pub(crate) fn free_below(&self) -> u64 {
        // A late channel may have begun to retain records after the state was saved.
        self.saved_as_finished.min(self.retained_from.unwrap_or(u64::MAX))
    }

    /// Whether the replicas retain the chapter too.
    pub(crate) const fn is_retained(&self) -> bool {
        self.retained_from.is_some()
    }

    /// The first record that the replicas retain, while the chapter has any.
    pub(crate) fn replicas_retain_from(&self) -> Option<u64> {
        self.retained_from.filter(|_| self.role != Role::LocalOnly)
    }

    /// Lets the replicas retain the records from `first` on. The chapter is released up to
    /// `high_watermark`. A backlog that no channel has got yet is left as it is, because there the
    /// empty list keeps all records.
    pub(crate) fn retain_from(&mut self, first: u64, high_watermark: u64) {
        let has_entries = self.has_listed() || high_watermark > 0;
        if self.role == Role::Primary && has_entries && self.retained_from < Some(first) {
            self.retained_from = Some(first);
            self.newly_listed.push((Reader::Retention, Ranges::below(first)));
        }
    }

    /// Tells the replicas that a channel gets all records but `left_out` again. The chapter is
    /// released up to `high_watermark`.
    pub(crate) fn begin_replay(
        &mut self,
        channel: &ChannelName,
        left_out: Ranges,
        high_watermark: u64,
        mark: ReplayMark,
    ) {
        assert!(self.is_retained() && self.role == Role::Primary, "a replay can move with it");
        if !self.is_listed(channel) {
            // The channel gets only what the seek gives it, and that may be nothing.
            self.list(channel, high_watermark);
            self.apply_remote_progress(channel, &Ranges::below(high_watermark));
            self.set_received_from(channel, high_watermark);
        }

        self.newly_listed.push((Reader::Replay(mark), left_out));
        self.replays.begin(channel, mark);
        self.updates.must_save = true;
    }

    /// Tells the replicas that a replay brings what a late channel has missed.
    pub(crate) fn mark_catch_up(&mut self, mark: ReplayMark) {
        self.newly_listed.push((Reader::CatchUp(mark), Ranges::all()));
    }

    /// What the journal stores about the chapter.
    pub(crate) fn saved(&self, high_watermark: Position) -> SavedChapter {
        SavedChapter {
            name: self.name,
            backlog_from: self.began_as_backlog.then_some(high_watermark),
            is_local_only: self.role == Role::LocalOnly,
            deleted: self.deleted.iter().map(|(name, end)| (name.to_string(), *end)).collect(),
            originals_end: None,
        }
    }

    /// Ends the chapter, whose log ends at `end`.
    pub(crate) fn end(&mut self, end: Position) {
        debug_assert!(self.is_open, "a chapter ends once");
        self.is_open = false;
        self.updates.ended = Some(end);
    }

    pub(crate) fn has_listed(&self) -> bool {
        !self.listed.is_empty()
    }

    pub(crate) fn is_listed(&self, channel: &str) -> bool {
        self.listed.contains_key(channel)
    }

    /// Lists a channel that gets the records from `first` on.
    pub(crate) fn list(&mut self, channel: &ChannelName, first: u64) {
        self.deleted.remove(channel);
        if !channel.is_ephemeral() && !self.is_listed(channel) {
            self.listed.insert(channel.clone(), ListedChannel::default());
            self.newly_listed.push((Reader::of(channel), Ranges::below(first)));
        }
    }

    /// Announces listed channels that the replicas do not know, with the next updates.
    pub(crate) fn announce(&mut self, channels: Vec<ChannelName>) {
        self.newly_listed.extend(channels.iter().map(|name| (Reader::of(name), Ranges::new())));
    }

    /// Lets a new channel join this open chapter. Returns `false` if the chapter must end instead.
    pub(crate) fn join(&mut self, channel: &ChannelName) -> bool {
        let may_join = !self.began_as_backlog && !self.is_listed(channel);
        if may_join {
            self.joining.push(channel.clone());
        }
        may_join
    }

    /// Lists the joining channels for the records from `first` on. Returns `false` if replication
    /// refuses, in which case the chapter must end.
    #[inline] // for each publish
    pub(crate) fn list_joining<D: Disk>(
        &mut self,
        first: u64,
        replication: &mut dyn ReplicationHandle<D>,
    ) -> bool {
        while let Some(channel) = self.joining.pop() {
            // A channel of this name was deleted, and the state keeps what it has finished.
            if self.is_listed(&channel) {
                return false;
            }
            let is_accepted = replication.list(self.name, &channel, first);
            if !is_accepted {
                return false;
            }
            self.received_from.entry(channel.clone()).or_insert(first);
            self.listed.insert(channel, ListedChannel::default());
        }
        true
    }

    /// Records the progress that another node has reported for a channel without a cursor here.
    pub(crate) fn apply_remote_progress(&mut self, channel: &ChannelName, done: &Ranges) {
        self.listed.entry(channel.clone()).or_default().finished.union(done);
    }

    /// Takes what a channel has finished elsewhere, for its new cursor.
    pub(crate) fn take_finished(&mut self, channel: &str) -> Ranges {
        self.listed.get_mut(channel).map(|it| std::mem::take(&mut it.finished)).unwrap_or_default()
    }

    /// Takes the attempts of a channel's jobs.
    pub(crate) fn take_jobs(&mut self, channel: &str) -> PriorAttempts {
        let listed = self.listed.get_mut(channel);
        listed.map(|it| std::mem::take(&mut it.prior_attempts)).unwrap_or_default()
    }

    /// Keeps the attempts of those jobs whose records the log lacks for now.
    pub(crate) fn await_records(&mut self, channel: &str, jobs: PriorAttempts) {
        if let Some(listed) = self.listed.get_mut(channel) {
            listed.prior_attempts = jobs;
        }
    }

    /// Whether any job waits for its record.
    pub(crate) fn awaits_records(&self) -> bool {
        self.listed.values().any(|it| !it.prior_attempts.is_empty())
    }

    /// Takes the attempts of one such job.
    pub(crate) fn take_job(&mut self, channel: &str, seq: u64) -> Option<Attempt> {
        self.listed.get_mut(channel)?.prior_attempts.remove(&seq)
    }

    /// The listed channels that have an unfinished record before `end`. The result is only
    /// meaningful for channels without a cursor.
    pub(crate) fn with_something_left(&self, end: u64) -> impl Iterator<Item = &ChannelName> {
        let is_left = move |(name, known): &(&ChannelName, &ListedChannel)| {
            known.finished.first_missing(self.deleted.get(*name).copied().unwrap_or(0)) < end
        };
        self.listed.iter().filter(is_left).map(|(name, _)| name)
    }

    /// Notes that a channel was deleted. By rule K4, a deletion covers the records that this node
    /// has, and no later ones. For a backlog it takes effect only at the release, since a channel
    /// of that name may exist again by then.
    pub(crate) fn delete(&mut self, channel: &ChannelName, high_watermark: u64, end: u64) {
        self.received_from.remove(channel);
        if !self.is_listed(channel) {
            return;
        }
        let covers_all = self.is_of_this_process;
        mutant!(
            DeletionCoversLaterRecords,
            return self.finish_without_cursor(channel, Ranges::all())
        );
        if high_watermark < end && self.began_as_backlog {
            self.deleted.insert(channel.clone(), end);
            return self.finish_without_cursor(channel, Ranges::below(high_watermark));
        }
        self.finish_without_cursor(
            channel,
            if covers_all { Ranges::all() } else { Ranges::below(end) },
        );
    }

    /// Marks records as finished for a channel that has no cursor to remember that.
    fn finish_without_cursor(&mut self, channel: &ChannelName, done: Ranges) {
        self.apply_remote_progress(channel, &done);
        self.report_finished(channel, done);
        self.updates.must_save = true;
    }

    /// Adds finished records to the updates, for a channel and for its replays.
    fn report_finished(&mut self, channel: &ChannelName, done: Ranges) {
        for replay in self.replays.running(channel) {
            self.updates.finished.push((replay.clone(), done.clone()));
        }
        self.updates.finished.push((Reader::of(channel), done));
    }

    /// Notes that the backlog was released.
    pub(crate) fn released_backlog(&mut self) {
        for (channel, end) in std::mem::take(&mut self.deleted) {
            self.finish_without_cursor(&channel, Ranges::below(end));
        }
        self.has_less_backlog = true;
    }

    /// Notes that the backlog from `from` up to `to` was dropped.
    pub(crate) fn dropped_backlog(&mut self, from: Position, to: Position) {
        let done = Ranges::from_iter([(from.seq, to.seq)]);
        for channel in Vec::from_iter(self.listed.keys().cloned()) {
            self.apply_remote_progress(&channel, &done);
            self.report_finished(&channel, done.clone());
        }
        self.has_less_backlog = true;
    }

    /// Notes the updates of a channel, if it is listed.
    pub(crate) fn note(
        &mut self,
        channel: &ChannelName,
        done: Ranges,
        prior_attempts: PriorAttempts,
    ) {
        if self.is_listed(channel) {
            if !done.is_empty() {
                self.report_finished(channel, done);
            }
            if !prior_attempts.is_empty() {
                self.updates.attempts.push((channel.clone(), prior_attempts));
            }
        }
    }

    /// Takes the updates for the replicas. The chapter is released up to `high_watermark`.
    pub(crate) fn take_updates(&mut self, high_watermark: Position) -> ChapterUpdates {
        let mut updates = std::mem::take(&mut self.updates);
        updates.finished.splice(..0, self.newly_listed.drain(..));
        if self.has_less_backlog && high_watermark.seq > 0 {
            updates.finished.push((Reader::Backlog, Ranges::below(high_watermark.seq)));
        }
        self.has_less_backlog = false;

        // A state without readers keeps all records, so a finished mark must not be its first one.
        if self.is_retained() || self.has_listed() {
            updates.finished.extend(self.replays.take_unannounced());
        }
        updates
    }
}

impl<D: Disk> TopicLog<D> {
    /// Returns whether a channel receives the records of this log from `from` on. If it does, and
    /// the log is a chapter, the channel then has a cursor that reaches `from`.
    pub(crate) fn admit(
        &mut self,
        id: LogId,
        name: &ChannelName,
        channel: &mut Channel,
        from: Position,
    ) -> bool {
        let age = self.age();
        let Some(chapter) = self.chapter.as_mut() else { return true };
        let is_for_all =
            chapter.began_as_backlog || (name.is_ephemeral() && chapter.is_of_this_process);
        mutant!(
            PausedChannelSkipsLog && !chapter.is_listed(name) && !name.is_ephemeral(),
            return false
        );
        if chapter.role == Role::Demoted || !(is_for_all || chapter.is_listed(name)) {
            return false;
        }

        chapter.list(name, from.seq);
        match channel.cursors().get(id).map(|cursor| cursor.end) {
            Some(end) if end >= from => {}
            Some(end) => channel.skip(id, end.seq, from),
            None => {
                let mut cursor = ChannelCursor::new(age, from);
                cursor.finish_elsewhere(&chapter.take_finished(name));
                channel.set_cursor(id, cursor);
            }
        }
        true
    }
}
