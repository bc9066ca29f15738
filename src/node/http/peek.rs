//! `/topic/peek` and `/channel/peek` show messages, and leave them where they are.
//!
//! A search may take minutes. With the parameter `search`, a request answers after a short time
//! with its progress, and the next request continues it.

pub(super) mod paused;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use grapevine_broker::{BodyFilter, MessageState, PeekLimits, Search, SearchFilter, Seen};
use grapevine_config::values::count;
use grapevine_http::{Api, ApiError, Outcome, Presence, Query, Routes, json};
use grapevine_protocol::documents::{MessageView, MessagesDocument, SearchDocument};
use grapevine_protocol::{ChannelName, MessageId};
use memchr::memmem::Finder;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tracing::error;

use self::paused::{PAUSE_MAX, Paused};
use super::publish::EXITING;
use super::replay::readable;
use super::topics::{CHANNEL_NOT_FOUND, TOPIC_NOT_FOUND, topic_name, topic_of_channel};
use crate::{Node, Topic};

/// The values of a number in the query.
#[derive(Clone, Copy)]
struct Allowed {
    default: u64,
    max: u64,
}

/// Messages shown of each state.
const SHOWN: Allowed = Allowed { default: 10, max: 100 };

/// Bytes shown of each body.
const BODY_BYTES: Allowed = Allowed { default: 1 << 10, max: 16 << 10 };

pub(super) const STATES: [(&str, MessageState); 3] = [
    ("waiting", MessageState::Waiting),
    ("in_flight", MessageState::InFlight),
    ("deferred", MessageState::Deferred),
];

/// Most searches at a time. One for a text has a list of its channel's pending messages.
pub(super) const SEARCHES_MAX: usize = 16;

/// How long a request with the parameter `search` works before it answers.
pub(super) const TURN_TIME: Duration = Duration::from_millis(250);

/// The searches of one port.
struct Searches {
    node: Arc<Node>,
    permits: Arc<Semaphore>,
    paused: Paused<Running>,
}

struct Running {
    topic: Arc<Topic>,
    search: Search,
    _permit: OwnedSemaphorePermit,
}

pub(super) fn api(node: Arc<Node>) -> Api {
    let permits = Arc::new(Semaphore::new(SEARCHES_MAX));
    Routes::default()
        .get("/topic/peek", of_topic)
        .for_admins()
        .get("/channel/peek", of_channel)
        .for_admins()
        .all_single_valued()
        .with_state(Arc::new(Searches { node, permits, paused: Paused::new() }))
}

/// The reason of an error of these routes.
pub(super) fn reason(path: &str, code: &str) -> Option<String> {
    Some(match code {
        "INVALID_ARG_COUNT" => format!("count takes 0 to {}", SHOWN.max),
        "INVALID_ARG_BYTES" => format!("bytes takes 0 to {}", BODY_BYTES.max),
        "INVALID_ARG_STATE" => "state takes waiting, in_flight or deferred".into(),
        "INVALID_ARG_CHANNEL" if path == "/topic/peek" => "only /channel/peek takes channel".into(),
        "SEARCH_NOT_FOUND" => format!(
            "search takes new, or within {} s the value from the last answer",
            PAUSE_MAX.as_secs()
        ),
        _ => return None,
    })
}

/// `GET /channel/peek?topic=T&channel=C`: messages that wait, are in flight, or deferred.
async fn of_channel(State(all): State<Arc<Searches>>, client: Presence, query: Query) -> Outcome {
    let (topic, channel) = topic_of_channel(&all.node, &query)?;
    all.answer(topic, Some(channel), &query, &client).await
}

/// `GET /topic/peek?topic=T`: the same for a whole topic, which needs no channel.
async fn of_topic(State(all): State<Arc<Searches>>, client: Presence, query: Query) -> Outcome {
    let topic = all.node.registry.existing_topic(&topic_name(&query)?).ok_or(TOPIC_NOT_FOUND)?;
    if query.first("channel").is_some() {
        return Err(ApiError::bad_request("INVALID_ARG_CHANNEL"));
    }
    all.answer(topic, None, &query, &client).await
}

