//! Checkpoints of a topic and its channels, and the segments that may be removed after them.
//!
//! Each second, a topic that has changed writes how far each channel has read, and which earlier
//! messages are unfinished. It also does so at a clean stop, and when a channel is created,
//! deleted, paused or emptied. A channel that only receives messages is written once for each new
//! segment, because a start searches the log for deferred publishes from the last saved end on.

use std::collections::BTreeMap;
use std::ops::Range;

use grapevine_storage::{Disk, Frame, LogId, Position, SavedChapter, SavedTopic};

use crate::Channel;
use crate::chapter::Role;
use crate::clock::Now;

use crate::topic::Topic;

/// A snapshot to write. The owner then reports the result to [`Topic::checkpointed`].
#[derive(Debug)]
pub struct Checkpoint {
    /// The changes to write, or `None` if no saved state has changed.
    pub frame: Option<Frame>,
    /// For each log, the position below which no channel needs anything.
    pub floors: Vec<(LogId, Position)>,
    /// Whether the compacted log has received a channel's only copy of a message since the last
    /// checkpoint. If so, sync that log first and write this checkpoint durably, because the
    /// message's old record will be removed.
    pub has_compacted: bool,
}

/// Up to this size in bytes, each checkpoint writes a channel's whole state. For a larger channel
/// it writes only the changes, so that the cost is proportional to them.
pub(crate) const WHOLE_BYTES_MAX: u64 = 32 * 1024;

/// Segments of one log that may be removed.
#[derive(Debug)]
pub struct Forgotten<D> {
    /// The log's own disk handle. Removing the files through another would leave them open.
    pub disk: D,
    /// The names of the files.
    pub segments: Vec<String>,
    /// Whether the log is replicated. If so, the chapter's state must be synced first.
    pub has_replicas: bool,
}

impl<D: Disk> Topic<D> {
    /// Marks everything that has grown since its last checkpoint as changed. Call it before the
    /// last checkpoint of a process, because the next start reads the log from the end saved there.
    pub fn touch_grown(&mut self) {
        self.unsaved.compare_high_watermark(self.logs.own.high_watermark);
        for channel in self.channels.values_mut() {
            channel.touch_grown();
        }
    }

    /// Saves the ends of all logs once for each new segment. Otherwise a channel without consumers
    /// would never be saved, and a start after a crash would read its whole backlog.
    fn touch_at_new_segment(&mut self) {
        let segments = self.logs.iter().map(|(_, log)| log.records.segments_filled()).sum();
        if self.unsaved.has_new_segment(segments) {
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

    /// Implements the planted bug `ForgetsAttemptsOnStop`.
    pub(crate) fn forget_attempts(&mut self) {
        for channel in self.channels.values_mut() {
            channel.forget_attempts();
        }
    }

    /// Sets the size in bytes up to which each checkpoint writes a channel's whole state.
    pub const fn set_whole_bytes_max(&mut self, bytes: u64) {
        self.whole_bytes_max = bytes;
    }

    /// The approximate size of the whole state in the journal, in bytes.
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

        for (name, channel) in self.channels.iter_mut().filter(|(name, _)| !name.is_ephemeral()) {
            if all {
                channel.write_whole();
                self.unsaved.channel_created(name.clone());
            }
            if is_saved
                && let Some(entry) = channel.checkpoint(now, self.whole_bytes_max, &with_skips)
            {
                frame.channels.push((name.to_string(), entry));
            }
        }
        self.unsaved.take_channel_names(&mut frame);
        frame.chapters =
            (self.unsaved.take_chapters_changed() || all).then(|| self.saved_chapters());
        let is_changed = self.unsaved.take_topic_changed() || frame != Frame::default();
        let high_watermark = self.logs.own.high_watermark;
        let compacted_end = self
            .logs
            .get(LogId::COMPACTED)
            .map(|compacted| compacted.records.end())
            .unwrap_or_default();
        let exported_end = self.logs.own.exported_end();
        frame.topic =
            SavedTopic { is_paused: self.is_paused, high_watermark, compacted_end, exported_end };
        if is_changed {
            self.unsaved.saved(high_watermark);
        }
        let ids = Vec::from_iter(self.logs.iter().map(|(id, _)| id));
        let floors = ids.into_iter().map(|id| (id, self.retained_from(id, self.floor(id), now)));
        let floors = floors.collect();
        let has_compacted = self.unsaved.take_compacted();
        Checkpoint { frame: (is_saved && is_changed).then_some(frame), floors, has_compacted }
    }

    fn saved_chapters(&self) -> BTreeMap<LogId, SavedChapter> {
        let active = self.logs.iter().filter_map(|(id, log)| {
            let chapter = log.chapter.as_ref().filter(|chapter| chapter.role != Role::Demoted)?;
            Some((id, chapter.saved(log.high_watermark)))
        });
        let inactive = self.chapters.all_inactive().clone();
        active.chain(inactive).chain(self.chapters.exporting().cloned()).collect()
    }

    /// Applies the result of writing `checkpoint`. Returns the segments that may be removed.
    ///
    /// After a failed write, the next checkpoint must contain everything. Finished messages are
    /// still removed, since they may be what fills the disk, and the older checkpoint stays usable.
    /// Only the old records of messages that were compacted since the last written checkpoint are
    /// kept.
    pub fn checkpointed(&mut self, checkpoint: &Checkpoint, is_written: bool) -> Vec<Forgotten<D>> {
        if checkpoint.has_compacted && !is_written {
            self.unsaved.compacted_not_written();
        }
        let held = self.held_logs();
        self.held_bytes = 0;
        let mut forgotten = Vec::new();
        for &(id, floor) in &checkpoint.floors {
            // A replay or a late channel may need more records than at the checkpoint.
            let first_unfinished = self.floor(id);
            let floor = floor.min(first_unfinished);
            let Some(log) = self.logs.get_mut(id) else { continue };
            log.unsaved.take_if(|_| is_written);
            log.index.forget_before(first_unfinished);
            if self.keeps_finished {
                continue;
            }
            let floor = log.free_below(log.unsaved.map_or(floor, |unsaved| unsaved.min(floor)));
            if held.contains(&id) {
                // Without the hold, a forgotten chapter would go with its last file.
                if log.role() == Some(Role::LocalOnly) {
                    log.records.give_up_last();
                }
                self.held_bytes += log.records.release_keeping_files(floor);
                continue;
            }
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
