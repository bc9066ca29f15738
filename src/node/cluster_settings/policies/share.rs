//! Exchanges policies, pauses and replication factors with other nodes.
//!
//! Every few seconds a node and a random member compare these settings, and both keep the newer
//! ones. After a change a node also calls some members at once. So a change reaches all nodes after
//! a few rounds, even nodes that were away. A node that starts asks at once.
//!
//! ```text
//! both nodes   policies | digest | if the digests differ: pauses | factors | policies | done
//! ```
//! Older builds close the stream after the first policies, which are therefore in their spelling.
//! That lacks `scope`, so a node uses them only if it does not get the second ones.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_gossip::peer_stream::POLICIES;
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::documents::MemberState;
use grapevine_protocol::stable_hash;
use rand::seq::IteratorRandom as _;
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, timeout};
use tracing::{debug, warn};

use super::Document;
use crate::exchange::{Exchange, TIME_MAX};
use crate::registry::Registry;

/// Time between two exchanges that a node begins.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(5);

/// Number of members that are told of a change at once.
pub(super) const NOTIFIED_MAX: usize = 8;

/// Most members that are told of a pause before its request is answered. They tell the others.
const AWAITED_MAX: usize = 32;

/// Time between two searches for members that have come back, in a cluster that has had a pause.
const ARRIVALS_INTERVAL: Duration = Duration::from_millis(200);

/// Longest text of pauses or of replication factors. 10,000 lines of either are shorter.
pub(super) const TEXT_BYTES_MAX: usize = 4 << 20;

/// How long publishes and new topics wait for the first exchange, since a member may hang.
const FIRST_EXCHANGE_TIME_MAX: Duration = Duration::from_secs(1);

/// How long after a start publishes wait for any other node to answer. The topics that a node has
/// must not be unavailable for all of `-init-grace` because its seeds are down.
const FIRST_SYNC_TIME_MAX: Duration = Duration::from_secs(1);

impl Registry {
    /// Holds a publish right after a start, until the node has the policies of the cluster. They
    /// may have changed while it was down, also for the topics that it has.
    #[inline] // for each publish over HTTP
    pub(crate) async fn wait_for_policies(self: &Arc<Self>) {
        if self.policies.wait_after_start.initialized() {
            return;
        }
        let wait = async || {
            if timeout(FIRST_SYNC_TIME_MAX, self.cluster().handle().first_sync()).await.is_ok() {
                self.first_exchange_of_policies().await;
            }
        };
        Box::pin(self.policies.wait_after_start.get_or_init(wait)).await;
    }

    /// Asks the other nodes for their policies, once. Call it when the cluster has answered, before
    /// a topic is created. A node that has just joined would otherwise store its first messages
    /// without the keys and ids that the policies of the cluster ask for. A node that is alone
    /// asks at a later call, when it has members.
    pub(crate) async fn first_exchange_of_policies(self: &Arc<Self>) {
        let exchange = async || {
            let members = some_members(self, NOTIFIED_MAX);
            if members.is_empty() {
                return Err(());
            }
            let mut calls = Tasks::default();
            for address in members {
                calls.spawn(exchange_with(Arc::clone(self), address));
            }
            let all = async {
                while calls.join_next().await.is_some() {}
                // Another exchange may have brought the policies, and still be applying them.
                let registry = Arc::clone(self);
                let _ = task::blocking(move || drop(registry.creating())).await;
            };
            if timeout(FIRST_EXCHANGE_TIME_MAX, all).await.is_err() {
                debug!("not all members have sent their policies in time");
            }
            Ok(())
        };
        let _ = self.policies.first_exchange.get_or_try_init(exchange).await;
    }

    /// Holds a subscription until the node has the pauses of the cluster, which may have changed
    /// while it was down. A node without seeds can ask only when the others have found it.
    pub(crate) async fn wait_for_pauses(self: &Arc<Self>) {
        self.wait_for_policies().await;
        self.first_exchange_of_policies().await;
    }

    /// Tells the other nodes of a change, and waits a moment for them to apply it. So the next
    /// request finds it at any node.
    pub(crate) async fn share_with_all(self: &Arc<Self>) {
        let calls = Vec::from_iter(
            some_members(self, AWAITED_MAX)
                .into_iter()
                .map(|address| task::spawn(exchange_with(Arc::clone(self), address))),
        );
        let all = async {
            for call in calls {
                let _ = call.await; // the regular exchanges make up for one that has failed
            }
        };
        if timeout(FIRST_EXCHANGE_TIME_MAX, all).await.is_err() {
            debug!("not all members have taken a change in time");
        }
        self.policies.changed.notify_one();
    }
}

