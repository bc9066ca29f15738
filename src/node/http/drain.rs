//! `/drain` and `/undrain`.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use grapevine_admin::words::counted;
use grapevine_executor::Need;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::task;
use serde::Serialize;

use crate::Node;
use crate::health::DISK_HANGS;

/// Longest wait of an answer for the disk. `grapevine drain` waits 5 s.
const DISK_WAIT_MAX: Duration = Duration::from_secs(3);

/// Progress of a drain.
#[derive(Debug, Serialize)]
struct DrainDocument {
    draining: bool,
    exit_when_empty: bool,
    /// Whether the drain is complete, so that the node may be removed.
    drained: bool,
    unfinished: u64,
    left: Vec<Messages>,
    /// Messages in this node's replicas that the remaining nodes do not have often enough yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    awaiting_replicas: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    /// What other nodes still need of this one, a sentence each.
    waits_for: Vec<String>,
    /// Finished messages that only this node may be able to replay.
    retained: Vec<Messages>,
}

/// A number of messages in a topic, or in one of its channels.
#[derive(Debug, Serialize)]
struct Messages {
    topic: String,
    channel: Option<String>,
    messages: u64,
}

/// `GET /drain`: whether the node drains, and what is left.
pub(super) async fn show(State(node): State<Arc<Node>>) -> Response {
    saved_document(node).await
}

/// `POST /drain?exit_when_empty=true`. Without the parameter, the current value stays.
pub(super) async fn begin(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let exits_when_empty = match query.first("exit_when_empty") {
        None => None,
        Some("false" | "0") => Some(false),
        Some("true" | "1" | "") => Some(true),
        Some(_) => return Err(ApiError::bad_request("INVALID_EXIT_WHEN_EMPTY")),
    };
    node.drain.begin(exits_when_empty);
    Ok(saved_document(node).await)
}

/// `DELETE /drain`, `POST /undrain`. That takes the lock of each topic, so it needs the disk.
pub(super) async fn end(State(node): State<Arc<Node>>) -> Outcome {
    if node.registry.health().is_hanging() {
        return Err(ApiError::unavailable("DISK_HANGS"));
    }
    let ending = Arc::clone(&node);
    task::blocking(move || ending.drain.end()).await.map_err(|_| ApiError::INTERNAL_ERROR)?;
    Ok(saved_document(node).await)
}

/// Saves the state of the drain, and counts what is left. Both may wait for the disk, and the
/// answer does not wait long.
async fn saved_document(node: Arc<Node>) -> Response {
    if !node.registry.health().is_hanging() {
        let counting = Arc::clone(&node);
        let counted = task::blocking(move || {
            counting.drain.save();
            document(&counting)
        });
        if let Ok(Ok(document)) = tokio::time::timeout(DISK_WAIT_MAX, counted).await {
            return document;
        }
    }
    json(&DrainDocument {
        draining: node.registry.is_draining(),
        exit_when_empty: node.drain.exits_when_empty(),
        drained: false,
        unfinished: node.registry.backlog().unfinished,
        left: Vec::new(),
        awaiting_replicas: None,
        warning: node.drain.warning(),
        waits_for: vec![DISK_HANGS.to_owned()],
        retained: Vec::new(),
    })
}

fn document(node: &Node) -> Response {
    let registry = &node.registry;
    // Read before the messages are counted: during a drain their number can only shrink.
    let draining = registry.is_draining();
    let drained = node.drain.is_complete();
    let executor = registry.executor();
    let needs = executor.needs();
    let left = Vec::from_iter(executor.unfinished().into_iter().map(|it| Messages {
        topic: it.topic.to_string(),
        channel: it.channel.map(|name| name.to_string()),
        messages: it.messages,
    }));
    let retained = executor.retained().into_iter().map(|(topic, messages)| Messages {
        topic: topic.to_string(),
        channel: None,
        messages,
    });
    let awaiting_replicas = needs.iter().find_map(|need| match need {
        Need::Replicas(messages) => NonZeroU64::new(*messages),
        _ => None,
    });
    json(&DrainDocument {
        draining,
        exit_when_empty: node.drain.exits_when_empty(),
        drained,
        unfinished: left.iter().map(|left| left.messages).sum(),
        left,
        awaiting_replicas,
        warning: node.drain.warning(),
        waits_for: needs.iter().map(sentence).collect(),
        retained: retained.collect(),
    })
}

fn sentence(need: &Need) -> String {
    match need {
        Need::Export(messages) => format!(
            "{} must go to consumers or to another node",
            counted(*messages, "unreplicated message")
        ),
        Need::Replicas(messages) => {
            format!("{} must get replicas on other nodes", counted(*messages, "message"))
        }
        Need::Node(absent) => {
            let name = absent.address.clone().unwrap_or_else(|| absent.node.to_string());
            format!(
                "{name} must get replicas, but is not running (if it will not return, run \
                 `grapevine members forget {name}`)"
            )
        }
        Need::DiskSpace => "a node is out of disk space (`grapevine status` names it)".to_owned(),
        Need::Retained(messages) => {
            format!("{} must move to other nodes", counted(*messages, "retained message"))
        }
        Need::OldReplicas(messages) => format!(
            "{} in old replicas may exist nowhere else (`grapevine status` says what to do)",
            counted(*messages, "message")
        ),
        Need::Finished => "another node must learn which messages are finished".to_owned(),
        Need::Confirmation => {
            "another node must be reachable, and learn that this one is empty".to_owned()
        }
        Need::Homes => "the homes of topics must move".to_owned(),
        Need::AbsentHome => "a node that can be the home of its topics must be reachable \
                             (`grapevine status` names the nodes that are down)"
            .to_owned(),
    }
}
