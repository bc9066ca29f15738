//! Log lines of a forwarding tool: how long messages took, and why some failed.
//!
//! No I/O: time is an argument, and lines are returned.

use std::time::{Duration, Instant};

/// Maximum number of times that are kept for one status line.
pub(crate) const STATUS_EVERY_MAX: usize = 1_000_000;
/// With fewer times than this, the 99th percentile is not accurate.
const STATUS_EVERY_GOOD: usize = 100;
/// Minimum time between two lines about failures of one destination.
const COMPLAINT_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the lines about times and failures.
#[derive(Debug)]
pub(super) struct Report {
    all: Timings,
    /// Empty if there is only one destination.
    each: Vec<Timings>,
    complaints: Vec<FailureLog>,
}

impl Report {
    /// There is a status line every `every` messages; 0 means none.
    pub(super) fn new(names: &[String], every: usize) -> Self {
        let each = if names.len() > 1 { names } else { &[] };
        Self {
            all: Timings::new("[aggregate]:".to_owned(), every),
            each: each.iter().map(|name| Timings::new(format!("[{name}]:"), every)).collect(),
            complaints: names.iter().map(|name| FailureLog::new(name.clone())).collect(),
        }
    }

    /// The warning at the start, if `every` is too small for percentiles.
    pub(super) fn warning(&self) -> Option<String> {
        let every = self.all.every;
        (1..STATUS_EVERY_GOOD).contains(&every).then(|| {
            format!(
                "Warning: use more than {STATUS_EVERY_GOOD} status values for accurate \
                 percentiles (configured with {every})"
            )
        })
    }

    /// Notes that a destination took a message.
    pub(super) fn worked(&mut self, index: usize, took: Duration) -> Option<String> {
        self.each.get_mut(index).and_then(|timings| timings.note(took))
    }

    /// Notes that a message is done.
    pub(super) fn done(&mut self, took: Duration) -> Option<String> {
        self.all.note(took)
    }

    /// Notes that a destination did not take a message.
    pub(super) fn failed(&mut self, index: usize, why: &str, now: Instant) -> Option<String> {
        self.complaints.get_mut(index)?.note(why, now)
    }
}

/// The times of the last messages.
#[derive(Debug)]
struct Timings {
    prefix: String,
    every: usize,
    samples: Vec<Duration>,
    /// Index of the next time in `samples`.
    next: usize,
}

impl Timings {
    const fn new(prefix: String, every: usize) -> Self {
        Self { prefix, every, samples: Vec::new(), next: 0 }
    }

    /// Notes a time. The line about `every` messages comes with the first one after them.
    fn note(&mut self, took: Duration) -> Option<String> {
        if self.every == 0 {
            return None;
        }
        let is_full = self.next == self.every;
        if is_full {
            self.next = 0;
        }
        match self.samples.get_mut(self.next) {
            Some(oldest) => *oldest = took,
            None => self.samples.push(took),
        }
        self.next += 1;
        is_full.then(|| self.line())
    }

    fn line(&self) -> String {
        let mut sorted = self.samples.clone();
        sorted.sort_unstable();
        let ms = |duration: Duration| duration.as_secs_f64() * 1000.0;
        let mean = ms(sorted.iter().sum()) / sorted.len() as f64;
        // As timer_metrics does: half a place is added, then the place is rounded up.
        let percentile = |percent: usize| {
            let place = (percent * sorted.len() * 2 + 100).div_ceil(200);
            ms(sorted[place.min(sorted.len() - 1)])
        };
        format!(
            "{} finished {} - 99th: {:.2}ms - 95th: {:.2}ms - avg: {mean:.2}ms",
            self.prefix,
            sorted.len(),
            percentile(99),
            percentile(95),
        )
    }
}

/// The failures of one destination. Only the first one of each second is logged.
#[derive(Debug)]
struct FailureLog {
    name: String,
    logged_at: Option<Instant>,
    suppressed: u64,
}

impl FailureLog {
    const fn new(name: String) -> Self {
        Self { name, logged_at: None, suppressed: 0 }
    }

    fn note(&mut self, why: &str, now: Instant) -> Option<String> {
        if self.logged_at.is_some_and(|logged_at| now < logged_at + COMPLAINT_INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.logged_at = Some(now);
        let others = match std::mem::take(&mut self.suppressed) {
            0 => String::new(),
            suppressed => format!(" ({suppressed} more failures before)"),
        };
        Some(format!("ERROR: [{}]: {why}{others}", self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_line_comes_with_the_first_message_after_so_many() {
        let mut report = Report::new(&["a:1".to_owned()], 100);
        assert_eq!(report.warning(), None);
        for ms in 1..=100 {
            assert_eq!(report.done(MS * ms), None);
        }
        let line = "[aggregate]: finished 100 - 99th: 101.00ms - 95th: 98.00ms - avg: 51.50ms";
        assert_eq!(report.done(MS * 101).as_deref(), Some(line));
        let lines = (0..300).filter_map(|_| report.done(MS)).count();
        assert_eq!(lines, 3);
        assert_eq!(report.worked(0, MS), None, "one destination has no line of its own");
    }

    #[test]
    fn several_destinations_have_lines_of_their_own() {
        let mut report = Report::new(&["a:1".to_owned(), "b:1".to_owned()], 1);
        assert!(report.warning().is_some_and(|text| text.contains("configured with 1")));
        assert_eq!(report.worked(1, MS), None);
        let line = "[b:1]: finished 1 - 99th: 2.00ms - 95th: 2.00ms - avg: 2.00ms";
        assert_eq!(report.worked(1, MS * 2).as_deref(), Some(line));
    }

    #[test]
    fn without_an_interval_there_are_no_lines() {
        let mut report = Report::new(&["a:1".to_owned()], 0);
        assert_eq!(report.warning(), None);
        assert!((0..1000).all(|_| report.done(MS).is_none()));
        assert_eq!(report.all.samples.len(), 0);
    }

    #[test]
    fn a_destination_complains_once_a_second() {
        let mut report = Report::new(&["a:1".to_owned(), "b:1".to_owned()], 0);
        let now = Instant::now();
        let mut fail = |index, after| report.failed(index, "refused", now + MS * after);
        assert_eq!(fail(0, 0).as_deref(), Some("ERROR: [a:1]: refused"));
        assert_eq!([fail(0, 1), fail(0, 999)], [None, None]);
        assert_eq!(fail(1, 999).as_deref(), Some("ERROR: [b:1]: refused"));
        let line = "ERROR: [a:1]: refused (2 more failures before)";
        assert_eq!(fail(0, 1000).as_deref(), Some(line));
    }
}
