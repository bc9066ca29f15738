//! What a topic's next checkpoint must write. Each channel tracks its own changes.

use std::collections::BTreeSet;

use grapevine_protocol::ChannelName;
use grapevine_storage::{Frame, Position};

/// The changes of a topic since its last checkpoint.
#[derive(Debug)]
pub(crate) struct UnsavedChanges {
    /// Whether the state of the topic itself has changed.
    has_topic_changed: bool,
    have_chapters_changed: bool,
    /// Whether the compacted log has new records.
    has_compacted: bool,
    /// Whether the dedup ids in the topic's files must be removed.
    has_void_ids: bool,
    created_channels: BTreeSet<ChannelName>,
    deleted_channels: BTreeSet<ChannelName>,
    /// The high watermark of the own log in the last checkpoint.
    saved_high_watermark: Position,
    /// The number of segments that had been filled when the ends of all logs were last saved.
    saved_segments: u64,
}

impl UnsavedChanges {
    /// The changes of a new topic, which has no checkpoint yet.
    pub(crate) const fn of_new_topic(high_watermark: Position) -> Self {
        Self {
            has_topic_changed: true,
            have_chapters_changed: false,
            has_compacted: false,
            has_void_ids: false,
            created_channels: BTreeSet::new(),
            deleted_channels: BTreeSet::new(),
            saved_high_watermark: high_watermark,
            saved_segments: 0,
        }
    }

    /// No changes: the topic matches its last checkpoint.
    pub(crate) fn none(high_watermark: Position) -> Self {
        Self { has_topic_changed: false, ..Self::of_new_topic(high_watermark) }
    }

    pub(crate) const fn topic_changed(&mut self) {
        self.has_topic_changed = true;
    }

    pub(crate) const fn chapters_changed(&mut self) {
        self.have_chapters_changed = true;
    }

    /// Notes new records in the compacted log.
    pub(crate) const fn compacted(&mut self) {
        self.has_compacted = true;
        self.has_topic_changed = true;
    }

    /// Notes that a checkpoint that refers to new compacted records could not be written.
    pub(crate) const fn compacted_not_written(&mut self) {
        self.has_compacted = true;
    }

    /// Notes a new durable channel.
    pub(crate) fn channel_created(&mut self, name: ChannelName) {
        self.created_channels.insert(name);
    }

    /// Notes that a durable channel was deleted.
    pub(crate) fn channel_deleted(&mut self, name: ChannelName) {
        self.created_channels.remove(&name);
        self.deleted_channels.insert(name);
    }

    pub(crate) const fn set_void_ids(&mut self, are_void: bool) {
        self.has_void_ids = are_void;
    }

    /// Counts the topic as changed if the high watermark of its own log has moved.
    pub(crate) fn compare_high_watermark(&mut self, high_watermark: Position) {
        self.has_topic_changed |= self.saved_high_watermark != high_watermark;
    }

    /// Stores the number of filled segments. Returns whether it has changed since the last call.
    pub(crate) const fn has_new_segment(&mut self, segments: u64) -> bool {
        std::mem::replace(&mut self.saved_segments, segments) != segments
    }

    /// Moves the names of created and deleted channels into `frame`.
    pub(crate) fn take_channel_names(&mut self, frame: &mut Frame) {
        let take = |names: &mut BTreeSet<ChannelName>| {
            std::mem::take(names).iter().map(ToString::to_string).collect()
        };
        frame.deleted = take(&mut self.deleted_channels);
        frame.created = take(&mut self.created_channels);
    }

    pub(crate) fn take_chapters_changed(&mut self) -> bool {
        std::mem::take(&mut self.have_chapters_changed)
    }

    pub(crate) fn take_topic_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_topic_changed)
    }

    pub(crate) fn take_compacted(&mut self) -> bool {
        std::mem::take(&mut self.has_compacted)
    }

    pub(crate) fn take_void_ids(&mut self) -> bool {
        std::mem::take(&mut self.has_void_ids)
    }

    /// Notes the high watermark that a checkpoint contains.
    pub(crate) const fn saved(&mut self, high_watermark: Position) {
        self.saved_high_watermark = high_watermark;
    }
}
