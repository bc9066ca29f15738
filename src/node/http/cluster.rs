//! The routes below `/cluster/`, which nsqd does not have. One request at any node changes a queue
//! at all nodes, also at those that are away.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use grapevine_executor::{DROP_WAIT, Refusal, Request};
use grapevine_gossip::NodeId;
use grapevine_http::{ApiError, Outcome, Query, empty};
use grapevine_net::task;
use grapevine_protocol::ChannelName;
use grapevine_replication::{PauseScope, Queue};
use tokio::time::{Instant, sleep, sleep_until};

use super::publish::EXITING;
use super::topics::{CHANNEL_NOT_FOUND, TOPIC_NOT_FOUND, topic_name};
use crate::Node;
use crate::cluster_settings::share::{self, SHARE_WAIT};
use crate::lookup::api::topic_and_channel;
use crate::registry::Registry;

/// How often a node checks whether the cluster has forgotten a queue that it has deleted. Tools of
/// NSQ delete at one node after the other, and gossip takes a moment.
const NAME_CHECKS_MAX: u32 = 200;

/// Time between two such checks.
const NAME_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn pause(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    request(&node.registry, &query, Request::Pause).await
}

pub(super) async fn unpause(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    request(&node.registry, &query, Request::Resume).await
}

pub(super) async fn create(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    request(&node.registry, &query, Request::Create).await
}

pub(super) async fn empty_queue(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    request(&node.registry, &query, Request::Empty).await
}

pub(super) async fn delete(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    request(&node.registry, &query, Request::Delete).await
}

/// Answers when this node has applied all requests that the member `node` has taken.
pub(super) async fn sync(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let registry = &node.registry;
    let source = u64::from_str_radix(query.require("node", "MISSING_ARG_NODE")?, 16).map(NodeId);
    let source = source.map_err(|_| ApiError::bad_request("INVALID_ARG_NODE"))?;
    let (me, _) = registry.cluster().handle().identity();
    if source == me || share::with_member(registry, source).await {
        Ok(empty())
    } else if registry.replication().executor_state().is_stopping() {
        Err(EXITING)
    } else {
        Err(ApiError::unavailable("NOT_SYNCED"))
    }
}

async fn request(registry: &Arc<Registry>, query: &Query, request: Request) -> Outcome {
    // With a misspelt `channel`, the request would be about the whole topic.
    if query.pairs().iter().any(|(key, _)| key != "topic" && key != "channel") {
        return Err(ApiError::bad_request("ONLY_ARGS_TOPIC_AND_CHANNEL"));
    }
    let queue = match query.first("channel") {
        None => Queue::new(topic_name(query)?, None),
        Some(_) => topic_and_channel(query).map(|(topic, it)| Queue::new(topic, Some(it)))?,
    };
    record(registry, queue, request).await
}

/// Records a request about a queue that the cluster knows, and tells the other nodes.
pub(super) async fn record(registry: &Arc<Registry>, queue: Queue, request: Request) -> Outcome {
    let is_pause = matches!(request, Request::Pause | Request::Resume);
    if queue.is_ephemeral() {
        let code = if is_pause { "EPHEMERAL_HAS_NO_CLUSTER_PAUSE" } else { "QUEUE_IS_EPHEMERAL" };
        return Err(ApiError::bad_request(code));
    }
    // A topic that it created now would reach no other node.
    if registry.replication().executor_state().is_stopping() {
        return Err(EXITING);
    }
    // It would wait here without end, whereas a command can go on to the next node.
    if registry.health().is_hanging() {
        return Err(ApiError::unavailable("DISK_HANGS"));
    }
    // A request must win against those that were made while this node was down.
    registry.wait_for_settings().await;
    if request == Request::Create {
        // The node's health has the reason for a failure.
        registry.topic(queue.topic()).await.map_err(|_| ApiError::INTERNAL_ERROR)?;
        if queue.channel().is_none() {
            return Ok(empty());
        }
    } else if !is_named(registry, &queue) && !is_paused(registry, &queue) {
        // A pause can always be ended, even if its name has got lost.
        return Err(if queue.channel().is_some() { CHANNEL_NOT_FOUND } else { TOPIC_NOT_FOUND });
    }
    if request == Request::Delete {
        let channel = queue.channel().map(ChannelName::as_str);
        registry.cluster().handle().delete_name(queue.topic(), channel);
        registry.cluster().delete_at_lookupds(&queue).await;
    }
    let recorded = registry.with_settings(move |it| it.request(&queue, request)).await;
    answer_of(recorded, if is_pause { "TOO_MANY_PAUSES" } else { "TOO_MANY_SETTINGS" })?;
    if matches!(request, Request::Empty | Request::Delete) {
        let end = Instant::now() + DROP_WAIT;
        if !share::with_all(registry, DROP_WAIT).await {
            sleep_until(end).await;
        }
    } else {
        share::with_all(registry, SHARE_WAIT).await;
    }
    Ok(empty())
}

