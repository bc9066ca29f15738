//! The task that creates the channels which this node has missed.

use std::sync::Arc;
use std::time::Duration;

use grapevine_net::task;

use crate::registry::Registry;

/// Time between two tries while a topic cannot be saved.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Creates each missed channel as soon as gossip reports it, for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    let gossip = registry.cluster().handle();
    loop {
        let missed = gossip.missed_channels().await;
        if missed.is_empty() {
            continue;
        }

        // The cluster may have deleted or emptied some of them since.
        registry.wait_for_settings().await;
        let count = missed.len();
        let taken = registry.with_settings(move |it| it.take_missed_channels(&missed)).await;
        let taken = taken.unwrap_or_default();
        gossip.write(|own| {
            for channel in &taken {
                own.settle_missed(channel);
            }
        });
        if taken.len() < count {
            task::pause(RETRY_PAUSE).await;
        }
    }
}
