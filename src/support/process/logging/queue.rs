//! Lines on their way to stderr. A reader that hangs costs lines, and holds up no client.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Most bytes that wait: some 30,000 lines. Further lines are dropped.
const BYTES_MAX: usize = 4 << 20;

/// Longest wait for the last lines when the program ends.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// A bounded queue of lines for one writer.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<Lines>,
    changed: Condvar,
}

#[derive(Default)]
struct Lines {
    lines: VecDeque<Line>,
    /// Bytes that wait or are being written.
    bytes: usize,
    dropped: u64,
}

/// An entry of the queue.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum Line {
    Text(String),
    /// So many lines were dropped at this place.
    Gap(u64),
}

impl Queue {
    /// Adds a line, or counts it if there is no capacity.
    pub(super) fn push(&self, line: String) {
        let mut state = self.state.lock();
        if state.bytes < BYTES_MAX {
            state.bytes += line.len();
            state.lines.push_back(Line::Text(line));
        } else {
            state.dropped += 1;
            match state.lines.back_mut() {
                Some(Line::Gap(count)) => *count += 1,
                Some(Line::Text(_)) | None => state.lines.push_back(Line::Gap(1)),
            }
        }
        self.changed.notify_all();
    }

    /// Waits for the next entry, and passes it to `write`.
    pub(super) fn write_next(&self, write: impl FnOnce(&Line)) {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.lines.is_empty());
        let Some(line) = state.lines.pop_front() else { return };
        drop(state);
        write(&line);
        if let Line::Text(text) = line {
            self.state.lock().bytes -= text.len();
            self.changed.notify_all();
        }
    }

    /// Waits until all lines are written, but not for long.
    pub(super) fn flush(&self) {
        self.changed.wait_while_for(&mut self.state.lock(), |state| state.bytes > 0, FLUSH_MAX);
    }

    /// Number of lines that were dropped.
    pub(super) fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_do_not_fit_are_counted_at_their_place() {
        let queue = Queue::default();
        for line in ["x".repeat(BYTES_MAX), "a".to_owned(), "b".to_owned()] {
            queue.push(line);
        }
        queue.write_next(|line| assert!(matches!(line, Line::Text(_))));
        queue.push("c".to_owned());
        queue.write_next(|line| assert_eq!(*line, Line::Gap(2)));
        queue.write_next(|line| assert_eq!(*line, Line::Text("c".to_owned())));
        assert_eq!(queue.dropped(), 2);
    }
}
