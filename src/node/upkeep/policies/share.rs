//! Exchanges policies with other nodes.
//!
//! Every few seconds a node and a random member send each other their policies, and both keep the
//! newer ones. After a change a node also calls some members at once. So a change reaches all nodes
//! after a few rounds, even nodes that were away. A node that starts asks at once.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_config::reads_all_spellings;
use grapevine_gossip::NodeId;
use grapevine_gossip::side::POLICIES;
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::documents::MemberState;
use rand::seq::IteratorRandom as _;
use tokio::time::{MissedTickBehavior, timeout};
use tracing::{debug, warn};

use super::Document;
use crate::node::registry::Registry;
use crate::node::upkeep::exchange::{accept, call};

/// Time between two exchanges that a node begins.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(5);

/// Number of members that are told of a change at once.
const NOTIFIED_MAX: usize = 8;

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
            if timeout(FIRST_SYNC_TIME_MAX, self.cluster.handle().first_sync()).await.is_ok() {
                self.first_exchange_of_policies().await;
            }
        };
        Box::pin(self.policies.wait_after_start.get_or_init(wait)).await;
    }

    /// Asks the other nodes for their policies, once. Call it when the cluster has answered, before
    /// a topic is created. A node that has just joined would otherwise store its first messages
    /// without the keys and ids that the policies of the cluster ask for.
    pub(crate) async fn first_exchange_of_policies(self: &Arc<Self>) {
        let exchange = async || {
            let mut calls = Tasks::default();
            for address in some_members(self, NOTIFIED_MAX) {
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
        };
        self.policies.first_exchange.get_or_init(exchange).await;
    }
}

/// Exchanges policies, for ever.
pub(in crate::node) async fn run(registry: Arc<Registry>) {
    let first_exchange = async {
        // The wait counts from the start, and not from the first publish.
        registry.wait_for_policies().await;
        registry.cluster.handle().first_sync().await;
        registry.first_exchange_of_policies().await;
    };
    tokio::join!(first_exchange, exchange_regularly(&registry));
}

async fn exchange_regularly(registry: &Arc<Registry>) {
    let mut streams = registry.cluster.handle().take_streams(POLICIES);
    let mut rounds = tokio::time::interval(EXCHANGE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let calls = tokio::select! {
            Some(stream) = streams.recv() => {
                let registry = Arc::clone(registry);
                task::spawn(async move {
                    let own = |node| frame_for(&registry, node);
                    let theirs = accept(registry.cluster.handle(), POLICIES, stream, own).await;
                    adopt(registry, theirs).await;
                });
                continue;
            }
            _ = rounds.tick() => 1,
            () = registry.policies.changed.notified() => NOTIFIED_MAX,
        };
        for address in some_members(registry, calls) {
            task::spawn(exchange_with(Arc::clone(registry), address));
        }
    }
}

async fn exchange_with(registry: Arc<Registry>, address: SocketAddr) {
    let own = |node| frame_for(&registry, node);
    let theirs = call(registry.cluster.handle(), POLICIES, address, own).await;
    adopt(registry, theirs).await;
}

/// The policies as `node` can read them. A node whose version is not known yet may be an older one,
/// and must not take its first messages without policies.
fn frame_for(registry: &Registry, node: NodeId) -> Vec<u8> {
    let members = registry.cluster().handle().members();
    let record = members.iter().find(|it| it.node == node).and_then(|it| it.record.as_ref());
    let document = registry.policies.document();
    match record {
        Some(record) if reads_all_spellings(&record.producer.version) => document.encode(),
        _ => document.for_older_nodes().encode(),
    }
}

/// Addresses of random members that are alive.
fn some_members(registry: &Registry, count: usize) -> Vec<SocketAddr> {
    let handle = registry.cluster().handle();
    let me = handle.identity().0;
    let members = handle.members();
    let others =
        members.iter().filter(|member| member.node != me && member.state == MemberState::Alive);
    others.map(|member| member.address).sample(&mut rand::rng(), count)
}

/// Puts the policies of another node in force if they are newer.
async fn adopt(registry: Arc<Registry>, exchanged: io::Result<(NodeId, Vec<u8>)>) {
    let theirs = match exchanged.map(|(_, frame)| Document::decode(&frame)) {
        Ok(Some(theirs)) if theirs.replaces(&registry.policies.document()) => theirs,
        Ok(_) => return,
        Err(error) => return debug!(%error, "cannot exchange policies"),
    };
    let taken = task::blocking(move || registry.adopt_policies(theirs));
    if let Ok(Err(error)) = taken.await {
        warn!(%error, "another node has policies that this build cannot read");
    }
}
