//! `/topic/*` and `/channel/*`: creating, deleting, emptying, pausing.
//!
//! Topic endpoints say `INVALID_TOPIC` where channel endpoints say `INVALID_ARG_TOPIC`, and those
//! that act on an existing topic do not check its name; both as in nsqd/http.go (nsq 3103474b).

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_http::{ApiError, Outcome, Query, empty};
use grapevine_protocol::documents::DROPPED_HEADER;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::Queue;
use http::StatusCode;
use tracing::info;

use super::cluster;
use super::publish::HOME_UNAVAILABLE;
use super::replay::{drops, refusal};
use crate::cluster_settings::share::{self, SHARE_WAIT};
use crate::forward::{self, ChannelError, ChannelStart, Created};
use crate::lookup::api::topic_and_channel;
use crate::topic::SeekRequest;
use crate::{Node, Topic};

pub(super) const TOPIC_NOT_FOUND: ApiError = ApiError::not_found("TOPIC_NOT_FOUND");
pub(super) const CHANNEL_NOT_FOUND: ApiError = ApiError::not_found("CHANNEL_NOT_FOUND");

const PAUSED_IN_CLUSTER: ApiError =
    ApiError { status: StatusCode::CONFLICT, code: "PAUSED_IN_CLUSTER" };

pub(super) async fn create_topic(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let name = topic_name(&query)?;
    match node.registry.topic(&name).await {
        Ok(_) => Ok(empty()),
        Err(_) => Err(ApiError::INTERNAL_ERROR), // the node's health has the reason
    }
}

pub(super) async fn delete_topic(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let name = query.require("topic", "MISSING_ARG_TOPIC")?;
    let queue = Queue::new(TopicName::new(name).map_err(|_| TOPIC_NOT_FOUND)?, None);
    delete(&node, &query, &queue, || delete_topic_here(&node, &query, name)).await
}

fn delete_topic_here(node: &Node, query: &Query, name: &str) -> Outcome {
    if delete_name(node, query, name, None)? && node.registry.existing_topic(name).is_none() {
        return Ok(empty());
    }
    let topic = existing_topic(node, name)?;
    let stats = topic.stats(&|_| true);
    let messages = stats.depth + stats.channels.iter().map(|it| it.unfinished()).sum::<u64>();
    if node.registry.delete_topic(name) {
        Ok(dropped(name, None, messages))
    } else {
        Err(TOPIC_NOT_FOUND)
    }
}

pub(super) async fn empty_topic(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let name = topic_name(&query)?;
    let topic = existing_topic(&node, &name)?;
    let messages = topic.stats(&|_| false).depth;
    topic.empty();
    Ok(dropped(&name, None, messages))
}

pub(super) async fn pause_topic(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let name = query.require("topic", "MISSING_ARG_TOPIC")?;
    let topic = existing_topic(&node, name)?;
    topic.set_paused(true);
    Ok(empty())
}

pub(super) async fn unpause_topic(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let name = query.require("topic", "MISSING_ARG_TOPIC")?;
    let topic = existing_topic(&node, name)?;
    let queue = Queue::new(topic.name().clone(), None);
    unpause(&node, &query, &queue, || topic.set_paused(false)).await
}

/// `from` is an extension: the place where a new channel begins.
pub(super) async fn create_channel(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let (topic, channel) = topic_of_channel(&node, &query)?;
    let Some(from) = query.first("from") else {
        topic.channels().create_for_client(&channel).await;
        create_at_home(&node, &topic, &channel, None).await?;
        return Ok(empty());
    };
    let target = seek_target(from, wall_ns()).ok_or(ApiError::bad_request("INVALID_ARG_FROM"))?;
    let to = SeekRequest { target, drops: drops(&query)? };
    let start = ChannelStart { from, drops: to.drops };
    if create_at_home(&node, &topic, &channel, Some(start)).await? == Created::AtHome {
        // The home has recorded the replay, and must not be the only node that knows it.
        share::with_all(&node.registry, SHARE_WAIT).await;
        topic.channels().create_for_client(&channel).await;
        return Ok(empty());
    }
    topic.replay().create_channel_at(channel, to).await.map_err(|error| refusal(&error))?;
    share::with_all(&node.registry, SHARE_WAIT).await;
    Ok(empty())
}

async fn create_at_home(
    node: &Node,
    topic: &Topic,
    channel: &ChannelName,
    start: Option<ChannelStart<'_>>,
) -> Result<Created, ApiError> {
    let created = forward::create_channel(&node.forwarder, topic, channel, start).await;
    created.map_err(|error| match error {
        ChannelError::Unreachable => HOME_UNAVAILABLE,
        ChannelError::Refused(error) => refusal(&error),
    })
}

pub(super) async fn delete_channel(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let (topic, channel) = topic_and_channel(&query)?;
    let queue = Queue::new(topic.clone(), Some(channel.clone()));
    let delete_here = || {
        let is_here =
            node.registry.existing_topic(&topic).is_some_and(|it| it.channels().contains(&channel));
        if delete_name(&node, &query, &topic, Some(&channel))? && !is_here {
            return Ok(empty());
        }
        drop_messages(&node, &query, |topic, channel| topic.channels().delete(channel))
    };
    delete(&node, &query, &queue, delete_here).await
}

