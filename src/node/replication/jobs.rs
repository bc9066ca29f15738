//! Runs the jobs that the driver has begun. A job ends by itself, because its driver may be
//! replaced meanwhile.

use std::sync::Arc;

use grapevine_executor::Executor;
use grapevine_net::task;
use grapevine_protocol::TopicName;
use tracing::error;

use crate::registry::Registry;

/// Ends a job, also in a panic. Its topic goes on, if it was blocked for that job.
struct End<'a> {
    registry: &'a Registry,
    topic: TopicName,
}

impl Drop for End<'_> {
    fn drop(&mut self) {
        let Self { registry, topic } = self;
        let mut state = registry.replication().lock();
        if state.driver.end_job(topic) && state.core.is_blocked(topic) {
            state.core.unblock_topic(registry.clock().moment(), topic);
            registry.replication().wake_driver();
        }
    }
}

/// Does a job for `topic` on this thread.
pub(super) fn run(
    registry: &Registry,
    topic: Option<TopicName>,
    work: impl FnOnce(Executor<'_, Registry>),
) {
    let _end = topic.map(|topic| End { registry, topic });
    work(registry.executor());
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
