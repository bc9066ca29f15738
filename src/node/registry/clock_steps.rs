//! Notices when the wall clock is set, tells the topics, and remembers it over restarts.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use grapevine_broker::{ClockStep, Now};
use grapevine_protocol::Moment;
use grapevine_storage::SmallFile;
use parking_lot::Mutex;
use tracing::warn;

use crate::registry::Registry;

const NS_PER_SECOND: i64 = 1_000_000_000;

/// Smallest change that counts as a step, in nanoseconds. Smaller ones add up.
const STEP_MIN: u64 = 500_000_000;

/// Compares the wall clock with the monotonic one. Only a step or a suspension makes them differ.
#[derive(Debug)]
pub(super) struct ClockWatch {
    /// The start of the process in Unix nanoseconds, by the wall clock as it was then.
    first: i64,
    /// The same by the present wall clock.
    started: AtomicI64,
    noting: Mutex<()>,
    /// Whether there is a step that the topics and the file do not have yet.
    has_new_step: AtomicBool,
}

impl ClockWatch {
    pub(super) fn new(now: Now) -> Self {
        let first = start_by(now);
        Self { first, started: first.into(), noting: Mutex::new(()), has_new_step: false.into() }
    }

    fn is_step(&self, now: Now) -> bool {
        start_by(now).abs_diff(self.started.load(Ordering::Acquire)) >= STEP_MIN
    }
}

fn start_by(now: Now) -> i64 {
    now.wall.saturating_sub_unsigned(now.mono.as_nanos())
}

impl Registry {
    /// Both clocks. A step is noted before any topic sees a time after it.
    pub(crate) fn now(&self) -> Now {
        let now = self.clock.now();
        if self.clock_watch.is_step(now) { self.note_step() } else { now }
    }

    /// The sum of all steps since the start, in seconds.
    pub(crate) fn seconds_stepped(&self) -> i64 {
        self.now();
        (self.clock_watch.started.load(Ordering::Acquire) - self.clock_watch.first) / NS_PER_SECOND
    }

    #[cold]
    fn note_step(&self) -> Now {
        let watch = &self.clock_watch;
        let _noting = watch.noting.lock();
        // A thread that was interrupted between the two clocks has seen no step.
        let now = self.clock.now();
        if !watch.is_step(now) {
            return now;
        }
        let started = watch.started.load(Ordering::Acquire);
        let from = started.saturating_add_unsigned(now.mono.as_nanos());
        let to = now.wall;
        let next_id = self.ids.reserve(1, to);
        // A publish that has read the clock before a step forwards may take its ids after it.
        let below_id = if to > from { self.ids.mark() } else { next_id };
        self.settings().clock_steps.add(ClockStep { at: now.mono, below_id, started, from, to });
        watch.started.store(start_by(now), Ordering::Release);
        watch.has_new_step.store(true, Ordering::Release);
        warn!(
            seconds = (to - from) / NS_PER_SECOND,
            "the system clock was changed; message ages are not affected"
        );
        now
    }

    /// Passes new steps to the topics and to the disk.
    pub(super) fn follow_clock(&self) {
        self.now();
        if !self.clock_watch.has_new_step.swap(false, Ordering::AcqRel) {
            return;
        }
        let files = self.data_path().small_files();
        let noting = self.clock_watch.noting.lock();
        let text: String = self.settings().clock_steps.all().iter().map(line).collect();
        files.stage(SmallFile::ClockSteps, text, true);
        drop(noting);
        files.flush(SmallFile::ClockSteps);
        for topic in self.all_topics().iter() {
            topic.clock_was_set();
        }
    }

    /// Reads the steps of earlier processes. Damaged lines are left out.
    pub(crate) fn load_clock_steps(&self) -> io::Result<()> {
        let text = self.data_path().small_files().read(SmallFile::ClockSteps)?.unwrap_or_default();
        for step in String::from_utf8_lossy(&text).lines().filter_map(parse) {
            self.settings().clock_steps.add(step);
        }
        Ok(())
    }
}

fn line(step: &ClockStep) -> String {
    format!("{} {} {} {}\n", step.below_id, step.started, step.from, step.to)
}

fn parse(line: &str) -> Option<ClockStep> {
    let mut words = line.split(' ');
    let below_id = words.next()?.parse().ok()?;
    let mut time = || words.next()?.parse().ok();
    Some(ClockStep {
        at: Moment::default(),
        below_id,
        started: time()?,
        from: time()?,
        to: time()?,
    })
}
