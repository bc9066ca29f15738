//! The one door for all that may wait for a device: file operations, and locks held across them.
//!
//! This package knows no tasks. A program with tasks installs a [`Runner`], which keeps them going
//! while a thread waits. Without one, work is simply done.

use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};

/// Whether work waits for the device.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Wait {
    /// Appends, reads and locks: they take microseconds while the device keeps up.
    Unlikely,
    /// Syncs, and all that makes, opens or removes files.
    Likely,
}

/// Calls its second argument once, on the same thread.
pub type Runner = fn(Wait, &mut dyn FnMut());

static RUNNER: OnceLock<Runner> = OnceLock::new();

/// Installs the runner of this process. Only the first call has an effect.
pub fn set_runner(runner: Runner) {
    RUNNER.get_or_init(|| runner);
}

impl Wait {
    /// Does `work` through the runner.
    pub fn run<T>(self, work: impl FnOnce() -> T) -> T {
        let Some(runner) = RUNNER.get() else { return work() };
        let (mut work, mut result) = (Some(work), None);
        runner(self, &mut || result = work.take().map(|work| work()));
        result.expect("a runner calls its work once")
    }
}

/// A mutex that may be held across file operations. Waiting for it is waiting for the device.
#[derive(Debug, Default)]
pub struct Lock<T>(Mutex<T>);

impl<T> Lock<T> {
    /// A lock around `value`.
    pub const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Takes the lock.
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.try_lock().unwrap_or_else(|| self.wait())
    }

    #[cold]
    fn wait(&self) -> MutexGuard<'_, T> {
        Wait::Unlikely.run(|| self.0.lock())
    }
}
