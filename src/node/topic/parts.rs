//! The topic's parts with copies, as the executor sees them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use grapevine_broker::{Now, StoredTopic, Wakes};
use grapevine_executor::{HostedTopic, TopicFlags};
use grapevine_protocol::TopicName;
use grapevine_storage::{DirDisk, LockGuard};

use super::{Core, Topic};
use crate::node::replication::ChapterWaiters;
use crate::node::stalls;

/// Longest wait of the driver for a topic's lock, for work that can be done later.
const DRIVER_PATIENCE: Duration = Duration::from_millis(10);

impl HostedTopic for Topic {
    type Disk = DirDisk;
    type Waiters = ChapterWaiters;

    fn name(&self) -> &TopicName {
        &self.name
    }

    fn stored(&self) -> &StoredTopic<DirDisk> {
        &self.core
    }

    fn flags(&self) -> &TopicFlags {
        &self.copies.flags
    }
}

impl Topic {
    /// As [`with`](Self::with), and tells the copies at once.
    pub(super) fn change<R>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Core, Now, &mut Wakes) -> R,
    ) -> R {
        self.registry.executor().change(self, work)
    }

    /// Notes that the topic may have updates for its copies, which get them within 100 ms.
    pub(super) fn note_updates(self: &Arc<Self>) {
        let copies = &self.copies;
        if copies.flags.is_replicated() && !copies.has_updates.swap(true, Ordering::AcqRel) {
            self.registry.replication.note_updates(self);
        }
    }

    /// Tells the copies what has happened. That is no activity of the topic.
    pub(crate) fn tell_updates(self: &Arc<Self>) {
        self.copies.has_updates.store(false, Ordering::SeqCst);
        match self.lock_for_driver() {
            Some(mut core) => self.registry.executor().pass_on_updates(self, &mut core),
            None => self.note_updates(),
        }
    }

    /// Takes the lock for regular work of the driver, unless the topic waits for its disk. The
    /// driver works for all topics, and comes again.
    pub(crate) fn lock_for_driver(&self) -> Option<LockGuard<'_, Core>> {
        let patience = if stalls::is_slow() { Duration::ZERO } else { DRIVER_PATIENCE };
        self.core.shared().try_lock_for(patience)
    }

    /// The part of a round that concerns copies. `has_worked`: the rest had something to do.
    /// Returns whether a move of old messages needs another round.
    pub(super) fn round_of_copies(self: &Arc<Self>, has_worked: bool) -> bool {
        if !self.copies.flags.is_replicated() {
            return false;
        }
        let has_moved = self.core.compact_chapters(&mut self.copier(self.now()), &self.owner());
        if has_moved || has_worked {
            self.note_updates();
        }
        has_moved || self.core.lock().is_compacting()
    }
}
