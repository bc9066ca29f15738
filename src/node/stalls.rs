//! Keeps tasks going while threads wait for a device: the runner of [`grapevine_storage::Wait`].
//!
//! A thread that will wait first hands its tasks to another one. That costs more than an append to
//! the page cache, so such work is done in place, in a slot. There is one worker more than there
//! are slots. A watchdog wakes that worker while slots are taken. If work stays in its slot, the
//! disk counts as slow, and all work hands its tasks over first.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::Thread;
use std::time::{Duration, Instant};

use grapevine_net::task;
use grapevine_storage::Wait;
use tokio::runtime::{Builder, Runtime};
use tracing::warn;

/// Time between two looks of the watchdog.
const TICK: Duration = Duration::from_millis(10);

/// Time for which the disk counts as slow after work has stayed in its slot.
const SLOW_FOR: Duration = Duration::from_secs(1);

/// Ticks in one slot after which the log has a line, and the shortest time between two such lines.
const TOLD_AFTER: (u32, Duration) = (100, Duration::from_secs(60));

/// Most threads that wait at once, as in Go. Each connection needs one at most.
const THREADS_MAX: usize = 10_000;

static WATCH: OnceLock<Watch> = OnceLock::new();
static IS_SLOW: AtomicBool = AtomicBool::new(false);

struct Watch {
    /// Each counts up when it is taken and when it is left, so it is odd in between.
    slots: Box<[Slot]>,
    watchdog: Thread,
    is_asleep: AtomicBool,
}

/// A cache line of its own.
#[derive(Default)]
#[repr(align(128))]
struct Slot(AtomicU64);

/// Leaves its slot, also in a panic.
struct Taken<'a>(&'a Slot);

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Relaxed);
    }
}

/// Makes the runtime of a server, and starts its watchdog. A process has one.
pub(crate) fn runtime() -> io::Result<Runtime> {
    let wanted = std::env::var("TOKIO_WORKER_THREADS").ok().and_then(|text| text.parse().ok());
    let cores = wanted.or_else(|| std::thread::available_parallelism().ok()).map_or(1, usize::from);
    let runtime = Builder::new_multi_thread()
        .worker_threads(cores + 1)
        .max_blocking_threads(THREADS_MAX)
        .enable_all()
        .build()?;
    let handle = runtime.handle().clone();
    let watchdog = std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        let _runtime = handle.enter();
        WATCH.wait().keep_watch();
    })?;
    let slots = (0..cores).map(|_| Slot::default()).collect();
    WATCH.get_or_init(|| Watch {
        slots,
        watchdog: watchdog.thread().clone(),
        is_asleep: false.into(),
    });
    grapevine_storage::set_runner(run);
    Ok(runtime)
}

/// Whether appends, reads or the locks of topics have lately waited for the disk.
pub(super) fn is_slow() -> bool {
    IS_SLOW.load(Relaxed)
}

/// Returns when the disk is slow, after two ticks at the earliest.
pub(super) async fn slow() {
    tokio::time::sleep(2 * TICK).await;
    while !is_slow() {
        tokio::time::sleep(TICK).await;
    }
}

fn run(wait: Wait, work: &mut dyn FnMut()) {
    let slot = WATCH.get().filter(|_| wait == Wait::Unlikely).and_then(Watch::take_slot);
    if slot.is_some() && !is_slow() { work() } else { tokio::task::block_in_place(work) }
}

impl Watch {
    fn take_slot(&self) -> Option<Taken<'_>> {
        let slot = self
            .slots
            .iter()
            .find(|slot| slot.0.load(Relaxed) & 1 == 0 && slot.0.fetch_or(1, SeqCst) & 1 == 0)?;
        if self.is_asleep.load(SeqCst) {
            self.watchdog.unpark();
        }
        Some(Taken(slot))
    }

    fn counts(&self) -> Vec<u64> {
        self.slots.iter().map(|slot| slot.0.load(SeqCst)).collect()
    }

    fn keep_watch(&self) {
        let (mut slow_until, mut tell_from, mut ticks) = (Instant::now(), Instant::now(), 0);
        loop {
            let before = self.counts();
            std::thread::sleep(TICK);
            let (after, now) = (self.counts(), Instant::now());
            let has_stayed = before.iter().zip(&after).any(|(a, b)| a == b && a & 1 == 1);
            ticks = if has_stayed { ticks + 1 } else { 0 };
            if has_stayed {
                slow_until = now + SLOW_FOR;
            }
            IS_SLOW.store(now < slow_until, Relaxed);
            if ticks >= TOLD_AFTER.0 && now >= tell_from {
                tell_from = now + TOLD_AFTER.1;
                warn!("the disk is slow; clients that need it wait");
            }
            if after.iter().any(|count| count & 1 == 1) {
                // The worker that waits may be the one that watched sockets and timers. Any new
                // task wakes another, which takes that over.
                task::spawn(async {});
            } else if before == after && !is_slow() {
                self.is_asleep.store(true, SeqCst);
                if self.counts() == after {
                    std::thread::park();
                }
                self.is_asleep.store(false, SeqCst);
            }
        }
    }
}
