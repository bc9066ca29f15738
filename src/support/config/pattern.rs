//! Regular expressions for the names of topics and channels.

use regex::{Regex, RegexBuilder};

use crate::go_pattern;

/// Maximum size of a compiled pattern in bytes: thousands of times what a useful one needs.
pub(crate) const PATTERN_BYTES_MAX: usize = 1 << 20;

/// An invalid regular expression, or one that needs too much memory.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("pattern {pattern:?}: {reason}")]
pub struct BadPattern {
    pattern: String,
    /// The error, in one line.
    reason: String,
}

/// Reads a pattern for names, in the language of Go's `regexp`.
///
/// # Errors
///
/// The pattern is invalid, or needs too much memory.
pub fn pattern(text: &str) -> Result<Regex, BadPattern> {
    let refused = |reason| BadPattern { pattern: text.to_owned(), reason };
    let translated = go_pattern::translate(text).map_err(refused)?;
    RegexBuilder::new(&translated).size_limit(PATTERN_BYTES_MAX).build().map_err(|error| {
        // A syntax error has several lines; the last one names the cause.
        let error = error.to_string();
        let last = error.lines().last().unwrap_or_default();
        refused(last.strip_prefix("error: ").unwrap_or(last).to_owned())
    })
}
