//! A topic: an append-only log of messages, and the channels that read it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Batch, Cursor, Damage, Disk, Log, Record};

use crate::bounds::Bounds;
use crate::checkpoint::WHOLE_BYTES_MAX;
use crate::clock::{ClockSteps, Due, Now};
use crate::in_flight::Held;
use crate::latency::Latency;
use crate::relocate::{Emptying, Unsaved};
use crate::retention::Retention;
use crate::{Channel, IdSource, Signal};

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
    pub(crate) log: Log<D>,
    /// Messages moved out of old segments (see `relocate`).
    pub(crate) side: Option<Log<D>>,
    pub(crate) channels: BTreeMap<ChannelName, Channel>,
    /// End of the part of the log that channels may read. A new channel starts here.
    pub(crate) released: Cursor,
    /// Deferred publishes at or above `released`.
    pub(crate) deferred_unreleased: Vec<DeferredPublish>,
    pub(crate) is_paused: bool,
    pub(crate) is_exiting: bool,
    pub(crate) is_dirty: bool,
    /// `released` at the last checkpoint of the topic itself.
    pub(crate) known_released: Cursor,
    /// For the log and the side log: the segment whose messages were moved last.
    pub(crate) emptying: [Emptying; 2],
    /// Size up to which a channel's checkpoint is written whole each time.
    pub(crate) whole_bytes_max: u64,
    pub(crate) unsaved: Unsaved,
    /// Whether finished segments stay.
    pub(crate) keeps_finished: bool,
    pub(crate) bounds: Bounds,
    pub(crate) retention: Retention,
    /// Whether this chapter is withheld from consumers, because another one has its leftovers.
    pub(crate) is_withheld: bool,
    /// No later than the `next_due` of any channel.
    pub(crate) next_due: Moment,
    pub(crate) message_count: u64,
    pub(crate) message_bytes: u64,
}

impl<D: Disk> Topic<D> {
    /// A topic without saved state.
    pub fn new(name: TopicName, log: Log<D>, settings: Arc<Settings>) -> Self {
        let released = log.start();
        Self {
            name,
            settings,
            log,
            side: None,
            channels: BTreeMap::new(),
            released,
            deferred_unreleased: Vec::new(),
            is_paused: false,
            is_exiting: false,
            is_dirty: true,
            known_released: released,
            emptying: Default::default(),
            whole_bytes_max: WHOLE_BYTES_MAX,
            unsaved: Unsaved::default(),
            keeps_finished: false,
            bounds: Bounds::default(),
            retention: Retention::default(),
            is_withheld: false,
            next_due: Moment::MAX,
            message_count: 0,
            message_bytes: 0,
        }
    }

