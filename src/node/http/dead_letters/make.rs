//! Makes a dead letter of one message, for `/dead/make` and `/message/reject`.

use std::sync::Arc;

use axum::extract::State;
use grapevine_broker::{DEAD_SUFFIX, DETAIL_BYTES_MAX, PublishError, Search};
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_protocol::{ChannelName, TopicName};

use super::blocking;
use crate::background::dead_letters::{MoveError, Mover, NotStored};
use crate::http::peek::message_id;
use crate::http::topics::TOPIC_NOT_FOUND;
use crate::lookup::api::topic_and_channel;
use crate::{Node, StoreError, Topic};

pub(in crate::http) const FULL: ApiError = ApiError::unavailable("DEAD_LETTERS_FULL");
pub(in crate::http) const NOT_STORED: ApiError = ApiError::unavailable("DEAD_LETTER_NOT_STORED");
pub(in crate::http) const IS_EPHEMERAL: ApiError =
    ApiError::bad_request("EPHEMERAL_HAS_NO_DEAD_LETTERS");
pub(in crate::http) const IS_DEAD_LETTER: ApiError = ApiError::bad_request("ALREADY_A_DEAD_LETTER");
const MESSAGE_NOT_FOUND: ApiError = ApiError::not_found("MESSAGE_NOT_FOUND");

/// The parameter `reason`: the text that stays with the letter.
pub(in crate::http) fn detail_of(query: &Query) -> Result<&str, ApiError> {
    if query.first_bytes("reason").is_some_and(|bytes| bytes.len() > DETAIL_BYTES_MAX) {
        return Err(ApiError::bad_request("INVALID_ARG_REASON"));
    }
    // A worker may have cut its text within a character, whose replacement is longer.
    let text = query.first("reason").unwrap_or_default();
    Ok(&text[..text.floor_char_boundary(DETAIL_BYTES_MAX)])
}

/// The answer for letters that are not stored.
pub(in crate::http) const fn refusal_of(not_stored: &NotStored) -> ApiError {
    match not_stored.error {
        MoveError::Store(StoreError::Publish(PublishError::Full(_)) | StoreError::DiskLimit) => {
            FULL
        }
        _ => NOT_STORED,
    }
}

/// Refuses a channel that cannot have dead letters.
pub(in crate::http) fn check_channel(
    topic: &TopicName,
    channel: &ChannelName,
) -> Result<(), ApiError> {
    if channel.is_ephemeral() {
        return Err(IS_EPHEMERAL);
    }
    if topic.ends_with(DEAD_SUFFIX) {
        return Err(IS_DEAD_LETTER);
    }
    Ok(())
}

/// A message of a channel that can have dead letters.
#[derive(Clone)]
pub(in crate::http) struct NewLetter {
    topic: TopicName,
    channel: ChannelName,
    id: u64,
}

impl NewLetter {
    pub(in crate::http) fn new(
        topic: TopicName,
        channel: ChannelName,
        id: u64,
    ) -> Result<Self, ApiError> {
        check_channel(&topic, &channel)?;
        Ok(Self { topic, channel, id })
    }

    /// Reads the parameters `topic`, `channel` and `id`.
    pub(in crate::http) fn of(query: &Query) -> Result<Self, ApiError> {
        let (topic, channel) = topic_and_channel(query)?;
        Self::new(topic, channel, message_id(query.require("id", "MISSING_ARG_ID")?)?)
    }

    pub(in crate::http) fn topic(&self) -> &str {
        &self.topic
    }

    pub(in crate::http) fn channel(&self) -> &str {
        &self.channel
    }

    pub(in crate::http) const fn id(&self) -> u64 {
        self.id
    }

    /// Whether a worker has a lease for the message.
    pub(in crate::http) fn has_lease(&self, node: &Node) -> bool {
        let lease = node.registry.executor().lease(&self.topic, &self.channel, self.id);
        lease.is_some_and(|lease| lease.is_running(node.registry.clock().moment()))
    }

    /// Lets `set_aside` take the message from its consumers, and returns when the letter is stored.
    pub(in crate::http) async fn store(
        &self,
        node: &Node,
        topic: &Arc<Topic>,
        set_aside: impl Future<Output = Result<(), ApiError>>,
    ) -> Result<(), ApiError> {
        let mover = Mover::start(&node.registry, topic, self.channel.clone()).await;
        set_aside.await?;
        mover.store(vec![self.id]).await.map_err(|it| refusal_of(&it))
    }

    /// Looks for the message in the whole channel.
    async fn find(&self, topic: &Arc<Topic>) -> Result<Search, ApiError> {
        let mut search = Search::for_id(self.channel.clone(), self.id);
        while !search.is_over() {
            search = topic.replay().search_on(search).await.map_err(super::failed)?;
        }
        Ok(search)
    }
}

/// `POST /dead/make?topic=T&channel=C&id=ID`: gives up any unfinished message of a channel.
pub(in crate::http) async fn make(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let letter = NewLetter::of(&query)?;
    let detail = detail_of(&query)?.to_owned();
    let topic = node.registry.existing_topic(&letter.topic).ok_or(TOPIC_NOT_FOUND)?;
    let search = letter.find(&topic).await?;
    let giving_up = async {
        let topic = Arc::clone(&topic);
        let NewLetter { channel, id, .. } = letter.clone();
        let give_up = move || topic.dead_letters().give_up(&channel, id, &search, &detail);
        if blocking(give_up).await? { Ok(()) } else { Err(MESSAGE_NOT_FOUND) }
    };
    letter.store(&node, &topic, giving_up).await?;
    Ok(json(&serde_json::json!({ "made": 1 })))
}
