//! `/health/serving`: readiness for a load balancer that publishers and consumers share.
//!
//! Kubernetes has one readiness for all services of a pod. Publishers should avoid a node that
//! takes no messages, and consumers lose nothing by that: they get its messages through the others.
//! But if no node takes messages, consumers must get in, because only they can free the space.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use grapevine_http::plain;
use grapevine_net::task::Tasks;
use grapevine_protocol::Moment;
use http::StatusCode;
use tokio::time::timeout;

use crate::Node;
use crate::gateway::Gateway;
use crate::gateway::relay::ATTEMPTS_MAX;
use crate::troubles::alone::is_alone;

/// How long after its start a node waits for its cluster before it serves alone. The DNS of
/// Kubernetes usually caches a missing name for 30 s.
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);

/// Longest search for a node that is ready. Kubernetes probes time out after a second.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(600);

/// `OK`, or 503 and why clients should go to other nodes.
pub(super) async fn serving(State(node): State<Arc<Node>>) -> Response {
    match why_not_serving(&node).await {
        None => plain(StatusCode::OK, "OK"),
        Some(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

async fn why_not_serving(node: &Node) -> Option<String> {
    let registry = &node.registry;
    if !registry.startup().is_over() {
        return Some(registry.startup().text());
    }
    if node.gateway.is_stopping() {
        return Some("EXITING".to_owned());
    }
    if let Some(reason) = registry.cluster().handle().why_shut_out() {
        return Some(format!("NOK - {reason}"));
    }
    if registry.clock().moment().since(Moment::default()) < JOIN_TIME_MAX
        && !registry.others_may_store()
        && let Some(reason) = why_not_joined(node).await
    {
        return Some(format!("JOINING: {reason}"));
    }
    if let Some(reason) = registry.why_catching_up() {
        return Some(reason);
    }
    let reason = registry.why_not_ready()?;
    let others_store = registry.others_may_store() || is_another_node_ready(&node.gateway).await;
    others_store.then_some(reason)
}

/// Why the node refuses publishes for lack of replicas, if other nodes could store them.
pub(super) async fn why_cut_off(node: &Node) -> Option<String> {
    let reason = node.registry.why_no_replicas()?;
    let others_store =
        node.registry.others_may_store() || is_another_node_ready(&node.gateway).await;
    others_store.then_some(reason)
}

/// Why the node may not have found its cluster yet.
async fn why_not_joined(node: &Node) -> Option<String> {
    if node.options.gossip.seed_addresses.is_empty() {
        return None;
    }
    let gossip = node.registry.cluster().handle();
    if let Some(trouble) = gossip.troubles().into_iter().next() {
        return Some(trouble);
    }
    if timeout(Duration::ZERO, gossip.first_sync()).await.is_err() {
        return Some("no seed has answered yet".to_owned());
    }
    // A name that DNS has cached with only this node's address makes it seem the first of all.
    let alone = "this node is alone, and has no other node for the replicas of new messages";
    is_alone(&node.registry).then(|| alone.to_owned())
}

/// Whether another node takes publishes. Gossip tells only which nodes drain, so they are asked.
async fn is_another_node_ready(gateway: &Gateway) -> bool {
    let search = async {
        let peers = gateway.directory().peers().await;
        let mut asking = Tasks::default();
        for peer in peers.iter().filter(|peer| !peer.http.is_empty()).take(ATTEMPTS_MAX) {
            let http = gateway.http().clone();
            let url = format!("http://{}/health/ready", peer.http);
            asking.spawn(async move { http.get(&url, &[]).await });
        }
        while let Some(answer) = asking.join_next().await {
            if matches!(answer, Ok(Ok(answer)) if answer.status == 200) {
                return true;
            }
        }
        false
    };
    timeout(SEARCH_TIME_MAX, search).await.unwrap_or(false)
}
