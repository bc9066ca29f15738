//! Announces the node bits of this node's message ids, and changes them if an earlier member has
//! the same.

use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task;
use tracing::info;

use crate::registry::Registry;

/// Time between two checks. A clash appears when a node joins, or when a partition heals.
const PERIOD: Duration = Duration::from_secs(1);

/// Compares the bits with those of the members, for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    let regularly = async {
        loop {
            review(&registry);
            task::pause(registry.cluster().handle().watch_period(PERIOD)).await;
        }
    };
    // The first publishes wait for the cluster's answer, and should get the final bits.
    let after_join = async {
        registry.cluster().handle().first_sync().await;
        review(&registry);
    };
    tokio::join!(regularly, after_join);
}

fn review(registry: &Registry) {
    let (gossip, ids) = (registry.cluster().handle(), registry.ids());
    let bits = ids.node_bits();
    if let Some(redraw) = gossip.redraw_id_bits(bits, rand::random()) {
        ids.set_node_bits(redraw.bits);
        info!(
            member = %redraw.member,
            old = format!("{bits:04x}"),
            new = format!("{:04x}", redraw.bits),
            "an earlier member ends its message ids in the same bits; this node now uses others"
        );
    }
    gossip.announce_id_bits(ids.node_bits());
}
