//! Lets the publishers of one chapter wait for its syncs and for its replicas.

use std::time::Duration;

use grapevine_executor::{Acknowledged, Waiters};
use grapevine_storage::Position;
use tokio::sync::watch;

use crate::node::topic::GroupSync;

/// Longest wait of a publisher for the number of replicas. The core reports it earlier, unless the
/// node stops.
const ACKNOWLEDGEMENT_WAIT_MAX: Duration = Duration::from_secs(10);

/// The syncs and the replicas of one chapter.
#[derive(Default)]
pub struct ChapterWaiters {
    group_sync: GroupSync,
    acknowledged: watch::Sender<Acknowledged>,
}

impl ChapterWaiters {
    /// The results of the latest syncs of the chapter.
    pub(crate) const fn group_sync(&self) -> &GroupSync {
        &self.group_sync
    }

    /// Waits for the number of nodes that have all records below `end`.
    pub(crate) async fn replica_count(&self, end: Position) -> usize {
        let mut acknowledged = self.acknowledged.subscribe();
        let known = acknowledged.wait_for(|it| it.replica_count(end.seq).is_some());
        match tokio::time::timeout(ACKNOWLEDGEMENT_WAIT_MAX, known).await {
            Ok(Ok(acknowledged)) => acknowledged.replica_count(end.seq).unwrap_or(1),
            Ok(Err(_)) | Err(_) => 1,
        }
    }
}

impl Waiters for ChapterWaiters {
    fn update(&self, change: impl FnOnce(&mut Acknowledged)) {
        self.acknowledged.send_modify(change);
    }

    fn acknowledged(&self, end: u64) -> Option<usize> {
        self.acknowledged.borrow().replica_count(end)
    }
}
