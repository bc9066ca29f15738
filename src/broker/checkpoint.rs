//! Checkpoints of a topic and its channels, and the segments that may be removed after them.

use grapevine_protocol::ChannelName;
use grapevine_storage::{
    ChannelChanges, ChannelCheckpoint, ChannelSave, CheckpointEntry, Cursor, Disk, TopicState,
};

use crate::Channel;
use crate::clock::{Due, Now};
use crate::in_flight::Held;
use crate::relocate::Unsaved;
use crate::topic::Topic;

/// A snapshot to write. The owner then reports the result to [`Topic::checkpointed`].
#[derive(Debug)]
pub struct Checkpoint {
    /// The topic's own state, if it changed.
    pub state: Option<TopicState>,
    /// The channels that changed. Ephemeral ones are never saved.
    pub channels: Vec<(ChannelName, ChannelSave)>,
    /// All channels have finished everything in the log below this position.
    pub floor: Cursor,
    /// The same for the side log.
    pub side_floor: Option<Cursor>,
    /// Whether the side log has a channel's only copy of a message. Then sync the side log first,
    /// and write this durably: the message's old segment will be removed.
    pub has_side: bool,
}

/// Largest channel checkpoint, in bytes, that is written whole each time. A larger one is followed
/// by changes, so that a write costs only as much as has changed.
pub(crate) const WHOLE_BYTES_MAX: u64 = 32 * 1024;

/// Names of segments that may be removed.
#[derive(Debug, Default)]
pub struct Forgotten {
    /// In the topic's directory.
    pub log: Vec<String>,
    /// In the side log's directory.
    pub side: Vec<String>,
}

impl<D: Disk> Topic<D> {
    /// Marks as changed what has grown since its last checkpoint. Call it before the last one of a
    /// process: the next start reads the log from the end saved there.
    pub fn touch_grown(&mut self) {
        let released = self.released;
        // A saved channel has the log's end for the topic as well.
        let is_remembered = self.channels.keys().any(|channel| !channel.is_ephemeral());
        self.is_dirty |= !is_remembered && self.known_released != released;
        for channel in self.channels.values_mut() {
            channel.is_dirty |= channel.known_end != released;
        }
        // Written whole, since older builds cannot read changes.
        let has_changes = |channel: &&mut Channel| channel.held.changes.has_file;
        self.channels.values_mut().filter(has_changes).for_each(Channel::write_whole);
    }

    /// The bug Y04.
    #[cfg(feature = "mutants")]
    pub(crate) fn forget_attempts(&mut self) {
        for channel in self.channels.values_mut() {
            let places = Vec::from_iter(channel.held.iter().map(|(place, _)| place));
            for place in places {
                channel.held.get_mut(place).into_iter().for_each(|held| held.attempts = 0);
            }
            channel.write_whole();
        }
    }

    /// Notes that `channel` was loaded with a file of changes. Its next checkpoint is a whole one.
    pub fn found_changes(&mut self, channel: &str) {
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.held.changes.has_file = true;
            channel.write_whole();
        }
    }

    /// Sets the largest channel checkpoint, in bytes, that is written whole each time.
    pub const fn set_whole_bytes_max(&mut self, bytes: u64) {
        self.whole_bytes_max = bytes;
    }

    /// Returns what changed since the last call, or everything with `all`.
    pub fn checkpoint(&mut self, now: Now, all: bool) -> Checkpoint {
        let (is_ephemeral, released) = (self.name.is_ephemeral(), self.released);
        let mut floor = released;
        let mut side_floor = self.side.as_ref().map(grapevine_storage::Log::end);
        let mut channels = Vec::new();
        let mut has_side = false;
        for (name, channel) in &mut self.channels {
            floor = floor.min(channel.floor());
            let needed = channel.held.places(true).floor();
            side_floor = side_floor.map(|floor| needed.map_or(floor, |needed| needed.min(floor)));
            let is_remembered = !is_ephemeral && !name.is_ephemeral();
            if is_remembered && (all || channel.is_dirty) {
                if all {
                    channel.held.changes.write_all();
                }
                let save = channel.save(released, now, self.whole_bytes_max);
                has_side |= channel.must_be_durable(&save);
                channels.push((name.clone(), save));
                channel.known_end = released;
            }
            channel.is_dirty = false;
        }
        let is_dirty = std::mem::take(&mut self.is_dirty) || all;
        if is_dirty {
            self.known_released = released;
        }
        let floor = self.retained_from(floor, now);
        let state = TopicState { paused: self.is_paused, released };
        let state = (is_dirty && !is_ephemeral).then_some(state);
        Checkpoint { state, channels, floor, side_floor, has_side }
    }

    /// Whether a segment can go once `checkpoint` is written.
    pub(crate) fn would_release(&self, checkpoint: &Checkpoint) -> bool {
        !self.keeps_finished && self.log.would_release(checkpoint.floor)
    }

    /// The disks of the log and of the side log, to remove segments from.
    pub fn disks(&self) -> (D, Option<D>) {
        (self.log.disk().clone(), self.side.as_ref().map(|side| side.disk().clone()))
    }

    /// Applies the result of writing `checkpoint`. Returns the segments that may be removed.
    ///
    /// After a failed write everything counts as changed. Finished messages still go, since the
    /// disk may be full of them; the older checkpoint stays usable. Only messages moved since the
    /// last written checkpoint stay in their old places too.
    pub fn checkpointed(&mut self, checkpoint: &Checkpoint, is_written: bool) -> Forgotten {
        if is_written {
            self.unsaved = Unsaved::default();
        } else {
            self.is_dirty = true;
            for channel in self.channels.values_mut() {
                channel.write_whole();
            }
        }
        for (name, save) in checkpoint.channels.iter().filter(|_| is_written) {
            if let Some(channel) = self.channels.get_mut(name) {
                channel.held.changes.has_file = matches!(save, ChannelSave::Changes { .. });
            }
        }
        let Unsaved { main, side } = self.unsaved;
        let known =
            |floor: Cursor, unsaved: Option<Cursor>| unsaved.map_or(floor, |c| c.min(floor));
        // A channel may have gone back since the checkpoint was made.
        let floors = self.channels.values().map(Channel::floor);
        let floor = floors.fold(checkpoint.floor, Cursor::min);
        let floor = if self.keeps_finished { Cursor::default() } else { floor };
        let log = self.log.release(known(floor, main));
        let side = match (&mut self.side, checkpoint.side_floor) {
            (Some(log), Some(floor)) => log.release(known(floor, side)),
            (Some(_) | None, _) => Vec::new(),
        };
        Forgotten { log, side }
    }
}

