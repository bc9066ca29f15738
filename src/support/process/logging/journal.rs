//! Priorities of log lines, for systemd's journal.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::LazyLock;

use super::severity::Severity;

static IS_STDERR_THE_JOURNAL: LazyLock<bool> =
    LazyLock::new(|| is_stderr_the_journal().unwrap_or(false));

/// Begins `line` with its priority if it goes to the journal, which removes that prefix again.
pub(super) fn with_priority(severity: Severity, line: String) -> String {
    match *IS_STDERR_THE_JOURNAL {
        true => format!("<{}>{line}", severity.syslog_priority()),
        false => line,
    }
}

/// `JOURNAL_STREAM` has the device and the inode of the journal's stream (systemd.exec(5)). They
/// must be compared, because a process whose stderr is redirected inherits the variable too.
fn is_stderr_the_journal() -> Option<bool> {
    let stream = std::env::var("JOURNAL_STREAM").ok()?;
    let stderr = File::from(std::io::stderr().as_fd().try_clone_to_owned().ok()?);
    let metadata = stderr.metadata().ok()?;
    Some(stream == format!("{}:{}", metadata.dev(), metadata.ino()))
}
