//! Starts the driver, and starts another one if it hangs.
//!
//! The driver reads and writes the page cache on its own thread, because a change of threads would
//! cost each message more than that. So it cannot give up a call that does not return. Instead, the
//! topics of its unfinished jobs are [blocked](grapevine_replication::Replicator::block_topic), and
//! a new driver goes on with all other topics.

use std::sync::Arc;
use std::time::Duration;

use grapevine_executor::{DISK_WATCH_PERIOD, UPDATES_PERIOD};
use grapevine_net::task::{self, Tasks};
use tracing::debug;

use super::driver;
use crate::background::IDLE_PERIOD;
use crate::registry::Registry;

/// A driver that has work, and does not get further in this time, is replaced.
const STEP_MAX: Duration = UPDATES_PERIOD;

/// Most drivers that were replaced and still hang. If yet another one hangs, the whole disk seems
/// to. The node then falls silent, so that other nodes stop waiting for it on all topics at once.
const HANGING_MAX: usize = 4;

/// Keeps a driver running for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    let replication = registry.replication();
    let mut drivers = Tasks::default();
    let first = replication.lock().driver.replace();
    drivers.spawn(driver::run(Arc::clone(&registry), first));
    let mut busy_at_step = None;
    loop {
        let is_calm = busy_at_step.is_none() && driver::is_resting(&registry);
        if !replication.is_active() {
            task::pause(IDLE_PERIOD).await;
        } else if is_calm {
            task::pause(DISK_WATCH_PERIOD).await;
        } else {
            tokio::time::sleep(STEP_MAX).await;
        }
        while drivers.try_join_next().is_some() {}
        let state = &mut *replication.lock();
        let is_busy = state.core.has_work()
            || state.driver.jobs().iter().any(|topic| !state.core.is_blocked(topic));
        let before = std::mem::replace(&mut busy_at_step, is_busy.then(|| state.driver.steps()));
        if is_busy && before == busy_at_step && drivers.len() <= HANGING_MAX {
            for topic in state.driver.jobs() {
                debug!(%topic, "a topic waits for its disk; the others go on without it");
                state.core.block_topic(registry.clock().moment(), topic);
            }
            busy_at_step = None;
            drivers.spawn(driver::run(Arc::clone(&registry), state.driver.replace()));
        }
    }
}
