//! `/drain` and `/undrain`.

use std::num::NonZeroU64;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_http::{ApiError, Outcome, Query, json};
use serde::Serialize;

use crate::node::Node;
use crate::node::upkeep::drain::Unfinished;

/// Progress of a drain.
#[derive(Debug, Serialize)]
struct DrainDocument {
    draining: bool,
    exit_when_empty: bool,
    unfinished: u64,
    left: Vec<Unfinished>,
    /// Messages in this node's replicas that the remaining nodes do not have often enough yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    awaiting_replicas: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// `GET /drain`: whether the node drains, and what is left.
pub(super) async fn show(State(node): State<Arc<Node>>) -> Response {
    document(&node)
}

/// `POST /drain?exit_when_empty=true`. Without the parameter, the current value stays.
pub(super) async fn begin(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let exits_when_empty = match query.first("exit_when_empty") {
        None => None,
        Some("false" | "0") => Some(false),
        Some("true" | "1" | "") => Some(true),
        Some(_) => return Err(ApiError::bad_request("INVALID_EXIT_WHEN_EMPTY")),
    };
    node.registry.begin_drain(exits_when_empty);
    Ok(document(&node))
}

/// `DELETE /drain`, `POST /undrain`.
pub(super) async fn end(State(node): State<Arc<Node>>) -> Response {
    node.registry.end_drain();
    document(&node)
}

fn document(node: &Node) -> Response {
    let registry = &node.registry;
    // Read before the messages are counted: during a drain their number can only shrink.
    let draining = registry.drain.is_on();
    let left = registry.unfinished();
    let awaiting_replicas = registry.replication.messages_to_hand_over();
    json(&DrainDocument {
        draining,
        exit_when_empty: registry.drain.exits_when_empty(),
        unfinished: left.iter().map(|left| left.messages).sum(),
        left,
        awaiting_replicas: NonZeroU64::new(awaiting_replicas),
        warning: registry.drain_warning(),
    })
}
