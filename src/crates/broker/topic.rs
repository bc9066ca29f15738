//! A topic: its parts, which are append-only logs of messages, and the channels that read them.

pub(crate) mod checkpoint;
pub(crate) mod compaction;
pub(crate) mod dead_letters;
pub(crate) mod dedup;
pub(crate) mod deliver;
pub(crate) mod failover;
pub(crate) mod gauge;
pub(crate) mod handover;
pub(crate) mod limits;
pub(crate) mod order;
pub(crate) mod peek;
pub(crate) mod recovery;
pub(crate) mod release;
pub(crate) mod repair;
pub(crate) mod replication;
pub(crate) mod retention;
pub(crate) mod seek;
pub(crate) mod stats;
pub(crate) mod subscription;
pub(crate) mod watchers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Batch, ChapterName, Damage, Disk, Log, LogId, Position, SavedChapter};

use crate::clock::{ClockSteps, Now};
use crate::in_flight::{PendingMessage, Turn};
use crate::key_queues::NO_KEY;
use crate::topic::checkpoint::WHOLE_BYTES_MAX;
use crate::topic::compaction::PendingMove;
use crate::topic::dedup::Dedup;
use crate::topic::limits::Limits;
use crate::topic_log::{DeferredPublish, TopicLogs};
use crate::{Channel, IdSource, OrderLimits, Signal};

/// Settings shared by all topics of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `--mem-queue-size`: where an ephemeral topic or channel starts to drop, in messages.
    pub mem_queue_size: u64,
    /// `--max-msg-timeout`: how far TOUCH can reach beyond the delivery.
    pub msg_timeout_max: Duration,
    /// `--max-channel-consumers`; 0 means any number.
    pub channel_consumers_max: usize,
    /// `--e2e-processing-latency-window-time`, if there are percentiles to keep.
    pub latency_window: Option<Duration>,
    /// The steps of the node's wall clock, for the ages of messages.
    pub clock_steps: ClockSteps,
    /// The bounds of `in_order` and `once`.
    pub order: OrderLimits,
}

/// Signals to send after all locks are released.
#[derive(Default)]
pub struct Wakes {
    signals: Vec<Arc<dyn Signal>>,
}

impl Wakes {
    pub(crate) fn push(&mut self, signal: &Arc<dyn Signal>) {
        self.signals.push(Arc::clone(signal));
    }

    /// Wakes every consumer noted so far.
    pub fn wake(&mut self) {
        for signal in self.signals.drain(..) {
            signal.wake();
        }
    }
}

/// A publish that stored nothing.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The named queue or disk bound is full, so the publish is refused.
    #[error("{0} is full")]
    Full(String),
    /// The topic was deleted or the node is stopping.
    #[error("exiting")]
    Exiting,
    /// Too few nodes are in reach for the copies.
    #[error("not enough replicas")]
    TooFew,
    /// The log could not be written. `Display` gives the operating system's message.
    #[error("{0}")]
    Disk(#[from] std::io::Error),
}

/// Work left after a topic or channel was deleted.
#[derive(Default)]
pub struct Deleted {
    /// Connections to close.
    pub consumers: Vec<Arc<dyn Signal>>,
}

/// Size of an ephemeral topic's log above which a publish tries to free memory.
const MEMORY_BYTES_UNSWEPT_MAX: u64 = 1 << 20;

