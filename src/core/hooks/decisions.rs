//! The decisions of a core, as lines of the debug log and of the simulator's trace.

use std::cell::RefCell;
use std::fmt;

thread_local! {
    /// The lines that the simulator has yet to take, each with the id of its node. `None`: no run
    /// of this thread is traced.
    static LINES: RefCell<Option<Vec<(u64, String)>>> = const { RefCell::new(None) };
}

/// Says whether this thread keeps the lines for [`take`].
pub fn set_traced(is_traced: bool) {
    LINES.set(is_traced.then(Vec::new));
}

/// Takes the lines since the last call.
pub fn take() -> Vec<(u64, String)> {
    LINES.with_borrow_mut(|lines| lines.as_mut().map(std::mem::take).unwrap_or_default())
}

/// Keeps a line, if this thread is traced. Use [`decision!`](crate::decision!) instead.
pub fn note(node: u64, line: fmt::Arguments<'_>) {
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
        $crate::decisions::note($node.0, format_args!($($line)+));
    }};
}
