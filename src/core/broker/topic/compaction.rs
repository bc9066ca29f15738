//! Compaction moves the few unfinished messages of old segments to a compacted log. Without it, one
//! message that is deferred for a day would keep a whole day of segments on disk.
//!
//! Replicated messages go to a compacted chapter, and their old records stay in use until the new
//! ones have as many replicas (rule K5). All other messages move to the compacted log at once.
//!
//! Because of these two steps, no channel holds a message whose only safe place is finished.
//!
//! There is one compacted log for all channels, and none reads it in order. Dead letters that are
//! returned go there too. At the end of the own log, the ids and times of these messages would not
//! grow, and searches rely on that.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use grapevine_protocol::ChannelName;
use grapevine_storage::{
    Batch, Disk, Log, LogId, Position, Ranges, Record, SegmentInfo, StoredMessage,
};

use crate::chapter::Role;
use crate::chapters::Purpose;
use crate::cursor::ChannelCursor;
use crate::in_flight::PendingMessage;
use crate::moves::Move;
use crate::topic::replication::{BatchEnd, ReplicationHandle};
use crate::topic::{PublishError, Wakes};
use crate::topic_log::{Location, TopicLog};
use crate::{Channel, Topic};

/// The most messages that one call moves. This limits how long the topic's lock is held.
pub(crate) const MOVED_MESSAGES_MAX: usize = 1_024;

/// The most body bytes that one call reads. This limits how long the topic's lock is held.
pub(crate) const MOVED_BYTES_MAX: u64 = 4 << 20;

/// How many segments may lie between the oldest unfinished message and the channels' cursors.
pub(crate) const SEGMENTS_BEHIND_MAX: usize = 2;

/// Messages are moved out of a segment if that frees this many times their bytes.
const LIVE_BYTES_DIVISOR: u64 = 8;

/// Total size below which even a thorough run leaves the newest segments alone.
const THOROUGH_BYTES_MIN: u64 = 256 * 1024;

/// With more chapters than this, the oldest are compacted however little that frees. Each restart
/// and each lost link may add a chapter.
const CHAPTERS_MAX: usize = 64;

/// Opens the compacted log on first use.
pub type OpenCompacted<'a, D> = &'a mut dyn FnMut() -> io::Result<Log<D>>;

/// Records that were read to be moved.
#[derive(Default)]
struct ReadRecords {
    records: Vec<(Location, Batch)>,
    bytes: u64,
    /// The state of each log once the records are moved.
    emptying: Vec<(LogId, Emptying)>,
}

/// The segment of a log that compaction last moved messages out of.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Emptying {
    first: Position,
    /// Bytes moved out of it.
    moved_bytes: u64,
    /// Set if its messages are too large to move: their number, and the bytes that were allowed.
    refused: Option<(u64, u64)>,
}

impl<D: Disk> Topic<D> {
    /// Moves unreplicated, unfinished messages out of old segments. A segment qualifies if all
    /// channels have read far beyond it and still need little of it.
    ///
    /// `is_thorough` includes the newest segments, for when the topic is quiet or the disk is full.
    /// Returns whether messages were moved. If so, a checkpoint must be written before the segments
    /// can be removed, and there may be more to move.
    ///
    /// # Errors
    ///
    /// When a log cannot be opened, read or written. Messages that were not moved stay where they
    /// are.
    pub fn compact(
        &mut self,
        is_thorough: bool,
        open_compacted: OpenCompacted<'_, D>,
    ) -> io::Result<bool> {
        if self.name.is_ephemeral() {
            return Ok(false);
        }
        self.keep_in_memory()?;
        let read = self.read_movable(None, is_thorough)?;
        if read.records.is_empty() {
            return Ok(false);
        }
        self.open_compacted(open_compacted)?;
        let (positions, result) = self.append_moved(LogId::COMPACTED, read);
        for &Location { log_id, position } in positions.keys() {
            if let Some(log) = self.logs.get_mut(log_id) {
                log.unsaved = Some(log.unsaved.map_or(position, |before| before.min(position)));
            }
        }
        self.point_to(LogId::COMPACTED, &positions, |_, _| true);
        result.map(|()| true)
    }

