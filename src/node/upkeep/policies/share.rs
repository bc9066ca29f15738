//! Exchanges policies with other nodes.
//!
//! Every few seconds a node and a random member send each other their policies, and both keep the
//! newer ones. After a change a node also calls some members at once. So a change reaches all nodes
//! after a few rounds, even nodes that were away.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_gossip::side::POLICIES;
use grapevine_net::task;
use rand::seq::IteratorRandom as _;
use tokio::time::MissedTickBehavior;
use tracing::{debug, warn};

use super::Document;
use crate::node::registry::Registry;
use crate::node::upkeep::exchange::{accept, call};

/// Time between two exchanges that a node begins.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(5);

/// Number of members that are told of a change at once.
const TOLD_MAX: usize = 8;

/// Exchanges policies, for ever.
pub(in crate::node) async fn run(registry: Arc<Registry>) {
    let mut streams = registry.cluster.handle().take_streams(POLICIES);
    let mut rounds = tokio::time::interval(EXCHANGE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let own = || (Arc::clone(&registry), registry.policies.document().encode());
    loop {
        let calls = tokio::select! {
            Some(stream) = streams.recv() => {
                let (registry, own) = own();
                task::spawn(async move {
                    let theirs = accept(registry.cluster.handle(), POLICIES, stream, &own).await;
                    adopt(registry, theirs).await;
                });
                continue;
            }
            _ = rounds.tick() => 1,
            () = registry.policies.changed.notified() => TOLD_MAX,
        };
        for address in some_members(&registry, calls) {
            let (registry, own) = own();
            task::spawn(async move {
                let theirs = call(registry.cluster.handle(), POLICIES, address, &own).await;
                adopt(registry, theirs).await;
            });
        }
    }
}

/// Addresses of random members that are alive.
fn some_members(registry: &Registry, count: usize) -> Vec<SocketAddr> {
    let handle = registry.cluster().handle();
    let (me, members) = (handle.identity().0, handle.members());
    let others = members.iter().filter(|member| member.node != me && member.state == "alive");
    others.map(|member| member.address).sample(&mut rand::rng(), count)
}

/// Puts the policies of another node in force if they are newer.
async fn adopt(registry: Arc<Registry>, exchanged: io::Result<(NodeId, Vec<u8>)>) {
    let theirs = match exchanged.map(|(_, frame)| Document::decode(&frame)) {
        Ok(Some(theirs)) if theirs > registry.policies.document() => theirs,
        Ok(_) => return,
        Err(error) => return debug!(%error, "no exchange of policies"),
    };
    let taken = task::blocking(move || registry.adopt_policies(theirs));
    if let Ok(Err(error)) = taken.await {
        warn!(%error, "another node has policies that this build cannot read");
    }
}
