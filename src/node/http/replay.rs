//! `/channel/seek` moves a channel.

use std::sync::Arc;

use axum::extract::State;
use data_encoding::BASE64;
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::task;
use http::Method;
use tracing::error;

use super::topics::{CHANNEL_NOT_FOUND, topic_of_channel};
use crate::Node;
use crate::topic::{SeekError, SeekRequest};

/// `POST /channel/seek?topic=T&channel=C&to=...`: moves the channel. `GET` only counts.
pub(super) async fn seek(State(node): State<Arc<Node>>, method: Method, query: Query) -> Outcome {
    let (topic, channel) = topic_of_channel(&node, &query)?;
    let to = query.require("to", "MISSING_ARG_TO")?;
    let target = seek_target(to, wall_ns()).ok_or(ApiError::bad_request("INVALID_ARG_TO"))?;
    let to = SeekRequest { target, drops: drops(&query)? };
    topic.replay().await_history().await.map_err(|error| refusal(&error))?;
    let moved = task::blocking(move || topic.replay().seek(&channel, to, method != Method::POST));
    let moved = moved.await.map_err(|_| ApiError::INTERNAL_ERROR)?;
    moved.map(|moved| json(&moved)).map_err(|error| refusal(&error))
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
        SeekError::Moving => ApiError::unavailable("RETAINED_MESSAGES_ARE_MOVING"),
        SeekError::DiskHangs => ApiError::unavailable("DISK_HANGS"),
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
