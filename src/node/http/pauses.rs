//! `/cluster/pause` and `/cluster/unpause`, which nsqd does not have.

use std::sync::Arc;

use axum::extract::State;
use grapevine_http::{ApiError, Outcome, Query, empty};
use grapevine_replication::Subject;

use super::topics::{CHANNEL_NOT_FOUND, TOPIC_NOT_FOUND, topic_name};
use crate::Node;
use crate::lookup::api::topic_and_channel;

/// An ephemeral queue ends at each node by itself, so nobody could end the cluster's pause with it.
const EPHEMERAL: ApiError = ApiError::bad_request("EPHEMERAL_HAS_NO_CLUSTER_PAUSE");

const TOO_MANY_PAUSES: ApiError = ApiError::bad_request("TOO_MANY_PAUSES");

pub(super) async fn pause(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    set_paused(&node, &query, true).await
}

pub(super) async fn unpause(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    set_paused(&node, &query, false).await
}

async fn set_paused(node: &Node, query: &Query, is_paused: bool) -> Outcome {
    let (queue, not_found) = match query.first("channel") {
        None => (Subject::Topic(topic_name(query)?), TOPIC_NOT_FOUND),
        Some(_) => {
            let (topic, channel) = topic_and_channel(query)?;
            (Subject::Channel(topic, channel), CHANNEL_NOT_FOUND)
        }
    };
    let has_ephemeral_channel = matches!(&queue, Subject::Channel(_, it) if it.is_ephemeral());
    if queue.topic().is_ephemeral() || has_ephemeral_channel {
        return Err(EPHEMERAL);
    }
    let registry = &node.registry;
    // A request must win against those that were made while this node was down.
    registry.wait_for_pauses().await;
    // A pause can always be ended, even if its name has got lost.
    if !registry.is_named(&queue) && !registry.pauses.is_paused(&queue) {
        return Err(not_found);
    }
    if registry.pause_in_cluster(queue, is_paused).await {
        Ok(empty())
    } else {
        Err(TOO_MANY_PAUSES)
    }
}
