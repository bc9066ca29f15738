//! `/dead`: shows the dead letters of a channel, and gives them back.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use grapevine_broker::{Letter, dead_topic};
use grapevine_http::{ApiError, Query, json};
use grapevine_net::task;
use grapevine_protocol::documents::{LetterView, LettersDocument};
use grapevine_protocol::{ChannelName, MessageId, TopicName};
use tracing::error;

use super::replay::readable;
use super::topics::CHANNEL_NOT_FOUND;
use crate::node::lookup::api::topic_and_channel;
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
    blocking(move || -> std::io::Result<_> {
        let (letters, _) = dead.kept_letters(None)?;
        let mut notes = dead.letter_notes()?;
        let letters = letters.into_iter().map(|Letter { id, timestamp, body, origin }| {
            let id = MessageId::from_u64(id).to_string();
            let shown = &body[..body.len().min(BODY_BYTES_MAX)];
            let (encoding, text) = readable(shown, body.len() as u64);
            let note = serde_json::from_slice(&origin).ok().or_else(|| notes.remove(&id));
            let note = note.unwrap_or_default();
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
    let topic = match node.registry.existing_topic(&topic) {
        Some(topic) => topic,
        // The letters may have come from another node, without their topic.
        None if node
            .registry
            .cluster()
            .channels_for_new_topic(&topic)
            .iter()
            .any(|it| **it == *channel) =>
        {
            node.registry.topic(&topic).await.map_err(failed)?
        }
        None => return Err(ApiError::not_found("TOPIC_NOT_FOUND")),
    };
    if !topic.has_channel(&channel) {
        return Err(CHANNEL_NOT_FOUND);
    }
    if !dead.channel_names().is_empty() {
        return Err(ApiError::bad_request("DEAD_LETTERS_HAVE_CONSUMERS"));
    }
    let (mut from, mut count) = (None, 0);
    loop {
        let (reading, taking, name) = (Arc::clone(&dead), Arc::clone(&topic), channel.clone());
        let (letters, end) = blocking(move || reading.kept_letters(from)).await?;
        let more = letters.len();
        if more == 0 {
            break;
        }
        // The channel stores the messages before the letters go. So none is lost, but some may come
        // twice.
        let Some(stored) = blocking(move || taking.take_back(&name, letters)).await? else { break };
        topic.kept(stored).await.map_err(failed)?;
        if !dead.drop_kept(end) {
            break;
        }
        (from, count) = (Some(end), count + more);
    }
    Ok(json(&serde_json::json!({ "returned": count })))
}

/// The topic and channel of the query, and the topic that has their dead letters.
fn letters_of(
    node: &Node,
    query: &Query,
) -> Result<(TopicName, ChannelName, Arc<Topic>), ApiError> {
    let (topic, channel) = topic_and_channel(query)?;
    let dead = node.registry.existing_topic(&dead_topic(&topic, &channel)).ok_or(NO_LETTERS)?;
    Ok((topic, channel, dead))
}

/// Runs work that reads and writes files.
async fn blocking<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, ApiError> {
    task::blocking(work).await.map_err(|_| ApiError::INTERNAL_ERROR)?.map_err(failed)
}

fn failed(error: impl std::fmt::Display) -> ApiError {
    error!(%error, "cannot read or move dead letters");
    ApiError::INTERNAL_ERROR
}
