//! The logs of a topic: its own log, the compacted log, and the chapters, which are replicated.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_storage::{ChapterName, Disk, Lock, Log, LogId, Position, Record, StoredMessage};

use crate::chapter::{ChapterInfo, Role};
use crate::clock::{Due, Now};
use crate::id_index::IdIndex;
use crate::in_flight::PendingMessage;
use crate::key_queues::NO_KEY;
use crate::limits::{Head, Waiting};
use crate::topic::compaction::Emptying;
use crate::topic::retention::Retention;

/// The order in which channels read logs. The chapters of this process come last, so that a chapter
/// that is still being written cannot starve one that came from a failover.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Age {
    is_of_this_process: bool,
    name: ChapterName,
}

impl Age {
    /// Whether the same node wrote both chapters, and wrote this one first.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        self.name.writer == other.name.writer && self < other
    }
}

/// Identifies a record among all logs of a topic.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Location {
    pub(crate) log_id: LogId,
    pub(crate) position: Position,
}

/// One log of a topic.
pub(crate) struct TopicLog<D: Disk> {
    pub(crate) records: Log<D>,
    /// Channels may read up to here. A new channel begins here.
    pub(crate) high_watermark: Position,
    /// The backlog was dropped on request, or exported, up to here. No late channel begins earlier.
    pub(crate) emptied_until: Position,
    /// Deferred publishes at or above `high_watermark`.
    pub(crate) deferred: Vec<DeferredPublish>,
    /// `deferred` lacks those before this position, because the log was not read for them.
    pub(crate) unread_end: Position,
    /// The cached id and timestamp of the message at `high_watermark`.
    pub(crate) oldest: Option<Head>,
    /// The replication state, or `None` if the log was never replicated.
    pub(crate) chapter: Option<ChapterInfo>,
    /// The segment that compaction last moved messages out of.
    pub(crate) emptying: Emptying,
    /// The lowest old position of the messages that compaction has moved since the last written
    /// checkpoint. These records must stay until the journal has the new positions.
    pub(crate) unsaved: Option<Position>,
    pub(crate) retention: Retention,
    pub(crate) index: IdIndex,
    /// This lock is held from the start of a sync until the log has its result. The operating
    /// system reports a failure only once, so a concurrent sync would seem to succeed.
    pub(crate) device: Arc<Lock<()>>,
}

impl<D: Disk> TopicLog<D> {
    pub(crate) fn new(
        records: Log<D>,
        high_watermark: Position,
        chapter: Option<ChapterInfo>,
    ) -> Self {
        Self {
            records,
            high_watermark,
            emptied_until: Position::default(),
            deferred: Vec::new(),
            unread_end: Position::default(),
            oldest: None,
            chapter,
            emptying: Emptying::default(),
            unsaved: None,
            retention: Retention::default(),
            index: IdIndex::default(),
            device: Arc::default(),
        }
    }

    pub(crate) fn age(&self) -> Age {
        self.chapter.as_ref().map_or_else(Age::default, |chapter| Age {
            is_of_this_process: chapter.is_of_this_process,
            name: chapter.name,
        })
    }

    /// This node's role, if the log is a chapter.
    pub(crate) fn role(&self) -> Option<Role> {
        self.chapter.as_ref().map(|chapter| chapter.role)
    }

    /// Whether a pause, or the lack of a channel, holds back the messages of this log.
    pub(crate) fn may_hold_back(&self) -> bool {
        self.chapter
            .as_ref()
            .is_none_or(|chapter| chapter.began_as_backlog && chapter.role != Role::Demoted)
    }

    /// The number of messages that are not yet released to channels.
    pub(crate) fn backlog(&self) -> u64 {
        if self.may_hold_back() { self.records.end().seq - self.high_watermark.seq } else { 0 }
    }

    /// The position below which files may be removed. That is `floor`, or an earlier position if
    /// the chapter's saved state does not yet show all records below `floor` as finished.
    pub(crate) fn free_below(&self, floor: Position) -> Position {
        let Some(chapter) = self.chapter.as_ref().filter(|chapter| chapter.role != Role::LocalOnly)
        else {
            return floor;
        };
        let free_below = chapter.free_below();
        if floor.seq <= free_below {
            return floor;
        }
        let firsts = self.records.segments().into_iter().map(|segment| segment.first);
        firsts.take_while(|first| first.seq <= free_below).last().unwrap_or_default()
    }

    /// The size of its backlog.
    pub(crate) fn waiting(&self) -> Waiting {
        match self.backlog() {
            0 => Waiting::default(),
            messages => Waiting::between(self.high_watermark, self.records.end(), messages),
        }
    }

    /// Whether records may still be appended.
    pub(crate) fn is_open(&self) -> bool {
        self.chapter.as_ref().is_none_or(|chapter| chapter.is_open)
    }
}

/// All logs of a topic.
pub(crate) struct TopicLogs<D: Disk> {
    pub(crate) own: TopicLog<D>,
    /// Boxed, because a map allocates eleven entries at once. Most topics have one or two logs.
    others: BTreeMap<LogId, Box<TopicLog<D>>>,
    by_name: BTreeMap<ChapterName, LogId>,
}

impl<D: Disk> TopicLogs<D> {
    pub(crate) fn new(own: Log<D>) -> Self {
        let high_watermark = own.start();
        let own = TopicLog::new(own, high_watermark, None);
        Self { own, others: BTreeMap::new(), by_name: BTreeMap::new() }
    }

    pub(crate) fn get(&self, id: LogId) -> Option<&TopicLog<D>> {
        if id == LogId::OWN { Some(&self.own) } else { self.others.get(&id).map(Box::as_ref) }
    }

