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

/// The syncs that publishers wait for, of all topics and replicas.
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

    /// Runs work that ends with a sync: in place while the device is fast, else on another thread.
    ///
    /// # Errors
    ///
    /// The work has panicked.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let syncs = Arc::clone(self);
        let timed = move || {
            let started = Instant::now();
            let result = work();
            syncs.was_quick.store(started.elapsed() <= QUICK_SYNC_MAX, Ordering::Relaxed);
            result
        };
        let was_quick = self.was_quick.load(Ordering::Relaxed);
        if !was_quick || self.is_running.swap(true, Ordering::Relaxed) {
            return task::blocking(timed).await.map_err(io::Error::other);
        }
        let result = Wait::Brief.run(timed);
        self.is_running.store(false, Ordering::Relaxed);
        Ok(result)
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
        let sync = move || {
            let end = topic.core.lock().end_of(log_id).max(through).offset;
            let result = topic.core.sync(log_id, &topic.owner());
            waited.ended(end, topic.core.lock().end_of(log_id).max(through).offset, &result);
            result
        };
        // In a task of its own: if the device hangs after all, a publisher still gets heartbeats.
        let (reply, replied) = oneshot::channel();
        let syncs = Arc::clone(registry.syncs());
        task::spawn(async move { drop(reply.send(syncs.run(sync).await)) });
        replied.await.map_err(io::Error::other)??
    }
}