    /// Like [`compact`](Self::compact), but for replicated messages. Returns where the new records
    /// are, if there are any. Sync them, then call [`end_compaction`](Self::end_compaction) until
    /// the compaction is over.
    ///
    /// # Errors
    ///
    /// A new chapter cannot be created, or a log cannot be read or written.
    pub fn begin_compaction(
        &mut self,
        is_thorough: bool,
        replication: &mut dyn ReplicationHandle<D>,
    ) -> Result<Option<BatchEnd>, PublishError> {
        if self.is_compacting() || self.is_exiting {
            return Ok(None);
        }
        let read = self.read_movable(Some(&*replication), is_thorough)?;
        if read.records.is_empty() {
            return Ok(None);
        }
        let id = self.open_chapter(Purpose::Compaction, replication)?;
        let (positions, result) = self.append_moved(id, read);
        let end = self.logs.get(id).map(|log| log.records.end()).unwrap_or_default();
        let needed = self.report_copies(id, &positions);
        let to = self.ship(id, end, replication);
        self.moves.begin(Move { to, places: positions, needed });
        result.inspect_err(|_| self.abort_compaction())?;
        Ok(Some(to))
    }

    /// Reports what each channel has done with the messages that were copied to the chapter `to`.
    /// Returns the seqs of the copies that it needs.
    fn report_copies(
        &mut self,
        to: LogId,
        positions: &BTreeMap<Location, Position>,
    ) -> BTreeMap<ChannelName, Ranges> {
        let channels = self.channels.iter_mut();
        channels.map(|(name, it)| (name.clone(), it.report_copies(to, positions))).collect()
    }

    /// Whether a compaction is waiting for its new records to be replicated.
    pub const fn is_compacting(&self) -> bool {
        self.moves.pending().is_some()
    }

    /// Switches the channels to the new records of a compaction, if these have as many replicas as
    /// the old ones. Returns whether it did.
    pub fn end_compaction(&mut self, replication: &dyn ReplicationHandle<D>) -> bool {
        let name = |id: LogId| Some(self.logs.get(id)?.chapter.as_ref()?.name);
        // An absent replica may hear that the old records are finished before it gets the new ones.
        let old_count = |old: &Location| {
            let end = Position { seq: old.position.seq + 1, ..old.position };
            replication.replica_count_with_absent(name(old.log_id)?, end)
        };
        let is_replicated = |Move { to, places, .. }: &Move| {
            mutant!(FinishesCompactedEarly, return true);
            let new_count = name(to.log_id).and_then(|it| replication.replica_count(it, to.end));
            new_count >= places.keys().map(old_count).max().flatten()
        };
        let Some(Move { to, mut places, needed }) = self.moves.finish_if(is_replicated) else {
            return false;
        };
        // If this node was demoted for a chapter meanwhile, another node delivers its messages.
        let is_primary = |id| self.logs.get(id).is_some_and(|it| it.role() == Some(Role::Primary));
        places.retain(|old, _| is_primary(old.log_id));
        // A seek may have brought a message back whose copy is finished. It keeps its old record.
        let is_needed = |name: &str, seq| needed.get(name).is_some_and(|it| it.contains(seq));
        self.point_to(to.log_id, &places, is_needed);
        true
    }

    /// Aborts the pending compaction, so that its messages stay at their old positions.
    pub fn abort_compaction(&mut self) {
        if let Some(log_id) = self.moves.abort() {
            self.point_to(log_id, &BTreeMap::new(), |_, _| false);
        }
    }

