//! `POST /message/reject` with the id of a message, for consumers that use TCP.
//!
//! An id does not say which node delivers the message. So this node is asked first, then the nodes
//! of the topic, and then all others, because gossip may be behind. The first that has the message
//! decides, and nodes that hang do not hold that up.
//!
//! Two nodes may give out the same id, so a timestamp says which message is meant. Without one, the
//! nodes of the topic are asked for theirs first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::response::IntoResponse as _;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::task::Tasks;
use grapevine_protocol::{MessageId, read_go_json};
use grapevine_remote::servers::query_of;
use tokio::time::{Instant, sleep, timeout};

use super::answered::{AMBIGUOUS_ID, Answered, Failure, NOT_IN_FLIGHT};
use super::pass_on::{other_nodes, pass_on};
use super::{Caller, REJECT_PATH};
use crate::Node;
use crate::gateway::NODE_TIMEOUT;
use crate::http::dead_letters::make::{FULL, NOT_STORED, NewLetter, detail_of};
use crate::http::peek::message_id;
use crate::lookup::api::topic_and_channel;

/// How long a rejection looks for a message with a lease, which may be between two nodes.
const MOVE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Time between two searches for it.
const SEARCH_PERIOD: Duration = Duration::from_millis(100);

/// How long a rejection waits for the timestamps of other nodes.
const TIMESTAMPS_WAIT_MAX: Duration = Duration::from_millis(200);

/// With this parameter in place of `id`, a node only lists the timestamps of its running messages
/// with that id.
const RUNNING: &str = "running";

pub(super) async fn by_id(node: Arc<Node>, caller: Caller, query: &Query) -> Outcome {
    if let Some(id) = query.first(RUNNING) {
        let (topic, channel) = topic_and_channel(query)?;
        caller.check(&topic, &channel)?;
        let letter = NewLetter::new(topic, channel, message_id(id)?)?;
        return Ok(json(&running_timestamps(&node, &letter).await));
    }

    let letter = NewLetter::of(query)?;
    caller.check(letter.topic(), letter.channel())?;
    let id = MessageId::from_u64(letter.id()).to_string();
    let timestamp = query.first("timestamp").map(str::parse).transpose();
    let timestamp = timestamp.map_err(|_| ApiError::bad_request("INVALID_ARG_TIMESTAMP"))?;
    let detail = detail_of(query)?.into();
    let rejection = Arc::new(Rejection { node, caller, letter, timestamp, detail });
    let result = match query.first("scope") {
        Some(_) => rejection.here().await,
        None if timestamp.is_none() && rejection.is_ambiguous().await => {
            Err(Failure::here(&rejection.node.options, AMBIGUOUS_ID))
        }
        None => rejection.wherever_it_moves().await,
    };
    let mut answered = Answered::default();
    answered.add(&id, result);
    Ok(answered.into_response())
}

/// Rejects a message at the node that has it.
pub(super) async fn anywhere(
    node: &Arc<Node>,
    caller: &Caller,
    (letter, timestamp): (NewLetter, Option<i64>),
    detail: &str,
) -> Result<(), Failure> {
    let rejection = Rejection {
        node: Arc::clone(node),
        caller: caller.clone(),
        letter,
        timestamp,
        detail: detail.into(),
    };
    Arc::new(rejection).wherever_it_moves().await
}

async fn running_timestamps(node: &Node, letter: &NewLetter) -> Vec<i64> {
    let Some(topic) = node.registry.existing_topic(letter.topic()) else { return Vec::new() };
    topic.unlocked().await;
    topic.dead_letters().running_timestamps(letter.channel(), letter.id())
}

struct Rejection {
    node: Arc<Node>,
    caller: Caller,
    letter: NewLetter,
    /// When the message was published, if the worker has said so.
    timestamp: Option<i64>,
    detail: String,
}

impl Rejection {
    /// Whether two different messages with this id are running.
    async fn is_ambiguous(self: &Arc<Self>) -> bool {
        let mut asked = Tasks::default();
        let rejection = Arc::clone(self);
        asked.spawn(async move { running_timestamps(&rejection.node, &rejection.letter).await });
        for peer in self.node.gateway.directory().peers_of(self.letter.topic()) {
            asked.spawn(Arc::clone(self).timestamps_at(peer.http));
        }

        let mut timestamps = BTreeSet::new();
        let gathering = async {
            while let Some(found) = asked.join_next().await {
                timestamps.extend(found.unwrap_or_default());
            }
        };
        // A node that hangs must not hold up the rejection of another node's message.
        let _ = timeout(TIMESTAMPS_WAIT_MAX, gathering).await;
        timestamps.len() > 1
    }

