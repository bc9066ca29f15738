//! The tasks that wait for a topic's lock.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Instant;

use grapevine_storage::Lock;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::stalls;

/// Queues tasks in the order of their arrival. Only the first one watches the lock.
///
/// A task that finds the lock free may pass the queue. Otherwise a queue, once formed, would never
/// end under load, and each turn would cost a wake-up. As with Go's mutex, that stops while the
/// first task starves.
#[derive(Debug)]
pub(super) struct LockQueue {
    first: Semaphore,
    /// Whether the first task was woken, and found the lock taken again.
    is_starving: AtomicBool,
}

impl Default for LockQueue {
    fn default() -> Self {
        Self { first: Semaphore::new(1), is_starving: AtomicBool::new(false) }
    }
}

impl LockQueue {
    /// Whether no task waits.
    pub(super) fn is_empty(&self) -> bool {
        self.first.available_permits() > 0
    }

    /// Whether a task may take the free lock without queueing.
    pub(super) fn may_pass(&self) -> bool {
        self.is_empty() || !self.is_starving.load(Ordering::Relaxed)
    }

    /// Returns when `lock` is free and all earlier tasks have gone on. Work that does not queue
    /// here may take the lock first, so the caller's thread may still have to wait for that.
    pub(super) async fn wait<T>(&self, lock: &Lock<T>) {
        let _first = self.first.acquire().await;
        self.is_starving.store(false, Ordering::Relaxed);
        if lock.is_free_soon() {
            return;
        }
        let mut has_waited = false;
        let mut unlocked = std::future::poll_fn(|context| {
            if !lock.wake_at_unlock(context.waker()) {
                return Poll::Ready(());
            }
            self.is_starving.store(has_waited, Ordering::Relaxed);
            has_waited = true;
            Poll::Pending
        });
        let started = Instant::now();
        while timeout(stalls::BRIEF_MAX, &mut unlocked).await.is_err() {
            stalls::report_wait(started.elapsed());
        }
    }
}