impl Searches {
    async fn answer(
        &self,
        topic: Arc<Topic>,
        channel: Option<ChannelName>,
        query: &Query,
        client: &Presence,
    ) -> Outcome {
        let mut running = match query.first("search") {
            None | Some("new") => self.begin(topic, channel, filter_of(query)?).await?,
            Some(name) => self.paused.take(name).ok_or(ApiError::not_found("SEARCH_NOT_FOUND"))?,
        };
        running = running.take_turn().await?;
        while !running.search.is_over() && query.first("search").is_none() {
            running = tokio::select! {
                running = running.take_turn() => running?,
                () = client.gone() => return Err(EXITING),
            };
        }
        let mut document = self.document(&running.search);
        if query.first("search").is_none() {
            return Ok(json(&MessagesDocument { messages: document.messages }));
        }
        if !document.complete {
            document.search = self.paused.put(running);
        }
        Ok(json(&document))
    }

    /// Begins a search, as soon as there are fewer than [`SEARCHES_MAX`].
    async fn begin(
        &self,
        topic: Arc<Topic>,
        channel: Option<ChannelName>,
        filter: SearchFilter,
    ) -> Result<Running, ApiError> {
        topic.unlocked().await;
        let search = match channel {
            Some(name) if topic.channels().contains(&name) => Search::new(vec![name], filter),
            Some(_) => return Err(CHANNEL_NOT_FOUND),
            None => topic.replay().search_of_topic(filter),
        };
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(|_| EXITING)?;
        Ok(Running { topic, search, _permit: permit })
    }

    fn document(&self, search: &Search) -> SearchDocument {
        let mut messages = Vec::new();
        for (name, state) in STATES {
            messages.extend(search.found(state).iter().map(|seen| view(&self.node, name, seen)));
        }
        SearchDocument {
            messages,
            complete: search.is_over(),
            searched: search.searched(),
            total: search.total(),
            search: String::new(),
        }
    }
}

impl Running {
    async fn take_turn(mut self) -> Result<Self, ApiError> {
        let until = Instant::now() + TURN_TIME;
        while !self.search.is_over() && Instant::now() < until {
            self.search = self.topic.replay().search_on(self.search).await.map_err(|error| {
                error!(%error, "cannot read messages to show them");
                ApiError::INTERNAL_ERROR
            })?;
        }
        Ok(self)
    }
}

/// The messages that a request asks for.
fn filter_of(query: &Query) -> Result<SearchFilter, ApiError> {
    let state = query.first("state").map(|text| {
        let found = STATES.into_iter().find(|(name, _)| *name == text);
        found.map(|(_, state)| state).ok_or(ApiError::bad_request("INVALID_ARG_STATE"))
    });
    let state = state.transpose()?;
    let body = body_filter(query);
    let id = query.first("id").map(message_id).transpose()?;
    let mut limits = PeekLimits {
        messages_max: limit(query, "count", SHOWN, "INVALID_ARG_COUNT")?,
        body_bytes_max: limit(query, "bytes", BODY_BYTES, "INVALID_ARG_BYTES")?,
    };
    if id.is_some() {
        limits = PeekLimits { messages_max: 1, body_bytes_max: usize::MAX };
    }
    Ok(SearchFilter { state, id, body, limits })
}

/// Reads the parameter `contains`.
pub(super) fn body_filter(query: &Query) -> Option<BodyFilter> {
    let text = query.first_bytes("contains").filter(|text| !text.is_empty())?;
    let finder = Finder::new(text).into_owned();
    Some(Box::new(move |body| finder.find(body).is_some()))
}

/// Reads the parameter `id`.
pub(super) fn message_id(text: &str) -> Result<u64, ApiError> {
    let id = MessageId::from_bytes(text.as_bytes()).and_then(|id| id.as_u64());
    id.ok_or(ApiError::bad_request("INVALID_ARG_ID"))
}

/// A number from the query.
fn limit(
    query: &Query,
    name: &str,
    allowed: Allowed,
    code: &'static str,
) -> Result<usize, ApiError> {
    let number = match query.first(name) {
        Some(text) => count(text).ok().filter(|number| *number <= allowed.max),
        None => Some(allowed.default),
    };
    let number = number.and_then(|number| usize::try_from(number).ok());
    number.ok_or(ApiError::bad_request(code))
}

fn view(node: &Node, state: &str, seen: &Seen) -> MessageView {
    let (encoding, body) = readable(&seen.body, seen.bytes);
    let client = seen.consumer.and_then(|id| node.registry.client(id));
    MessageView {
        id: MessageId::from_u64(seen.id).to_string(),
        state: state.to_owned(),
        timestamp: seen.timestamp,
        attempts: seen.attempts,
        due: seen.due,
        client: client.map(|client| client.remote_address.clone()).unwrap_or_default(),
        bytes: seen.bytes,
        encoding: encoding.to_owned(),
        body,
    }
}