/// Deletes a queue. The cluster's pauses end with its name, so that a new one begins unpaused.
async fn delete(
    node: &Node,
    query: &Query,
    queue: &Queue,
    delete_here: impl FnOnce() -> Outcome,
) -> Outcome {
    if query.first("name") == Some("true") {
        // This comes first, because the queue's consumers may create it again at once.
        cluster::release(&node.registry, queue.clone()).await;
    }
    let deleted = delete_here()?;
    cluster::release_with_name(&node.registry, queue.clone()).await;
    Ok(deleted)
}

/// With `name=true`, deletes the name that the cluster keeps of a topic or channel. Returns whether
/// that was asked for, and the cluster knew the name.
fn delete_name(
    node: &Node,
    query: &Query,
    topic: &str,
    channel: Option<&str>,
) -> Result<bool, ApiError> {
    match query.first("name") {
        None | Some("false") => Ok(false),
        Some("true") => Ok(node.registry.cluster().handle().delete_name(topic, channel)),
        Some(_) => Err(ApiError::bad_request("INVALID_ARG_NAME")),
    }
}

pub(super) async fn empty_channel(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    drop_messages(&node, &query, |topic, channel| topic.channels().empty(channel))
}

pub(super) async fn pause_channel(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    on_channel(&node, &query, |topic, channel| topic.channels().set_paused(channel, true))
}

pub(super) async fn unpause_channel(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let (topic, channel) = topic_of_channel(&node, &query)?;
    if !topic.channels().contains(&channel) {
        return Err(CHANNEL_NOT_FOUND);
    }
    let queue = Queue::new(topic.name().clone(), Some(channel.clone()));
    unpause(&node, &query, &queue, || _ = topic.channels().set_paused(&channel, false)).await
}

/// Resumes a queue at this node, which releases the cluster's pause. With `cluster=true`, the
/// request only confirms a resume of the cluster, and so it gives way to a later pause.
async fn unpause(node: &Node, query: &Query, queue: &Queue, resume_here: impl FnOnce()) -> Outcome {
    let registry = &node.registry;
    let was_paused = cluster::is_paused(registry, queue);
    if was_paused && query.first("cluster") == Some("true") {
        // The resume may not have reached this node yet.
        share::with_all(registry, SHARE_WAIT).await;
        if cluster::is_paused(registry, queue) {
            return Err(PAUSED_IN_CLUSTER);
        }
    }
    resume_here();
    if was_paused {
        share::with_all(registry, SHARE_WAIT).await;
    }
    Ok(empty())
}

/// The `topic` parameter, checked as in publishes and in requests for topics.
///
/// # Errors
///
/// `MISSING_ARG_TOPIC`, `INVALID_TOPIC`.
pub(super) fn topic_name(query: &Query) -> Result<TopicName, ApiError> {
    let topic = query.require("topic", "MISSING_ARG_TOPIC")?;
    TopicName::new(topic).map_err(|_| ApiError::bad_request("INVALID_TOPIC"))
}

fn existing_topic(node: &Node, name: &str) -> Result<Arc<Topic>, ApiError> {
    node.registry.existing_topic(name).ok_or(TOPIC_NOT_FOUND)
}

pub(super) fn topic_of_channel(
    node: &Node,
    query: &Query,
) -> Result<(Arc<Topic>, ChannelName), ApiError> {
    let (topic, channel) = topic_and_channel(query)?;
    Ok((existing_topic(node, &topic)?, channel))
}

/// Changes an existing channel. `act` returns whether the channel exists.
fn on_channel(
    node: &Node,
    query: &Query,
    act: impl FnOnce(&Arc<Topic>, &ChannelName) -> bool,
) -> Outcome {
    let (topic, channel) = topic_of_channel(node, query)?;
    if act(&topic, &channel) { Ok(empty()) } else { Err(CHANNEL_NOT_FOUND) }
}

/// Empties or deletes a channel. `act` returns whether the channel exists.
fn drop_messages(node: &Node, query: &Query, act: fn(&Arc<Topic>, &str) -> bool) -> Outcome {
    let (topic, channel) = topic_of_channel(node, query)?;
    let messages = topic.channels().unfinished(&channel).filter(|_| act(&topic, &channel));
    Ok(dropped(topic.name(), Some(&channel), messages.ok_or(CHANNEL_NOT_FOUND)?))
}

/// Success with a number of dropped messages. It is a header, since nsqd's body is empty.
fn dropped(topic: &str, channel: Option<&str>, messages: u64) -> Response {
    let mut response = empty();
    if messages > 0 {
        info!(topic, channel, messages, "unfinished messages dropped on request");
        response.headers_mut().insert(DROPPED_HEADER, messages.into());
    }
    response
}