    /// Appends a batch and releases it to the channels.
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
    ) -> Result<Cursor, PublishError> {
        if self.is_exiting {
            return Err(PublishError::Exiting);
        }
        if self.bounds.is_used {
            self.check_room(batch)?;
        }
        let (count, bytes) = (batch.len() as u64, batch.body_bytes());
        if self.name.is_ephemeral() && self.is_held_back() {
            batch.truncate(self.settings.mem_queue_size.saturating_sub(self.depth()) as usize);
        }
        if !batch.is_empty() {
            let first_id = ids.reserve(batch.len() as u64, now.wall);
            let first = self.log.append(batch, first_id, IdSource::STEP, now.wall)?;
            if batch.has_deferred() {
                self.note_deferred(batch, first, now);
            }
        }
        self.message_count += count;
        self.message_bytes += bytes;
        self.retention.last = Some(now.mono);
        self.release(now, wakes);
        if self.bounds.is_used {
            drop(self.drop_excess(now)); // the next pull reports an error
        }
        if self.name.is_ephemeral() {
            self.free_memory();
        }
        Ok(self.log.end())
    }

    /// Notes the deferred publishes of a batch that was just appended at `first`.
    fn note_deferred(&mut self, batch: &Batch, first: Cursor, now: Now) {
        let keeps_bodies = self.name.is_ephemeral();
        for message in batch.deferred() {
            let seq = first.seq + message.index as u64;
            let offset = first.offset + message.offset as u64;
            let held = Held {
                cursor: Cursor { seq, offset },
                is_side: false,
                id: message.id,
                attempts: 0,
                timestamp: message.timestamp,
                is_saved: false,
                body: keeps_bodies.then(|| bytes::Bytes::copy_from_slice(message.body)),
            };
            let due = now.due(message.deliver_at, message.timestamp);
            self.deferred_unreleased.push(DeferredPublish { held, due });
        }
    }

    /// Whether published messages stay in the topic for now.
    pub(crate) fn is_held_back(&self) -> bool {
        self.is_paused || self.channels.is_empty()
    }

    /// Messages published and not yet released to channels.
    pub(crate) fn depth(&self) -> u64 {
        self.log.end().seq - self.released.seq
    }

    /// Frees the messages that all channels of an ephemeral topic have finished. Its log needs no
    /// checkpoint first.
    fn free_memory(&mut self) {
        let held = self.log.end().offset - self.log.start().offset;
        if held > MEMORY_BYTES_UNSWEPT_MAX {
            self.log.release(self.floor());
        }
    }

    /// All channels have finished the log below this place.
    pub(crate) fn floor(&self) -> Cursor {
        self.channels.values().map(Channel::floor).fold(self.released, Cursor::min)
    }

    /// Releases all messages to the channels, unless the topic is paused or has none.
    pub(crate) fn release(&mut self, now: Now, wakes: &mut Wakes) {
        let (from, to) = (self.released, self.log.end());
        if self.is_held_back() || from == to {
            return;
        }
        self.released = to;
        let count = to.seq - from.seq;
        let deferred = std::mem::take(&mut self.deferred_unreleased);
        for (name, channel) in &mut self.channels {
            channel.message_count += count;
            let mut kept = count;
            if name.is_ephemeral() || self.name.is_ephemeral() {
                kept = keep_what_fits(channel, from, to, self.settings.mem_queue_size);
            }
            for publish in &deferred {
                if publish.held.cursor.seq < from.seq + kept {
                    channel.deferred_ahead += 1;
                    channel.defer(publish.held.clone(), publish.due.after_step(now));
                }
            }
            channel.wake_for(kept, wakes);
            self.next_due = self.next_due.min(channel.next_due);
        }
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
        if self.is_exiting || self.channels.contains_key(channel) {
            return false;
        }
        let latency = self.settings.latency_window.map(|window| Latency::new(window, now.mono));
        let mut created = Channel::new(self.released, latency);
        created.rules = self.rules_for(channel);
        self.channels.insert(channel.clone(), created);
        self.is_dirty = true;
        self.release(now, wakes);
        true
    }

    /// Deletes a channel with everything in it; `None` if there is none.
    pub fn delete_channel(&mut self, channel: &str) -> Option<Deleted> {
        let channel = self.channels.remove(channel)?;
        self.is_dirty = true;
        let consumers = channel.consumers.values().map(|consumer| Arc::clone(&consumer.signal));
        Some(Deleted { consumers: consumers.collect() })
    }

    /// Refuses further publishes and subscriptions. The owner then deletes or stores the topic.
    pub fn exit(&mut self) -> Deleted {
        self.is_exiting = true;
        let consumers = self.channels.values().flat_map(|channel| channel.consumers.values());
        Deleted { consumers: consumers.map(|consumer| Arc::clone(&consumer.signal)).collect() }
    }

    /// Whether [`exit`](Self::exit) was called.
    pub const fn is_exiting(&self) -> bool {
        self.is_exiting
    }

    /// Where the log ends.
    pub fn end(&self) -> Cursor {
        self.log.end()
    }

    /// Bytes of the topic's message files. No I/O.
    pub fn disk_bytes(&self) -> u64 {
        let logs = std::iter::once(&self.log).chain(&self.side);
        logs.flat_map(Log::segments).map(|segment| segment.bytes).sum()
    }

    /// Writes what is only in memory (`--durability=memory`).
    ///
    /// # Errors
    ///
    /// When the log cannot be written.
    pub fn flush(&mut self) -> std::io::Result<()> {
        self.log.flush()
    }

    /// Whether storing this batch takes disk space.
    pub fn needs_disk(&self, batch: &Batch) -> bool {
        self.log.needs_disk(batch)
    }

    /// Lets the next checkpoint remove the last segments too, if everything in them is finished.
    /// For a quiet topic or a full disk.
    pub fn give_up_last(&mut self) {
        self.log.give_up_last();
        if let Some(side) = &mut self.side {
            side.give_up_last();
        }
    }

    /// Releases file handles and buffers.
    pub fn rest(&mut self) {
        self.log.go_idle();
        if let Some(side) = &mut self.side {
            side.go_idle();
        }
    }

    /// Damage found while reading since the last call.
    pub fn take_damage(&mut self) -> Vec<Damage> {
        self.log.take_damage()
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
            self.next_due = self.next_due.min(channel.next_due);
        }
    }

    /// Whether consumers have messages, or can get some before `end`.
    pub fn has_work_until(&self, end: Moment) -> bool {
        let mut consumed =
            self.channels.values().filter(|it| !it.is_paused && !it.consumers.is_empty());
        consumed.any(|it| {
            it.unfinished(self.released) > it.held.deferred_len() as u64
                || it.held.next_due().is_some_and(|due| due < end)
        })
    }

    /// Whether the topic is paused.
    pub const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Pauses or resumes the release of messages to channels.
    pub fn set_paused(&mut self, is_paused: bool, now: Now, wakes: &mut Wakes) {
        self.is_dirty |= self.is_paused != is_paused;
        self.is_paused = is_paused;
        self.release(now, wakes);
    }

    /// Stops or resumes a channel's deliveries; `false` if there is no such channel.
    pub fn set_channel_paused(
        &mut self,
        channel: &str,
        is_paused: bool,
        wakes: &mut Wakes,
    ) -> bool {
        let Some(channel) = self.channels.get_mut(channel) else {
            return false;
        };
        if channel.is_paused != is_paused {
            channel.is_paused = is_paused;
            channel.write_whole(); // a file of changes cannot hold pauses
        }
        for consumer in channel.consumers.values() {
            // Paused: to flush what is buffered. Resumed: to pull.
            wakes.push(&consumer.signal);
        }
        true
    }

    /// Drops the messages not yet released to channels.
    pub fn empty(&mut self) {
        let (from, to) = (self.released, self.log.end());
        if from == to {
            return;
        }
        for channel in self.channels.values_mut() {
            channel.skip(from.seq, to);
            channel.is_dirty = true;
        }
        self.deferred_unreleased.clear();
        self.released = to;
        self.is_dirty = true;
    }

    /// Drops all unfinished messages of a channel. Returns `false` if there is no such channel.
    pub fn empty_channel(&mut self, channel: &str, wakes: &mut Wakes) -> bool {
        let released = self.released;
        let Some(channel) = self.channels.get_mut(channel) else {
            return false;
        };
        channel.empty(released, wakes);
        true
    }
}

