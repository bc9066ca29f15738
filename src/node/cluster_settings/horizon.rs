//! Moves the horizon of the cluster's settings, once no expected node can need the entries before
//! it. The other nodes learn of the new horizon with their next exchange.

use std::sync::Arc;
use std::time::Duration;

use grapevine_protocol::documents::MemberState;
use grapevine_replication::RemoteSettings;
use tokio::time::sleep;

use super::share::call;
use crate::registry::Registry;

/// Time from the start to the first review. The members have joined by then.
const FIRST_REVIEW: Duration = Duration::from_secs(10);

/// Longest time between two reviews. A review that drops anything writes all settings.
const REVIEW_PERIOD: Duration = Duration::from_secs(6 * 3600);

/// Reviews the settings now and then, for ever. `has_messages_away` tells whether an absent node
/// has messages without replicas, which a deletion must still reach.
pub(crate) async fn run(registry: Arc<Registry>, has_messages_away: impl Fn() -> bool) {
    let registry = &registry;
    let kept_for = registry.replication().deletions_kept_for();
    sleep(FIRST_REVIEW).await;
    loop {
        // An emptying keeps the dedup ids from before it away, for as long as these would count.
        let longest_once = registry.policies().iter().filter_map(|it| it.rules.once).max();
        let age = kept_for.max(longest_once.unwrap_or_default());
        let age = registry.settings().clock_steps.with_skipped_time(age, registry.now());
        let horizon = registry.with_settings(move |executor| executor.review_settings(age)).await;
        // This node first gets the entries of all others, and then all others get these.
        if let Some(horizon) = horizon.flatten()
            && !has_messages_away()
            && exchange_with_all(registry).await
            && exchange_with_all(registry).await
        {
            let raised = RemoteSettings { entries: Vec::new(), horizon };
            registry.with_settings(|executor| executor.merge_settings(raised)).await;
        }
        sleep(REVIEW_PERIOD).await;
    }
}

/// Returns whether every expected node has exchanged its settings with this one.
async fn exchange_with_all(registry: &Arc<Registry>) -> bool {
    let gossip = registry.cluster().handle();
    let me = gossip.identity().0;
    let is_missing = registry.replication().misses_expected_node(registry.clock().moment());
    if !gossip.has_found_cluster() || is_missing {
        return false;
    }
    for member in gossip.members().iter().filter(|it| it.node != me) {
        if member.state == MemberState::Down
            || member.stores_messages() && !call(Arc::clone(registry), member.address).await
        {
            return false;
        }
    }
    true
}
