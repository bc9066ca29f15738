//! The tasks that write checkpoints and the mark of message ids.

use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::EXPIRY_ROUNDS;
use grapevine_net::task;
use tokio::time::Instant;
use tracing::error;

use crate::health::Task;
use crate::registry::{ROUND_SPREAD, Registry};

/// Time between checkpoints. After a crash, messages finished since the last one come again.
const ROUND: Duration = Duration::from_secs(1);

/// Work that needs the statistics which a round has left.
type AfterRound = Arc<dyn Fn() + Send + Sync>;

/// Writes checkpoints, and the mark of message ids, for ever. `after_round` runs after each round
/// of checkpoints, on its thread.
pub(crate) async fn run(registry: Arc<Registry>, after_round: AfterRound) {
    // The mark takes a sync, which must not delay the checkpoints.
    tokio::join!(run_checkpoints(&registry, after_round), run_id_marks(&registry));
}

async fn run_id_marks(registry: &Arc<Registry>) {
    let mut saved = registry.ids().high_water();
    loop {
        task::pause(ROUND).await;
        if registry.ids().high_water() != saved {
            let registry = Arc::clone(registry);
            saved = task::blocking(move || save_ids(&registry, saved)).await.unwrap_or(saved);
        }
    }
}

async fn run_checkpoints(registry: &Arc<Registry>, after_round: AfterRound) {
    let mut began = Instant::now();
    for number in 1..u64::MAX {
        // A round spreads its work over some time, which must not delay the next one.
        task::pause(ROUND - began.elapsed().min(ROUND_SPREAD)).await;
        began = Instant::now();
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
