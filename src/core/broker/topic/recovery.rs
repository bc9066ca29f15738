//! Restoring a topic at the start of the process.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{
    Batch, Disk, Found, FoundChannel, Gap, Log, LogId, Position, Record, SavedChannel, SavedCursor,
    SavedMessage, StoredMessage,
};

use crate::Channel;
use crate::chapters::Chapters;
use crate::clock::Now;
use crate::in_flight::PendingMessage;
use crate::topic::{Settings, Topic};
use crate::topic_log::DeferredPublish;
use crate::unsaved::UnsavedChanges;

impl<D: Disk> Topic<D> {
    /// Builds a topic from its own log, its compacted log and its saved state. Its chapters are
    /// inactive until they are added.
    ///
    /// Messages finished after the last checkpoint are delivered again. None is lost.
    ///
    /// # Errors
    ///
    /// When a log cannot be read.
    pub fn recover(
        name: TopicName,
        mut log: Log<D>,
        compacted: Option<Log<D>>,
        mut found: Found,
        settings: Arc<Settings>,
        now: Now,
    ) -> io::Result<Self> {
        let states = found.channels.values_mut().filter_map(|channel| channel.state.as_mut());
        for state in states {
            forget_from(state, log.end());
        }
        let states = || found.channels.values().filter_map(|channel| channel.state.as_ref());
        let own = || states().filter_map(|state| state.cursors.get(&LogId::OWN));
        let known = own().map(|cursor| cursor.known_end.max(cursor.next));
        let known =
            known.chain(found.topic.map(|topic| topic.high_watermark)).max().unwrap_or_default();
        log.advance_to(known);
        let mut topic = Self::new(name, log, settings);
        if let Some(compacted) = compacted {
            topic.logs.insert_compacted(compacted);
        }
        let used_ids = states().flat_map(|state| state.cursors.keys().copied());
        topic.chapters = Chapters::recovered(found.chapters, used_ids);
        topic.is_paused = found.topic.is_some_and(|topic| topic.is_paused);
        topic.unsaved = UnsavedChanges::none(known);
        if found.topic.is_none() && found.channels.is_empty() {
            topic.restore_compacted()?;
        }
        let start = topic.logs.own.records.start();
        let end = topic.logs.own.records.end();
        let is_held_back = topic.is_paused || found.channels.is_empty();
        let high_watermark = if is_held_back { known.clamp(start, end) } else { end };
        let is_lost = states().count() < found.channels.len();
        let known_ends = own().map(|cursor| cursor.known_end).chain(is_lost.then_some(start));
        let from = known_ends.fold(high_watermark, Position::min).max(start);
        let own = &mut topic.logs.own;
        let skipped = found.undeferred.filter(|it| from < it.end).unwrap_or(end..end);
        let mut deferred =
            DeferredPublish::all_in(LogId::OWN, &mut own.records, from..skipped.start, now)?;
        deferred.extend(DeferredPublish::all_in(
            LogId::OWN,
            &mut own.records,
            skipped.end..end,
            now,
        )?);
        own.deferred =
            deferred.split_off(deferred.partition_point(|it| it.pending.position < high_watermark));
        own.high_watermark = high_watermark;
        // No channel has had the records before a backlog, so a request may have dropped them.
        if is_held_back {
            own.emptied_until = high_watermark;
        }
        if let Some(end) = found.topic.and_then(|topic| topic.exported_end) {
            own.end_retention_of_exported(end.min(high_watermark));
        }

        topic.recover_channels(found.channels, &deferred, now)?;
        Ok(topic)
    }

    /// `deferred`: the released deferred publishes that the saved states may lack.
    fn recover_channels(
        &mut self,
        channels: BTreeMap<String, FoundChannel>,
        deferred: &[DeferredPublish],
        now: Now,
    ) -> io::Result<()> {
        let mut moved = BTreeMap::new();
        for (name, found) in channels {
            let Ok(name) = ChannelName::new(name) else { continue };
            let is_inactive = |id: &LogId| self.chapters.all_inactive().contains_key(id);
            let mut channel = Channel::recover(
                found.state,
                &self.logs,
                is_inactive,
                deferred,
                &self.settings,
                now,
            );
            let in_compacted = match moved.entry(found.compacted_end) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(self.only_in_compacted(found.compacted_end)?),
            };
            channel.take_in_compacted(in_compacted, now);
            self.channels.insert(name, channel);
        }
        let due = self.channels.values().map(|channel| channel.next_due());
        self.next_due = due.min().unwrap_or(Moment::MAX);
        Ok(())
    }

    /// The highest id of any pending message. New ids must be above it, or a consumer could finish
    /// one message by the id of another. After a power failure, the log may end below it.
    pub fn highest_pending_id(&self) -> u64 {
        let pending = self.channels.values().flat_map(|channel| channel.pending().iter());
        pending.map(|(_, pending)| pending.id).max().unwrap_or(0)
    }

    /// The messages of the compacted log from `from` on that no longer have an older record. No
    /// saved state says which channels need them.
    fn only_in_compacted(&mut self, from: Position) -> io::Result<Vec<SavedMessage>> {
        let compacted = self.logs.get_mut(LogId::COMPACTED).map(|compacted| &mut compacted.records);
        let Some(compacted) = compacted.filter(|compacted| from < compacted.end()) else {
            return Ok(Vec::new());
        };
        let mut only = BTreeMap::new();
        let mut older = BTreeSet::new();
        compacted.read(compacted.start(), compacted.end().seq, &mut |record: Record<'_>| {
            let Record { position, id, timestamp, deliver_at, .. } = record;
            let log_id = LogId::COMPACTED;
            if position < from {
                older.insert(id);
            } else if !older.contains(&id) {
                only.insert(
                    id,
                    SavedMessage { log_id, position, id, attempts: 0, timestamp, deliver_at },
                );
            }
            ControlFlow::Continue(())
        })?;
        let last = only.last_key_value().map_or(0, |(&id, _)| id);
        let log = &mut self.logs.own.records;
        log.read(log.start(), log.end().seq, &mut |record: Record<'_>| {
            only.remove(&record.id);
            if record.id < last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(only.into_values().collect())
    }

    /// Appends the messages that exist only in the compacted log to the own log. Without a saved
    /// state, there is no channel in which they could be pending.
    fn restore_compacted(&mut self) -> io::Result<()> {
        for moved in self.only_in_compacted(Position::default())? {
            let mut batch = Batch::new();
            if let Some(message) = self.logs.message_to_move(&PendingMessage::saved(&moved))? {
                batch.push_message(&StoredMessage { deliver_at: moved.deliver_at, ..message });
            }
            self.logs.own.records.append(&mut batch, 0, 0, 0)?;
        }
        self.logs.own.records.flush()
    }
}