/// A deferred publish on its way to the channels.
#[derive(Clone, Debug)]
pub(crate) struct DeferredPublish {
    pub(crate) held: Held,
    pub(crate) due: Due,
}

/// The deferred publishes from `first` to the end of a log that was just opened.
pub(crate) fn deferred_between<D: Disk>(
    log: &mut Log<D>,
    first: Cursor,
    now: Now,
) -> std::io::Result<Vec<DeferredPublish>> {
    let mut deferred = Vec::new();
    let until = log.end().seq;
    log.read(first, until, &mut |record: Record<'_>| {
        if record.deliver_at != 0 {
            let held = Held::new(&record);
            deferred
                .push(DeferredPublish { held, due: now.due(record.deliver_at, record.timestamp) });
        }
        std::ops::ControlFlow::Continue(())
    })?;
    Ok(deferred)
}

/// Drops new messages that an ephemeral channel has no room for. Returns how many it keeps.
fn keep_what_fits(channel: &mut Channel, from: Cursor, to: Cursor, memory_max: u64) -> u64 {
    let count = to.seq - from.seq;
    // With a queue of 0 only waiting consumers get messages (nsqd's unbuffered channel).
    let room = memory_max.max(channel.waiting_room()).saturating_sub(channel.depth(from));
    if room < count {
        channel.skip(from.seq + room, to);
    }
    room.min(count)
}
