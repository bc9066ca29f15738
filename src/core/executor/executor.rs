//! The [`Executor`] itself. It is only a reference to its host; the other modules add its methods.

use grapevine_replication::Input;

use crate::places::Places;
use crate::{ExecutorState, Host};

/// Works on the replicas of a host. Several threads may use one each, for different chapters.
#[derive(Debug)]
pub struct Executor<'a, H> {
    host: &'a H,
}

impl<H> Clone for Executor<'_, H> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<H> Copy for Executor<'_, H> {}

impl<'a, H: Host> Executor<'a, H> {
    /// The executor of `host`.
    pub const fn new(host: &'a H) -> Self {
        Self { host }
    }

    pub(crate) const fn host(self) -> &'a H {
        self.host
    }

    pub(crate) fn state(self) -> &'a ExecutorState<H::Topic> {
        self.host.executor_state()
    }

    pub(crate) fn places(self) -> &'a Places<H::Topic> {
        self.state().places()
    }

    /// Passes an input to the replicator, and has its outputs carried out.
    pub fn submit(self, input: Input<'_>) {
        self.answer(input);
        self.host.wake_driver();
    }

    /// Passes the answer to an output to the replicator. The driver is awake then.
    pub(crate) fn answer(self, input: Input<'_>) {
        let now = self.host.now().mono;
        self.host.replicator().handle(now, input);
    }
}
