//! The regular work on files that no output waits for. A slow disk holds up only these tasks.

use std::sync::Arc;
use std::time::Duration;

use grapevine_executor::{Executor, MEMBERS_PERIOD, SCRUB_PERIOD};
use grapevine_net::task;
use tracing::error;

use crate::registry::Registry;

/// Does the bookkeeping of chapters, scrubs the replicas, saves the cluster's settings, and notes
/// that this node runs, for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    let alive_period = registry.executor().alive_period();
    tokio::join!(
        super::bookkeeping::run(&registry),
        repeat(&registry, SCRUB_PERIOD, |executor| executor.scrub()),
        repeat(&registry, MEMBERS_PERIOD, |executor| executor.save_settings()),
        repeat(&registry, alive_period, |executor| executor.free_postponed()),
        repeat(&registry, alive_period, |executor| executor.note_alive()),
    );
}

/// Does `work` as soon as the node takes part in replication, and once in each `period` while it
/// does.
async fn repeat(registry: &Arc<Registry>, period: Duration, work: fn(Executor<'_, Registry>)) {
    loop {
        while !registry.replication().is_active() {
            task::pause(MEMBERS_PERIOD).await;
        }
        let registry = Arc::clone(registry);
        if let Err(error) = task::blocking(move || work(registry.executor())).await {
            error!(%error, "regular work on the files of replication has failed");
        }
        task::pause(period).await;
    }
}
