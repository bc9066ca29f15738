//! Text for the person at the terminal.

use std::io::Write as _;

use grapevine_net::url::without_passwords;

/// Writes to stdout. Errors are ignored, since a reader such as `head` may have ended.
pub(crate) fn out(text: &str) {
    let mut stdout = std::io::stdout().lock();
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}

/// Writes to stderr, with one write. Errors and log lines quote URLs, so passwords are hidden here.
pub(crate) fn err(text: &str) {
    let _ = std::io::stderr().write_all(without_passwords(text).as_bytes());
}
