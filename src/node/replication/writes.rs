//! Carries out a batch of writes to the replicas of several chapters, with `-durability=fsync`.
//!
//! One thread does all writes, and then all their syncs. Only the first of those waits for the
//! device, because the shared log takes the records of all chapters at once. A thread for each
//! chapter would cost more than its work, and would split the batch over two writes of that log.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use grapevine_executor::PendingWrites;
use grapevine_net::task;
use grapevine_replication::Output;
use parking_lot::Mutex;
use tracing::error;

use super::jobs::{Job, run_in_parallel};
use crate::registry::Registry;

/// After this time the steps that are left get a thread each. Otherwise one file that hangs would
/// hold up the other chapters of its batch.
const ONE_THREAD_MAX: Duration = Duration::from_millis(20);

/// What a job does next.
enum Step {
    Write(Job, Vec<Output>),
    End(Job, PendingWrites),
}

impl Step {
    /// Returns the job's next step, if it has one.
    fn take(self) -> Option<Self> {
        match self {
            Self::Write(job, writes) => {
                let pending = job.executor().begin_writes(&writes);
                Some(Self::End(job, pending))
            }
            Self::End(job, pending) => {
                job.executor().end_writes(pending);
                None
            }
        }
    }

    fn finish(self) {
        if let Some(last) = self.take() {
            last.take();
        }
    }
}

/// The steps that no thread has begun.
struct Steps {
    in_order: VecDeque<Step>,
    /// These need a sync of their own, such as that of a new file.
    apart: Vec<Step>,
}

/// Does `jobs`, which the driver has begun. Each has the writes to one chapter.
pub(super) async fn run(registry: &Arc<Registry>, jobs: Vec<Vec<Output>>) {
    let in_order = jobs.into_iter().map(|writes| {
        Step::Write(Job::new(registry, writes.first().and_then(Output::topic).cloned()), writes)
    });
    let steps = Arc::new(Mutex::new(Steps { in_order: in_order.collect(), apart: Vec::new() }));
    let mut one_thread = pin!(task::blocking({
        let steps = Arc::clone(&steps);
        move || take_in_order(&steps)
    }));
    let ended = match tokio::time::timeout(ONE_THREAD_MAX, &mut one_thread).await {
        Ok(ended) => ended,
        Err(_) => {
            finish_in_parallel(&steps).await;
            one_thread.await
        }
    };
    // A job that has not begun is cancelled when the process ends.
    if let Some(error) = ended.err().filter(|error| !error.is_cancelled()) {
        error!(%error, "disk operation on a replica failed");
    }
    finish_in_parallel(&steps).await;
}

/// Takes all writes first, and then the syncs that the shared log serves.
fn take_in_order(steps: &Mutex<Steps>) {
    // The lock must not be held during a step.
    let next = || steps.lock().in_order.pop_front();
    while let Some(step) = next() {
        match step.take() {
            Some(Step::End(job, pending)) if pending.needs_own_sync() => {
                steps.lock().apart.push(Step::End(job, pending));
            }
            following => steps.lock().in_order.extend(following),
        }
    }
}

/// Gives each step that is left a thread.
async fn finish_in_parallel(steps: &Mutex<Steps>) {
    let left = {
        let Steps { in_order, apart } = &mut *steps.lock();
        Vec::from_iter(in_order.drain(..).chain(apart.drain(..)))
    };
    run_in_parallel(Vec::from_iter(left.into_iter().map(|step| move || step.finish()))).await;
}
