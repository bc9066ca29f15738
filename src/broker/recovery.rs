//! Restoring a topic at the start of the process.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{
    ChannelCheckpoint, CheckpointEntry, Cursor, Disk, Log, Record, TopicState,
};

use crate::Channel;
use crate::clock::Now;
use crate::in_flight::Held;
use crate::latency::Latency;
use crate::topic::{Settings, Topic, deferred_between};

/// A channel found on disk, and its checkpoint.
#[derive(Debug)]
pub struct ChannelFile {
    /// Name.
    pub name: ChannelName,
    /// `None` if the checkpoint is damaged: the channel then gets all that is left of both logs.
    pub checkpoint: Option<ChannelCheckpoint>,
}

impl<D: Disk> Topic<D> {
    /// Builds a topic from its log and its checkpoints.
    ///
    /// Messages finished after the last checkpoint are delivered again. None is lost.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn recover(
        name: TopicName,
        mut log: Log<D>,
        side: Option<Log<D>>,
        state: Option<TopicState>,
        mut channels: Vec<ChannelFile>,
        settings: Arc<Settings>,
        now: Now,
    ) -> io::Result<Self> {
        let known = channels.iter().filter_map(|file| file.checkpoint.as_ref());
        let known = known.map(|checkpoint| checkpoint.known_end.max(checkpoint.next));
        let known = known.chain(state.as_ref().map(|state| state.released)).max();
        log.advance_to(known.unwrap_or_default());
        let mut topic = Self::new(name, log, settings);
        channels.sort_by(|a, b| a.name.cmp(&b.name));
        topic.side = side;
        let (start, end) = (topic.log.start(), topic.log.end());
        topic.is_paused = state.as_ref().is_some_and(|state| state.paused);
        topic.is_dirty = state.is_none();
        topic.known_released = state.as_ref().map_or(start, |state| state.released);
        topic.released = match &state {
            // Not `state.released`: a channel's checkpoint may be newer than the topic's.
            Some(_) if topic.is_paused || channels.is_empty() => {
                within(known.unwrap_or_default(), start, end)
            }
            None if channels.is_empty() => start,
            Some(_) | None => end,
        };
        let is_damaged = channels.iter().any(|file| file.checkpoint.is_none());
        let moved = if is_damaged { topic.only_in_side()? } else { BTreeMap::new() };
        let mut scan_from = end;
        let mut known_ends = Vec::new();
        for file in channels {
            let window = topic.settings.latency_window;
            let latency = window.map(|window| Latency::new(window, now.mono));
            let mut channel = Channel::new(start, latency);
            let known_end = match file.checkpoint {
                Some(checkpoint) => topic.restore(&mut channel, checkpoint, now),
                None => {
                    moved.values().cloned().for_each(|(held, at)| channel.take_in(held, at, now));
                    start
                }
            };
            scan_from = scan_from.min(known_end);
            known_ends.push(known_end);
            topic.channels.insert(file.name, channel);
        }
        scan_from = scan_from.min(topic.released);
        topic.restore_deferred(scan_from, &known_ends, now)?;
        let due = topic.channels.values().map(|channel| channel.next_due);
        topic.next_due = due.min().unwrap_or(Moment::MAX);
        Ok(topic)
    }

    /// The highest message id that a channel holds. New ids must be above it, or a consumer could
    /// finish one message by the id of another. After a power loss the log may end below it.
    pub fn highest_held_id(&self) -> u64 {
        let held = self.channels.values().flat_map(|channel| channel.held.iter());
        held.map(|(_, held)| held.id).max().unwrap_or(0)
    }

    /// Fills `channel` from its checkpoint. Returns where its deferred set becomes incomplete.
    fn restore(&self, channel: &mut Channel, checkpoint: ChannelCheckpoint, now: Now) -> Cursor {
        let (start, end) = (self.log.start(), self.log.end());
        channel.is_paused = checkpoint.paused;
        channel.held.changes.has_file = false; // unless `found_changes` is called
        channel.known_end = checkpoint.known_end;
        channel.next = within(checkpoint.next, start, end);
        channel.is_dirty = channel.next != checkpoint.next;
        channel.deferred_ahead = checkpoint.deferred_ahead;
        let jumps = checkpoint.jumps.into_iter().filter(|jump| jump.to <= end);
        channel.jumps = jumps.collect();
        channel.take_jumps();
        for entry in checkpoint.entries {
            let held = held(&entry);
            let log = if entry.side { self.side.as_ref() } else { Some(&self.log) };
            let is_there = log.is_some_and(|log| {
                log.start().offset <= held.cursor.offset && held.cursor.offset < log.end().offset
            });
            if !is_there {
                channel.is_dirty = true;
                continue;
            }
            channel.take_in(held, entry.deliver_at, now);
        }
        channel.note_side_ids();
        within(checkpoint.known_end, start, end)
    }

    /// Messages that only the side log has, by id, each with the end of its deferral. No file tells
    /// which channels need them.
    fn only_in_side(&mut self) -> io::Result<BTreeMap<u64, (Held, i64)>> {
        let mut only = BTreeMap::new();
        let Some(side) = &mut self.side else { return Ok(only) };
        side.read(side.start(), side.end().seq, &mut |record: Record<'_>| {
            let held = Held { is_side: true, ..Held::new(&record) };
            only.insert(record.id, (held, record.deliver_at));
            ControlFlow::Continue(())
        })?;
        // The old file of a moved message may still be there.
        let last = only.last_key_value().map_or(0, |(&id, _)| id);
        self.log.read(self.log.start(), self.log.end().seq, &mut |record: Record<'_>| {
            only.remove(&record.id);
            match record.id < last {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        Ok(only)
    }

    /// Restores the deferred publishes that no checkpoint has.
    ///
    /// `known_ends`: for each channel in order, where its deferred set becomes incomplete.
    fn restore_deferred(
        &mut self,
        from: Cursor,
        known_ends: &[Cursor],
        now: Now,
    ) -> io::Result<()> {
        let released = self.released;
        for publish in deferred_between(&mut self.log, from, now)? {
            let seq = publish.held.cursor.seq;
            if seq >= released.seq {
                self.deferred_unreleased.push(publish);
                continue;
            }
            for (channel, known_end) in self.channels.values_mut().zip(known_ends) {
                if seq >= known_end.seq && !channel.side_ids.contains(&publish.held.id) {
                    channel.deferred_ahead += u64::from(seq >= channel.next.seq);
                    channel.defer(publish.held.clone(), publish.due);
                }
            }
        }
        Ok(())
    }
}

impl Channel {
    /// Takes in an unfinished message. `deliver_at`: wall time of the next delivery; 0: at once.
    fn take_in(&mut self, held: Held, deliver_at: i64, now: Now) {
        match deliver_at {
            0 => self.held.add_ready(held),
            at => {
                let due = now.due(at, held.timestamp);
                self.defer(held, due);
            }
        }
    }
}

fn within(cursor: Cursor, start: Cursor, end: Cursor) -> Cursor {
    cursor.clamp(start, end)
}

const fn held(entry: &CheckpointEntry) -> Held {
    Held {
        cursor: entry.cursor,
        is_side: entry.side,
        id: entry.id,
        attempts: entry.attempts,
        timestamp: entry.timestamp,
        is_saved: false,
        body: None,
    }
}
