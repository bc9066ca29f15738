//! A topic: its append-only logs of messages, and the channels that read them.
//!
//! Its state is in its logs and channels, and in closed types beside this file: `Chapters`,
//! `Moves`, `UnsavedChanges`, `Limits`, `KeyPolicy` and `Dedup`. The files in `topic/` have its
//! operations, one subject each.
//!
//! A topic has one lock, and not one for each channel. So publish, fan-out and pull are atomic, and
//! there is no state between "taken" and "in flight" to lose. A turn of 512 messages holds the lock
//! for some tens of microseconds.

mod channels;
pub(crate) mod checkpoint;
pub(crate) mod compaction;
pub(crate) mod cutoff;
pub(crate) mod dead_letters;
mod dedup;
pub(crate) mod deliver;
pub(crate) mod ending;
mod export;
pub(crate) mod failover;
mod files;
mod forgotten;
mod gathered;
pub(crate) mod gauge;
pub(crate) mod handover;
mod home;
pub(crate) mod late_channels;
pub(crate) mod leases;
pub(crate) mod limits;
mod look_ahead;
pub(crate) mod order;
pub(crate) mod peek;
pub(crate) mod recovery;
pub(crate) mod release;
pub(crate) mod repair;
mod replays;
pub(crate) mod replication;
pub(crate) mod retention;
pub(crate) mod returned;
pub(crate) mod seek;
pub(crate) mod stats;
pub(crate) mod subscription;
pub(crate) mod watchers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Batch, Disk, Log, LogId, Position};

use crate::chapters::Chapters;
use crate::clock::{ClockSteps, Now};
use crate::dedup::Dedup;
use crate::in_flight::{PendingMessage, Turn};
use crate::key_policy::KeyPolicy;
use crate::key_queues::NO_KEY;
use crate::limits::Limits;
use crate::moves::Moves;
use crate::topic::checkpoint::WHOLE_BYTES_MAX;
use crate::topic::ending::EndReason;
use crate::topic::replays::TopicReplays;
use crate::topic_log::{DeferredPublish, TopicLogs};
use crate::unsaved::UnsavedChanges;
use crate::{Channel, Gate, Hold, IdSource, OrderLimits, Signal};

/// Settings shared by all topics of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `--mem-queue-size`: the depth at which an ephemeral topic or channel starts to drop
    /// messages.
    pub mem_queue_size: u64,
    /// `--max-msg-timeout`: how far past the delivery TOUCH can extend a message's timeout.
    pub msg_timeout_max: Duration,
    /// `--max-channel-consumers`; 0 means any number.
    pub channel_consumers_max: usize,
    /// `--e2e-processing-latency-window-time`, if there are percentiles to keep.
    pub latency_window: Option<Duration>,
    /// The steps of the node's wall clock, which are needed to compute the ages of messages.
    pub clock_steps: ClockSteps,
    /// The limits of the policies `in_order` and `once`.
    pub order: OrderLimits,
    /// Whether the node keeps finished messages for channels that it may be missing.
    pub hold: Hold,
}

impl Settings {
    /// For a topic that is only loaded and saved, and never has clients.
    pub fn offline() -> Self {
        Self {
            mem_queue_size: 0,
            msg_timeout_max: Duration::ZERO,
            channel_consumers_max: 0,
            latency_window: None,
            clock_steps: ClockSteps::default(),
            order: OrderLimits::default(),
            hold: Hold::default(),
        }
    }
}

/// Signals to send after all locks are released.
#[derive(Default)]
pub struct Wakes {
    signals: Vec<Arc<dyn Signal>>,
    /// Whether a channel needs the topic's timer at once.
    wants_timer: bool,
}