    async fn timestamps_at(self: Arc<Self>, address: String) -> Vec<i64> {
        let query = query_of(&[
            ("topic", self.letter.topic()),
            ("channel", self.letter.channel()),
            (RUNNING, &MessageId::from_u64(self.letter.id()).to_string()),
        ]);
        let url = format!("http://{address}{REJECT_PATH}?scope=node&{query}");
        let answer = self.caller.ask(&self.node, &url, Duration::ZERO).await;
        answer.ok().and_then(|answer| read_go_json(&answer.body).ok()).unwrap_or_default()
    }

    async fn wherever_it_moves(self: Arc<Self>) -> Result<(), Failure> {
        let deadline = Instant::now() + MOVE_WAIT_MAX;
        loop {
            let result = Arc::clone(&self).anywhere().await;
            let is_missing = result.as_ref().is_err_and(|failure| !has_message(failure));
            if !is_missing || !self.letter.has_lease(&self.node) || Instant::now() >= deadline {
                return result;
            }
            sleep(SEARCH_PERIOD).await;
        }
    }

    async fn anywhere(self: Arc<Self>) -> Result<(), Failure> {
        let not_in_flight = Failure::here(&self.node.options, NOT_IN_FLIGHT);
        let mut asked = Asked { replies: Tasks::default(), failure: not_in_flight.clone() };
        asked.replies.spawn(Arc::clone(&self).here());
        if let Ok(Some(result)) = timeout(NODE_TIMEOUT, asked.decision()).await {
            return result;
        }

        let peers = self.node.gateway.directory().peers_of(self.letter.topic());
        let of_topic = BTreeSet::from_iter(peers.into_iter().map(|peer| peer.http));
        for address in &of_topic {
            asked.replies.spawn(Arc::clone(&self).at(address.clone()));
        }
        if let Ok(Some(result)) = timeout(NODE_TIMEOUT, asked.decision()).await {
            return result;
        }

        for address in other_nodes(&self.node).into_values().filter(|it| !of_topic.contains(it)) {
            let asking = Arc::clone(&self).at(address);
            let not_in_flight = not_in_flight.clone();
            // The troubles of a node without the topic do not concern the caller.
            let ignore = move |it: Failure| if has_message(&it) { it } else { not_in_flight };
            asked.replies.spawn(async move { asking.await.map_err(ignore) });
        }
        let decision = asked.decision().await;
        decision.unwrap_or(Err(asked.failure))
    }

    async fn here(self: Arc<Self>) -> Result<(), Failure> {
        self.store().await.map_err(|error| Failure::here(&self.node.options, error))
    }

    async fn store(&self) -> Result<(), ApiError> {
        let Self { node, letter, detail, .. } = self;
        let topic = node.registry.existing_topic(letter.topic()).ok_or(NOT_IN_FLIGHT)?;
        topic.unlocked().await;
        // Most nodes lack the message, and need not wait for other dead letters to say so.
        let has_it = || {
            let running = topic.dead_letters().running_timestamps(letter.channel(), letter.id());
            running.first().is_some_and(|first| self.timestamp.is_none_or(|it| it == *first))
        };
        if !has_it() {
            return Err(NOT_IN_FLIGHT);
        }
        let rejecting = async {
            // A repeated request finds the message set aside, which counts as in flight.
            let is_rejected =
                has_it() && topic.dead_letters().reject(letter.channel(), letter.id(), detail);
            if is_rejected { Ok(()) } else { Err(NOT_IN_FLIGHT) }
        };
        letter.store(node, &topic, rejecting).await
    }

    async fn at(self: Arc<Self>, address: String) -> Result<(), Failure> {
        let query = query_of(&[
            ("topic", self.letter.topic()),
            ("channel", self.letter.channel()),
            ("id", &MessageId::from_u64(self.letter.id()).to_string()),
            ("reason", &self.detail),
            ("timestamp", &self.timestamp.map(|it| it.to_string()).unwrap_or_default()),
        ]);
        let target = format!("{REJECT_PATH}?scope=node&{query}");
        let answered = pass_on(&self.node, &self.caller, &address, &target).await?;
        answered.failure().map_or(Ok(()), Err)
    }
}

/// Whether a failure comes from the node that has the message.
fn has_message(failure: &Failure) -> bool {
    [FULL, NOT_STORED].contains(&failure.error())
}

/// The nodes that were asked.
struct Asked {
    replies: Tasks<Result<(), Failure>>,
    /// The answer if none has the message. A node that could not look may still have it.
    failure: Failure,
}

impl Asked {
    /// Waits for the reply of the node that has the message. `None`: all have replied.
    async fn decision(&mut self) -> Option<Result<(), Failure>> {
        while let Some(reply) = self.replies.join_next().await {
            match reply.expect("a rejection does not panic") {
                Err(failure) if failure.error() == NOT_IN_FLIGHT => {}
                Err(failure) if !has_message(&failure) => self.failure = failure,
                result => return Some(result),
            }
        }
        None
    }
}
