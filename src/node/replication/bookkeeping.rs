//! The threads that do the executor's bookkeeping. A slow disk holds up only these.

use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task::{self, Tasks};
use grapevine_replication::IO_BATCH_JOBS_MAX;
use tracing::error;

use crate::registry::Registry;

/// Number of waiting chapters for which one more thread starts. On a fast disk, more threads would
/// only take the processors from publishers.
const CHAPTERS_PER_THREAD: usize = 32;

/// If chapters still wait after this time, the disk is slow or a thread hangs. More threads start
/// then.
const REVIEW_PERIOD: Duration = Duration::from_millis(20);

/// Keeps enough threads at work, for ever.
pub(super) async fn run(registry: &Arc<Registry>) {
    let mut threads = Tasks::default();
    loop {
        while threads.try_join_next().is_some() {}
        let waiting = registry.executor().waiting_bookkeeping();
        if waiting == 0 {
            registry.replication().bookkeeping_wanted().await;
            continue;
        }
        let more = waiting.div_ceil(CHAPTERS_PER_THREAD).min(IO_BATCH_JOBS_MAX - threads.len());
        for _ in 0..more {
            threads.spawn(work(Arc::clone(registry)));
        }
        tokio::time::sleep(REVIEW_PERIOD).await;
    }
}

/// Does bookkeeping on one thread, until no chapter waits.
async fn work(registry: Arc<Registry>) {
    let done = task::blocking(move || {
        let executor = registry.executor();
        while let Some(chapter) = executor.take_bookkeeping() {
            executor.finish_bookkeeping(&chapter);
        }
    });
    // Work that has not begun is cancelled when the process ends.
    if let Some(error) = done.await.err().filter(|error| !error.is_cancelled()) {
        error!(%error, "disk operation on a replica failed");
    }
}
