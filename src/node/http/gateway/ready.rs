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
use grapevine_net::task::Tasks;
use http::StatusCode;
use tokio::time::timeout;

use super::PortState;
use crate::Node;
use crate::gateway::Gateway;
use crate::gateway::lookups::IfLate;
use crate::gateway::relay::ATTEMPTS_MAX;
use crate::http::serving::why_cut_off;

/// Longest search for a node that no lookup confirms. Kubernetes probes time out after a second.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(600);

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
