//! Lets publishers wait for a sync.

use std::io;
use std::sync::Arc;

use grapevine_broker::Waited;
use grapevine_net::task;
use grapevine_storage::{Cursor, PartId};

use super::Topic;

/// Publishers with `--durability=fsync` wait here for a sync.
pub(crate) type Synced = Arc<tokio::sync::Mutex<Waited>>;

/// Returns when a part is synced up to `through`. One fsync serves all waiting publishers, and
/// fails all of them.
///
/// # Errors
///
/// The sync fails.
pub(super) async fn sync_through(
    topic: &Arc<Topic>,
    synced: &Synced,
    (part, through): (PartId, Cursor),
) -> io::Result<()> {
    let mut waited = Arc::clone(synced).lock_owned().await;
    if let Some(outcome) = waited.outcome(through.offset) {
        return outcome;
    }
    let _turn = topic.registry.syncs.acquire().await;
    let topic = Arc::clone(topic);
    // Keeps the lock, so that a failure is recorded even if the publisher is gone by then.
    let syncing = task::blocking(move || {
        let end = topic.core.lock().end_of(part).max(through).offset;
        let result = topic.core.sync(part, &topic.owner());
        waited.ended(end, topic.core.lock().end_of(part).max(through).offset, &result);
        result
    });
    syncing.await.map_err(io::Error::other)?
}
