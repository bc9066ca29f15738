//! Exchanges the settings of the cluster with other nodes.
//!
//! Every few seconds a node and a random member compare their tables, and both keep the newer
//! entries. After a change a node also calls some members at once, and it calls each node that
//! comes within reach. A node that starts asks before it serves clients.
//!
//! ```text
//! both nodes   revision and cluster id | the steps of a `Comparison` | done
//! ```
//! While two nodes agree, an exchange costs only the hashes of the first step. A member of release
//! 0.6.0 that fetches the policies sends an empty frame in the place of the revision, and gets
//! [whole sections](super::sections).
//!
//! A node waits for its first exchange before it creates a topic, or serves a publish or a
//! subscription.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_config::parse_policies;
use grapevine_executor::EXCHANGE_PERIOD;
use grapevine_gossip::NodeId;
use grapevine_gossip::peer_stream::POLICIES;
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::documents::MemberState;
use grapevine_replication::{
    COMPARISON_BYTES_MAX, Compared, Comparison, Entry, Queue, RemoteSettings, Subject,
};
use rand::seq::IteratorRandom as _;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, timeout};
use tracing::{debug, warn};

use super::{merge, sections};
use crate::exchange::{Exchange, TIME_MAX};
use crate::registry::Registry;

/// Number of members that are told of a change at once.
pub(super) const NOTIFIED_MAX: usize = 8;

/// Shortest time between two such calls. A script with many requests would otherwise make each node
/// call the others after every one.
const NOTIFICATION_INTERVAL: Duration = Duration::from_millis(100);

/// Most members that are told of a request before it is answered. They tell the others.
const AWAITED_MAX: usize = 32;

/// How long a request waits for them, since a member may hang.
pub(crate) const SHARE_WAIT: Duration = Duration::from_secs(1);

/// Time between two searches for members that have come back, in a cluster that has settings.
const ARRIVALS_INTERVAL: Duration = Duration::from_millis(200);

/// A search reads all members, so its interval grows by that time for each so many of them. Several
/// nodes call each arrival, and it waits only for the first.
const MEMBERS_PER_INTERVAL: usize = 32;
const ARRIVALS_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The beginning of the first frame of a node that asks for a comparison.
pub(super) const REVISION: [u8; 1] = [1];

/// Exchanges the settings with the other nodes, and waits up to `wait` for both sides to apply
/// them. So the next request finds a change at any node. Returns whether all members have it.
pub(crate) async fn with_all(registry: &Arc<Registry>, wait: Duration) -> bool {
    let (are_all_called, silent) = call_all(registry, wait).await;
    are_all_called && silent.is_empty()
}

/// The members that count as running, but do not complete an exchange in time.
pub(crate) async fn silent_members(registry: &Arc<Registry>) -> BTreeSet<NodeId> {
    call_all(registry, SHARE_WAIT).await.1
}

/// Calls the running members. Returns whether that was all members, and which have not confirmed.
async fn call_all(registry: &Arc<Registry>, wait: Duration) -> (bool, BTreeSet<NodeId>) {
    let handle = registry.cluster().handle();
    let me = handle.identity().0;
    let mut nodes = handle.members();
    nodes.retain(|it| it.node != me && (it.stores_messages() || it.state != MemberState::Alive));
    let running = nodes.iter().filter(|member| member.state != MemberState::Down);
    let called = running.sample(&mut rand::rng(), AWAITED_MAX);
    let are_all_called = called.len() == nodes.len();

    let (results, mut ended) = mpsc::channel(AWAITED_MAX);
    let mut silent = BTreeSet::new();
    for member in called {
        silent.insert(member.node);
        let (node, results) = (member.node, results.clone());
        let call = call(Arc::clone(registry), member.address);
        // The exchange goes on after the wait.
        task::spawn(async move { _ = results.send(call.await.then_some(node)).await });
    }
    drop(results);

    let confirmations = async {
        while let Some(confirmed) = ended.recv().await {
            if let Some(node) = confirmed {
                silent.remove(&node);
            }
        }
    };
    _ = timeout(wait, confirmations).await;
    (are_all_called, silent)
}