    /// Gives messages to a single channel. With `replication`, they are replicated. Otherwise they
    /// are durable once the next checkpoint is written. Returns `None` if there is no such channel.
    ///
    /// # Errors
    ///
    /// When the compacted log or chapter cannot be opened or written. The channel then gets none of
    /// the messages.
    pub fn return_to_channel(
        &mut self,
        channel: &str,
        letters: &[StoredMessage<'_>],
        open_compacted: OpenCompacted<'_, D>,
        mut replication: Option<&mut dyn ReplicationHandle<D>>,
        wakes: &mut Wakes,
    ) -> Result<Option<BatchEnd>, PublishError> {
        let name = self.channels.get_key_value(channel).filter(|_| !self.is_exiting);
        let Some(is_durable) = name.map(|(name, _)| !name.is_ephemeral()) else { return Ok(None) };
        replication.take_if(|_| !is_durable);
        self.abort_compaction();
        let id = match &mut replication {
            Some(replication) => self.open_chapter(Purpose::Compaction, *replication)?,
            None => self.open_compacted(open_compacted)?,
        };
        let Some(log) = self.logs.get_mut(id) else { return Ok(None) };
        let mut batch = Batch::new();
        for letter in letters {
            batch.push_message(letter);
        }
        let first = log.records.append(&mut batch, 0, 0, 0)?;
        let mut all = Vec::new();
        let end = log.records.end();
        log.records.read(first, end.seq, &mut |record: Record<'_>| {
            all.push(PendingMessage::new(id, &record));
            ControlFlow::Continue(())
        })?;
        self.pass_compacted(id, |name| {
            if name == channel { Vec::from_iter(first.seq..end.seq) } else { Vec::new() }
        });
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.add_ready(all, wakes);
        }
        let unreplicated = BatchEnd { log_id: id, name: None, end };
        Ok(Some(replication.map_or(unreplicated, |replication| self.ship(id, end, replication))))
    }

    fn open_compacted(&mut self, open: OpenCompacted<'_, D>) -> io::Result<LogId> {
        if self.logs.get(LogId::COMPACTED).is_none() {
            self.logs.insert_compacted(open()?);
        }
        Ok(LogId::COMPACTED)
    }

    /// Reads the unfinished messages of old segments: the replicated ones if `replication` is
    /// given, and otherwise the rest.
    fn read_movable(
        &mut self,
        replication: Option<&dyn ReplicationHandle<D>>,
        is_thorough: bool,
    ) -> io::Result<ReadRecords> {
        let with_replicas = replication.is_some();
        let is_ordered = self.is_ordered();
        let has_durable = self.channels.keys().any(|name| !name.is_ephemeral());
        let has_replicas = |log: &TopicLog<D>| has_durable && log.role() == Some(Role::Primary);
        let mut read = ReadRecords::default();
        let mut pending = None;
        let chapters = self.logs.oldest_first(|id, _| id.is_chapter());
        let too_many = &chapters[..chapters.len().saturating_sub(CHAPTERS_MAX)];
        let mut newer: usize = chapters.iter().map(|&id| self.segments(id).len()).sum();
        for id in self.logs.oldest_first(|_, _| true) {
            newer -= if id.is_chapter() { self.segments(id).len() } else { 0 };
            let Some(log) = self.logs.get(id) else { continue };
            if has_replicas(log) != with_replicas
                || Some(id) == self.chapters.open_for(Purpose::Compaction)
            {
                continue;
            }
            let heads = self.channels.values().filter_map(|it| Some(it.cursors().get(id)?.floor()));
            let head = heads.fold(log.high_watermark, Position::min);
            let is_forced = !log.is_open() && too_many.contains(&id);
            // A writer takes back only its own chapters, so its next messages would overtake any
            // that were moved out of them.
            let name = log.chapter.as_ref().map(|chapter| chapter.name);
            if is_ordered
                && !is_forced
                && name.zip(replication).is_some_and(|(name, it)| !it.is_own(name))
            {
                continue;
            }
            let is_thorough = id != LogId::COMPACTED && is_thorough
                || !log.is_open() && newer >= SEGMENTS_BEHIND_MAX;
            let mut old = behind(&log.records, head, is_thorough, is_forced);
            if let Some(retained_from) = log.retention.from {
                old.retain(|segment| segment.end <= retained_from); // the others stay anyway
            }
            self.read_movable_from(id, &old, is_forced, &mut pending, &mut read)?;
        }
        Ok(read)
    }

    pub(crate) fn segments(&self, id: LogId) -> Vec<SegmentInfo> {
        self.logs.get(id).map(|log| log.records.segments()).unwrap_or_default()
    }

    /// Reads from `segments` in order, up to the first that has too many unfinished messages.
    /// `pending` caches the locations of all unfinished messages once they are needed.
    fn read_movable_from(
        &mut self,
        id: LogId,
        segments: &[SegmentInfo],
        is_forced: bool,
        pending: &mut Option<Vec<Location>>,
        read: &mut ReadRecords,
    ) -> io::Result<()> {
        for (segment, movable) in segments.iter().zip(self.movable_bytes(id, segments)) {
            let movable = if is_forced { movable.max(MOVED_BYTES_MAX) } else { movable };
            // The same message may be pending in several channels, so their lower bounds cannot be
            // added up. Only the greatest counts.
            let (least, most) = self
                .counts(id, segment)
                .fold((0, 0), |(least, most), of_one| (u64::max(least, of_one.0), most + of_one.1));
            let Some(log) = self.logs.get_mut(id).filter(|_| most > 0) else { continue };
            let mut emptying = log.emptying.of(segment);
            let left = MOVED_MESSAGES_MAX - read.records.len();
            let is_refused = emptying.refused == Some((most, movable));
            if left == 0 || is_refused || is_too_many(least, segment, movable) {
                break;
            }
            let pending = pending.get_or_insert_with(|| pending_locations(self.channels.values()));
            let index_of =
                |position| pending.partition_point(|it| *it < Location { log_id: id, position });
            let wanted = &pending[index_of(segment.first)..index_of(segment.end)];
            if is_too_many(wanted.len() as u64, segment, movable) {
                break;
            }
            let bytes_max = movable.saturating_sub(emptying.moved_bytes);
            let before = read.bytes;
            // The next call moves the rest.
            let Some(count) =
                read.load(&mut log.records, &wanted[..wanted.len().min(left)], bytes_max)?
            else {
                // Read these messages again only after some are finished, or if more can be freed.
                log.emptying = Emptying { refused: Some((most, movable)), ..emptying };
                break;
            };
            emptying.moved_bytes += read.bytes - before;
            read.emptying.push((id, emptying));
            if count < wanted.len() {
                break;
            }
        }
        Ok(())
    }

    /// For each of `segments`, the bytes that may be moved out of it: an eighth of what that frees.
    ///
    /// Files are removed in order, so a segment also keeps all newer ones. Many finished messages
    /// behind a segment therefore allow more bytes to be moved out of it.
    fn movable_bytes(&self, id: LogId, segments: &[SegmentInfo]) -> Vec<u64> {
        let mut movable = Vec::with_capacity(segments.len());
        let mut spare = 0;
        for segment in segments.iter().rev() {
            let most = segment.bytes / LIVE_BYTES_DIVISOR + spare;
            let pending = self.counts(id, segment).map(|(_, most)| most).max();
            spare = most.saturating_sub(bytes_of(pending.unwrap_or(0), segment));
            movable.push(most);
        }
        movable.reverse();
        movable
    }

    /// For each channel, a lower and an upper bound for its pending messages in `segment`.
    fn counts(&self, id: LogId, segment: &SegmentInfo) -> impl Iterator<Item = (u64, u64)> {
        let first = segment.first;
        let end = segment.end;
        self.channels.values().map(move |channel| channel.pending().places().count(id, first, end))
    }

    /// Appends records to a compacted log or chapter. Returns the new positions of those that were
    /// written before the first error.
    fn append_moved(
        &mut self,
        to: LogId,
        read: ReadRecords,
    ) -> (BTreeMap<Location, Position>, io::Result<()>) {
        let mut positions = BTreeMap::new();
        let Some(log) = self.logs.get_mut(to) else { return (positions, Ok(())) };
        for (location, mut batch) in read.records {
            match log.records.append(&mut batch, 0, 0, 0) {
                Ok(position) => positions.insert(location, position),
                Err(error) => return (positions, Err(error)),
            };
        }
        for (id, emptying) in read.emptying {
            if let Some(log) = self.logs.get_mut(id) {
                log.emptying = emptying;
            }
        }
        (positions, Ok(()))
    }

    /// Points all channels to the new positions of their messages, including those in flight.
    /// `is_needed` says whether a channel takes the copy with a seq.
    fn point_to(
        &mut self,
        to: LogId,
        positions: &BTreeMap<Location, Position>,
        is_needed: impl Fn(&str, u64) -> bool,
    ) {
        let mut needed = BTreeMap::new();
        if !positions.is_empty() {
            sometimes!("messages_compacted");
            let count = positions.len();
            topic_decision!(self.name, "compacts {count} messages, to free their old files");
            for (name, channel) in &mut self.channels {
                let moved = channel.point_to(to, positions, |seq| is_needed(name, seq));
                needed.insert(name.clone(), moved);
            }
        }
        self.pass_compacted(to, |name| needed.remove(name).unwrap_or_default());
    }

    /// Advances all channels past the new records of a compacted log or chapter. `pending` returns
    /// the seqs that are pending in a channel. The other records count as finished for it.
    fn pass_compacted(&mut self, id: LogId, mut pending: impl FnMut(&str) -> Vec<u64>) {
        let Some(log) = self.logs.get_mut(id) else { return };
        let age = log.age();
        let end = log.records.end();
        let from = std::mem::replace(&mut log.high_watermark, end);
        if !id.is_chapter() {
            self.unsaved.compacted();
            return;
        }
        for (name, channel) in &mut self.channels {
            let mut pending = pending(name);
            let mut first = from.seq;
            pending.sort_unstable();
            for seq in pending.into_iter().chain([end.seq]) {
                channel.report_finished(id, first, seq);
                first = seq + 1;
            }
            channel.set_cursor(id, ChannelCursor::new(age, end));
        }
    }
}

