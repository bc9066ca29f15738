//! Waiting for a condition, with a limit.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Time between two checks of a condition: short against every limit, long against a check.
const POLL: Duration = Duration::from_millis(20);

/// Waits until `condition` holds; panics with `what` after `limit`.
#[track_caller]
pub(crate) fn eventually(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    eventually_ok(limit, what, || if condition() { Ok(()) } else { Err("it is not so".into()) });
}

/// Waits until `check` succeeds and returns its value; panics with the last reason after `limit`.
#[track_caller]
pub(crate) fn eventually_ok<T>(
    limit: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T, String>,
) -> T {
    let end = Instant::now() + limit;
    loop {
        match check() {
            Ok(value) => return value,
            Err(reason) => {
                assert!(Instant::now() < end, "not within {limit:?}: {what}: {reason}");
            }
        }
        std::thread::sleep(POLL);
    }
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
