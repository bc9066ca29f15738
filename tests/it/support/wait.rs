//! Waiting for what must happen.

use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The limit of every wait for something that must happen. It only ends a test that would hang, so
/// it costs a passing run nothing, and it is long enough for a machine that is overloaded.
///
/// To show that something happens at once, a test makes the slow way take longer than this.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);

/// Time between two checks of a condition.
const POLL: Duration = Duration::from_millis(20);

/// The longest time between two checks of a long wait.
const POLL_MAX: Duration = Duration::from_millis(100);

/// [`LIMIT`] for a loop that does not poll.
pub(crate) struct Deadline(Instant);

impl Deadline {
    pub(crate) fn start() -> Self {
        Self(Instant::now() + LIMIT)
    }

    pub(crate) fn left(&self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    pub(crate) fn is_over(&self) -> bool {
        self.left().is_zero()
    }
}

/// Waits until `condition` holds; panics with `what` after [`LIMIT`].
#[track_caller]
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    eventually_ok(what, || if condition() { Ok(()) } else { Err("it is not so".into()) });
}

/// Waits until `check` succeeds and returns its value; panics with the last reason after [`LIMIT`].
#[track_caller]
pub(crate) fn eventually_ok<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Deadline::start();
    loop {
        match check() {
            Ok(value) => return value,
            Err(reason) => assert!(!deadline.is_over(), "not within {LIMIT:?}: {what}: {reason}"),
        }
        // Most checks are requests, and many tests wait for timers at the same time.
        let waited = LIMIT - deadline.left();
        std::thread::sleep((waited / 10).clamp(POLL, POLL_MAX));
    }
}

/// Waits until `check` has a value; `None` after [`LIMIT`]. It polls often, for cheap checks.
pub(super) fn poll<T>(mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Deadline::start();
    loop {
        let value = check();
        if value.is_some() || deadline.is_over() {
            return value;
        }
        std::thread::sleep(POLL / 4);
    }
}

/// Repeats `step` in a thread of its own while `work` runs, so that `work` does not set its pace.
pub(crate) fn repeat_during<T>(mut step: impl FnMut() + Send, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        // The sender is dropped when `work` ends, also by a panic.
        let (_working, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                step();
            }
        });
        work()
    })
}

/// Checks that `condition` holds for the whole `duration`.
#[track_caller]
pub(crate) fn for_a_while(duration: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        assert!(condition(), "did not stay so for {duration:?}: {what}");
        std::thread::sleep(POLL);
    }
}

/// Replaces a file by a pipe. A reader then waits until the test writes to the pipe.
#[track_caller]
pub(crate) fn put_pipe(path: &Path) {
    std::fs::remove_file(path).expect("the file is there");
    let made = Command::new("mkfifo").arg(path).status().expect("mkfifo runs");
    assert!(made.success(), "{}: {made}", path.display());
}