impl Channel {
    /// Makes the next checkpoint of this channel a whole one.
    pub(crate) fn write_whole(&mut self) {
        self.held.changes.write_all();
        self.is_dirty = true;
    }

    /// Returns what to write: only the changes, while they are smaller than the whole.
    fn save(&mut self, known_end: Cursor, now: Now, whole_bytes_max: u64) -> ChannelSave {
        if self.held.changes.is_noting() {
            self.held.sweep_changes();
        }
        // Changes that refer to the side log must follow a whole checkpoint on the device.
        let has_side = self.held.places(true).floor().is_some();
        let whole_bytes = ChannelCheckpoint::bytes(self.jumps.len(), self.held.len());
        let changes = &self.held.changes;
        let (entries, gone) = changes.counts();
        let written_bytes = changes.written_bytes + ChannelChanges::bytes(gone, entries);
        let may_tell_changes = changes.is_noting()
            && whole_bytes > whole_bytes_max
            && written_bytes <= whole_bytes
            && (changes.is_base_durable || !has_side)
            && !self.is_behind_deferred();
        if may_tell_changes {
            let is_first = changes.written_bytes == 0;
            self.held.changes.written_bytes = written_bytes;
            return ChannelSave::Changes { changes: self.changes(known_end, now), is_first };
        }
        let state = self.checkpoint(known_end, now);
        let had_changes = self.held.changes.has_file;
        if whole_bytes > whole_bytes_max && !self.is_behind_deferred() {
            self.held.all_saved(has_side);
        } else {
            self.held.changes.write_all();
        }
        ChannelSave::Whole { state, had_changes }
    }

    /// Whether `save` must be synced, because only the side log may have some of its messages. The
    /// first changes after a synced whole are synced too: later ones may refer to the side log.
    fn must_be_durable(&self, save: &ChannelSave) -> bool {
        let is_first = matches!(save, ChannelSave::Changes { is_first: true, .. });
        (is_first && self.held.changes.is_base_durable)
            || save.entries().iter().any(|entry| entry.side)
    }

    /// The channel's whole state, as a checkpoint has it.
    pub(crate) fn checkpoint(&self, known_end: Cursor, now: Now) -> ChannelCheckpoint {
        // After a channel has gone back, a start searches deferred publishes from `next` on.
        let is_behind = self.is_behind_deferred();
        let is_told = |held: &Held| !is_behind || held.is_side || held.cursor < self.next;
        let held = self.held.iter().filter(|(_, held)| is_told(held));
        ChannelCheckpoint {
            paused: self.is_paused,
            next: self.next,
            deferred_ahead: if is_behind { 0 } else { self.deferred_ahead },
            jumps: self.jumps.iter().copied().collect(),
            entries: held
                .map(|(place, held)| remembered(self.held.due_at(place), held, now))
                .collect(),
            known_end: if is_behind { self.next } else { known_end },
        }
    }

    fn changes(&mut self, known_end: Cursor, now: Now) -> ChannelChanges {
        let gone = self.held.changes.take_gone();
        let mut entries = Vec::new();
        for place in self.held.changes.take_places() {
            let due = self.held.due_at(place);
            if let Some(held) = self.held.get_mut(place)
                && !held.is_saved
            {
                entries.push(remembered(due, held, now));
                held.is_saved = true;
            }
        }
        let (next, deferred_ahead) = (self.next, self.deferred_ahead);
        ChannelChanges { next, known_end, deferred_ahead, gone, entries }
    }
}

fn remembered(due: Option<Due>, held: &Held, now: Now) -> CheckpointEntry {
    let (timestamp, deliver_at) =
        due.map_or((held.timestamp, 0), |due| due.stored(held.timestamp, now));
    CheckpointEntry {
        cursor: held.cursor,
        side: held.is_side,
        id: held.id,
        attempts: held.attempts,
        timestamp,
        deliver_at,
    }
}