/// Exchanges the settings, for ever.
pub(crate) async fn run(registry: Arc<Registry>) {
    let first_exchange = async {
        // The wait counts from the start, and not from the first publish.
        registry.wait_for_policies().await;
        registry.cluster().handle().first_sync().await;
        registry.first_exchange_of_policies().await;
    };
    tokio::join!(first_exchange, exchange_regularly(&registry));
}

async fn exchange_regularly(registry: &Arc<Registry>) {
    let mut streams = registry.cluster().handle().take_streams(POLICIES);
    let mut rounds = tokio::time::interval(EXCHANGE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut searches = tokio::time::interval(ARRIVALS_INTERVAL);
    searches.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut arrivals = Arrivals::default();
    loop {
        let addresses = tokio::select! {
            Some(stream) = streams.recv() => {
                task::spawn(answer(Arc::clone(registry), stream));
                continue;
            }
            _ = rounds.tick() => {
                if registry.pauses.is_unsaved() {
                    let registry = Arc::clone(registry);
                    let _ = task::blocking(move || registry.save_pauses()).await;
                }
                some_members(registry, 1)
            }
            () = registry.policies.changed.notified() => some_members(registry, NOTIFIED_MAX),
            _ = searches.tick(), if !registry.pauses.is_empty() => arrivals.find(registry),
        };
        for address in addresses {
            task::spawn(exchange_with(Arc::clone(registry), address));
        }
    }
}

/// Finds the nodes that have just come within reach. One without seeds, or one that was in a
/// network partition, does not ask for the pauses by itself.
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

async fn exchange_with(registry: Arc<Registry>, address: SocketAddr) {
    exchange(&registry, Exchange::open(registry.cluster().handle(), POLICIES, address)).await;
}

async fn answer(registry: Arc<Registry>, stream: TcpStream) {
    exchange(&registry, Exchange::answer(registry.cluster().handle(), POLICIES, stream)).await;
}

async fn exchange(registry: &Arc<Registry>, opening: impl Future<Output = io::Result<Exchange>>) {
    let exchanged = timeout(TIME_MAX, async {
        let mut stream = opening.await?;
        let older = registry.policies.document().for_older_nodes();
        let theirs = stream.swap(&older.encode()).await?;
        let rest = exchange_the_rest(registry, &mut stream).await;
        adopt(Arc::clone(registry), &theirs).await;
        rest
    });
    if let Err(error) = exchanged.await.unwrap_or_else(|late| Err(late.into())) {
        debug!(%error, "cannot exchange all settings");
    }
}

/// Exchanges the settings as this build has them, if the nodes differ in any.
async fn exchange_the_rest(registry: &Arc<Registry>, stream: &mut Exchange) -> io::Result<()> {
    let pauses = registry.pauses.text();
    let factors = registry.executor().factors_text();
    let policies = registry.policies.document().encode();
    let settings = [pauses.as_bytes(), factors.as_bytes(), &policies];
    let digest = settings.map(|bytes| stable_hash(bytes).to_be_bytes()).concat();
    if stream.swap(&digest).await? == digest {
        return Ok(());
    }
    let pauses = stream.swap_text(&pauses, TEXT_BYTES_MAX).await?;
    let factors = stream.swap_text(&factors, TEXT_BYTES_MAX).await?;
    adopt(Arc::clone(registry), &stream.swap(&policies).await?).await;
    let registry = Arc::clone(registry);
    let merged = task::blocking(move || {
        registry.merge_replication_factors(&factors);
        if registry.merge_pauses(&pauses) {
            registry.policies.changed.notify_one();
        }
    });
    merged.await.map_err(io::Error::other)?;
    // The other node may be waiting for this one to apply a pause.
    stream.swap(&[]).await.map(drop)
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

/// Puts the policies of another node in force if they are newer.
async fn adopt(registry: Arc<Registry>, frame: &[u8]) {
    let known = registry.policies.document();
    let Some(theirs) = Document::decode(frame).filter(|it| it.replaces(&known)) else { return };
    let taken = task::blocking(move || registry.adopt_policies(theirs));
    if let Ok(Err(error)) = taken.await {
        warn!(%error, "another node has policies that this build cannot read");
    }
}
