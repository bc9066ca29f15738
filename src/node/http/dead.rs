//! `/dead`: shows the dead letters of a channel, and gives them back.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_admin::lookup::topic_and_channel;
use grapevine_admin::{ApiError, Query, json};
use grapevine_broker::dead_topic;
use grapevine_net::task;
use grapevine_protocol::documents::{LetterView, LettersDocument};
use grapevine_protocol::{ChannelName, MessageId};
use tracing::error;

use super::inside::readable;
use super::topics::CHANNEL_NOT_FOUND;
use crate::node::{Node, Topic};

/// Bytes shown of each body.
const BODY_BYTES_MAX: usize = 1 << 10;

const NO_LETTERS: ApiError = ApiError::not_found("NO_DEAD_LETTERS");

/// `GET /dead?topic=T&channel=C`: the oldest dead letters of a channel.
pub(super) async fn show(
    State(node): State<Arc<Node>>,
    query: Query,
) -> Result<Response, ApiError> {
    let (_, _, dead) = letters_of(&node, &query)?;
    blocking(move || {
        let (letters, _) = dead.kept_letters(None)?;
        let mut notes = dead.letter_notes()?;
        let letters = letters.into_iter().map(|(id, timestamp, body)| {
            let id = MessageId::from_u64(id).to_string();
            let shown = &body[..body.len().min(BODY_BYTES_MAX)];
            let (encoding, text) = readable(shown, body.len() as u64);
            let note = notes.remove(&id).unwrap_or_default();
            let (bytes, encoding) = (body.len() as u64, encoding.to_owned());
            LetterView { id, timestamp, bytes, encoding, body: text, ..note }
        });
        let letters = letters.collect();
        let channels = dead.channel_names().iter().map(ToString::to_string).collect();
        Ok(json(&LettersDocument { topic: dead.name().to_string(), channels, letters }))
    })
    .await
}

/// `POST /dead/return?topic=T&channel=C`: gives all dead letters back to their channel, and to no
/// other. Their attempts begin anew.
pub(super) async fn give_back(
    State(node): State<Arc<Node>>,
    query: Query,
) -> Result<Response, ApiError> {
    let (topic, channel, dead) = letters_of(&node, &query)?;
    if !topic.has_channel(&channel) {
        return Err(CHANNEL_NOT_FOUND);
    }
    if !dead.channel_names().is_empty() {
        return Err(ApiError::bad_request("DEAD_LETTERS_HAVE_CONSUMERS"));
    }
    blocking(move || {
        let (mut from, mut count) = (None, 0);
        loop {
            let (letters, end) = dead.kept_letters(from)?;
            // The channel stores the messages before the letters go. So none is lost, but some may
            // come twice.
            if letters.is_empty() || !topic.take_back(&channel, &letters)? || !dead.drop_kept(end) {
                return Ok(json(&serde_json::json!({ "returned": count })));
            }
            count += letters.len();
            from = Some(end);
        }
    })
    .await
}

/// The topic and channel of the query, and the topic that has their dead letters.
fn letters_of(
    node: &Node,
    query: &Query,
) -> Result<(Arc<Topic>, ChannelName, Arc<Topic>), ApiError> {
    let (topic, channel) = topic_and_channel(query)?;
    let existing = |name: &str| node.registry.existing_topic(name);
    let dead = existing(&dead_topic(&topic, &channel)).ok_or(NO_LETTERS)?;
    let topic = existing(&topic).ok_or(ApiError::not_found("TOPIC_NOT_FOUND"))?;
    Ok((topic, channel, dead))
}

/// Runs work that reads and writes files.
async fn blocking(
    work: impl FnOnce() -> std::io::Result<Response> + Send + 'static,
) -> Result<Response, ApiError> {
    let done = task::blocking(work).await.map_err(|_| ApiError::INTERNAL_ERROR)?;
    done.map_err(|error| {
        error!(%error, "cannot read or move dead letters");
        ApiError::INTERNAL_ERROR
    })
}
