//! The timer of the lease that a node needs for its homes and replicas.

use std::sync::Arc;
use std::time::Duration;

use crate::registry::Registry;

/// Time between two renewals of the lease.
pub(crate) const RENEWAL_PERIOD: Duration = Duration::from_millis(250);

/// Renews the lease for ever, once it is needed. The driver cannot do that, because it waits for
/// disks.
pub(crate) async fn renew_lease(registry: Arc<Registry>) {
    registry.replication().lease_needed().await;
    loop {
        registry.executor().renew_lease();
        tokio::time::sleep(RENEWAL_PERIOD).await;
    }
}
