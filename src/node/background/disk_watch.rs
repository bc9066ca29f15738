//! The task that notices a disk that hangs. It never waits for the disk itself.

use std::sync::Arc;
use std::time::Duration;

use grapevine_executor::DISK_WATCH_PERIOD;
use grapevine_net::task;

use super::IDLE_PERIOD;
use crate::registry::Registry;
use crate::stalls;

/// A node is unhealthy after this time at the latest, even if a failover waits longer.
const HEALTHY_WAIT_MAX: Duration = Duration::from_secs(20);

/// Watches the disk for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    let replication = registry.replication();
    let timeout = replication.hang_timeout().min(HEALTHY_WAIT_MAX);
    loop {
        let period = if replication.is_active() { DISK_WATCH_PERIOD } else { IDLE_PERIOD };
        task::pause(period).await;
        let waited = stalls::longest_wait(period);
        registry.health().set_hanging(waited >= timeout);
        if registry.executor().note_disk_wait(waited) {
            replication.close_streams(registry.clock().moment());
        }
        if replication.lock().core.has_stepped_down() {
            stalls::close_waiting_clients(period);
        }
    }
}
