//! `/channel/seek` moves a channel at one node, and `/cluster/seek` at all.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use data_encoding::BASE64;
use grapevine_broker::Target;
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_executor::Request;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::task;
use grapevine_replication::Queue;
use http::Method;
use tracing::error;

use super::cluster;
use super::topics::{CHANNEL_NOT_FOUND, topic_of_channel};
use crate::Node;
use crate::cluster_settings::share::{self, SHARE_WAIT};
use crate::lookup::api::topic_and_channel;
use crate::topic::{SeekError, SeekRequest};

/// `POST /channel/seek?topic=T&channel=C&to=...`: moves the channel. `GET` only counts.
pub(super) async fn seek(State(node): State<Arc<Node>>, method: Method, query: Query) -> Outcome {
    let (topic, channel) = topic_of_channel(&node, &query)?;
    let to = seek_request(&query)?;
    let is_preview = method != Method::POST;
    let is_replay = !is_preview && to.target != Target::Newest;
    let mut silent = BTreeSet::new();
    if is_replay {
        // A request must win against those that were made while this node was down.
        node.registry.wait_for_settings().await;
        // Gossip takes seconds to notice a silent machine, whose messages are about to fail over.
        silent = share::silent_members(&node.registry).await;
    }

    let moved =
        task::blocking(move || topic.replay().seek(&channel, to, is_preview, &silent)).await;
    let moved = moved.map_err(|_| ApiError::INTERNAL_ERROR)?.map_err(|error| refusal(&error))?;
    if is_replay {
        share::with_all(&node.registry, SHARE_WAIT).await;
    }
    Ok(json(&moved))
}

/// `POST /cluster/seek?topic=T&channel=C&to=...`: moves the channel at all nodes.
pub(super) async fn seek_in_cluster(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let (topic, channel) = topic_and_channel(&query)?;
    let to = seek_request(&query)?;
    let queue = Queue::new(topic, Some(channel.clone()));
    if to.target == Target::Newest {
        return cluster::record(&node.registry, queue, Request::Empty).await;
    }

    // Only the node that has a message knows when it was published.
    let replay = match (to.target, node.registry.existing_topic(queue.topic())) {
        (Target::Id(_), Some(topic)) => {
            let searched = task::blocking(move || topic.replay().search(&channel, to)).await;
            searched.map_err(|_| ApiError::INTERNAL_ERROR)?.map(|(_, replay)| replay)
        }
        _ => to.replay(None, wall_ns()),
    };
    let replay = replay.map_err(|error| refusal(&error))?;
    cluster::record(&node.registry, queue, Request::Replay(replay)).await
}

/// The parameters `to` and `drop`.
fn seek_request(query: &Query) -> Result<SeekRequest, ApiError> {
    let to = query.require("to", "MISSING_ARG_TO")?;
    let target = seek_target(to, wall_ns()).ok_or(ApiError::bad_request("INVALID_ARG_TO"))?;
    Ok(SeekRequest { target, drops: drops(query)? })
}

/// The parameter `drop`: whether unfinished messages before a place go.
pub(super) fn drops(query: &Query) -> Result<bool, ApiError> {
    match query.first("drop") {
        None | Some("false" | "0") => Ok(false),
        Some("true" | "1") => Ok(true),
        Some(_) => Err(ApiError::bad_request("INVALID_ARG_DROP")),
    }
}

/// The answer if a channel cannot move.
pub(super) fn refusal(error: &SeekError) -> ApiError {
    match error {
        SeekError::Ephemeral => ApiError::bad_request("EPHEMERAL_HAS_NO_PAST"),
        SeekError::NoChannel => CHANNEL_NOT_FOUND,
        SeekError::NoMessage => ApiError::not_found("MESSAGE_NOT_FOUND"),
        SeekError::Future => ApiError::bad_request("TIME_IS_IN_THE_FUTURE"),
        SeekError::DiskHangs => ApiError::unavailable("DISK_HANGS"),
        SeekError::NotRecorded(refusal) => cluster::error_of(*refusal, "TOO_MANY_SETTINGS"),
        SeekError::Disk(error) => {
            error!(%error, "cannot read the log to move a channel");
            ApiError::INTERNAL_ERROR
        }
    }
}

/// Whether a body contains `text`. Every body contains the empty text.
pub(super) fn contains(body: &[u8], text: &str) -> bool {
    memchr::memmem::find(body, text.as_bytes()).is_some()
}

/// The shown part of a body of `bytes` bytes, and how it is encoded.
pub(super) fn readable(body: &[u8], bytes: u64) -> (&'static str, String) {
    let is_cut = bytes > body.len() as u64;
    match std::str::from_utf8(body) {
        Ok(text) => ("utf-8", text.to_owned()),
        // The last character was cut.
        Err(error) if is_cut && error.error_len().is_none() => {
            ("utf-8", String::from_utf8_lossy(&body[..error.valid_up_to()]).into_owned())
        }
        Err(_) => ("base64", BASE64.encode(body)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_text_even_if_its_last_character_was_cut() {
        assert_eq!(readable("aé".as_bytes(), 3), ("utf-8", "aé".to_owned()));
        assert_eq!(readable(b"a\xc3", 9), ("utf-8", "a".to_owned()));
        assert_eq!(readable(b"a\xc3", 2), ("base64", "YcM=".to_owned()));
        assert_eq!(readable(b"\xff\0", 9), ("base64", "/wA=".to_owned()));
    }
}
