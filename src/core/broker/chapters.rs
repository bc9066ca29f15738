//! Which chapters a topic writes to, and which it does not deliver yet.
//!
//! The chapters that it delivers are logs like any other, in `TopicLogs`.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::ChannelName;
use grapevine_storage::{ChapterName, LogId, SavedChapter};

use crate::topic::late_channels::Gap;

/// What this node writes to a chapter. A topic has at most one open chapter for each.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Purpose {
    Publishes,
    Compaction,
}

/// The open and the inactive chapters of a topic.
#[derive(Debug)]
pub(crate) struct Chapters {
    open_for_publishes: Option<LogId>,
    open_for_compaction: Option<LogId>,
    /// Chapters of the last process that the topic does not deliver yet (see `topic::failover`).
    inactive: BTreeMap<LogId, SavedChapter>,
    /// Chapters of the last process that channels with `in_order` wait for.
    awaited: BTreeSet<ChapterName>,
    /// What late channels lack of the inactive chapters.
    gaps: BTreeMap<ChapterName, BTreeMap<ChannelName, Gap>>,
    /// The chapter of an export that has not ended (see `topic::export`).
    exporting: Option<(LogId, SavedChapter)>,
    /// The highest id that any log of the topic has had.
    last_log_id: LogId,
}

impl Chapters {
    pub(crate) const fn new() -> Self {
        Self {
            open_for_publishes: None,
            open_for_compaction: None,
            inactive: BTreeMap::new(),
            awaited: BTreeSet::new(),
            gaps: BTreeMap::new(),
            exporting: None,
            last_log_id: LogId::COMPACTED,
        }
    }

    /// Restores the chapters from the journal, which are all inactive at first. `used_ids` are the
    /// logs in which channels have a saved cursor.
    pub(crate) fn recovered(
        mut inactive: BTreeMap<LogId, SavedChapter>,
        used_ids: impl Iterator<Item = LogId>,
    ) -> Self {
        let ids = used_ids.chain(inactive.keys().copied());
        let last_log_id = ids.fold(LogId::COMPACTED, LogId::max);
        let exporting = inactive.extract_if(.., |_, saved| saved.originals_end.is_some()).last();
        Self { inactive, exporting, last_log_id, ..Self::new() }
    }

    /// Allocates the log id for a chapter that is being added.
    pub(crate) fn next_log_id(&mut self, purpose: Purpose) -> LogId {
        self.last_log_id = self.last_log_id.next(purpose == Purpose::Compaction);
        self.last_log_id
    }

    /// The chapter that takes the next records for `purpose`.
    pub(crate) const fn open_for(&self, purpose: Purpose) -> Option<LogId> {
        match purpose {
            Purpose::Publishes => self.open_for_publishes,
            Purpose::Compaction => self.open_for_compaction,
        }
    }

    pub(crate) fn open(&mut self, purpose: Purpose, id: LogId) {
        debug_assert!(self.open_for(purpose).is_none(), "the chapter before it has ended");
        match purpose {
            Purpose::Publishes => self.open_for_publishes = Some(id),
            Purpose::Compaction => self.open_for_compaction = Some(id),
        }
    }

    /// Stops writing to the chapter for `purpose`.
    pub(crate) const fn close(&mut self, purpose: Purpose) {
        match purpose {
            Purpose::Publishes => self.open_for_publishes = None,
            Purpose::Compaction => self.open_for_compaction = None,
        }
    }

    pub(crate) const fn exporting(&self) -> Option<&(LogId, SavedChapter)> {
        self.exporting.as_ref()
    }

    pub(crate) fn set_exporting(&mut self, id: LogId, saved: SavedChapter) {
        debug_assert!(self.exporting.is_none(), "a topic has one export at a time");
        self.exporting = Some((id, saved));
    }

    pub(crate) fn take_exporting(&mut self) -> Option<ChapterName> {
        self.exporting.take().map(|(_, saved)| saved.name)
    }

    pub(crate) const fn all_inactive(&self) -> &BTreeMap<LogId, SavedChapter> {
        &self.inactive
    }

    /// An inactive chapter, with the id of its log.
    pub(crate) fn inactive(&self, name: ChapterName) -> Option<(LogId, &SavedChapter)> {
        self.inactive.iter().find(|(_, saved)| saved.name == name).map(|(&id, saved)| (id, saved))
    }

    pub(crate) fn inactive_id(&self, name: ChapterName) -> Option<LogId> {
        self.inactive(name).map(|(id, _)| id)
    }

    /// The names of the inactive chapters, and for each whether the other nodes have forgotten it.
    /// Awaited chapters are included even if the journal lacks them.
    pub(crate) fn inactive_names(&self) -> Vec<(ChapterName, bool)> {
        let unsaved = self.awaited.iter().filter(|name| self.inactive(**name).is_none());
        let saved = self.inactive.values().map(|saved| (saved.name, saved.is_local_only));
        saved.chain(unsaved.map(|name| (*name, false))).collect()
    }

    pub(crate) fn add_inactive(&mut self, id: LogId, saved: SavedChapter) {
        self.inactive.insert(id, saved);
    }

    pub(crate) fn remove_inactive(&mut self, id: LogId) -> Option<SavedChapter> {
        self.inactive.remove(&id)
    }

    /// Notes that a channel needs no record of any inactive chapter. Returns whether there are any.
    pub(crate) fn finish_inactive(&mut self, channel: &str) -> bool {
        for saved in self.inactive.values_mut() {
            saved.deleted.insert(channel.to_owned(), u64::MAX);
        }
        for gaps in self.gaps.values_mut() {
            gaps.remove(channel);
        }
        !self.inactive.is_empty()
    }

    /// Notes that a channel lacks the records which an inactive chapter has got in a gap.
    pub(crate) fn await_gap(&mut self, name: ChapterName, channel: &ChannelName, gap: Gap) {
        let gaps = self.gaps.entry(name).or_default();
        gaps.entry(channel.clone()).and_modify(|it| *it = it.joined(gap)).or_insert(gap);
    }

    pub(crate) fn take_gaps(&mut self, name: ChapterName) -> BTreeMap<ChannelName, Gap> {
        self.gaps.remove(&name).unwrap_or_default()
    }

    /// Whether channels with `in_order` must wait.
    pub(crate) fn is_any_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(crate) fn is_awaited(&self, name: ChapterName) -> bool {
        self.awaited.contains(&name)
    }

    /// Returns `true` if this is the first awaited chapter, so that the channels begin to wait.
    pub(crate) fn begin_waiting_for(&mut self, name: ChapterName) -> bool {
        self.awaited.insert(name) && self.awaited.len() == 1
    }

    /// Returns `true` if this was the last awaited chapter, so that the channels stop waiting.
    pub(crate) fn stop_waiting_for(&mut self, name: ChapterName) -> bool {
        self.awaited.remove(&name) && self.awaited.is_empty()
    }
}
