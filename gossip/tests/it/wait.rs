//! Waiting for real agents.

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests of the shell")]

use std::time::{Duration, Instant};

/// The limit for all that must happen. It is generous, because a run that passes never reaches it.
/// How quickly things happen is measured in the simulator, whose clock no load can disturb.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);

/// Waits until `holds` returns true, and panics with `what` after [`LIMIT`].
#[track_caller]
pub(crate) fn eventually(what: &str, holds: impl Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