/// A topic with its channels. The owner guards all of it with one lock.
pub struct Topic<D: Disk> {
    pub(crate) name: TopicName,
    pub(crate) settings: Arc<Settings>,
    pub(crate) logs: TopicLogs<D>,
    /// The open parts with copies: for publishes, and for moved messages.
    pub(crate) written: Option<LogId>,
    pub(crate) moved_to: Option<LogId>,
    pub(crate) moving: Option<PendingMove>,
    /// The last move, if it was given up.
    pub(crate) given_up_move: Option<PendingMove>,
    /// Parts of the last process that the topic does not deliver yet (see `take_over`).
    pub(crate) inactive: BTreeMap<LogId, SavedChapter>,
    /// Parts of the last process that channels with `in_order` wait for.
    pub(crate) awaited: BTreeSet<ChapterName>,
    /// Channels with `in_order` that may be able to go on.
    pub(crate) freed: Vec<ChannelName>,
    /// The ids of the last messages; `None` without the policy `once`.
    pub(crate) once: Option<Box<Dedup>>,
    /// Whether the ids in the topic's files must go.
    pub(crate) has_void_ids: bool,
    /// The highest number of any part.
    pub(crate) last_log_id: LogId,
    pub(crate) channels: BTreeMap<ChannelName, Channel>,
    pub(crate) is_paused: bool,
    pub(crate) is_exiting: bool,
    /// Changes since the last checkpoint: of the topic itself, of its parts with copies, and new
    /// records in the side log.
    pub(crate) is_dirty: bool,
    pub(crate) has_changed_chapters: bool,
    pub(crate) has_unsaved_compacted: bool,
    /// Lasting channels that were deleted, and that were created, since the last checkpoint.
    pub(crate) unsaved_names: (BTreeSet<ChannelName>, BTreeSet<ChannelName>),
    /// How far the own log was released at the last checkpoint.
    pub(crate) saved_high_watermark: Position,
    /// The number of segments that had been filled when the ends of all logs were last saved.
    pub(crate) known_segments: u64,
    /// Size up to which a channel's checkpoint is written whole each time.
    pub(crate) whole_bytes_max: u64,
    /// Whether finished segments stay.
    pub(crate) keeps_finished: bool,
    pub(crate) limits: Limits,
    /// Whether retention is off because the disk is full.
    pub(crate) is_disk_full: bool,
    /// No later than the `next_due` of any channel.
    pub(crate) next_due: Moment,
    pub(crate) message_count: u64,
    pub(crate) message_bytes: u64,
}

impl<D: Disk> Topic<D> {
    /// A topic without saved state.
    pub fn new(name: TopicName, log: Log<D>, settings: Arc<Settings>) -> Self {
        Self {
            name,
            settings,
            saved_high_watermark: log.start(),
            known_segments: 0,
            logs: TopicLogs::new(log),
            written: None,
            moved_to: None,
            moving: None,
            given_up_move: None,
            inactive: BTreeMap::new(),
            awaited: BTreeSet::new(),
            freed: Vec::new(),
            once: None,
            has_void_ids: false,
            last_log_id: LogId::COMPACTED,
            channels: BTreeMap::new(),
            is_paused: false,
            is_exiting: false,
            is_dirty: true,
            has_changed_chapters: false,
            has_unsaved_compacted: false,
            unsaved_names: Default::default(),
            whole_bytes_max: WHOLE_BYTES_MAX,
            keeps_finished: false,
            limits: Limits::default(),
            is_disk_full: false,
            next_due: Moment::MAX,
            message_count: 0,
            message_bytes: 0,
        }
    }

