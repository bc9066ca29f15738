//! The decisions of a core, as lines of the debug log and of the simulator's trace.

use std::cell::RefCell;
use std::fmt;

thread_local! {
    /// The lines that the simulator has yet to take. `None`: no run of this thread is traced.
    static LINES: RefCell<Option<Vec<Line>>> = const { RefCell::new(None) };
}

/// A decision, with the id of its node if the core knows that.
pub type Line = (Option<u64>, String);

/// Says whether this thread keeps the lines for [`take`].
pub fn set_traced(is_traced: bool) {
    LINES.set(is_traced.then(Vec::new));
}

/// Takes the lines since the last call.
pub fn take() -> Vec<Line> {
    LINES.with_borrow_mut(|lines| lines.as_mut().map(std::mem::take).unwrap_or_default())
}

/// Keeps a line, if this thread is traced. Use [`decision!`](crate::decision!) instead.
pub fn note(node: Option<u64>, line: fmt::Arguments<'_>) {
    LINES.with_borrow_mut(|lines| {
        if let Some(lines) = lines {
            lines.push((node, line.to_string()));
        }
    });
}

/// Logs a decision of the node with this id at debug level. The caller's package needs `tracing`.
#[macro_export]
macro_rules! decision {
    ($node:expr, $($line:tt)+) => {{
        ::tracing::debug!($($line)+);
        $crate::decisions::note(Some($node.0), format_args!($($line)+));
    }};
}

/// Like [`decision!`](crate::decision!), for the broker. A topic does not know its node.
#[macro_export]
macro_rules! topic_decision {
    ($topic:expr, $($line:tt)+) => {{
        let line = format_args!($($line)+);
        ::tracing::debug!("topic {}: {line}", $topic);
        $crate::decisions::note(None, format_args!("topic {}: {line}", $topic));
    }};
}
