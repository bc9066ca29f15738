//! Switches homes on for a real node: the timer of its lease, and the move of its homes at a stop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use grapevine_executor::HOME_MOVE_MAX;
use tokio::time::Instant;
use tracing::warn;

use crate::node::registry::Registry;

/// Time between two renewals of the lease.
const RENEWAL_PERIOD: Duration = Duration::from_millis(250);

/// Time between two looks at homes that move.
const POLL_PERIOD: Duration = Duration::from_millis(10);

impl Registry {
    /// Gives homes to the topics that need one. Call this once all topics and chapters are loaded.
    pub(crate) fn start_homes(&self) {
        let _creation = self.creating();
        self.replication.has_homes.store(true, Ordering::Release);
        self.apply_home_policies();
    }

    /// Follows a change of the policies. The caller keeps topics from being created.
    pub(crate) fn apply_home_policies(&self) {
        if !self.replication.has_homes.load(Ordering::Acquire) {
            return;
        }
        let policies = self.policies.policies();
        if policies.has_homes() {
            self.activate_replication();
            self.replication.needs_lease.notify_one();
        }
        self.executor().set_home_policies(policies);
    }
}

/// Renews the lease for ever, once a policy needs it. The driver cannot do that, because it waits
/// for disks.
pub(crate) async fn renew_lease(registry: Arc<Registry>) {
    registry.replication.needs_lease.notified().await;
    loop {
        registry.executor().renew_lease();
        tokio::time::sleep(RENEWAL_PERIOD).await;
    }
}

/// Moves this node's homes to other nodes, because it stops. A home that takes too long stays.
pub(crate) async fn leave_homes(registry: &Registry, deadline: Instant) {
    if !registry.replication.is_active() {
        return;
    }
    registry.executor().leave_homes();
    let moved = async {
        while !registry.executor().has_left_homes() {
            tokio::time::sleep(POLL_PERIOD).await;
        }
    };
    if tokio::time::timeout_at(deadline.min(Instant::now() + HOME_MOVE_MAX), moved).await.is_err() {
        warn!("topics with in_order or once could not be handed over in time; keep this disk");
    }
}
