//! Warns if clients or other nodes cannot reach this node at the addresses that it announces.

use std::net::UdpSocket;
use std::sync::Arc;

use grapevine_net::sockets;
use tracing::warn;

use crate::config::Options;

/// Looks up `-broadcast-address`. That may take seconds, so the start does not wait for it.
pub(crate) async fn check(options: Arc<Options>) {
    let address = &options.broadcast_address;
    let Ok(found) = sockets::resolve(&super::lookupd::host_port(address, 0)).await else {
        return warn!(
            address,
            "consumers are sent to a name that has no address here; set -broadcast-address"
        );
    };
    let gossip = &options.gossip;
    let is_own = found.iter().any(|address| UdpSocket::bind(address).is_ok());
    if !is_own && !gossip.seed_addresses.is_empty() && gossip.advertise_address.0.is_none() {
        warn!(
            address,
            "clients reach this node through NAT; other hosts need -gossip-advertise-address"
        );
    }
}
