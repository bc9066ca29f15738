//! `/topic/peek` and `/channel/peek` show messages, and leave them where they are.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use axum::extract::State;
use grapevine_broker::{MessageState, PeekLimits, Seen};
use grapevine_config::values::count;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::task;
use grapevine_protocol::documents::{MessageView, MessagesDocument};
use grapevine_protocol::{ChannelName, MessageId};
use tracing::error;

use super::replay::{contains, readable};
use super::topics::{CHANNEL_NOT_FOUND, topic_name, topic_of_channel};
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

const STATES: [(&str, MessageState); 3] = [
    ("waiting", MessageState::Waiting),
    ("in_flight", MessageState::InFlight),
    ("deferred", MessageState::Deferred),
];

/// Most channels that a request for a topic looks into. Each may read 16 MiB for each state.
const CHANNELS_MAX: usize = 16;

/// The messages in one state. `None`: there is no such channel.
type Found = io::Result<Option<Vec<Seen>>>;

/// The messages that a request asks for.
struct Selection {
    states: Vec<(&'static str, MessageState)>,
    text: String,
    id: Option<u64>,
    limits: PeekLimits,
}

impl Selection {
    fn of(query: &Query) -> Result<Self, ApiError> {
        let state = query.first("state");
        let states = STATES.into_iter().filter(|(name, _)| state.is_none_or(|it| it == *name));
        let states = Vec::from_iter(states);
        if states.is_empty() {
            return Err(ApiError::bad_request("INVALID_ARG_STATE"));
        }
        let text = query.first("contains").unwrap_or_default().to_owned();
        let number = |id: &str| {
            let id = MessageId::from_bytes(id.as_bytes()).and_then(|id| id.as_u64());
            id.ok_or(ApiError::bad_request("INVALID_ARG_ID"))
        };
        let id = query.first("id").map(number).transpose()?;
        let mut limits = PeekLimits {
            messages_max: limit(query, "count", SHOWN, "INVALID_ARG_COUNT")?,
            body_bytes_max: limit(query, "bytes", BODY_BYTES, "INVALID_ARG_BYTES")?,
        };
        if id.is_some() {
            limits = PeekLimits { messages_max: 1, body_bytes_max: usize::MAX };
        }
        Ok(Self { states, text, id, limits })
    }

    fn wants(&self, id: u64, body: &[u8]) -> bool {
        self.id.is_none_or(|wanted| wanted == id) && contains(body, &self.text)
    }

    /// The messages of a channel in one state.
    fn in_channel(&self, topic: &Arc<Topic>, channel: &ChannelName, state: MessageState) -> Found {
        topic.replay().peek(channel, state, self.limits, &|id, body| self.wants(id, body))
    }

    /// The messages of a topic in one state: those of its channels, then those that it holds back.
    /// `shown` has the ids that the answer has already, since channels differ in a message's state.
    fn in_topic(
        &self,
        topic: &Arc<Topic>,
        state: MessageState,
        shown: &mut BTreeSet<u64>,
    ) -> io::Result<Vec<Seen>> {
        let mut channels = topic.channels().consuming();
        channels.sort_by_key(ChannelName::is_ephemeral);
        let mut all = Vec::new();
        for channel in channels.iter().take(CHANNELS_MAX) {
            let missing = self.limits.messages_max.saturating_sub(all.len());
            if missing > 0 {
                let is_new = |id: u64, body: &[u8]| !shown.contains(&id) && self.wants(id, body);
                let found =
                    topic.replay().peek(channel, state, self.limits, &is_new)?.unwrap_or_default();
                all.extend(found.into_iter().take(missing).filter(|seen| shown.insert(seen.id)));
            }
        }
        all.extend(
            topic.replay().peek_backlog(state, self.limits, &|id, body| self.wants(id, body))?,
        );
        all.truncate(self.limits.messages_max);
        Ok(all)
    }
}

/// `GET /channel/peek?topic=T&channel=C`: messages that wait, are in flight, or deferred.
pub(super) async fn of_channel(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let (topic, channel) = topic_of_channel(&node, &query)?;
    let selection = Selection::of(&query)?;
    answer(node, selection, move |selection, state| selection.in_channel(&topic, &channel, state))
        .await
}

/// `GET /topic/peek?topic=T`: the same for a whole topic, which needs no channel.
pub(super) async fn of_topic(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let topic = node.registry.existing_topic(&topic_name(&query)?);
    let topic = topic.ok_or(ApiError::not_found("TOPIC_NOT_FOUND"))?;
    if query.first("channel").is_some() {
        return Err(ApiError::bad_request("INVALID_ARG_CHANNEL"));
    }
    let selection = Selection::of(&query)?;
    let mut shown = BTreeSet::new();
    answer(node, selection, move |selection, state| {
        selection.in_topic(&topic, state, &mut shown).map(Some)
    })
    .await
}

/// Answers with what `find` returns for each selected state. `find` may read files.
async fn answer(
    node: Arc<Node>,
    selection: Selection,
    mut find: impl FnMut(&Selection, MessageState) -> Found + Send + 'static,
) -> Outcome {
    let found = task::blocking(move || {
        let mut messages = Vec::new();
        for &(name, state) in &selection.states {
            let Some(seen) = find(&selection, state)? else { return Ok(None) };
            messages.extend(seen.into_iter().map(|seen| view(&node, name, seen)));
        }
        Ok::<_, io::Error>(Some(MessagesDocument { messages }))
    });
    let found = found.await.map_err(|_| ApiError::INTERNAL_ERROR)?.map_err(|error| {
        error!(%error, "cannot read messages to show them");
        ApiError::INTERNAL_ERROR
    });
    Ok(json(&found?.ok_or(CHANNEL_NOT_FOUND)?))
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

fn view(node: &Node, state: &str, seen: Seen) -> MessageView {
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
