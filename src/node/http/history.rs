//! `/history`: the last hour or day at this node. `grapevine_admin::history` sums it over nodes.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_admin::history::Request;
use grapevine_http::{ApiError, Query, json};
use grapevine_net::task;

use crate::Node;

/// `GET /history`
pub(super) async fn show(
    State(node): State<Arc<Node>>,
    query: Query,
) -> Result<Response, ApiError> {
    let request = Request::of(&query)?;
    let answer = task::blocking(move || {
        let registry = &node.registry;
        json(&node.history.answer(registry, &request, registry.clock().now()))
    });
    answer.await.map_err(|_| ApiError::INTERNAL_ERROR)
}

/// `GET /history/usage`
pub(super) async fn usage(State(node): State<Arc<Node>>) -> Result<Response, ApiError> {
    let answer = task::blocking(move || json(&node.history.usage()));
    answer.await.map_err(|_| ApiError::INTERNAL_ERROR)
}