/// Exchanges the settings with one member. Returns whether this node has applied that one's.
pub(crate) async fn with_member(registry: &Arc<Registry>, node: NodeId) -> bool {
    let members = registry.cluster().handle().members();
    let Some(member) = members.iter().find(|member| member.node == node) else { return false };
    call(Arc::clone(registry), member.address).await
}

/// Exchanges the settings, for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    let ask = async {
        // The wait counts from the start, and not from the first publish.
        registry.wait_for_policies().await;
        registry.cluster().handle().first_sync().await;
        registry.wait_for_first_exchange().await;
    };
    let first_exchange = async {
        registry.first_exchange_wanted().await;
        let mut calls = Tasks::default();
        for address in some_members(&registry, NOTIFIED_MAX) {
            calls.spawn(call(Arc::clone(&registry), address));
        }
        while calls.join_next().await.is_some() {}
        registry.end_first_exchange();
    };
    tokio::join!(ask, first_exchange, exchange_regularly(&registry));
}

async fn exchange_regularly(registry: &Arc<Registry>) {
    let mut streams = registry.cluster().handle().take_streams(POLICIES);
    let mut rounds = tokio::time::interval(EXCHANGE_PERIOD);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut searches = tokio::time::interval(ARRIVALS_INTERVAL);
    searches.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut notifications = tokio::time::interval(NOTIFICATION_INTERVAL);
    notifications.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut has_news = false;
    let mut arrivals = Arrivals::default();
    let mut has_settings = registry.read_settings(|settings| !settings.is_empty());
    loop {
        let addresses = tokio::select! {
            Some(stream) = streams.recv() => {
                task::spawn(answer(Arc::clone(registry), stream));
                continue;
            }
            _ = rounds.tick() => { forget_deleted_names(registry); some_members(registry, 1) }
            () = registry.next_change_of_settings() => {
                if !std::mem::replace(&mut has_settings, true) {
                    // The present members hear of the first change anyway, and are no arrivals.
                    arrivals.find(registry);
                }
                forget_deleted_names(registry);
                registry.with_settings(|executor| executor.save_cluster_settings()).await;
                has_news = true;
                continue;
            }
            _ = notifications.tick(), if has_news => {
                has_news = false;
                notifications.reset();
                some_members(registry, NOTIFIED_MAX)
            }
            _ = searches.tick(), if has_settings => {
                searches.reset_after(search_interval(arrivals.known.len()));
                arrivals.find(registry)
            }
        };
        for address in addresses {
            let call = call(Arc::clone(registry), address);
            task::spawn(async { _ = call.await });
        }
    }
}

fn forget_deleted_names(registry: &Registry) {
    let names = registry.cluster().handle().names_of_absent_members();
    for queue in names.iter().filter_map(|(topic, channel)| Queue::parse(topic, channel.as_deref()))
    {
        registry.executor().forget_if_deleted(&queue);
    }
}

/// Finds the nodes that have just come within reach. One without seeds, or one that was in a
/// network partition, does not ask for the settings by itself.
#[derive(Default)]
struct Arrivals {
    /// The nodes that were alive at the last search, each with its epoch.
    known: BTreeSet<(NodeId, u64)>,
}

impl Arrivals {
    /// The addresses to call. In a large cluster only a few nodes call each arrival.
    fn find(&mut self, registry: &Registry) -> Vec<SocketAddr> {
        let handle = registry.cluster().handle();
        let me = handle.identity().0;
        let mut nodes = handle.members();
        nodes.retain(|member| {
            member.stores_messages() && member.node != me && member.state == MemberState::Alive
        });
        let alive = nodes.iter().map(|member| (member.node, member.epoch)).collect();
        let known = std::mem::replace(&mut self.known, alive);
        let chosen = nodes.iter().sample(&mut rand::rng(), NOTIFIED_MAX).into_iter();
        let arrived = chosen.filter(|member| !known.contains(&(member.node, member.epoch)));
        arrived.map(|member| member.address).collect()
    }
}

/// The time between two searches for arrivals among so many members.
fn search_interval(members: usize) -> Duration {
    let steps = u32::try_from(1 + members / MEMBERS_PER_INTERVAL).unwrap_or(u32::MAX);
    (ARRIVALS_INTERVAL * steps).min(ARRIVALS_INTERVAL_MAX)
}

