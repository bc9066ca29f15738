//! Lets publishers wait for a sync.

use std::io;
use std::sync::Arc;

use grapevine_broker::{StoredTopic, Waited, WhichLog};
use grapevine_net::task;
use grapevine_storage::{Cursor, DirDisk};

use super::served::Served;
use super::{Owner, Topic};

/// Publishers with `--durability=fsync` wait here for a sync.
pub(super) type Synced = Arc<tokio::sync::Mutex<Waited>>;

/// What publishers can wait for: a topic, or one of its chapters.
pub(super) trait Syncable: Send + Sync + 'static {
    fn core(&self) -> &StoredTopic<DirDisk>;
    fn owner(&self) -> Owner<'_>;
    fn synced(&self) -> &Synced;
}

impl Syncable for Topic {
    fn core(&self) -> &StoredTopic<DirDisk> {
        &self.core
    }

    fn owner(&self) -> Owner<'_> {
        Self::owner(self)
    }

    fn synced(&self) -> &Synced {
        &self.synced
    }
}

impl Syncable for Served {
    fn core(&self) -> &StoredTopic<DirDisk> {
        &self.core
    }

    fn owner(&self) -> Owner<'_> {
        Self::owner(self)
    }

    fn synced(&self) -> &Synced {
        &self.synced
    }
}

/// Returns when everything below `through` is synced. One fsync serves all waiting publishers, and
/// fails all of them.
///
/// # Errors
///
/// The sync fails.
pub(super) async fn sync_through<T: Syncable>(of: &Arc<T>, through: Cursor) -> io::Result<()> {
    let mut waited = Arc::clone(of.synced()).lock_owned().await;
    if let Some(outcome) = waited.outcome(through.offset) {
        return outcome;
    }
    let _turn = of.owner().registry.syncs.acquire().await;
    let of = Arc::clone(of);
    // Keeps the lock, so that a failure is recorded even if the publisher is gone by then.
    let syncing = task::blocking(move || {
        let end = of.core().lock().end().offset;
        let result = of.core().sync(WhichLog::Main, &of.owner());
        waited.ended(end, of.core().lock().end().offset, &result);
        result
    });
    syncing.await.map_err(io::Error::other)?
}