    pub(crate) fn get_mut(&mut self, id: LogId) -> Option<&mut TopicLog<D>> {
        if id == LogId::OWN {
            Some(&mut self.own)
        } else {
            self.others.get_mut(&id).map(Box::as_mut)
        }
    }

    /// The id of a chapter's log.
    pub(crate) fn id_of(&self, name: ChapterName) -> Option<LogId> {
        self.by_name.get(&name).copied()
    }

    /// Adds a log other than the own log.
    pub(crate) fn insert(&mut self, id: LogId, log: TopicLog<D>) {
        self.by_name.extend(log.chapter.as_ref().map(|chapter| (chapter.name, id)));
        self.others.insert(id, Box::new(log));
    }

    /// Adds the compacted log.
    pub(crate) fn insert_compacted(&mut self, log: Log<D>) {
        let end = log.end();
        self.insert(LogId::COMPACTED, TopicLog::new(log, end, None));
    }

    pub(crate) fn remove(&mut self, id: LogId) -> Option<TopicLog<D>> {
        let log = *self.others.remove(&id)?;
        self.by_name.remove(&log.chapter.as_ref()?.name);
        Some(log)
    }

    /// Whether the topic has any log besides its own.
    pub(crate) fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    /// The number of chapters.
    pub(crate) fn chapter_count(&self) -> usize {
        self.by_name.len()
    }

    /// All logs, in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LogId, &TopicLog<D>)> {
        let others = self.others.iter().map(|(&id, log)| (id, log.as_ref()));
        std::iter::once((LogId::OWN, &self.own)).chain(others)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (LogId, &mut TopicLog<D>)> {
        let others = self.others.iter_mut().map(|(&id, log)| (id, log.as_mut()));
        std::iter::once((LogId::OWN, &mut self.own)).chain(others)
    }

    /// The logs that `wants` selects: first the own log, then the others from oldest to newest.
    pub(crate) fn oldest_first(&self, wants: impl Fn(LogId, &TopicLog<D>) -> bool) -> Vec<LogId> {
        let wanted = self.iter().filter(|&(id, log)| wants(id, log));
        let mut wanted = Vec::from_iter(wanted.map(|(id, log)| (log.age(), id)));
        wanted.sort_unstable();
        wanted.into_iter().map(|(_, id)| id).collect()
    }

    /// The logs that have a backlog, oldest first.
    pub(crate) fn with_backlog(&self) -> Vec<LogId> {
        self.oldest_first(|_, log| log.backlog() > 0)
    }

    /// Whether another node may repair the record of a message, if that is damaged.
    pub(crate) fn may_repair(&self, pending: &PendingMessage) -> bool {
        mutant!(FinishesSkippedDamage, return false);
        self.get(pending.log_id).is_some_and(|log| log.records.awaits_repair(pending.position))
    }

    /// Whether readers wait for the repair of a message's record.
    pub(crate) fn waits_at(&self, pending: &PendingMessage) -> bool {
        self.get(pending.log_id).is_some_and(|log| log.records.waits_at(pending.position))
    }

    /// Passes the body of a pending message to `visit`. Returns `false` if its record is damaged.
    pub(crate) fn body_of(
        &mut self,
        pending: &PendingMessage,
        visit: &mut dyn FnMut(&[u8]),
    ) -> io::Result<bool> {
        self.record_of(pending, &mut |body, _| visit(body))
    }

    /// The same with the message's record, unless its body is in memory.
    pub(crate) fn record_of(
        &mut self,
        pending: &PendingMessage,
        visit: &mut impl FnMut(&[u8], Option<&Record<'_>>),
    ) -> io::Result<bool> {
        if let Some(body) = &pending.body {
            visit(body, None);
            return Ok(true);
        }
        let Some(log) = self.get_mut(pending.log_id) else { return Ok(false) };
        log.records.read_one(pending.position, &mut |record| visit(record.body, Some(&record)))
    }

    /// Reads a pending message, without its delay, so that it can be appended to another log.
    /// Returns `None` if its record is damaged.
    pub(crate) fn message_to_move(
        &mut self,
        pending: &PendingMessage,
    ) -> io::Result<Option<StoredMessage<'static>>> {
        let mut found = None;
        if let Some(body) = &pending.body {
            let key = Some(pending.key).filter(|key| *key > NO_KEY);
            found = Some(StoredMessage { body: body.to_vec().into(), key, ..Default::default() });
        } else if let Some(log) = self.get_mut(pending.log_id) {
            log.records.read_one(pending.position, &mut |record| {
                found = Some(record.message().into_owned());
            })?;
        }
        let PendingMessage { id, timestamp, .. } = *pending;
        Ok(found.map(|found| StoredMessage { id, timestamp, deliver_at: 0, ..found }))
    }
}

/// A deferred publish on its way to the channels.
#[derive(Clone, Debug)]
pub(crate) struct DeferredPublish {
    pub(crate) pending: PendingMessage,
    pub(crate) due: Due,
}

impl DeferredPublish {
    /// Returns `None` if the record is not deferred.
    pub(crate) fn of(log_id: LogId, record: &Record<'_>, now: Now) -> Option<Self> {
        let due = || now.due(record.deliver_at, record.timestamp);
        (record.deliver_at != 0)
            .then(|| Self { pending: PendingMessage::new(log_id, record), due: due() })
    }

    /// The deferred publishes within a range of a log.
    pub(crate) fn all_in<D: Disk>(
        log_id: LogId,
        log: &mut Log<D>,
        range: std::ops::Range<Position>,
        now: Now,
    ) -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        log.read(range.start, range.end.seq, &mut |record| {
            all.extend(Self::of(log_id, &record, now));
            ControlFlow::Continue(())
        })?;
        Ok(all)
    }
}