/// The error for a request that the executor has not recorded. `if_full`: the code for a full
/// table.
pub(super) fn answer_of(
    recorded: Option<Result<(), Refusal>>,
    if_full: &'static str,
) -> Result<(), ApiError> {
    recorded.ok_or(ApiError::INTERNAL_ERROR)?.map_err(|refusal| error_of(refusal, if_full))
}

/// The answer to a request that the executor has refused. `if_full`: the code for a full table.
pub(super) fn error_of(refusal: Refusal, if_full: &'static str) -> ApiError {
    match refusal {
        Refusal::TableIsFull => ApiError::bad_request(if_full),
        Refusal::Stopping => EXITING,
    }
}

/// Whether the cluster has paused a queue.
pub(super) fn is_paused(registry: &Registry, queue: &Queue) -> bool {
    registry.read_settings(|settings| settings.is_paused(queue, PauseScope::Cluster)) == Some(true)
}

/// Whether the cluster knows a topic or a channel.
fn is_named(registry: &Registry, queue: &Queue) -> bool {
    let view = registry.cluster().view();
    match queue.channel() {
        Some(channel) => view.channels(queue.topic()).iter().any(|name| name == channel.as_str()),
        None => view.lookup(queue.topic()).is_some(),
    }
}

/// Ends the cluster's pauses and creations of a queue and its channels, because nsqd's route
/// deletes their names. So a new queue begins unpaused, and a node that returns does not create the
/// old one. The replication factor of a topic ends too.
pub(super) async fn release(registry: &Arc<Registry>, queue: Queue) {
    if !registry.read_settings(|settings| settings.releases(&queue).is_empty()) {
        registry.with_settings(move |executor| executor.release(&queue)).await;
        share::with_all(registry, SHARE_WAIT).await;
    }
}

/// Releases a queue that is deleted at this node alone, if the names soon go with it.
pub(super) async fn release_with_name(registry: &Arc<Registry>, queue: Queue) {
    let entries = registry.read_settings(|settings| settings.releases(&queue));
    let mut waiting = Vec::from_iter(entries.iter().filter_map(|(it, _)| it.queue().cloned()));
    release_nameless(registry, &mut waiting).await;
    if waiting.is_empty() {
        return;
    }
    let registry = Arc::clone(registry);
    task::spawn(async move {
        for _ in 0..NAME_CHECKS_MAX {
            sleep(NAME_CHECK_INTERVAL).await;
            release_nameless(&registry, &mut waiting).await;
        }
    });
}

/// Releases those of the `queues` that the cluster has forgotten, and leaves the others.
async fn release_nameless(registry: &Arc<Registry>, queues: &mut Vec<Queue>) {
    for queue in Vec::from_iter(queues.extract_if(.., |queue| !is_named(registry, queue))) {
        release(registry, queue).await;
    }
}
