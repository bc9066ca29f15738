//! A topic's files: checkpoints, background syncs, and the disk space that they use.

use std::io;

use grapevine_broker::StoredTopic;
use grapevine_protocol::TopicName;
use grapevine_storage::DataDisk;
use tracing::error;

use super::Owner;
use crate::registry::Registry;

/// Works on the files of a topic. It wakes no consumer and tells no replica.
#[derive(Clone, Copy)]
pub(crate) struct Storage<'a> {
    name: &'a TopicName,
    core: &'a StoredTopic<DataDisk>,
    registry: &'a Registry,
}

impl<'a> Storage<'a> {
    pub(super) const fn new(
        name: &'a TopicName,
        core: &'a StoredTopic<DataDisk>,
        registry: &'a Registry,
    ) -> Self {
        Self { name, core, registry }
    }

    const fn owner(self) -> Owner<'a> {
        Owner { name: self.name, registry: self.registry }
    }

    /// Reads the dedup ids of the last process.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub(crate) fn recall_ids(self) -> io::Result<()> {
        self.core.recall_ids(self.registry.now())
    }

    /// Size of the topic's segments in bytes.
    pub(crate) fn disk_bytes(self) -> u64 {
        self.core.lock().disk_bytes()
    }

    /// Saves all changes, then removes what is finished.
    pub(crate) fn save(self) {
        self.core.save(self.registry.now(), &self.owner());
    }

    /// Writes messages that are only in memory, unless the topic was deleted. Its folder may then
    /// belong to a new topic.
    pub(crate) fn flush(self) -> io::Result<()> {
        self.core.unless_gone(|| self.core.lock().flush()).unwrap_or(Ok(()))
    }

    /// Writes messages that are only in memory, before the node stops.
    pub(crate) fn write_log(self) {
        if let Err(error) = self.core.lock().flush() {
            error!(
                topic = %self.name, %error,
                "cannot write the topic log; messages in memory are lost"
            );
        }
    }

    /// Whether a compaction of replicated messages must wait, because other nodes may be making
    /// their backups. One that has begun is in this node's backup, and may end.
    pub(super) fn waits_for_backups(self) -> bool {
        self.registry.holds_compaction() && !self.core.lock().is_compacting()
    }

    /// The last save. The stopping node syncs all topics together afterwards.
    pub(crate) fn save_last(self) {
        self.core.save_last(self.registry.now(), &self.owner());
    }

    /// Number of messages since the last background sync.
    pub(crate) fn unsynced_messages(self) -> u64 {
        self.core.unsynced_messages()
    }

    /// Whether written data may not be synced yet.
    pub(crate) fn is_unsynced(self) -> bool {
        self.core.is_unsynced()
    }

    /// Background sync of `--durability=os`; returns whether there was anything to do.
    pub(crate) fn sync_now(self) -> bool {
        self.core.sync_now(&self.owner()).is_some()
    }

    /// Syncs the log and the checkpoints.
    pub(crate) fn sync_all(self) {
        if let Err(error) = self.core.sync_all(&self.owner()) {
            error!(topic = %self.name, %error, "cannot sync the topic");
        }
    }

    /// Bytes of finished messages that only the hold keeps.
    pub(crate) fn held_bytes(self) -> u64 {
        self.core.held_bytes()
    }

    /// Bytes of finished messages that only retention keeps.
    pub(crate) fn retained_bytes(self) -> u64 {
        self.core.lock().retained_bytes()
    }

    /// The id of the oldest of those messages.
    pub(crate) fn oldest_retained(self) -> Option<u64> {
        self.core.lock().oldest_retained()
    }

    /// Lets the next round remove the oldest file of those messages. Returns its bytes.
    pub(crate) fn give_up_retained(self) -> u64 {
        self.core.touch();
        self.core.lock().give_up_retained()
    }

    /// Whether the next round has something to do.
    pub(crate) fn is_touched(self) -> bool {
        self.core.is_touched()
    }

    /// Whether nothing has happened for so long that rounds have nothing left to do.
    pub(crate) fn is_idle(self) -> bool {
        self.core.is_idle()
    }

    /// Saves the next start from reading large last segments.
    pub(crate) fn write_end_marks(self) {
        self.core.write_end_marks(&self.owner());
    }

    /// Whether messages or files of the topic may become too old.
    pub(crate) fn ages(self) -> bool {
        self.core.ages()
    }

    /// Lets the next round of an idle topic check for messages and files that are too old.
    pub(crate) fn schedule_expiry(self) {
        self.core.schedule_expiry();
    }
}
