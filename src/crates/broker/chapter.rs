//! What a topic knows of a part with copies on other nodes: above all, which channels get it.
//!
//! The other nodes know the *listed* channels, and what each has finished. Ephemeral channels are
//! never listed, nor are channels that have only gone back to the part.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::ChannelName;
use grapevine_storage::{
    BACKLOG, ChapterName, Disk, LogId, Position, PriorAttempts, Ranges, SavedChapter,
};

use crate::cursor::ChannelCursor;
use crate::topic::handover::Handover;
use crate::topic::replication::ChapterUpdates;
use crate::topic_log::TopicLog;
use crate::{Channel, ReplicationHandle};

/// What this node does with a part that began with copies.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// It delivers the part.
    Primary,
    /// Another node delivers it. Consumers may still answer, and ephemeral channels read on.
    Demoted,
    /// The other nodes have forgotten it. It stays for ephemeral channels, replays and retention.
    LocalOnly,
}

/// What other nodes have told of a listed channel. Its reading takes that over.
#[derive(Debug, Default)]
pub(crate) struct ListedChannel {
    pub(crate) finished: Ranges,
    pub(crate) prior_attempts: PriorAttempts,
}

/// The state of a part with copies.
#[derive(Debug)]
pub(crate) struct ChapterInfo {
    pub(crate) name: ChapterName,
    pub(crate) role: Role,
    /// Whether the part began while the topic held messages back, or had no durable channel. Then
    /// it is for the channels that are there at its release.
    pub(crate) began_as_backlog: bool,
    /// Whether this process wrote the part. Then no other node has more of it.
    pub(crate) is_of_this_process: bool,
    /// Whether this process still writes it.
    pub(crate) is_open: bool,
    /// The saved state of the part shows the records below this one as finished. Only their files
    /// may go: the next start takes any other gap for damage.
    pub(crate) free_below: u64,
    /// Whether a handover has stopped the deliveries.
    pub(crate) is_suspended: bool,
    /// The handover that waits until no message of the part is in flight.
    pub(crate) waits_for_answers: Option<Handover>,
    /// Damaged records that are finished, or that no node is going to repair.
    pub(crate) given_up: Ranges,
    listed: BTreeMap<ChannelName, ListedChannel>,
    /// Listed channels that were deleted before the release, and the number of records then.
    deleted: BTreeMap<ChannelName, u64>,
    /// Channels that the copies do not know yet, and the first record of each.
    newly_listed: Vec<(ChannelName, Ranges)>,
    /// New channels that are listed before the next record is written.
    joining: Vec<ChannelName>,
    /// Whether backlog was released or dropped since the last updates.
    has_less_backlog: bool,
    updates: ChapterUpdates,
}

impl ChapterInfo {
    /// A part that this process begins.
    pub(crate) fn begun(
        name: ChapterName,
        listed: BTreeSet<ChannelName>,
        began_as_backlog: bool,
    ) -> Self {
        let listed = listed.into_iter().map(|name| (name, ListedChannel::default())).collect();
        Self {
            is_of_this_process: true,
            is_open: true,
            ..Self::found(name, listed, began_as_backlog)
        }
    }

