//! A mutex that may be held across file operations, and that tasks can wait for without a thread.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::Waker;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::waiting::Wait;

/// Checks of a taken lock before a caller gives up its turn. Together they last a few
/// microseconds, which is about one append, and less than putting a task to sleep and waking it.
const SPINS_MAX: usize = 200;

/// A mutex that may be held across file operations. Waiting for it is waiting for the device.
#[derive(Debug, Default)]
pub struct Lock<T> {
    value: Mutex<T>,
    waiter: Waiter,
}

/// Access to the value of a [`Lock`].
#[derive(Debug)]
pub struct LockGuard<'a, T> {
    // Fields are dropped in this order, so the waiter finds the lock free.
    value: MutexGuard<'a, T>,
    _waiter: WakeOnDrop<'a>,
}

#[derive(Debug, Default)]
struct Waiter {
    is_waiting: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

#[derive(Debug)]
struct WakeOnDrop<'a>(&'a Waiter);

impl<T> Lock<T> {
    /// A lock around `value`.
    pub const fn new(value: T) -> Self {
        let waiter = Waiter { is_waiting: AtomicBool::new(false), waker: Mutex::new(None) };
        Self { value: Mutex::new(value), waiter }
    }

    /// Takes the lock. The thread waits for it.
    #[inline]
    pub fn lock(&self) -> LockGuard<'_, T> {
        self.guard(self.value.try_lock().unwrap_or_else(|| self.wait()))
    }

    /// Takes the lock, unless that needs longer than `time_limit`.
    pub fn try_lock_for(&self, time_limit: Duration) -> Option<LockGuard<'_, T>> {
        self.value.try_lock_for(time_limit).map(|value| self.guard(value))
    }

    /// Whether the lock is free now, or within a few microseconds.
    #[inline]
    pub fn is_free_soon(&self) -> bool {
        for _ in 0..SPINS_MAX {
            if !self.value.is_locked() {
                return true;
            }
            std::hint::spin_loop();
        }
        false
    }

    /// Has the next unlock call `waker`. Returns `false` if the lock is free already.
    ///
    /// A lock keeps only the last waker, so callers must queue among themselves.
    pub fn wake_at_unlock(&self, waker: &Waker) -> bool {
        *self.waiter.waker.lock() = Some(waker.clone());
        self.waiter.is_waiting.store(true, Ordering::Relaxed);
        // With the fence of the unlock: either it sees the waiter, or this sees the lock free.
        fence(Ordering::SeqCst);
        self.value.is_locked()
    }

    fn guard<'a>(&'a self, value: MutexGuard<'a, T>) -> LockGuard<'a, T> {
        LockGuard { value, _waiter: WakeOnDrop(&self.waiter) }
    }

    #[cold]
    fn wait(&self) -> MutexGuard<'_, T> {
        let soon = if self.is_free_soon() { self.value.try_lock() } else { None };
        soon.unwrap_or_else(|| Wait::Brief.run(|| self.value.lock()))
    }
}

impl Drop for WakeOnDrop<'_> {
    #[inline]
    fn drop(&mut self) {
        fence(Ordering::SeqCst);
        let is_waiting = &self.0.is_waiting;
        if is_waiting.load(Ordering::Relaxed) && is_waiting.swap(false, Ordering::AcqRel) {
            let waker = self.0.waker.lock().take();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

impl<T> Deref for LockGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for LockGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_waiter_is_woken_once_by_the_next_unlock() {
        let lock = Lock::new(());
        let wakes = Arc::new(Count::default());
        let guard = lock.lock();
        assert!(!lock.is_free_soon() && lock.try_lock_for(Duration::ZERO).is_none());
        assert!(lock.wake_at_unlock(&Arc::clone(&wakes).into()));
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        drop(guard);
        drop(lock.lock());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert!(lock.is_free_soon() && !lock.wake_at_unlock(Waker::noop()));
    }
}
