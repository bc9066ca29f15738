//! Keeps tasks going while threads wait for a device: the runner of [`grapevine_storage::Wait`].
//!
//! A thread that will wait first hands its tasks to another one. That costs more than an append to
//! the page cache, so such work is done in place, in a slot. There is one worker more than there
//! are slots. A watchdog wakes that worker while slots are taken. If work stays in its slot, and
//! not for lack of a processor, the disk counts as slow, and all work hands its tasks over first.
//!
//! This is what Go's scheduler does for a system call:
//!
//! - Syncs, and making, opening and removing files, hand their tasks over first (`block_in_place`).
//! - Appends, reads and waits for locks take one of as many slots as there are cores, and stay. So
//!   does one sync for publishers, if the last one took less than 1 ms.
//! - Without a free slot, and for 1 s after the disk was found slow, they hand over first too.
//!
//! The disk is slow if an append or a read has stayed in its slot for 10 ms, or if a wait for a
//! lock or a sync has lasted 500 ms. A thread that only lacks a processor does not count; Linux
//! tells the two apart in `/proc`.
//!
//! So the cores stay plain functions under one lock, and no caller needs to know which of them
//! touch a file. A thread for the disk, or a change of threads for each append, would cost each
//! message a context switch. A second runtime for probes would leave the clients of other topics
//! waiting.
//!
//! Work that stays in its slot can hold up one other task: that in its worker's LIFO slot, which
//! tokio lets no other worker steal. This needs a crowd, since only a task from the global queue
//! runs before that one.

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::thread::Thread;
use std::time::{Duration, Instant};

use grapevine_net::task;
use grapevine_storage::Wait;
use tokio::runtime::{Builder, Runtime};
use tracing::warn;

pub(crate) use self::clients::{DiskWait, close_waiting_clients, watch_client};
use self::operations::Operation;
pub(crate) use self::operations::longest_wait;
use self::standby::Standby;

mod clients;
mod holds;
mod operations;
mod standby;
mod thread_state;

/// Time between two checks of the watchdog.
const TICK: Duration = Duration::from_millis(10);

/// Time for which the disk counts as slow after work has stayed in its slot.
const SLOW_FOR: Duration = Duration::from_secs(1);

/// A wait for a lock or for a sync means a slow disk only if it lasts this long. The thread that
/// is waited for may lack a processor for a shorter time, and healthy syncs vary as much.
pub(super) const BRIEF_MAX: Duration = Duration::from_millis(500);

/// A wait that lasts this long is logged.
const LOG_AFTER: Duration = Duration::from_secs(1);

/// Shortest time between two such lines.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// Most threads that wait at once, as in Go. Clients wait as tasks, so this limits the number of
/// topics whose files hang.
const THREADS_MAX: usize = 10_000;

thread_local! {
    /// Whether this thread has a slot. Waits within that one need no other.
    static IS_IN_SLOT: Cell<bool> = const { Cell::new(false) };
    /// How often this thread has run out of tasks.
    static SLEEPS: Cell<u64> = const { Cell::new(0) };
}

static WATCH: OnceLock<Watch> = OnceLock::new();
static IS_SLOW: AtomicBool = AtomicBool::new(false);

struct Watch {
    slots: Box<[Slot]>,
    watchdog: Thread,
    is_asleep: AtomicBool,
    /// Milliseconds of the longest wait that tasks have reported since the last tick.
    reported_ms: AtomicU64,
}

/// Has a cache line of its own.
#[derive(Default)]
#[repr(align(128))]
struct Slot {
    /// Counts up when the slot is taken and when it is left, so it is odd in between.
    count: AtomicU64,
    /// The system's id of the thread in the slot.
    thread: AtomicU32,
    /// Whether the thread is in a [`Wait::Brief`].
    is_brief: AtomicBool,
}

impl Slot {
    /// Whether work that has been in this slot for `stayed` waits for the disk.
    fn waits_for_disk(&self, stayed: Duration) -> bool {
        // Where the state of threads is unknown, a short stay may be for lack of a processor.
        let is_unsure = self.is_brief.load(Relaxed) || !thread_state::IS_KNOWN;
        let is_long = stayed >= if is_unsure { BRIEF_MAX } else { TICK };
        is_long && !thread_state::is_runnable(self.thread.load(Relaxed))
    }
}

/// Leaves its slot, also in a panic.
struct SlotGuard<'a>(&'a Slot);

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        IS_IN_SLOT.set(false);
        self.0.count.fetch_add(1, Relaxed);
    }
}

