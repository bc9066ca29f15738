//! `/config/policy`: the policies of all topics, on every node.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use grapevine_config::{POLICY_BYTES_MAX, check_new_policies};
use grapevine_http::{ApiError, BodyError, Outcome, Query, Remote, discard, json, read_body, text};
use grapevine_protocol::documents::{ErrorDocument, PolicyDocument};
use grapevine_protocol::text_of_file;
use grapevine_replication::PolicyText;
use http::StatusCode;

use crate::Node;

/// `GET`: the text of the policies. `?format=json` adds their version and origin.
pub(super) async fn show(State(node): State<Arc<Node>>, query: Query) -> Response {
    let (version, policies) = node.registry.policy_text();
    if query.first("format") != Some("json") {
        return text(policies.text().to_owned());
    }
    json(&PolicyDocument {
        version,
        origin: policies.origin().to_owned(),
        text: policies.text().to_owned(),
    })
}

/// `PUT`: replaces the policies of all nodes.
pub(super) async fn change(
    State(node): State<Arc<Node>>,
    axum::Extension(remote): axum::Extension<Remote>,
    mut body: Body,
) -> Outcome {
    let new = match read_body(&mut body, POLICY_BYTES_MAX).await {
        Ok(new) => new,
        Err(BodyError::TooLong) => {
            discard(&mut body).await;
            let why = format!("policies may have at most {POLICY_BYTES_MAX} bytes");
            return Ok(refusal(StatusCode::PAYLOAD_TOO_LARGE, &why));
        }
        Err(BodyError::Broken) => return Err(ApiError::INTERNAL_ERROR),
    };
    let new = text_of_file(&new).map_err(|error| error.to_string());
    match new.and_then(|new| check(&node, &new).map(|()| new)) {
        Ok(new) => replace(&node, &remote, new).await,
        Err(error) => Ok(refusal(StatusCode::BAD_REQUEST, &error)),
    }
}

/// Checks that a text is valid, and that it keeps the node's `safety`.
fn check(node: &Node, text: &str) -> Result<(), String> {
    check_new_policies(text)?;
    node.options.safety.check_policies(text)
}

/// `DELETE`: removes the policies of all nodes. The answer is their text, so that they can be
/// restored.
pub(super) async fn remove(
    State(node): State<Arc<Node>>,
    axum::Extension(remote): axum::Extension<Remote>,
) -> Outcome {
    let (_, before) = node.registry.policy_text();
    replace(&node, &remote, String::new()).await.map(|_| text(before.text().to_owned()))
}

async fn replace(node: &Node, remote: &Remote, new: String) -> Outcome {
    let origin = format!("{} at {}", remote.0, node.options.broadcast_address);
    let policies = PolicyText::new(new.clone(), &origin);
    let taken = node.registry.with_settings(|executor| executor.set_policies(policies)).await;
    super::cluster::answer_of(taken, "TOO_MANY_SETTINGS").map(|()| text(new))
}

fn refusal(status: StatusCode, why: &str) -> Response {
    let mut refusal = json(&ErrorDocument { message: &format!("INVALID_VALUE: {why}") });
    *refusal.status_mut() = status;
    refusal
}
