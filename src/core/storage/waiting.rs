//! The one door for all that may wait for a device: file operations, and locks held across them.
//!
//! This package knows no tasks. A program with tasks installs a [`Runner`], which keeps them going
//! while a thread waits. Without one, work is simply done.

use std::sync::OnceLock;

/// Whether work waits for the device.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Wait {
    /// Appends and reads: they take microseconds while the device keeps up.
    Unlikely,
    /// Locks, and syncs on a fast device. They are over soon as a rule, but a delay of some
    /// milliseconds does not mean that the device is slow.
    Brief,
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
        let mut work = Some(work);
        let mut result = None;
        runner(self, &mut || result = work.take().map(|work| work()));
        result.expect("a runner calls its work once")
    }
}
