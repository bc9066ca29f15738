//! Prints a run while it happens, slowed down for a person to follow.

use std::thread;
use std::time::{Duration, Instant};

use super::answer::Answer;
use super::window;
use crate::plan::Plan;
use crate::trace::{Record, Recorder, Sample, What};

/// Prints members, faults and agreement, at `speed` times real time.
pub(super) struct Live<'a> {
    plan: &'a Plan,
    speed: f64,
    started: Instant,
    /// The last printed percentage, which is printed only when it changes.
    percent: Option<f64>,
}

impl<'a> Live<'a> {
    pub(super) fn new(plan: &'a Plan, speed: f64) -> Self {
        Self { plan, speed, started: Instant::now(), percent: None }
    }

    fn wait_until(&self, t: u64) {
        let due = Duration::try_from_secs_f64(t as f64 / 1e9 / self.speed);
        let due = due.unwrap_or(Duration::MAX);
        if let Some(rest) = due.checked_sub(self.started.elapsed()) {
            thread::sleep(rest);
        }
    }
}

impl Recorder for Live<'_> {
    fn record(&mut self, record: &Record) {
        use What::{Fault, Heal, Life, Member};
        if matches!(record.what, Member { .. } | Life { .. } | Fault { .. } | Heal) {
            self.wait_until(record.t);
            Answer::default().say(&window::line(record, self.plan));
        }
    }

    fn sample(&mut self, sample: &Sample) {
        self.wait_until(sample.t);
        let percent = (sample.agreement * 100.0).round();
        if self.percent != Some(percent) {
            self.percent = Some(percent);
            let seconds = sample.t as f64 / 1e9;
            let text = format!(
                "{:>8}  {seconds:>11.6}s  {percent} % of what nodes believe of \
                 each other is right\n",
                ""
            );
            Answer::default().say(&text);
        }
    }
}