impl ReadRecords {
    /// Reads the `wanted` records until [`MOVED_BYTES_MAX`] is reached, and returns how many it
    /// read. If they exceed `bytes_max`, it keeps none and returns `None`.
    fn load<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        wanted: &[Location],
        bytes_max: u64,
    ) -> io::Result<Option<usize>> {
        let mut records = Vec::new();
        let mut count = 0;
        let mut bytes = 0;
        for &location in wanted {
            if self.bytes + bytes >= MOVED_BYTES_MAX {
                break;
            }
            log.read_one(location.position, &mut |record| {
                let mut batch = Batch::new();
                // It keeps its dedup id, by which its publisher can find it. That renews no window,
                // because it keeps its timestamp too.
                batch.push_message(&record.message());
                records.push((location, batch));
                bytes += record.body.len() as u64;
            })?;
            if bytes > bytes_max {
                return Ok(None);
            }
            count += 1;
        }
        self.records.append(&mut records);
        self.bytes += bytes;
        Ok(Some(count))
    }
}

impl Emptying {
    /// The state for `segment`: this one, or a new one for another segment.
    fn of(self, segment: &SegmentInfo) -> Self {
        if self.first == segment.first {
            self
        } else {
            Self { first: segment.first, ..Self::default() }
        }
    }
}

