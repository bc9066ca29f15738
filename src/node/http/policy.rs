//! `/config/policy`: the policies of all topics, on every node.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use grapevine_admin::{ApiError, BodyError, Query, Remote, discard, json, read_body, text};
use grapevine_net::task;
use grapevine_protocol::documents::{ErrorDocument, PolicyDocument};
use http::StatusCode;

use crate::config::POLICY_BYTES_MAX;
use crate::node::Node;

/// `GET`: the text of the policies. `?format=json` adds their version and origin.
pub(super) async fn show(State(node): State<Arc<Node>>, query: Query) -> Response {
    let document = node.registry.policies.document();
    if query.first("format") != Some("json") {
        return text(document.text);
    }
    let (version, origin) = (document.version, document.origin);
    json(&PolicyDocument { version, origin, text: document.text })
}

/// `PUT`: replaces the policies of all nodes.
pub(super) async fn change(
    State(node): State<Arc<Node>>,
    axum::Extension(remote): axum::Extension<Remote>,
    mut body: Body,
) -> Result<Response, ApiError> {
    let new = match read_body(&mut body, POLICY_BYTES_MAX).await {
        Ok(new) => new,
        Err(BodyError::TooLong) => {
            discard(&mut body).await;
            let why = format!("policies have at most {POLICY_BYTES_MAX} bytes");
            return Ok(refusal(StatusCode::PAYLOAD_TOO_LARGE, &why));
        }
        Err(BodyError::Broken) => return Err(ApiError::INTERNAL_ERROR),
    };
    let Ok(new) = String::from_utf8(new.to_vec()) else {
        return Ok(refusal(StatusCode::BAD_REQUEST, "the text is not UTF-8"));
    };
    let origin = format!("{} at {}", remote.0, node.options.broadcast_address);
    let registry = Arc::clone(&node.registry);
    let taken = task::blocking(move || registry.set_policies(new, &origin)).await;
    match taken.map_err(|_| ApiError::INTERNAL_ERROR)? {
        Ok(()) => Ok(text(node.registry.policies.document().text)),
        Err(error) => Ok(refusal(StatusCode::BAD_REQUEST, &error)),
    }
}

fn refusal(status: StatusCode, why: &str) -> Response {
    let mut refusal = json(&ErrorDocument { message: &format!("INVALID_VALUE: {why}") });
    *refusal.status_mut() = status;
    refusal
}
