//! Lets the publishers of one chapter wait for its syncs and for its replicas.

use grapevine_executor::{Acknowledged, Waiters};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::topic::GroupSync;

/// The syncs and the replicas of one chapter.
#[derive(Default)]
pub struct ChapterWaiters {
    group_sync: GroupSync,
    acknowledged: Mutex<Acknowledged>,
    changed: Notify,
}

impl ChapterWaiters {
    /// The results of the latest syncs of the chapter.
    pub(crate) const fn group_sync(&self) -> &GroupSync {
        &self.group_sync
    }

    /// Waits until the number of nodes that have all records below `end` is known, or until
    /// `deadline`.
    pub(crate) async fn wait_for_replicas(&self, end: u64, deadline: Instant) {
        let known = async {
            loop {
                let changed = self.changed.notified();
                if self.acknowledged(end).is_some() {
                    return;
                }
                changed.await;
            }
        };
        drop(timeout_at(deadline, known).await);
    }
}

impl Waiters for ChapterWaiters {
    fn update(&self, change: impl FnOnce(&mut Acknowledged)) {
        change(&mut self.acknowledged.lock());
        self.changed.notify_waiters();
    }

    fn acknowledged(&self, end: u64) -> Option<usize> {
        self.acknowledged.lock().replica_count(end)
    }
}
