//! Checkpoints of a topic and its channels, and the segments that may be removed after them.

use std::collections::BTreeMap;
use std::ops::Range;

use grapevine_protocol::Moment;
use grapevine_storage::{Disk, Frame, LogId, Position, SavedChapter, SavedMessage, SavedTopic};

use crate::Channel;
use crate::chapter::Role;
use crate::clock::{Due, Now};
use crate::in_flight::{PendingMessage, Turn};
use crate::topic::Topic;
use crate::topic_log::TopicLog;

/// A snapshot to write. The owner then reports the result to [`Topic::checkpointed`].
#[derive(Debug)]
pub struct Checkpoint {
    /// What has changed; `None`: nothing that is saved.
    pub frame: Option<Frame>,
    /// For each part: no channel needs anything below this position.
    pub floors: Vec<(LogId, Position)>,
    /// Whether the side log has a channel's only copy of a message since the last checkpoint. Then
    /// sync the side log first, and write this durably: the message's old place will be removed.
    pub has_compacted: bool,
}

/// Largest channel, in bytes, that is written whole each time. Of a larger one only the changes are
/// written, so that a write costs only as much as has changed.
pub(crate) const WHOLE_BYTES_MAX: u64 = 32 * 1024;

/// Segments of one part that may be removed.
#[derive(Debug)]
pub struct Forgotten<D> {
    /// The part's own disk. Another one would keep the files open.
    pub disk: D,
    /// The names of the files.
    pub segments: Vec<String>,
    /// Whether other nodes have the part. Then its state must be synced first.
    pub has_replicas: bool,
}

impl<D: Disk> Topic<D> {
    /// Marks as changed what has grown since its last checkpoint. Call it before the last one of a
    /// process: the next start reads the log from the end saved there.
    pub fn touch_grown(&mut self) {
        self.is_dirty |= self.saved_high_watermark != self.logs.own.high_watermark;
        for channel in self.channels.values_mut() {
            channel.touch_grown();
        }
    }

    /// Saves the ends of all logs once for each new segment. Otherwise a channel without consumers
    /// would never be saved, and a start after a crash would read its whole backlog.
    fn touch_at_new_segment(&mut self) {
        let segments = self.logs.iter().map(|(_, log)| log.records.segments_filled()).sum();
        if std::mem::replace(&mut self.known_segments, segments) != segments {
            self.touch_grown();
        }
    }

    /// The whole segments at the front of the topic's own backlog that have no deferred publish.
    pub(crate) fn undeferred_backlog(&self) -> Option<Range<Position>> {
        let own = &self.logs.own;
        if own.backlog() == 0 {
            return None;
        }
        let until =
            own.deferred.first().map_or(own.records.end(), |publish| publish.pending.position);
        let mut segments = own.records.segments().into_iter();
        let next = segments.rfind(|it| it.first <= until && it.first < it.end)?;
        (own.high_watermark < next.first).then_some(own.high_watermark..next.first)
    }

    /// The bug `ForgetsAttemptsOnStop`.
    #[cfg(feature = "mutants")]
    pub(crate) fn forget_attempts(&mut self) {
        for channel in self.channels.values_mut() {
            channel.forget_attempts();
        }
    }

    /// Sets the largest channel, in bytes, that is written whole each time.
    pub const fn set_whole_bytes_max(&mut self, bytes: u64) {
        self.whole_bytes_max = bytes;
    }

    /// About the bytes that the whole state takes in the journal.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.channels.values().map(Channel::saved_bytes).sum()
    }

    /// Returns what changed since the last call, or everything with `all`.
    pub fn checkpoint(&mut self, now: Now, all: bool) -> Checkpoint {
        self.touch_at_new_segment();
        let mut frame = Frame::default();
        let is_saved = !self.name.is_ephemeral();
        let with_skips = self.logs.iter().filter(|(_, log)| !log.records.skipped().is_empty());
        let with_skips = Vec::from_iter(with_skips.map(|(id, _)| id));
        let (deleted, mut created) = std::mem::take(&mut self.unsaved_names);
        for (name, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            if all {
                channel.write_whole();
                created.insert(name.clone());
            }
            if is_saved
                && let Some(entry) = channel.checkpoint(now, self.whole_bytes_max, &with_skips)
            {
                frame.channels.push((name.to_string(), entry));
            }
        }
        frame.deleted = deleted.iter().map(ToString::to_string).collect();
        frame.created = created.iter().map(ToString::to_string).collect();
        frame.chapters =
            (std::mem::take(&mut self.has_changed_chapters) || all).then(|| self.saved_chapters());
        let is_changed = std::mem::take(&mut self.is_dirty) || frame != Frame::default();
        let high_watermark = self.logs.own.high_watermark;
        let compacted_end = self
            .logs
            .get(LogId::COMPACTED)
            .map(|compacted| compacted.records.end())
            .unwrap_or_default();
        frame.topic = SavedTopic { is_paused: self.is_paused, high_watermark, compacted_end };
        if is_changed {
            self.saved_high_watermark = high_watermark;
        }
        let ids = Vec::from_iter(self.logs.iter().map(|(id, _)| id));
        let floors = ids.into_iter().map(|id| (id, self.retained_from(id, self.floor(id), now)));
        let floors = floors.collect();
        let has_compacted = std::mem::take(&mut self.has_unsaved_compacted);
        Checkpoint { frame: (is_saved && is_changed).then_some(frame), floors, has_compacted }
    }

    fn saved_chapters(&self) -> BTreeMap<LogId, SavedChapter> {
        let given = self.logs.iter().filter_map(|(id, log)| {
            let chapter = log.chapter.as_ref().filter(|chapter| chapter.role != Role::Demoted)?;
            Some((id, chapter.saved(log.high_watermark)))
        });
        given.chain(self.inactive.clone()).collect()
    }

    /// Applies the result of writing `checkpoint`. Returns the segments that may be removed.
    ///
    /// After a failed write the next checkpoint must have everything. Finished messages still go,
    /// since the disk may be full of them; the older checkpoint stays usable. Only messages moved
    /// since the last written checkpoint stay in their old places too.
    pub fn checkpointed(&mut self, checkpoint: &Checkpoint, is_written: bool) -> Vec<Forgotten<D>> {
        self.has_unsaved_compacted |= checkpoint.has_compacted && !is_written;
        let mut forgotten = Vec::new();
        for &(id, floor) in &checkpoint.floors {
            // A channel may have gone back since the checkpoint was made.
            let floor = floor.min(self.floor(id));
            let Some(log) = self.logs.get_mut(id) else { continue };
            log.unsaved.take_if(|_| is_written);
            if self.keeps_finished {
                continue;
            }
            let floor = log.free_below(log.unsaved.map_or(floor, |unsaved| unsaved.min(floor)));
            let segments = log.records.release(floor);
            if !segments.is_empty() {
                let has_replicas = log.role().is_some_and(|role| role != Role::LocalOnly);
                forgotten.push(Forgotten {
                    disk: log.records.disk().clone(),
                    segments,
                    has_replicas,
                });
            }
        }
        forgotten
    }
}