    /// Appends a batch to the own log, and releases it to the channels.
    ///
    /// Returns the new end of the log: with `--durability=fsync` the owner waits until that is on
    /// the device. An ephemeral topic that is paused or has no channels keeps `mem_queue_size`
    /// messages. It drops the rest, as nsqd does.
    ///
    /// # Errors
    ///
    /// [`PublishError`]; nothing of the batch is stored then.
    pub fn publish(
        &mut self,
        batch: &mut Batch,
        ids: &IdSource,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<Position, PublishError> {
        self.accept(batch, now)?;
        self.store(LogId::OWN, batch, ids, now, wakes)
    }

    /// Whether the batches of several publishers may be stored as one. They may not if the topic
    /// can cut a batch or drop repeats from it, because each publisher needs its own answer then.
    pub fn may_merge_batches(&self) -> bool {
        !self.limits.is_used && self.once.is_none() && !self.name.is_ephemeral()
    }

    /// Checks that the topic takes a batch. Drops repeats. Cuts a divisible one to what fits.
    pub(crate) fn accept(&mut self, batch: &mut Batch, now: Now) -> Result<(), PublishError> {
        if self.is_exiting {
            return Err(PublishError::Exiting);
        }
        if let Some(once) = self.once.as_mut().filter(|_| batch.has_keys()) {
            once.drop_repeats(batch, now);
        }
        if self.limits.is_used && !batch.is_empty() { self.check_limits(batch) } else { Ok(()) }
    }

    /// Appends a batch to an open part, and releases it. Returns the new end of the part.
    pub(crate) fn store(
        &mut self,
        id: LogId,
        batch: &mut Batch,
        ids: &IdSource,
        now: Now,
        wakes: &mut Wakes,
    ) -> Result<Position, PublishError> {
        let count = batch.len() as u64;
        let bytes = batch.body_bytes();
        let is_ephemeral = self.name.is_ephemeral();
        if is_ephemeral && self.is_held_back() {
            batch.truncate(self.settings.mem_queue_size.saturating_sub(self.depth()) as usize);
        }
        let log = self.logs.get_mut(id).ok_or(PublishError::Exiting)?;
        if !batch.is_empty() {
            let first_id = ids.reserve(batch.len() as u64, now.wall);
            let first = log.records.append(batch, first_id, IdSource::STEP, now.wall)?;
            if batch.has_deferred() {
                log.deferred.extend(deferred(batch, id, first, is_ephemeral, now));
            }
        }
        let end = log.records.end();
        log.retention.last = Some(now.mono);
        self.limits.key_check.note_stored(batch);
        if self.limits.extractor.is_some() {
            self.note_keys(id, batch, now);
        }
        self.message_count += count;
        self.message_bytes += bytes;
        self.release(id, now, wakes);
        if self.limits.is_used {
            drop(self.drop_excess(now)); // the next pull reports an error
        }
        if is_ephemeral {
            self.free_memory();
        }
        Ok(end)
    }

    /// Whether published messages stay in the topic for now.
    pub(crate) fn is_held_back(&self) -> bool {
        self.is_paused || self.waits_for_channel()
    }

    /// Messages published and not yet released to channels.
    pub(crate) fn depth(&self) -> u64 {
        self.logs.iter().map(|(_, log)| log.backlog()).sum()
    }

    /// Frees the messages that all channels of an ephemeral topic have finished. Its log needs no
    /// checkpoint first.
    fn free_memory(&mut self) {
        let log = &self.logs.own.records;
        if log.end().offset - log.start().offset > MEMORY_BYTES_UNSWEPT_MAX {
            let floor = self.floor(LogId::OWN);
            self.logs.own.records.release(floor);
        }
    }

    /// All channels have finished a part below this place.
    pub(crate) fn floor(&self, id: LogId) -> Position {
        let Some(log) = self.logs.get(id) else { return Position::default() };
        self.channels.values().fold(log.high_watermark, |floor, channel| {
            let next = channel.cursors().get(id).map_or(floor, |cursor| cursor.next.min(floor));
            channel.floor(id, next)
        })
    }

    /// Whether the channel exists.
    pub fn has_channel(&self, channel: &str) -> bool {
        self.channels.contains_key(channel)
    }

    /// The channels' names, in order.
    pub fn channel_names(&self) -> impl Iterator<Item = &ChannelName> {
        self.channels.keys()
    }

    /// Creates a channel; `false` if it was there, or the topic is gone.
    ///
    /// The first channel gets the topic's backlog, later ones what is released from now on.
    pub fn create_channel(&mut self, channel: &ChannelName, now: Now, wakes: &mut Wakes) -> bool {
        !self.create_channels([channel], now, wakes).is_empty()
    }

    /// Creates channels together, so that each gets the topic's backlog. Returns the new ones.
    pub fn create_channels<'a>(
        &mut self,
        channels: impl IntoIterator<Item = &'a ChannelName>,
        now: Now,
        wakes: &mut Wakes,
    ) -> Vec<ChannelName> {
        let mut created = Vec::new();
        for channel in channels {
            if !self.is_exiting && !self.has_channel(channel) {
                self.insert_channel(channel, now);
                created.push(channel.clone());
            }
        }
        if !created.is_empty() {
            self.release_all(now, wakes);
        }
        created
    }

    /// Adds a channel, and releases nothing.
    pub(crate) fn insert_channel(&mut self, name: &ChannelName, now: Now) {
        let mut created = Channel::new(self.logs.own.high_watermark, &self.settings, now);
        created.set_rules(self.rules_for(name), &self.settings, !self.awaited.is_empty());
        self.channels.insert(name.clone(), created);
        self.is_dirty = true;
        if !name.is_ephemeral() {
            self.unsaved_names.1.insert(name.clone());
            self.list_channel(name);
        }
    }

    /// Deletes a channel with everything in it; `None` if there is none.
    pub fn delete_channel(&mut self, channel: &str) -> Option<Deleted> {
        let (name, channel) = self.channels.remove_entry(channel)?;
        self.is_dirty = true;
        if !name.is_ephemeral() {
            self.unlist_channel(&name);
            self.unsaved_names.1.remove(&name);
            self.unsaved_names.0.insert(name);
        }
        Some(Deleted { consumers: channel.consumers().signals().cloned().collect() })
    }

    /// Refuses further publishes and subscriptions. The owner then deletes or stores the topic.
    pub fn exit(&mut self) -> Deleted {
        self.is_exiting = true;
        self.end_chapters();
        let signals = self.channels.values().flat_map(|channel| channel.consumers().signals());
        Deleted { consumers: signals.cloned().collect() }
    }

    /// Whether [`exit`](Self::exit) was called.
    pub const fn is_exiting(&self) -> bool {
        self.is_exiting
    }