    /// A part that another process wrote.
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
            free_below: 0,
            is_suspended: false,
            waits_for_answers: None,
            given_up: Ranges::new(),
            listed,
            deleted: BTreeMap::new(),
            newly_listed: Vec::new(),
            joining: Vec::new(),
            has_less_backlog: began_as_backlog,
            updates: ChapterUpdates::default(),
        }
    }

    /// The part for the journal.
    pub(crate) fn saved(&self, high_watermark: Position) -> SavedChapter {
        SavedChapter {
            name: self.name,
            backlog_from: self.began_as_backlog.then_some(high_watermark),
            is_local_only: self.role == Role::LocalOnly,
            deleted: self.deleted.iter().map(|(name, end)| (name.to_string(), *end)).collect(),
        }
    }

    /// Ends the part, whose log ends at `end`.
    pub(crate) fn end(&mut self, end: Position) {
        self.is_open = false;
        self.updates.ended = Some(end);
        // Older builds are told of a backlog only when the part has ended.
        self.has_less_backlog |= self.began_as_backlog;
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
            self.newly_listed.push((channel.clone(), Ranges::below(first)));
        }
    }

    /// Tells the copies of listed channels that they do not know.
    pub(crate) fn announce(&mut self, channels: Vec<ChannelName>) {
        self.newly_listed.extend(channels.into_iter().map(|channel| (channel, Ranges::new())));
    }

    /// Lets a new channel join this open part. Returns `false` if the part must end instead.
    pub(crate) fn join(&mut self, channel: &ChannelName) -> bool {
        let may_join = !self.began_as_backlog && !self.is_listed(channel);
        self.joining.extend(may_join.then(|| channel.clone()));
        may_join
    }

    /// Lists the joining channels, for the records from `first` on. Returns `false` if the copies
    /// refuse, and the part must end.
    #[inline] // for each publish
    pub(crate) fn list_joining<D: Disk>(
        &mut self,
        first: u64,
        replication: &mut dyn ReplicationHandle<D>,
    ) -> bool {
        while let Some(channel) = self.joining.pop() {
            if self.is_listed(&channel) || !replication.list(self.name, &channel, first) {
                return false;
            }
            self.listed.insert(channel, ListedChannel::default());
        }
        true
    }

    /// Notes what another node has told of a channel that has no reading.
    pub(crate) fn apply_remote_progress(&mut self, channel: &ChannelName, done: &Ranges) {
        self.listed.entry(channel.clone()).or_default().finished.union(done);
    }

    /// Takes what is known of a channel, for its new reading.
    pub(crate) fn take_known(&mut self, channel: &str) -> ListedChannel {
        self.listed.get_mut(channel).map(std::mem::take).unwrap_or_default()
    }

    /// Listed channels with an unfinished record before `end`. It means nothing for those that have
    /// a reading.
    pub(crate) fn with_something_left(&self, end: u64) -> impl Iterator<Item = &ChannelName> {
        let is_left = move |(name, known): &(&ChannelName, &ListedChannel)| {
            known.finished.first_missing(self.deleted.get(*name).copied().unwrap_or(0)) < end
        };
        self.listed.iter().filter(is_left).map(|(name, _)| name)
    }

    /// Rule K4: a deletion covers the records that this node has, and no later ones. For a backlog
    /// it counts from the release on, since a channel of that name may be there again by then.
    pub(crate) fn delete(&mut self, channel: &ChannelName, high_watermark: u64, end: u64) {
        if !self.is_listed(channel) {
            return;
        }
        let covers_all = self.is_of_this_process;
        mutant!(DeletionCoversLaterRecords, return self.finish_for_good(channel, Ranges::all()));
        if high_watermark < end && self.began_as_backlog {
            self.deleted.insert(channel.clone(), end);
            return self.finish_for_good(channel, Ranges::below(high_watermark));
        }
        self.finish_for_good(channel, if covers_all { Ranges::all() } else { Ranges::below(end) });
    }

    /// Finishes records for a channel that has no reading to remember it.
    fn finish_for_good(&mut self, channel: &ChannelName, done: Ranges) {
        self.apply_remote_progress(channel, &done);
        self.updates.finished.push((channel.clone(), done));
        self.updates.must_save = true;
    }

    /// The backlog is released.
    pub(crate) fn released_backlog(&mut self) {
        for (channel, end) in std::mem::take(&mut self.deleted) {
            self.finish_for_good(&channel, Ranges::below(end));
        }
        self.has_less_backlog = true;
    }

    /// The backlog from `from` up to `to` is dropped.
    pub(crate) fn dropped_backlog(&mut self, from: Position, to: Position) {
        let done = Ranges::from_iter([(from.seq, to.seq)]);
        for (channel, known) in &mut self.listed {
            known.finished.union(&done);
            self.updates.finished.push((channel.clone(), done.clone()));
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
            self.updates.finished.extend((!done.is_empty()).then(|| (channel.clone(), done)));
            self.updates
                .tried
                .extend((!prior_attempts.is_empty()).then(|| (channel.clone(), prior_attempts)));
        }
    }

    /// Takes the updates. `high_watermark`: how far the part is released.
    pub(crate) fn take_updates(&mut self, high_watermark: Position) -> ChapterUpdates {
        let mut updates = std::mem::take(&mut self.updates);
        updates.finished.splice(..0, self.newly_listed.drain(..));
        if std::mem::take(&mut self.has_less_backlog)
            && high_watermark.seq > 0
            && let Ok(backlog) = ChannelName::new(BACKLOG)
        {
            updates.finished.push((backlog, Ranges::below(high_watermark.seq)));
        }
        updates
    }
}

impl<D: Disk> TopicLog<D> {
    /// Whether a channel gets the records of this part from `from` on. If so, it has a reading
    /// afterwards that ends there.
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
            chapter.began_as_backlog || name.is_ephemeral() && chapter.is_of_this_process;
        mutant!(
            PausedChannelSkipsLog && !chapter.is_listed(name) && !name.is_ephemeral(),
            return false
        );
        if chapter.role == Role::Demoted || !is_for_all && !chapter.is_listed(name) {
            return false;
        }
        chapter.list(name, from.seq);
        match channel.cursors().get(id).map(|cursor| cursor.end) {
            Some(end) if end >= from => {}
            Some(end) => channel.skip(id, end.seq, from),
            None => {
                let ListedChannel { finished, prior_attempts } = chapter.take_known(name);
                let mut cursor = ChannelCursor::new(age, from);
                cursor.elsewhere = finished;
                cursor.prior_attempts = prior_attempts;
                channel.set_cursor(id, cursor);
            }
        }
        true
    }
}