impl Wakes {
    pub(crate) const fn want_timer(&mut self) {
        self.wants_timer = true;
    }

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
    /// The named queue or the disk has reached its limit, so the publish is refused.
    #[error("{0} is full")]
    Full(String),
    /// The topic was deleted or the node is stopping.
    #[error("exiting")]
    Exiting,
    /// Too few nodes are reachable to replicate the messages.
    #[error("not enough replicas")]
    TooFew,
    /// Another node is the topic's home, or this one does not work as the home yet. The batch is
    /// unchanged.
    #[error("this node is not the topic's home")]
    NotHome,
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
///
/// Only this module and those in `topic/` see its fields.
pub struct Topic<D: Disk> {
    name: TopicName,
    settings: Arc<Settings>,
    logs: TopicLogs<D>,
    channels: BTreeMap<ChannelName, Channel>,
    chapters: Chapters,
    moves: Moves,
    replays: TopicReplays,
    unsaved: UnsavedChanges,
    limits: Limits,
    keys: KeyPolicy,
    /// The dedup ids of recent messages, or `None` without the policy `once`.
    dedup: Option<Box<Dedup>>,
    /// Channels in which a key or a place in flight may have become free.
    freed: Vec<ChannelName>,
    gate: Gate,
    /// The messages that this process had stored and delivered when it last became the home.
    work_before_home: u64,
    is_paused: bool,
    is_exiting: bool,
    /// Since when the deliveries to durable channels are suspended for an export.
    suspended_at: Option<Moment>,
    /// Whether the process is about to end, and waits only for answers.
    has_ended_deliveries: bool,
    /// Whether a consumer may have a lease, or a channel a report of one.
    may_have_leases: bool,
    /// Up to this size, each checkpoint writes a channel's whole state and not just its changes.
    whole_bytes_max: u64,
    /// Whether segments are kept even when all their messages are finished.
    keeps_finished: bool,
    /// The size of the files that only the hold has kept at the last checkpoint.
    held_bytes: u64,
    /// Whether retention is off because the disk is full.
    is_disk_full: bool,
    /// A lower bound for the `next_due` of all channels.
    next_due: Moment,
    message_count: u64,
    message_bytes: u64,
}

impl<D: Disk> Topic<D> {
    /// Creates a topic that has no saved state.
    pub fn new(name: TopicName, log: Log<D>, settings: Arc<Settings>) -> Self {
        Self {
            name,
            settings,
            unsaved: UnsavedChanges::of_new_topic(log.start()),
            logs: TopicLogs::new(log),
            channels: BTreeMap::new(),
            chapters: Chapters::new(),
            moves: Moves::default(),
            replays: TopicReplays::default(),
            limits: Limits::default(),
            keys: KeyPolicy::default(),
            dedup: None,
            freed: Vec::new(),
            gate: Gate::default(),
            work_before_home: 0,
            is_paused: false,
            is_exiting: false,
            suspended_at: None,
            has_ended_deliveries: false,
            may_have_leases: false,
            whole_bytes_max: WHOLE_BYTES_MAX,
            keeps_finished: false,
            held_bytes: 0,
            is_disk_full: false,
            next_due: Moment::MAX,
            message_count: 0,
            message_bytes: 0,
        }
    }

    /// The name of the topic.
    pub const fn name(&self) -> &TopicName {
        &self.name
    }

    /// Appends a batch to the own log, and releases it to the channels.
    ///
    /// Returns the new end of the log. With `--durability=fsync`, the owner waits until the log is
    /// synced up to there. An ephemeral topic that is paused or has no channels keeps
    /// `mem_queue_size` messages and drops the rest, as nsqd does.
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
    /// can truncate a batch or drop repeats from it, because each publisher then needs its own
    /// answer.
    pub fn may_merge_batches(&self) -> bool {
        !self.limits.are_used() && self.dedup.is_none() && !self.name.is_ephemeral()
    }

    /// Checks that the topic accepts a batch. Drops the repeats from it, and truncates a divisible
    /// batch to the messages that fit.
    pub(crate) fn accept(&mut self, batch: &mut Batch, now: Now) -> Result<(), PublishError> {
        if self.is_exiting {
            return Err(PublishError::Exiting);
        }
        if !self.gate.stores(now.mono) {
            return Err(PublishError::NotHome);
        }
        if let Some(dedup) = self.dedup.as_mut().filter(|_| batch.may_have_repeats()) {
            dedup.drop_repeats(batch, now);
        }
        if self.limits.are_used() && !batch.is_empty() { self.check_limits(batch) } else { Ok(()) }
    }