/// Addresses of random members that are alive.
pub(super) fn some_members(registry: &Registry, count: usize) -> Vec<SocketAddr> {
    let handle = registry.cluster().handle();
    let me = handle.identity().0;
    let members = handle.members();
    let others =
        members.iter().filter(|member| member.node != me && member.state == MemberState::Alive);
    others.map(|member| member.address).sample(&mut rand::rng(), count)
}

/// Returns whether both nodes have applied the settings of the other.
pub(super) async fn call(registry: Arc<Registry>, address: SocketAddr) -> bool {
    exchange(&registry, Exchange::open(registry.cluster().handle(), POLICIES, address)).await
}

async fn answer(registry: Arc<Registry>, stream: TcpStream) {
    exchange(&registry, Exchange::answer(registry.cluster().handle(), POLICIES, stream)).await;
}

/// Returns whether both nodes have applied the settings of the other.
async fn exchange(
    registry: &Arc<Registry>,
    opening: impl Future<Output = io::Result<Exchange>>,
) -> bool {
    let exchanged = timeout(TIME_MAX, async {
        let mut stream = opening.await?;
        let (cluster, merges) = registry.cluster().handle().cluster_id_and_merges();
        let greeting = stream.swap(&merge::greeting(cluster)).await?;
        merge::check_greeting(&greeting, cluster)?;
        let wants_sections = greeting.is_empty();
        if merges > 0 {
            let noted = registry.with_settings(move |executor| executor.note_merges(merges));
            noted.await.ok_or(io::ErrorKind::Interrupted)?;
        }
        let theirs = match wants_sections {
            true => swap_whole_sections(registry, &mut stream).await?,
            false => compare(registry, &mut stream).await?,
        };
        if let Some(mut theirs) = theirs {
            theirs.entries.retain(is_readable);
            let own = Arc::clone(registry);
            let merged = registry.with_settings(move |executor| {
                merge::join_policies(&own, &theirs);
                executor.merge_settings(theirs)
            });
            merged.await.and_then(Result::ok).ok_or(io::ErrorKind::Interrupted)?;
            // The other node may be waiting for this one to apply a request.
            stream.swap(&[]).await?;
        }
        Ok(())
    });
    let exchanged: io::Result<_> = exchanged.await.unwrap_or_else(|late| Err(late.into()));
    exchanged.inspect_err(|error| debug!(%error, "cannot exchange the settings")).is_ok()
}

/// Returns the other node's entries where the two tables differ; `None` if they are equal.
async fn compare(
    registry: &Arc<Registry>,
    stream: &mut Exchange,
) -> io::Result<Option<RemoteSettings>> {
    let mut comparison = Comparison::default();
    loop {
        let step = registry.with_settings(|executor| {
            executor.note_membership();
            let own = executor.settings_message(&comparison);
            (comparison, own)
        });
        let (step, own) = step.await.ok_or(io::ErrorKind::Interrupted)?;
        let theirs = stream.swap_long(&own, COMPARISON_BYTES_MAX).await?;
        match step.receive(&own, &theirs).map_err(io::Error::other)? {
            Compared::Equal => return Ok(None),
            Compared::Next(next) => comparison = next,
            Compared::Differs(theirs) => return Ok(Some(theirs)),
        }
    }
}

/// The same for a node that has asked for whole sections.
async fn swap_whole_sections(
    registry: &Arc<Registry>,
    stream: &mut Exchange,
) -> io::Result<Option<RemoteSettings>> {
    let own = registry.with_settings(|executor| {
        executor.note_membership();
        executor.encode_settings()
    });
    let own = own.await.ok_or(io::ErrorKind::Interrupted)?;
    let entries = sections::swap(stream, &own).await?;
    Ok(entries.map(|entries| RemoteSettings { entries, horizon: 0 }))
}

pub(super) fn is_readable((_, entry): &(Subject, Entry)) -> bool {
    let Some(Err(error)) = entry.policies().map(|it| parse_policies(it.text())) else {
        return true;
    };
    warn!(%error, "another node has policies that this build cannot read");
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_is_searched_less_often() {
        let milliseconds = [0, 30, 100, 10_000].map(|members| search_interval(members).as_millis());
        assert_eq!(milliseconds, [200, 200, 800, 1_000]);
    }
}