/// Makes the runtime of a server, and starts its watchdog. A process has one.
pub fn runtime() -> io::Result<Runtime> {
    let wanted = std::env::var("TOKIO_WORKER_THREADS").ok().and_then(|text| text.parse().ok());
    let cores = wanted.or_else(|| std::thread::available_parallelism().ok()).map_or(1, usize::from);
    let runtime = Builder::new_multi_thread()
        .worker_threads(cores + 1)
        .max_blocking_threads(THREADS_MAX)
        .on_thread_park(|| SLEEPS.set(SLEEPS.get() + 1))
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
        reported_ms: 0.into(),
    });
    grapevine_storage::set_runner(run);
    Ok(runtime)
}

/// Whether appends, reads or the locks of topics have lately waited for the disk.
pub(super) fn is_slow() -> bool {
    IS_SLOW.load(Relaxed)
}

/// How often this worker has run out of tasks. Two tasks that get the same number were probably
/// ready at the same time.
pub(super) fn sleeps() -> u64 {
    SLEEPS.get()
}

/// Returns when the disk is slow, after two ticks at the earliest.
pub(super) async fn slow() {
    tokio::time::sleep(2 * TICK).await;
    while !is_slow() {
        tokio::time::sleep(TICK).await;
    }
}

/// Reports that a task has waited for a lock for `waited`, which is at least [`BRIEF_MAX`].
pub(super) fn report_wait(waited: Duration) {
    if let Some(watch) = WATCH.get() {
        watch.reported_ms.fetch_max(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX), SeqCst);
        watch.watchdog.unpark();
    }
}

fn run(wait: Wait, work: &mut dyn FnMut()) {
    // A wait for a lock is long whenever its holder has much to do.
    let _operation = (wait != Wait::Brief).then(Operation::begin);
    if IS_IN_SLOT.get() {
        return work();
    }
    let slot = WATCH.get().filter(|_| wait != Wait::Likely).and_then(|it| it.take_slot(wait));
    if slot.is_some() && !is_slow() { work() } else { tokio::task::block_in_place(work) }
}

impl Watch {
    fn take_slot(&self, wait: Wait) -> Option<SlotGuard<'_>> {
        let takes = |slot: &&Slot| {
            slot.count.load(Relaxed) & 1 == 0 && slot.count.fetch_or(1, SeqCst) & 1 == 0
        };
        let slot = self.slots.iter().find(takes)?;
        slot.thread.store(thread_state::current_id(), Relaxed);
        slot.is_brief.store(wait == Wait::Brief, Relaxed);
        IS_IN_SLOT.set(true);
        if self.is_asleep.load(SeqCst) {
            self.watchdog.unpark();
        }
        Some(SlotGuard(slot))
    }

    fn counts(&self) -> Vec<u64> {
        self.slots.iter().map(|slot| slot.count.load(SeqCst)).collect()
    }

    fn keep_watch(&self) {
        let mut standby = Standby::new(self.slots.len());
        let mut slow_until = Instant::now();
        let mut log_from = Instant::now();
        // Counted in ticks, so that time in which the whole process stood still is left out.
        let mut stayed = vec![Duration::ZERO; self.slots.len()];
        loop {
            let before = self.counts();
            std::thread::sleep(TICK);
            let after = self.counts();
            let mut longest = Duration::from_millis(self.reported_ms.swap(0, SeqCst));
            for (index, slot) in self.slots.iter().enumerate() {
                let has_stayed = before[index] == after[index] && after[index] & 1 == 1;
                stayed[index] = if has_stayed { stayed[index] + TICK } else { Duration::ZERO };
                // The count is read again: the thread may have gone on to sleep for lack of work.
                if slot.waits_for_disk(stayed[index]) && slot.count.load(SeqCst) == after[index] {
                    longest = longest.max(stayed[index]);
                }
            }
            let now = Instant::now();
            if !longest.is_zero() {
                slow_until = now + SLOW_FOR;
            }
            IS_SLOW.store(now < slow_until, Relaxed);
            if longest >= LOG_AFTER && now >= log_from {
                log_from = now + LOG_PERIOD;
                warn!("the disk is slow; clients that need it wait");
            }
            standby.tick(is_slow() || stayed.iter().any(|time| !time.is_zero()));
            if after.iter().any(|count| count & 1 == 1) {
                // The worker that waits may be the one that watched sockets and timers. Any new
                // task wakes another, which takes that over.
                task::spawn(async {});
            } else if before == after && !is_slow() {
                standby.end();
                self.is_asleep.store(true, SeqCst);
                if self.counts() == after {
                    std::thread::park();
                }
                self.is_asleep.store(false, SeqCst);
            }
        }
    }
}