impl<D: Disk> TopicLog<D> {
    /// `floor`, or an earlier place if the saved state of the copies does not reach so far.
    pub(crate) fn free_below(&self, floor: Position) -> Position {
        let Some(chapter) = self.chapter.as_ref().filter(|chapter| chapter.role != Role::LocalOnly)
        else {
            return floor;
        };
        if floor.seq <= chapter.free_below {
            return floor;
        }
        let firsts = self.records.segments().into_iter().map(|segment| segment.first);
        firsts.take_while(|first| first.seq <= chapter.free_below).last().unwrap_or_default()
    }
}

pub(crate) fn remembered(due: Option<Due>, pending: &PendingMessage, now: Now) -> SavedMessage {
    // Such a message has its key's turn and only waits for its part. Saved with a delay, it would
    // come back as a deferred publish, which later messages pass.
    let due = due.filter(|_| pending.turn != Turn::Has || pending.attempts > 0);
    let (timestamp, deliver_at) =
        due.map_or((pending.timestamp, 0), |due| due.stored(pending.timestamp, now));
    let PendingMessage { log_id, position, id, attempts, .. } = *pending;
    SavedMessage { log_id, position, id, attempts, timestamp, deliver_at }
}

/// The place of a message within its channel.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Slot {
    /// With a consumer. Holds the message id.
    InFlight(u64),
    /// Ready again. Holds the message's number in `Requeued`.
    Ready(u64),
    /// Deferred. Holds the due time, the part and the seq.
    Deferred(Moment, LogId, u64),
    /// In the line of its key. Holds the key, the message id and the part.
    Behind(u32, u64, LogId),
}

/// Places recorded before the next sweep, beyond twice those that the last sweep kept.
const STALE_PLACES_MAX: usize = 1_024;

/// Changes since the last checkpoint.
///
/// Nothing is recorded for a channel that holds little, or has mostly changed: it is written whole.
#[derive(Debug)]
pub(crate) struct Changes {
    /// Whether changes are recorded. Otherwise the next checkpoint is a whole one.
    is_noting: bool,
    /// Places of messages that were added or changed. Some have left since.
    places: Vec<Slot>,
    /// Parts and seqs of saved messages that left or changed.
    left: Vec<(LogId, u64)>,
    /// Length of `places` that triggers a sweep.
    sweep_at: usize,
}

impl Default for Changes {
    fn default() -> Self {
        Self { is_noting: false, places: Vec::new(), left: Vec::new(), sweep_at: STALE_PLACES_MAX }
    }
}

impl Changes {
    /// Whether changes are recorded.
    pub(crate) const fn is_noting(&self) -> bool {
        self.is_noting
    }

    /// Makes the next checkpoint a whole one.
    pub(crate) fn write_all(&mut self) {
        *self = Self::default();
    }

    /// Starts recording, after a whole checkpoint.
    pub(crate) fn begin(&mut self) {
        self.write_all();
        self.is_noting = true;
    }

    /// Records a change at `place`. Returns `true` when a sweep is due.
    pub(crate) fn note(&mut self, place: Slot) -> bool {
        if !self.is_noting {
            return false;
        }
        self.places.push(place);
        self.places.len() >= self.sweep_at
    }

    /// Records that a message leaves its place or changes, if the journal has it.
    pub(crate) fn leave(&mut self, pending: &mut PendingMessage) {
        if std::mem::take(&mut pending.is_saved) && self.is_noting {
            self.left.push((pending.log_id, pending.position.seq));
        }
    }

    /// Takes out the recorded places.
    pub(crate) fn take_places(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.places)
    }

    /// Puts back the places that still have changes.
    pub(crate) fn put_places(&mut self, places: Vec<Slot>) {
        self.sweep_at = 2 * places.len() + STALE_PLACES_MAX;
        self.places = places;
    }

    /// Takes out the parts and seqs of messages that left or changed.
    pub(crate) fn take_left(&mut self) -> Vec<(LogId, u64)> {
        std::mem::take(&mut self.left)
    }
}