    /// Appends a batch to an open log and releases it. Returns the new end of the log.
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
            if let Some(retention) = self.limits.rules().retention {
                log.end_file_if_due(retention, now.mono);
            }
            let first_id = ids.reserve(batch.len() as u64, now.wall);
            let first = log.records.append(batch, first_id, IdSource::STEP, now.wall)?;
            if !is_ephemeral {
                log.index.add_batch(batch, first);
            }
            if batch.has_deferred() {
                log.deferred.extend(deferred(batch, id, first, is_ephemeral, now));
            }
        }
        let end = log.records.end();
        self.keys.note_stored(batch);
        if let Some(dedup) = &mut self.dedup
            && self.keys.extractor().is_some()
            && !batch.has_letters()
        {
            let source = log.chapter.as_ref().map(|chapter| chapter.name);
            let durable =
                || self.channels.keys().filter(|it| !it.is_ephemeral()).cloned().collect();
            dedup.note_stored(source, end.seq - batch.len() as u64, batch, durable, now);
        }
        self.message_count += count;
        self.message_bytes += bytes;
        self.release(id, now, wakes);
        if self.limits.are_used() {
            drop(self.drop_after(Some(batch), now)); // the next pull reports an error
        }
        if is_ephemeral {
            self.free_memory();
        }
        Ok(end)
    }

    /// Whether the topic holds published messages back as its backlog.
    pub(crate) fn is_held_back(&self) -> bool {
        self.is_paused || self.waits_for_channel()
    }

    /// The number of messages that are published but not yet released to channels.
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

    /// The position in a log below which all channels have finished every message.
    pub(crate) fn floor(&self, id: LogId) -> Position {
        let Some(log) = self.logs.get(id) else { return Position::default() };
        self.channels.values().fold(log.high_watermark, |floor, channel| {
            let next = channel.cursors().get(id).map_or(floor, |cursor| cursor.floor().min(floor));
            channel.floor(id, next)
        })
    }

    /// Refuses further publishes and subscriptions. The owner then deletes or stores the topic.
    pub fn exit(&mut self) -> Deleted {
        self.is_exiting = true;
        self.end_chapters(EndReason::Exit);
        let signals = self.channels.values().flat_map(|channel| channel.consumers().signals());
        Deleted { consumers: signals.cloned().collect() }
    }

    /// Whether [`exit`](Self::exit) was called.
    pub const fn is_exiting(&self) -> bool {
        self.is_exiting
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The position at which a log ends.
    pub fn end_of(&self, log_id: LogId) -> Position {
        self.logs.get(log_id).map(|log| log.records.end()).unwrap_or_default()
    }

    /// When [`expire`](Self::expire) must be called next. The time may be earlier than necessary.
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

    /// Adjusts all delays after the wall clock was set. The next checkpoint saves the new times.
    pub fn clock_was_set(&mut self, now: Now) {
        for publish in self.logs.iter_mut().flat_map(|(_, log)| &mut log.deferred) {
            publish.due = publish.due.after_step(now);
        }
        for channel in self.channels.values_mut() {
            channel.clock_was_set(now);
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
            self.unsaved.topic_changed();
            mutant!(PauseKeepsLogOpen, return self.release_all(now, wakes));
            self.end_chapters(EndReason::PauseChanged);
        }
        self.release_all(now, wakes);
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
            job: None,
            timestamp: message.timestamp,
            is_saved: false,
            is_held: false,
            body: keeps_bodies.then(|| Arc::new(message.body.into())),
            key: message.keys.key.unwrap_or(NO_KEY),
            turn: Turn::Waits,
            bytes: message.bytes as u32,
        };
        DeferredPublish { pending, due: now.due(message.deliver_at, message.timestamp) }
    })
}