/// The locations of the channels' pending messages, sorted.
fn pending_locations<'a>(channels: impl Iterator<Item = &'a Channel>) -> Vec<Location> {
    let mut all = Vec::from_iter(channels.flat_map(Channel::movable));
    all.sort_unstable();
    all.dedup();
    all
}

/// Whether a segment has too many unfinished `messages` to move them, given that `movable` bytes
/// may be moved out of it.
fn is_too_many(messages: u64, segment: &SegmentInfo, movable: u64) -> bool {
    messages > MOVED_MESSAGES_MAX as u64 && bytes_of(messages, segment) > movable
}

/// Bytes of `messages` in a segment, estimated from the average length there.
fn bytes_of(messages: u64, segment: &SegmentInfo) -> u64 {
    let records = (segment.end.seq - segment.first.seq).max(1);
    segment.bytes / records * messages.min(records)
}

/// The segments that lie far enough behind `head`, oldest first. `is_thorough` adds the newest ones
/// behind `head` if the total is large, and `is_forced` adds them in any case.
pub(crate) fn behind<D: Disk>(
    log: &Log<D>,
    head: Position,
    is_thorough: bool,
    is_forced: bool,
) -> Vec<SegmentInfo> {
    let mut segments = log.segments();
    segments.retain(|segment| segment.end <= head);
    let bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
    let is_large = bytes >= THOROUGH_BYTES_MIN.min(log.options().segment_bytes_max);
    let kept = if is_forced || is_thorough && is_large { 0 } else { SEGMENTS_BEHIND_MAX };
    segments.truncate(segments.len().saturating_sub(kept));
    segments
}

/// The most logs that are kept only for the unread messages of ephemeral channels. Unread messages
/// in older logs are read into memory.
const LINGERING_MAX: usize = 16;

impl<D: Disk> Topic<D> {
    /// Reads the waiting messages of slow ephemeral channels into memory, so that they pin no
    /// segments. A channel whose queue is full skips new messages, and may never read the old ones.
    ///
    /// A channel keeps at most `--mem-queue-size` messages, as in nsqd.
    pub(crate) fn keep_in_memory(&mut self) -> io::Result<()> {
        if !self.channels.keys().any(|name| name.is_ephemeral()) {
            return Ok(());
        }
        let ids = self.logs.oldest_first(|id, _| !id.is_compacted());
        let mut newer: usize = ids.iter().skip(1).map(|&id| self.segments(id).len()).sum();
        for (index, &id) in ids.iter().enumerate() {
            let Some(log) = self.logs.get_mut(id) else { continue };
            newer -= if id.is_chapter() { log.records.segments().len() } else { 0 };
            let is_thorough = !log.is_open() && newer >= SEGMENTS_BEHIND_MAX;
            let is_forced = !log.is_open() && ids.len() - index > LINGERING_MAX;
            let old = behind(&log.records, log.high_watermark, is_thorough, is_forced);
            let Some(oldest) = old.first() else { continue };
            for (_, channel) in self.channels.iter_mut().filter(|(name, _)| name.is_ephemeral()) {
                channel.keep(id, &mut log.records, oldest.end)?;
            }
        }
        Ok(())
    }
}