    /// Where a part's log ends.
    pub fn end_of(&self, log_id: LogId) -> Position {
        self.logs.get(log_id).map(|log| log.records.end()).unwrap_or_default()
    }

    /// Keeps the files of finished messages, also without a `retention`.
    pub const fn keep_finished(&mut self) {
        self.keeps_finished = true;
    }

    /// Bytes of the topic's message files. No I/O.
    pub fn disk_bytes(&self) -> u64 {
        let segments = self.logs.iter().flat_map(|(_, log)| log.records.segments());
        segments.map(|segment| segment.bytes).sum()
    }

    /// Writes what is only in memory (`--durability=memory`).
    ///
    /// # Errors
    ///
    /// When the log cannot be written.
    pub fn flush(&mut self) -> std::io::Result<()> {
        self.logs.iter_mut().map(|(_, log)| log.records.flush()).fold(Ok(()), Result::and)
    }

    /// Whether storing this batch takes disk space.
    pub fn needs_disk(&self, batch: &Batch) -> bool {
        let written = self.written.and_then(|id| self.logs.get(id));
        written.unwrap_or(&self.logs.own).records.needs_disk(batch)
    }

    /// Lets the next checkpoint remove the last segments too, if everything in them is finished.
    /// For a quiet topic or a full disk.
    pub fn give_up_last(&mut self) {
        for (_, log) in self.logs.iter_mut() {
            log.records.give_up_last();
        }
    }

    /// Releases file handles and buffers.
    pub fn rest(&mut self) {
        for (_, log) in self.logs.iter_mut() {
            log.records.go_idle();
        }
    }

    /// Damage found while reading since the last call.
    pub fn take_damage(&mut self) -> Vec<Damage> {
        self.logs.iter_mut().flat_map(|(_, log)| log.records.take_damage()).collect()
    }

    /// The time of the next [`expire`](Self::expire), or an earlier one.
    pub fn next_due(&self) -> Option<Moment> {
        (self.next_due < Moment::MAX).then_some(self.next_due)
    }

    /// Makes ready the messages that timed out or whose delay is over.
    pub fn expire(&mut self, now: Now, wakes: &mut Wakes) {
        if self.next_due > now.mono {
            return;
        }
        self.next_due = Moment::MAX;
        for channel in self.channels.values_mut() {
            channel.expire(now, wakes);
            self.next_due = self.next_due.min(channel.next_due());
        }
    }

    /// Whether consumers have messages, or can get some before `end`.
    pub fn has_work_until(&self, end: Moment) -> bool {
        self.channels.values().any(|channel| channel.has_work_until(end))
    }

    /// Whether the topic is paused.
    pub const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Pauses or resumes the release of messages to channels.
    pub fn set_paused(&mut self, is_paused: bool, now: Now, wakes: &mut Wakes) {
        if std::mem::replace(&mut self.is_paused, is_paused) != is_paused {
            self.is_dirty = true;
            mutant!(PauseKeepsLogOpen, return self.release_all(now, wakes));
            self.end_chapters();
        }
        self.release_all(now, wakes);
    }

    /// Stops or resumes a channel's deliveries; `false` if there is no such channel.
    pub fn set_channel_paused(
        &mut self,
        channel: &str,
        is_paused: bool,
        wakes: &mut Wakes,
    ) -> bool {
        self.channels.get_mut(channel).map(|channel| channel.set_paused(is_paused, wakes)).is_some()
    }

    /// Drops all unfinished messages of a channel. Returns `false` if there is no such channel.
    pub fn empty_channel(&mut self, channel: &str, wakes: &mut Wakes) -> bool {
        let Some(found) = self.channels.get_mut(channel) else {
            return false;
        };
        found.empty(wakes);
        self.finish_inactive(channel);
        true
    }
}

/// The deferred publishes of a batch that was just appended at `first`.
fn deferred(
    batch: &Batch,
    log_id: LogId,
    first: Position,
    keeps_bodies: bool,
    now: Now,
) -> impl Iterator<Item = DeferredPublish> {
    batch.deferred().map(move |message| {
        let seq = first.seq + message.index as u64;
        let pending = PendingMessage {
            log_id,
            position: Position { seq, offset: first.offset + message.offset as u64 },
            id: message.id,
            attempts: 0,
            timestamp: message.timestamp,
            is_saved: false,
            body: keeps_bodies.then(|| message.body.into()),
            key: message.keys.key.unwrap_or(NO_KEY),
            turn: Turn::Waits,
            bytes: 0,
        };
        DeferredPublish { pending, due: now.due(message.deliver_at, message.timestamp) }
    })
}
