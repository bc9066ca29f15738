//! Fetches the policies for a node that cannot read its own, before it loads any topic.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::peer_stream::POLICIES;
use grapevine_net::task::Tasks;
use grapevine_replication::{
    COMPARISON_BYTES_MAX, ClusterSettings, Compared, Comparison, Entry, Subject,
};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::share::{NOTIFIED_MAX, REVISION, is_readable, some_members};
use crate::exchange::Exchange;
use crate::registry::Registry;

/// How long a start waits for a node that has policies.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(10);

/// How long one member may take. Lookups, and nodes that are starting, do not answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// Time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The newest policies of some members; `None` if none has sent any in time. A member that never
/// had policies does not count: it may have joined while this node was down.
pub(super) async fn newest(registry: &Arc<Registry>) -> Option<Entry> {
    let end = Instant::now() + WAIT_MAX;
    // The first member that is known may not be the one with the newest policies.
    let _ = timeout(ANSWER_TIME_MAX, registry.cluster().handle().first_sync()).await;
    while Instant::now() < end {
        let mut calls = Tasks::default();
        for address in some_members(registry, NOTIFIED_MAX) {
            let registry = Arc::clone(registry);
            calls.spawn(async move {
                let asked = timeout(ANSWER_TIME_MAX, ask(&registry, address)).await;
                let asked = asked.unwrap_or_else(|late| Err(late.into()));
                asked.inspect_err(|error| debug!(%address, %error, "cannot fetch policies")).ok()?
            });
        }
        let mut newest = None;
        while let Some(called) = calls.join_next().await {
            newest = newest.max(called.ok().flatten());
        }
        if newest.is_some() {
            return newest;
        }
        sleep(RETRY_INTERVAL).await;
    }
    None
}

/// Goes through an exchange with nothing to offer, and returns the member's policies. The other
/// settings are left for later, because this node has not read its own yet.
async fn ask(registry: &Registry, address: SocketAddr) -> io::Result<Option<Entry>> {
    let mut stream = Exchange::open(registry.cluster().handle(), POLICIES, address).await?;
    stream.swap(&REVISION).await?;

    let nothing = ClusterSettings::default();
    let mut comparison = Comparison::default();
    let settings = loop {
        let own = comparison.message(&nothing);
        let theirs = stream.swap_long(&own, COMPARISON_BYTES_MAX).await?;
        match comparison.receive(&own, &theirs).map_err(io::Error::other)? {
            Compared::Equal => return Ok(None),
            Compared::Next(next) => comparison = next,
            Compared::Differs(settings) => break settings,
        }
    };
    let mut entries = settings.entries.into_iter().filter(is_readable);
    Ok(entries.find(|(subject, _)| *subject == Subject::Policies).map(|(_, entry)| entry))
}
