//! Text for the person at the terminal, and exit codes.

use std::io::Write as _;

use grapevine_net::url::without_passwords;

/// Exit code for a bad command line, as in Go's `flag` package.
pub const EXIT_USAGE: u8 = 2;

/// Exit code for a program that cannot start or fails.
pub const EXIT_FAILURE: u8 = 1;

/// Writes to stdout. Errors are ignored, since a reader such as `head` may have ended.
pub fn out(text: &str) {
    let mut stdout = std::io::stdout().lock();
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}

/// Writes to stderr, with one write. Errors and log lines quote URLs, so passwords are hidden here.
pub fn err(text: &str) {
    let _ = std::io::stderr().write_all(without_passwords(text).as_bytes());
}
