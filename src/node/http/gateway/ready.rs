//! `/health/ready` of a gateway: whether a load balancer should send clients here.
//!
//! A node's own probe asks whether it takes publishes. A gateway whose node is full stays ready,
//! because it passes publishes on, and because consumers must get in to free the space.
//! One that is cut off from the other nodes is not ready, because it has nobody to pass them to.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use grapevine_http::plain;
use grapevine_net::sockets;
use grapevine_net::task::{self, Tasks};
use http::StatusCode;
use tokio::time::timeout;

use super::{GatewayBackend, PortState};
use crate::Node;
use crate::gateway::Gateway;
use crate::gateway::lookups::IfLate;
use crate::gateway::relay::ATTEMPTS_MAX;
use crate::http::serving::why_cut_off;

/// Longest search for a node that no lookup confirms. Kubernetes probes time out after a second.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(600);

/// Time between two looks whether a gateway with consumers is cut off.
const CUT_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// `OK`, or 503 and why not.
pub(super) async fn ready(State(state): State<Arc<PortState>>) -> Response {
    let gateway = &state.backend.gateway;
    let reason = match &state.backend.node {
        _ if gateway.is_stopping() => Some("EXITING".to_owned()),
        Some(node) => why_not_ready(node).await,
        None => (!finds_a_node(gateway).await).then(|| "NOK - no node is reachable".to_owned()),
    };
    match reason {
        None => plain(StatusCode::OK, "OK"),
        Some(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

/// Tells the gateway's consumers whether it is cut off, until it stops.
///
/// The probe also fails during a drain and a join. But such a gateway reaches all nodes, and a
/// consumer that it closed might wait a minute for its next lookup.
pub(crate) async fn watch_for_cut(backend: GatewayBackend) {
    let gateway = &backend.gateway;
    let watching = async {
        loop {
            task::pause(CUT_CHECK_PERIOD).await;
            let has_consumers = gateway.metrics().consumers.get() > 0;
            gateway.set_cut_off(has_consumers && is_cut_off(&backend).await);
        }
    };
    tokio::select! {
        () = watching => {}
        () = gateway.stopping() => {}
    }
}

async fn is_cut_off(backend: &GatewayBackend) -> bool {
    let Some(node) = &backend.node else { return !finds_a_node(&backend.gateway).await };
    node.registry.cluster().handle().why_shut_out().is_some() || why_cut_off(node).await.is_some()
}

async fn why_not_ready(node: &Node) -> Option<String> {
    // A draining node will leave. If all nodes drain, their consumers still need a way in.
    if node.registry.is_draining() && !node.gateway.directory().peers().await.is_empty() {
        return Some("DRAINING".to_owned());
    }
    if let Some(reason) = node.registry.cluster().handle().why_shut_out() {
        return Some(format!("NOK - {reason}"));
    }
    if let Some(reason) = node.registry.why_catching_up() {
        return Some(reason);
    }
    why_cut_off(node).await
}

/// Whether a lookup lists a node, or else a node that is known accepts a connection.
async fn finds_a_node(gateway: &Gateway) -> bool {
    let listing = gateway.directory().listing(None, IfLate::GoOn).await.unwrap_or_default();
    if !listing.nodes.is_empty() || listing.members.iter().any(|it| it.draining && !it.is_down()) {
        return true;
    }
    let search = async {
        let mut connecting = Tasks::default();
        for peer in gateway.directory().peers().await.into_iter().take(ATTEMPTS_MAX) {
            connecting.spawn(async move { sockets::connect(&peer.tcp, SEARCH_TIME_MAX).await });
        }
        while let Some(connected) = connecting.join_next().await {
            if matches!(connected, Ok(Ok(_))) {
                return true;
            }
        }
        false
    };
    timeout(SEARCH_TIME_MAX, search).await.unwrap_or(false)
}
