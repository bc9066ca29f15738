//! Ends the legs of nodes that gossip finds to be down, or whose link to this node is cut.
//! [`LostMembers`] decides that. This file asks gossip, makes the calls, and closes connections.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_broker::Signal as _;
use grapevine_gateway::{CONNECT_MAX, LostMembers, MEMBERS_INTERVAL, SeenMember};
use grapevine_gossip::NodeId;
use grapevine_gossip::agent::Member;
use grapevine_net::sockets;
use grapevine_net::task::{self, Tasks};
use tokio::sync::watch;
use tracing::info;

use super::directory::Peer;
use crate::registry::Registry;

/// The lost nodes, each with an epoch.
pub(super) type Processes = LostMembers<(NodeId, u64)>;

/// Their TCP addresses, as the directory lists them.
pub(super) type Addresses = BTreeSet<String>;

/// Keeps the lists of such members, by which tunnels and the own gateway's legs end. Closes the
/// legs at the TCP port.
pub(super) async fn watch(
    registry: Arc<Registry>,
    down: watch::Sender<Processes>,
    addresses: watch::Sender<Addresses>,
) {
    loop {
        let mut members = Vec::new();
        let mut calls = Tasks::default();
        for Member { node, epoch, address, state, .. } in registry.cluster().handle().members() {
            let process = (node, epoch);
            let lacks_stream = registry.replication().lock().streams.is_missing(address);
            let member = SeenMember { process, machine: address.ip(), state, lacks_stream };
            if member.needs_call() {
                calls.spawn(async move { (!is_answered(address).await).then_some(process) });
            }
            members.push(member);
        }

        let unanswered = Vec::from_iter(calls.join_all().await.into_iter().flatten());
        let lost = down.borrow().after_look(&members, &unanswered);
        if *down.borrow() != lost {
            down.send_replace(lost.clone());
            addresses.send_replace(addresses_of(&registry, &lost));
            close_legs_from(&registry, &lost);
        }
        task::pause(registry.cluster().handle().watch_period(MEMBERS_INTERVAL)).await;
    }
}

async fn is_answered(address: SocketAddr) -> bool {
    match tokio::time::timeout(CONNECT_MAX, sockets::connect_to(address)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == std::io::ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

fn addresses_of(registry: &Registry, lost: &Processes) -> Addresses {
    let members = registry.cluster().handle().members().into_iter();
    let (lost, others): (Vec<_>, Vec<_>) =
        members.partition(|member| lost.has_process(&(member.node, member.epoch)));
    let addresses = |members: Vec<Member>| {
        let records = members.into_iter().filter_map(|member| member.record);
        Addresses::from_iter(records.map(|record| Peer::of(&record.producer).tcp))
    };
    // A new node may have the address of a lost one.
    &addresses(lost) - &addresses(others)
}

fn close_legs_from(registry: &Registry, lost: &Processes) {
    for client in registry.all_clients() {
        let Ok(remote) = client.remote_address.parse::<SocketAddr>() else { continue };
        let is_leg = !client.settings().origin.is_empty() && client.subscription().is_some();
        let is_lost = match client.gateway_process() {
            Some(process) => lost.has_process(&process),
            None => lost.has_machine(remote.ip()),
        };
        if is_leg && is_lost {
            info!(
                client = %remote,
                "closing a consumer, because its gateway's node is down or out of reach"
            );
            client.wake.close();
        }
    }
}
