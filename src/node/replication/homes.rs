//! Switches homes on for a real node, and runs the timer of its lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::registry::Registry;

/// Time between two renewals of the lease.
const RENEWAL_PERIOD: Duration = Duration::from_millis(250);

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
