//! Takes the steps of a retry or a cancellation at this node, and waits between them.

use std::io;
use std::sync::Arc;

use grapevine_broker::JobChange;
use grapevine_executor::{JobOutcome, JobRequest};
use grapevine_net::task;

use super::Topic;

/// A change that is under way.
pub(crate) struct RunningChange {
    topic: Arc<Topic>,
    request: JobRequest,
}

impl RunningChange {
    pub(crate) fn new(topic: Arc<Topic>, change: JobChange) -> Self {
        let request = topic.registry.executor().begin_job_request(&topic, change);
        Self { topic, request }
    }

    pub(crate) const fn request(&self) -> &JobRequest {
        &self.request
    }

    /// Takes the next step.
    ///
    /// # Errors
    ///
    /// When the log cannot be read, or the journal cannot be written.
    pub(crate) async fn step(mut self) -> io::Result<Self> {
        self.topic.unlocked().await;
        let stepping = task::blocking(move || {
            let executor = self.topic.registry.executor();
            executor.step_job_request(&self.topic, &mut self.request).map(|()| self)
        });
        stepping.await.map_err(io::Error::other)?
    }

    /// The outcome after the last step. `None`: the replicas have yet to answer.
    pub(crate) fn outcome(&mut self) -> Option<JobOutcome> {
        self.topic.registry.executor().end_job_request(&self.topic, &mut self.request)
    }
}
