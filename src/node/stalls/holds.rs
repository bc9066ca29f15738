//! Holds workers of the runtime in tasks that block, for [`standby`](super::standby).

use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task;
use parking_lot::{Condvar, Mutex};

/// The tasks that hold workers.
pub(super) struct Holds {
    state: Mutex<State>,
    may_end: Condvar,
    /// A hold ends after this time at the latest.
    time_max: Duration,
}

#[derive(Default)]
struct State {
    wanted: usize,
    /// Tasks that were started, and have not ended.
    tasks: usize,
    /// Those of them that block.
    blocking: usize,
    /// Whether one has begun to block since that was last asked.
    has_new: bool,
    /// Grows when all holds must end.
    generation: u64,
}

impl Holds {
    pub(super) fn new(time_max: Duration) -> Self {
        Self { state: Mutex::default(), may_end: Condvar::new(), time_max }
    }

    /// Number of tasks that block.
    pub(super) fn count(&self) -> usize {
        self.state.lock().blocking
    }

    /// Returns `true` once after a task has begun to block.
    pub(super) fn takes_new_hold(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_new)
    }

    /// Ends the holds beyond `wanted`, or begins one more if there are fewer.
    pub(super) fn set_wanted(self: &Arc<Self>, wanted: usize) {
        let mut state = self.state.lock();
        state.wanted = wanted;
        if state.tasks > wanted {
            self.may_end.notify_all();
        } else if state.tasks < wanted {
            state.tasks += 1;
            drop(state);
            let holds = Arc::clone(self);
            task::spawn(async move { holds.hold() });
        }
    }

    /// Ends the present holds.
    pub(super) fn release_all(&self) {
        self.state.lock().generation += 1;
        self.may_end.notify_all();
    }

    fn hold(&self) {
        // No other worker can steal the tasks that have yielded on this one, or the task in its
        // LIFO slot. This call moves them to where others can. As a rule the worker then comes back
        // to this thread; if not, this hold has no effect.
        tokio::task::block_in_place(|| {});
        // This worker may have been the one that watched sockets and timers. A task that is started
        // outside the workers wakes another one, which takes that over and steals what is left.
        drop(task::blocking(|| drop(task::spawn(async {}))));
        let mut state = self.state.lock();
        state.blocking += 1;
        state.has_new = true;
        let generation = state.generation;
        let lasts = |it: &mut State| it.tasks <= it.wanted && it.generation == generation;
        self.may_end.wait_while_for(&mut state, lasts, self.time_max);
        state.blocking -= 1;
        state.tasks -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Instant;

    use super::*;

    fn eventually(what: &str, condition: impl Fn() -> bool) {
        let started = Instant::now();
        while !condition() {
            assert!(started.elapsed() < Duration::from_secs(120), "{what}");
            std::thread::sleep(Duration::from_micros(100));
        }
    }

    #[test]
    fn a_held_worker_keeps_no_task_from_running() {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let _inside = runtime.enter();
        let turns: Arc<[AtomicU64; 8]> = Arc::default();
        for index in 0..turns.len() {
            let turns = Arc::clone(&turns);
            task::spawn(async move {
                loop {
                    turns[index].fetch_add(1, Ordering::Relaxed);
                    tokio::task::yield_now().await;
                }
            });
        }
        let holds = Arc::new(Holds::new(Duration::from_secs(30)));
        for _ in 0..50 {
            holds.set_wanted(1);
            eventually("a worker is held", || holds.count() == 1);
            for count in turns.iter() {
                let before = count.load(Ordering::Relaxed);
                eventually("each task goes on", || count.load(Ordering::Relaxed) > before);
            }
            holds.set_wanted(0);
            eventually("the hold ends", || holds.count() == 0);
        }
    }
}
