//! Parses the values of flags.

use std::ops::Range;
use std::time::Duration;

use crate::scenario::span;

/// Parses a seed: `42` or `0x2a`.
pub(crate) fn seed(text: &str) -> Result<u64, String> {
    let parsed = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(hex) => u64::from_str_radix(&hex.replace('_', ""), 16),
        None => text.replace('_', "").parse(),
    };
    parsed.map_err(|_| "a seed is a number such as 42 or 0x2a".to_owned())
}

/// Parses a range of seeds: `0..10000`, or `10000` for the same range.
pub(crate) fn seeds(text: &str) -> Result<Range<u64>, String> {
    let range = match text.split_once("..") {
        Some((start, end)) => seed(start)?..seed(end)?,
        None => 0..seed(text)?,
    };
    if range.is_empty() { Err("the range contains no seed".to_owned()) } else { Ok(range) }
}

/// Parses a number of runs. With none, a command would pass without having checked anything.
pub(crate) fn runs(text: &str) -> Result<u64, String> {
    let runs = text.parse().ok().filter(|runs| *runs > 0);
    runs.ok_or_else(|| "expected a number of runs, at least 1".to_owned())
}

/// Parses a time in the format of scenario files: `71.2s`, `500ms`, `40us`, `2m`, `1h`, `1d`.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    span::parse(text)
        .ok_or_else(|| "a time is a number with ns, us, ms, s, m, h or d: 71.2s".to_owned())
}

/// Slowest rate: a simulated second takes about 17 minutes. Much lower rates would overflow times.
const RATE_MIN: f64 = 0.001;

/// Parses a rate: `10x` or `10`.
pub(crate) fn rate(text: &str) -> Result<f64, String> {
    let number: f64 = text
        .strip_suffix('x')
        .unwrap_or(text)
        .parse()
        .map_err(|_| "expected a rate such as 10x")?;
    if number >= RATE_MIN && number.is_finite() {
        Ok(number)
    } else {
        Err(format!("a rate is {RATE_MIN}x or more, such as 10x"))
    }
}

/// Maximum number of threads: more than the cores of any machine, and quick to start.
const JOBS_MAX: usize = 1_024;

/// Parses a number of threads.
pub(crate) fn jobs(text: &str) -> Result<usize, String> {
    let jobs = text.parse().ok().filter(|jobs| (1..=JOBS_MAX).contains(jobs));
    jobs.ok_or_else(|| format!("expected a number of threads from 1 to {JOBS_MAX}"))
}

/// Parses `twice=0.5`.
pub(crate) fn twice(text: &str) -> Result<f64, String> {
    let share = text.strip_prefix("twice=").and_then(|share| share.parse().ok());
    share
        .filter(|share| (0.0..=1.0).contains(share))
        .ok_or_else(|| "expected twice= and a fraction from 0 to 1, such as twice=0.1".to_owned())
}

/// Parses the size of a cluster.
pub(crate) fn nodes(text: &str) -> Result<usize, String> {
    let nodes: Option<usize> = text.trim().parse().ok();
    nodes
        .filter(|nodes| (3..=5_000).contains(nodes))
        .ok_or_else(|| "sizes are numbers from 3 to 5000, such as 10,100,1000".to_owned())
}
