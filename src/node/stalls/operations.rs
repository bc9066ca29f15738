//! Finds the disk operation that has lasted longest, without a clock on the way of a message.
//!
//! Each thread counts when it begins and ends an operation. A watcher compares the counts from time
//! to time.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

/// The threads that have used the disk.
static THREADS: Mutex<Vec<Watched>> = Mutex::new(Vec::new());

thread_local! {
    static OWN: Counter = Counter::registered();
}

/// One thread's own side.
struct Counter {
    /// Changes at each beginning and end, and is odd during an operation.
    count: Arc<AtomicU64>,
    /// Operations may consist of smaller ones.
    depth: Cell<u32>,
}

/// The watcher's side.
struct Watched {
    count: Weak<AtomicU64>,
    last_count: u64,
    waited: Duration,
}

impl Counter {
    fn registered() -> Self {
        let count = Arc::default();
        let mut threads = THREADS.lock();
        threads.retain(|thread| thread.count.strong_count() > 0);
        threads.push(Watched {
            count: Arc::downgrade(&count),
            last_count: 0,
            waited: Duration::ZERO,
        });
        Self { count, depth: Cell::new(0) }
    }

    fn set_depth(&self, depth: u32) {
        self.depth.set(depth);
        let next = (self.count.load(Relaxed) | 1) + 1;
        self.count.store(next + u64::from(depth > 0), Relaxed);
    }
}

/// An operation of this thread, until it is dropped.
pub(super) struct Operation(());

impl Operation {
    pub(super) fn begin() -> Self {
        // A thread that is ending may close files after its counter is gone.
        let _ = OWN.try_with(|own| own.set_depth(own.depth.get() + 1));
        Self(())
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        let _ = OWN.try_with(|own| own.set_depth(own.depth.get() - 1));
    }
}

/// How long the oldest operation has lasted. Call this once in each `period`. Time in which the
/// whole process has stood still is then left out.
pub(crate) fn longest_wait(period: Duration) -> Duration {
    let mut longest = Duration::ZERO;
    for thread in THREADS.lock().iter_mut() {
        let count = thread.count.upgrade().map_or(0, |count| count.load(Relaxed));
        let has_stayed =
            std::mem::replace(&mut thread.last_count, count) == count && count & 1 == 1;
        thread.waited = if has_stayed { thread.waited + period } else { Duration::ZERO };
        longest = longest.max(thread.waited);
    }
    longest
}
