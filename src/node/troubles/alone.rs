//! Warns if a node that should replicate its messages finds no other node.

use std::sync::Arc;
use std::time::Duration;

use grapevine_config::Safety;
use grapevine_net::task;
use tracing::{info, warn};

use crate::registry::Registry;

/// Checks in a row, one each second, before the log warns. Nodes often start one after the other.
const CHECKS_ALONE_MIN: u32 = 3;

const INTERVAL: Duration = Duration::from_secs(1);

/// The most replicas that a topic of this node should have.
fn replicas_wanted(registry: &Registry) -> u8 {
    registry.default_replication_factor().max(registry.most_replicas())
}

/// Whether this node has no other node for its replicas.
pub(crate) fn is_alone(registry: &Registry) -> bool {
    replicas_wanted(registry) > 1
        && registry.startup().is_over()
        && !registry.cluster().handle().has_other_nodes()
}

/// A sentence for the operator, if this node is alone. With `-safety`, one node is a valid cluster.
pub(crate) fn why_alone(registry: &Registry) -> Option<String> {
    let has_safety = registry.replication().safety() != Safety::Process;
    (!has_safety && is_alone(registry)).then(|| {
        let replicas = replicas_wanted(registry);
        format!(
            "this node is alone, so new messages have 1 replica instead of {replicas}; start \
             another node, or check -gossip-seed-address"
        )
    })
}

/// Logs when the node is alone, and when that ends.
pub(crate) async fn run(registry: Arc<Registry>) {
    let mut checks_alone = 0_u32;
    loop {
        task::pause(INTERVAL).await;
        let Some(sentence) = why_alone(&registry) else {
            if std::mem::take(&mut checks_alone) >= CHECKS_ALONE_MIN {
                info!("this node is no longer alone");
            }
            continue;
        };
        checks_alone = checks_alone.saturating_add(1);
        if checks_alone == CHECKS_ALONE_MIN {
            warn!("{sentence}");
        }
    }
}
