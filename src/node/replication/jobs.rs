//! Runs the jobs that the driver has begun. A job ends by itself, because its driver may be
//! replaced meanwhile.

use std::sync::Arc;

use grapevine_executor::Executor;
use grapevine_net::task;
use grapevine_protocol::TopicName;
use tracing::error;

use crate::registry::Registry;

/// A job that has begun. Dropping it ends it, also in a panic. Its topic then goes on, if it was
/// blocked for that job.
pub(super) struct Job {
    registry: Arc<Registry>,
    topic: Option<TopicName>,
}

impl Job {
    pub(super) fn new(registry: &Arc<Registry>, topic: Option<TopicName>) -> Self {
        Self { registry: Arc::clone(registry), topic }
    }

    pub(super) fn executor(&self) -> Executor<'_, Registry> {
        self.registry.executor()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let Self { registry, topic: Some(topic) } = self else { return };
        let mut state = registry.replication().lock();
        if state.driver.end_job(topic) && state.core.is_blocked(topic) {
            state.core.unblock_topic(registry.clock().moment(), topic);
            registry.replication().wake_driver();
        }
    }
}

/// Does a job for `topic` on this thread.
pub(super) fn run(
    registry: &Arc<Registry>,
    topic: Option<TopicName>,
    work: impl FnOnce(Executor<'_, Registry>),
) {
    work(Job::new(registry, topic).executor());
}

/// The same for any thread.
pub(super) fn detached<W: FnOnce(Executor<'_, Registry>) + Send>(
    registry: &Arc<Registry>,
    topic: Option<TopicName>,
    work: W,
) -> impl FnOnce() + Send + use<W> {
    let registry = Arc::clone(registry);
    move || run(&registry, topic, work)
}

/// Gives each job a thread, and waits for all of them.
pub(super) async fn run_in_parallel(jobs: Vec<impl FnOnce() + Send + 'static>) {
    for job in Vec::from_iter(jobs.into_iter().map(task::blocking)) {
        // A job that has not begun is cancelled when the process ends.
        if let Some(error) = job.await.err().filter(|error| !error.is_cancelled()) {
            error!(%error, "disk operation on a replica failed");
        }
    }
}
