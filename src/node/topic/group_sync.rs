//! Syncs for publishers with `--durability=fsync`: one fsync serves all that wait.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use grapevine_broker::Waited;
use grapevine_net::task;
use grapevine_storage::{LogId, Position, Wait};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit, oneshot};

use super::Topic;
use crate::handles::process_limit;

/// Longest sync of a fast device. Other clients may have to wait this long for a sync in place.
const QUICK_SYNC_MAX: Duration = Duration::from_millis(1);

/// The syncs for the publishers of all topics.
///
/// One at a time may run on a worker's own thread while the device is fast. The two switches to
/// another thread and back would cost as much as the sync.
#[derive(Debug)]
pub(crate) struct Syncs {
    /// Limits their number, because each may have a file open.
    permits: Semaphore,
    was_quick: AtomicBool,
    is_running: AtomicBool,
}

impl Syncs {
    pub(crate) fn new() -> Self {
        let permits = Semaphore::new((process_limit() / 16).clamp(8, 512));
        Self { permits, was_quick: AtomicBool::new(false), is_running: AtomicBool::new(false) }
    }

    /// Waits until another sync may begin.
    pub(super) async fn permit(&self) -> SemaphorePermit<'_> {
        self.permits.acquire().await.expect("the semaphore is never closed")
    }

    /// Whether the caller may sync in place. It must call [`end`](Self::end) then.
    fn begin(&self) -> bool {
        self.was_quick.load(Ordering::Relaxed) && !self.is_running.swap(true, Ordering::Relaxed)
    }

    fn end(&self) {
        self.is_running.store(false, Ordering::Relaxed);
    }

    fn note(&self, took: Duration) {
        self.was_quick.store(took <= QUICK_SYNC_MAX, Ordering::Relaxed);
    }
}

/// The results of the latest syncs of one log. Its publishers wait for this lock.
#[derive(Default)]
pub(crate) struct GroupSync(Arc<Mutex<Waited>>);

impl GroupSync {
    /// Returns when the log is synced up to `through`. One fsync serves all waiting publishers, and
    /// fails all of them.
    ///
    /// # Errors
    ///
    /// The sync fails.
    pub(super) async fn sync_through(
        &self,
        topic: &Arc<Topic>,
        log_id: LogId,
        through: Position,
    ) -> io::Result<()> {
        let mut waited = Arc::clone(&self.0).lock_owned().await;
        if let Some(outcome) = waited.outcome(through.offset) {
            return outcome;
        }
        let registry = &topic.registry;
        let _permit = registry.syncs().permit().await;
        let topic = Arc::clone(topic);
        // Keeps the lock, so that a failure is recorded even if the publisher is gone by then.
        let mut sync = move || {
            let started = Instant::now();
            let end = topic.core.lock().end_of(log_id).max(through).offset;
            let result = topic.core.sync(log_id, &topic.owner());
            waited.ended(end, topic.core.lock().end_of(log_id).max(through).offset, &result);
            topic.registry.syncs().note(started.elapsed());
            result
        };
        if !registry.syncs().begin() {
            return task::blocking(sync).await.map_err(io::Error::other)?;
        }
        // In a task of its own: if the device hangs after all, the publisher still gets heartbeats.
        let (reply, replied) = oneshot::channel();
        let registry = Arc::clone(registry);
        task::spawn(async move {
            let result = Wait::Brief.run(&mut sync);
            registry.syncs().end();
            drop(sync);
            let _ = reply.send(result);
        });
        replied.await.map_err(io::Error::other)?
    }
}
