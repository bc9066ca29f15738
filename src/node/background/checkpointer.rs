//! The tasks that write checkpoints and the mark of message ids, and that sync in the background.

use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::EXPIRY_ROUNDS;
use grapevine_net::task;
use tokio::time::Instant;
use tracing::error;

use crate::health::Task;
use crate::registry::Registry;

/// Time between checkpoints. After a crash, messages finished since the last one come again.
const ROUND: Duration = Duration::from_secs(1);

/// Minimum time between two background syncs, even if many messages arrive.
const SYNC_PERIOD_MIN: Duration = Duration::from_millis(250);

/// Work that needs the statistics which a round has left.
type AfterRound = Arc<dyn Fn() + Send + Sync>;

/// Writes checkpoints, and the mark of message ids, for ever. `after_round` runs after each round
/// of checkpoints, on its thread.
pub(crate) async fn run(registry: Arc<Registry>, after_round: AfterRound) {
    // The mark takes a sync, which must not delay the checkpoints.
    tokio::join!(run_checkpoints(&registry, after_round), run_id_marks(&registry));
}

async fn run_id_marks(registry: &Arc<Registry>) {
    let mut saved = match registry.health().is_ok() {
        true => registry.ids().high_water(),
        false => 0, // the start could not save them
    };
    loop {
        tokio::time::sleep(ROUND).await;
        if registry.ids().high_water() != saved {
            let registry = Arc::clone(registry);
            saved = task::blocking(move || save_ids(&registry, saved)).await.unwrap_or(saved);
        }
    }
}

async fn run_checkpoints(registry: &Arc<Registry>, after_round: AfterRound) {
    for number in 1_u64.. {
        tokio::time::sleep(ROUND).await;
        let registry = Arc::clone(registry);
        let after_round = Arc::clone(&after_round);
        let checks_ages = number.is_multiple_of(EXPIRY_ROUNDS);
        let done = task::blocking(move || {
            registry.round(checks_ages);
            after_round();
        });
        if let Err(error) = done.await {
            error!(%error, "checkpoint round failed");
        }
    }
}

/// Saves which message ids were given out. Returns the saved mark.
fn save_ids(registry: &Registry, saved: u64) -> u64 {
    let high_water = registry.ids().high_water();
    let error = registry.save_ids().err();
    registry.health().tried(Task::Ids, None, error.as_ref());
    if error.is_none() { high_water } else { saved }
}

/// Syncs published messages, at the latest after `--sync-timeout` or `--sync-every` messages of a
/// topic.
pub(crate) async fn run_syncs(registry: Arc<Registry>, sync_timeout: Duration) {
    let mut sync_all_at = Instant::now() + sync_timeout;
    loop {
        let _ = tokio::time::timeout_at(sync_all_at, registry.sync_wanted()).await;
        let is_for_all = Instant::now() >= sync_all_at;
        if is_for_all {
            sync_all_at = Instant::now() + sync_timeout;
        }
        let syncing = Arc::clone(&registry);
        let synced = task::blocking(move || match is_for_all {
            true => syncing.sync_logs(),
            false => syncing.sync_busy_topics(),
        });
        if let Err(error) = synced.await {
            error!(%error, "background sync failed");
        }
        tokio::time::sleep(SYNC_PERIOD_MIN).await;
    }
}