/// Drops the pending messages that a power failure has removed from the end of the own log.
fn forget_from(state: &mut SavedChannel, end: Position) {
    let Some(cursor) = state.cursors.get_mut(&LogId::OWN) else { return };
    for lost in state
        .pending
        .extract_if(.., |pending| pending.log_id == LogId::OWN && pending.position >= end)
    {
        let is_ahead = lost.position >= cursor.next;
        cursor.deferred_ahead = cursor.deferred_ahead.saturating_sub(u64::from(is_ahead));
    }
}

pub(crate) fn is_in<D: Disk>(log: &Log<D>, pending: &SavedMessage) -> bool {
    (log.start().offset..log.end().offset).contains(&pending.position.offset)
}

/// Messages lost with a file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Missing {
    /// The file, as far as its name is known.
    pub file: String,
    /// Messages that at least one channel had not finished.
    pub messages: u64,
}

/// Finds messages that the saved state expects but that are missing from the own log or the
/// compacted log. Call it before [`Topic::recover`](crate::Topic::recover).
///
/// # Errors
///
/// When a log cannot be read.
pub fn missing<D: Disk>(
    log: &Log<D>,
    compacted: Option<&Log<D>>,
    found: &Found,
) -> io::Result<Vec<Missing>> {
    let states = found.channels.values().filter_map(|channel| channel.state.as_ref());
    let known = states.filter_map(|it| Some((it.cursors.get(&LogId::OWN)?, &it.pending[..])));
    let known: Vec<_> = known.collect();
    let high_watermark =
        found.topic.map(|topic| topic.high_watermark).filter(|_| found.channels.is_empty());
    let firsts = known
        .iter()
        .map(|(it, pending)| positions_in(pending, LogId::OWN).fold(it.next, Position::min));
    let wanted = firsts.chain(high_watermark).min();
    let ends = known.iter().map(|(cursor, _)| cursor.known_end.max(cursor.next));
    let end = ends.chain(high_watermark).fold(log.end(), Position::max);
    let mut all = Vec::new();
    for gap in log.gaps(wanted.unwrap_or(end), end)? {
        let of_channels =
            known.iter().map(|(cursor, pending)| unfinished_in_gap(cursor, pending, &gap));
        let backlog = high_watermark
            .map(|high_watermark| gap.until.saturating_sub(gap.from.max(high_watermark.seq)));
        let messages = of_channels.chain(backlog).max().unwrap_or(0);
        if messages > 0 {
            all.push(Missing { file: gap.file, messages });
        }
    }
    let moved = known.iter().flat_map(|(_, pending)| positions_in(pending, LogId::COMPACTED));
    let lost =
        moved.filter(|&position| !compacted.is_some_and(|compacted| compacted.holds(position)));
    let messages = BTreeSet::from_iter(lost).len() as u64;
    if messages > 0 {
        all.push(Missing { file: "the compacted log".to_owned(), messages });
    }
    Ok(all)
}

fn positions_in(pending: &[SavedMessage], log_id: LogId) -> impl Iterator<Item = Position> {
    pending.iter().filter(move |pending| pending.log_id == log_id).map(|pending| pending.position)
}

/// The number of messages within the gap that the channel has not finished.
fn unfinished_in_gap(cursor: &SavedCursor, pending: &[SavedMessage], gap: &Gap) -> u64 {
    let next = cursor.next.seq;
    let from = gap.from.max(next);
    let until = gap.until;
    let jumps = cursor.jumps.iter();
    let skipped = jumps.map(|jump| jump.to.seq.min(until).saturating_sub(jump.at.max(from)));
    let ahead = until.saturating_sub(from).saturating_sub(skipped.sum());
    let pending = positions_in(pending, LogId::OWN)
        .filter(|it| (gap.from..until.min(next)).contains(&it.seq));
    ahead + pending.count() as u64
}
