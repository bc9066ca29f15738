//! Keeps workers on standby while waking them would cost more than they help.
//!
//! tokio wakes another worker whenever two tasks are ready. With clients that send one small
//! command at a time, that costs more than the command, and the first worker is done before the
//! second one runs. Such a load shows in workers that go to sleep very often. A worker on standby
//! is inside a task that blocks, so tokio takes it for busy and leaves it alone.
//!
//! The spare worker is on standby while no other one waits. More join it while those at work go to
//! sleep more than 6,000 times a second. A worker that has not slept for 10 ms brings others back.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::RuntimeMetrics;

use super::holds::Holds;

/// A worker returns to its tasks after this time, whatever happens to the watchdog.
const HOLD_MAX: Duration = Duration::from_secs(1);

/// A worker goes on standby if each of the others would still sleep this often in a tick.
const SLEEPS_MANY: u64 = 60;

/// Workers come back if each of those at work sleeps less often in a tick.
const SLEEPS_FEW: u64 = 30;

/// For this many ticks after workers came back, none goes on standby. A load for which one worker
/// is too few and two are too many thus loses one tick in so many.
const CALM_TICKS: u32 = 20;

/// What the workers have done during one tick of the watchdog.
#[derive(Clone, Copy, Debug)]
struct Tick {
    /// How often they have gone to sleep, all together.
    sleeps: u64,
    /// Whether one of those at work has not slept at all.
    has_busy_worker: bool,
    /// Whether one of them waits for a device or a lock.
    has_waiting_worker: bool,
}

/// Decides how many workers are at work.
#[derive(Debug)]
struct Staffing {
    cores: usize,
    at_work: usize,
    calm_ticks: u32,
}

impl Staffing {
    /// The runtime has one worker more than cores, for the time when all others wait.
    const fn new(cores: usize) -> Self {
        Self { cores, at_work: cores + 1, calm_ticks: 0 }
    }

    const fn on_standby(&self) -> usize {
        self.cores + 1 - self.at_work
    }

    fn adjust(&mut self, tick: Tick) {
        self.calm_ticks = self.calm_ticks.saturating_sub(1);
        let at_work = self.at_work as u64;
        let wanted = if tick.has_waiting_worker {
            self.cores + 1
        } else if tick.has_busy_worker {
            // Even on one core, a long task must not hold up all others.
            (2 * self.at_work).min(self.cores).max(2)
        } else if tick.sleeps < SLEEPS_FEW * at_work {
            (2 * self.at_work).min(self.cores)
        } else if tick.sleeps >= SLEEPS_MANY * (at_work - 1) {
            (self.at_work - 1).max(1)
        } else {
            self.at_work.min(self.cores)
        };
        if wanted > self.at_work {
            self.at_work = wanted;
            self.calm_ticks = CALM_TICKS;
        } else if self.calm_ticks == 0 {
            self.at_work = wanted;
        }
    }
}

/// The workers on standby, and what decides their number. The watchdog owns it.
pub(super) struct Standby {
    staffing: Staffing,
    metrics: RuntimeMetrics,
    /// For each worker at the last tick: how often it has gone to sleep or woken up.
    changes: Vec<u64>,
    /// Whether a worker went on standby during the previous tick.
    has_new_hold: bool,
    holds: Arc<Holds>,
}

impl Standby {
    /// Call this within the runtime.
    pub(super) fn new(cores: usize) -> Self {
        Self {
            staffing: Staffing::new(cores),
            metrics: tokio::runtime::Handle::current().metrics(),
            changes: vec![0; cores + 1],
            has_new_hold: false,
            holds: Arc::new(Holds::new(HOLD_MAX)),
        }
    }

    /// Adjusts the number of workers on standby to the tick that has just passed.
    pub(super) fn tick(&mut self, has_waiting_worker: bool) {
        let mut changes = 0;
        let mut awake = 0;
        let mut never_asleep = 0;
        for (worker, before) in self.changes.iter_mut().enumerate() {
            let now = self.metrics.worker_park_unpark_count(worker);
            let is_awake = now.is_multiple_of(2);
            awake += usize::from(is_awake);
            never_asleep += usize::from(is_awake && now == *before);
            changes += now - std::mem::replace(before, now);
        }
        let held = self.holds.count();
        // Workers steal only before they sleep, so until then tasks may be left with a held one.
        let may_strand_tasks = self.has_new_hold && changes == 0;
        // A held worker counts as awake, so a hold that has lost its worker shows here.
        if may_strand_tasks || awake < held {
            self.holds.release_all();
        }
        self.has_new_hold = self.holds.takes_new_hold();
        let has_busy_worker = never_asleep > held;
        self.staffing.adjust(Tick { sleeps: changes / 2, has_busy_worker, has_waiting_worker });
        self.holds.set_wanted(self.staffing.on_standby());
    }

    /// Sends all workers back to work, before the watchdog goes to sleep.
    pub(super) fn end(&mut self) {
        self.staffing = Staffing::new(self.staffing.cores);
        self.holds.set_wanted(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL_COMMANDS: Tick =
        Tick { sleeps: 1_000, has_busy_worker: false, has_waiting_worker: false };

    fn after(staffing: &mut Staffing, ticks: u32, tick: Tick) -> usize {
        for _ in 0..ticks {
            staffing.adjust(tick);
        }
        staffing.at_work
    }

    #[test]
    fn small_commands_get_one_worker_and_long_work_one_for_each_core() {
        let mut staffing = Staffing::new(8);
        assert_eq!(after(&mut staffing, 20, SMALL_COMMANDS), 1);
        assert_eq!(after(&mut staffing, 3, Tick { sleeps: 10, ..SMALL_COMMANDS }), 8);
        assert_eq!(after(&mut staffing, CALM_TICKS - 1, SMALL_COMMANDS), 8);
        assert_eq!(after(&mut staffing, 20, SMALL_COMMANDS), 1);
    }

    #[test]
    fn a_worker_that_is_stuck_never_stays_alone() {
        for cores in [1, 2, 8] {
            let mut staffing = Staffing::new(cores);
            assert_eq!(after(&mut staffing, 20, SMALL_COMMANDS), 1);
            let busy = Tick { has_busy_worker: true, ..SMALL_COMMANDS };
            assert_eq!(after(&mut staffing, 1, busy), 2);
            assert_eq!(after(&mut staffing, 100, busy), cores.max(2));
            let waiting = Tick { has_waiting_worker: true, ..SMALL_COMMANDS };
            assert_eq!(after(&mut staffing, 1, waiting), cores + 1);
        }
    }
}
