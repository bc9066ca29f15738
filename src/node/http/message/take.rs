//! `POST /message/take`.
//!
//! The nodes are asked one after the other, so that no more is taken than is returned. A take that
//! waits only listens for their ready notifications: a caller that hangs up has taken nothing.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use data_encoding::BASE64;
use grapevine_broker::{Delivery, SubscribeError};
use grapevine_http::{ApiError, Outcome, Presence, Query, discard, json};
use grapevine_net::task::Tasks;
use grapevine_protocol::{ChannelName, MessageId, TopicName, go_json, read_go_json};
use http::StatusCode;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::error;

use super::{COUNT_MAX, Caller, TAKE_PATH, time};
use crate::node::Node;
use crate::node::gateway::WAIT_MAX;
use crate::node::gateway::directory::{Peer, escaped};
use crate::node::gateway::http_consumer::HttpConsumer;
use crate::node::gateway::receipt::Receipt;
use crate::node::http::publish::EXITING;
use crate::node::lookup::api::topic_and_channel;

const TOO_MANY_WAITING: ApiError = ApiError::unavailable("TOO_MANY_WAITING");

/// `-max-channel-consumers` leaves no place for the consumer `http`.
const TOO_MANY_CONSUMERS: ApiError = ApiError::unavailable("TOO_MANY_CONSUMERS");

/// Bytes of a message in the answer beside its body, at most.
const FIELDS_BYTES_MAX: u64 = 512;

/// How long a node without a ready notification is left alone, such as a stock nsqd or one that is
/// down.
const SILENT_NODE_PAUSE: Duration = Duration::from_secs(1);

/// How long a node without the topic waits for gossip to bring the name of a new channel.
const GOSSIP_TIME_MAX: Duration = Duration::from_millis(250);

#[derive(Default, Deserialize, Serialize)]
struct Taken {
    messages: Vec<TakenMessage>,
}

#[derive(Deserialize, Serialize)]
struct TakenMessage {
    receipt: String,
    id: String,
    timestamp: i64,
    attempts: u16,
    encoding: String,
    body: String,
}

impl TakenMessage {
    fn new(receipt: &Receipt, message: Delivery<'_>, is_base64: bool) -> Self {
        let Delivery { timestamp, attempts, id, body } = message;
        let (encoding, body) = match str::from_utf8(body) {
            Ok(text) if !is_base64 => ("utf-8".to_owned(), text.to_owned()),
            Ok(_) | Err(_) => ("base64".to_owned(), BASE64.encode(body)),
        };
        let receipt = receipt.to_string();
        let id = MessageId::from_u64(id).to_string();
        Self { receipt, id, timestamp, attempts, encoding, body }
    }

    /// The answer to `format=raw`. The body is in base64.
    fn into_raw(self) -> Response {
        let headers = [
            (CONTENT_TYPE.as_str(), "application/octet-stream".to_owned()),
            ("x-nsq-receipt", self.receipt),
            ("x-nsq-id", self.id),
            ("x-nsq-attempts", self.attempts.to_string()),
            ("x-nsq-timestamp", self.timestamp.to_string()),
        ];
        (headers, BASE64.decode(self.body.as_bytes()).unwrap_or_default()).into_response()
    }
}

/// A request, and what it has taken so far.
struct Take {
    node: Arc<Node>,
    caller: Caller,
    topic: TopicName,
    channel: ChannelName,
    count: usize,
    timeout: Duration,
    is_base64: bool,
    /// Bytes that the answer may still have.
    bytes_left: u64,
    taken: Taken,
}

pub(super) async fn take(
    State(node): State<Arc<Node>>,
    caller: Caller,
    client: Presence,
    query: Query,
    mut body: Body,
) -> Outcome {
    discard(&mut body).await;
    let is_raw = match query.first("format") {
        None | Some("json") => false,
        Some("raw") => true,
        Some(_) => return Err(ApiError::bad_request("INVALID_ARG_FORMAT")),
    };
    let mut take = Take::new(Arc::clone(&node), caller, &query, is_raw)?;
    let wait = time(&query, "wait", WAIT_MAX, "INVALID_ARG_WAIT")?.unwrap_or_default();
    let until = Instant::now() + wait;
    match query.first("scope") {
        None => take.take_anywhere(wait.is_zero()).await?,
        Some("node") => {
            if query.first("new").is_some() {
                take.wait_for_channel().await;
            }
            take.take_here(false).await?;
        }
        Some("bell") => {
            let http_consumer =
                take.http_consumer(false).await?.ok_or(ApiError::not_found("TOPIC_NOT_FOUND"))?;
            tokio::select! {
                _ = timeout_at(until, http_consumer.notified()) => {}
                () = client.gone() => {}
            }
        }
        Some(_) => return Err(ApiError::bad_request("INVALID_ARG_SCOPE")),
    }
    if take.taken.messages.is_empty() && !wait.is_zero() && query.first("scope").is_none() {
        let Some(_permit) = node.gateway.http_consumers().wait_permit() else {
            return Ok(([(RETRY_AFTER, "1")], TOO_MANY_WAITING).into_response());
        };
        take.wait(until, &client).await?;
    }
    Ok(match is_raw {
        true => match take.taken.messages.pop() {
            Some(message) => message.into_raw(),
            None => StatusCode::NO_CONTENT.into_response(),
        },
        false => json(&take.taken),
    })
}

impl Take {
    fn new(node: Arc<Node>, caller: Caller, query: &Query, is_raw: bool) -> Result<Self, ApiError> {
        let (topic, channel) = topic_and_channel(query)?;
        caller.check(&topic, &channel)?;
        let count = query.first("count").map_or(Some(1), |count| count.parse().ok());
        let count = count.filter(|count| (1..=if is_raw { 1 } else { COUNT_MAX }).contains(count));
        let options = &node.options;
        let invalid = "INVALID_ARG_TIMEOUT";
        let timeout = time(query, "timeout", options.max_msg_timeout, invalid)?;
        if timeout.is_some_and(|timeout| timeout < Duration::from_millis(1)) {
            return Err(ApiError::bad_request(invalid));
        }
        let is_base64 = match query.first("encoding") {
            None | Some("utf-8") => is_raw,
            Some("base64") => true,
            Some(_) => return Err(ApiError::bad_request("INVALID_ARG_ENCODING")),
        };
        let bytes_left =
            query.first("room").and_then(|bytes_left| bytes_left.parse().ok()).unwrap_or(u64::MAX);
        Ok(Self {
            count: count.ok_or(ApiError::bad_request("INVALID_ARG_COUNT"))?,
            timeout: timeout.unwrap_or(options.msg_timeout.min(options.max_msg_timeout)),
            bytes_left: bytes_left.min(options.max_body_size),
            taken: Taken::default(),
            node,
            caller,
            topic,
            channel,
            is_base64,
        })
    }

    /// Whether another message is wanted, and would fit however long it is.
    fn wants_more(&self) -> bool {
        let longest = (self.node.options.max_msg_size / 3 + 1).saturating_mul(4) + FIELDS_BYTES_MAX;
        let taken = self.taken.messages.len();
        taken == 0 || taken < self.count && self.bytes_left >= longest
    }

    fn add(&mut self, message: TakenMessage) {
        self.bytes_left = self.bytes_left.saturating_sub(go_json(&message).len() as u64 + 1);
        self.taken.messages.push(message);
    }

    /// This node's consumer. `None`: the node lacks the topic, and `creates` is not set.
    async fn http_consumer(&self, creates: bool) -> Result<Option<Arc<HttpConsumer>>, ApiError> {
        let registry = &self.node.registry;
        let topic = match registry.existing_topic(&self.topic) {
            Some(topic) => topic,
            None if creates => registry.topic(&self.topic).await.map_err(|_| EXITING)?,
            None => return Ok(None),
        };
        match self.node.gateway.http_consumers().open(registry, topic, &self.channel).await {
            Ok(http_consumer) => Ok(Some(http_consumer)),
            Err(SubscribeError::TooManyConsumers(_)) => Err(TOO_MANY_CONSUMERS),
            Err(SubscribeError::Exiting) => Err(EXITING),
        }
    }

    async fn take_here(&mut self, creates: bool) -> Result<(), ApiError> {
        let Some(http_consumer) = self.http_consumer(creates).await? else { return Ok(()) };
        let taken = http_consumer.take(self.timeout, |receipt, message| {
            self.add(TakenMessage::new(&receipt, message, self.is_base64));
            self.wants_more()
        });
        if let Err(error) = taken {
            let Self { topic, channel, .. } = self;
            error!(%topic, %channel, %error, "cannot read the topic log");
        }
        Ok(())
    }

    fn is_channel_known(&self) -> bool {
        let channels = self.node.registry.cluster().view().channels(&self.topic);
        channels.iter().any(|channel| **channel == *self.channel)
    }

    /// Waits until a topic that this node makes would have the channel. Otherwise a message that is
    /// published here right after the take could miss it.
    async fn wait_for_channel(&self) {
        let registry = &self.node.registry;
        let Some(mut watch) = registry.cluster().handle().watch(&self.topic) else { return };
        let lacks = || registry.existing_topic(&self.topic).is_none() && !self.is_channel_known();
        let heard = async { while lacks() && watch.changed().await {} };
        let _ = tokio::time::timeout(GOSSIP_TIME_MAX, heard).await;
    }

    /// `asks_all`: gossip may not know of a new topic yet, and this take has no second chance.
    async fn take_anywhere(&mut self, asks_all: bool) -> Result<(), ApiError> {
        let directory = self.node.gateway.directory().clone();
        let mut peers = directory.peers_of(&self.topic);
        let new = if self.is_channel_known() { "" } else { "&new=true" };
        self.take_here(peers.is_empty()).await?;
        if asks_all && self.wants_more() {
            let mut others = directory.peers().await;
            others.retain(|peer| !peers.contains(peer));
            peers.append(&mut others);
        }
        for peer in peers {
            if !self.wants_more() {
                break;
            }
            let count = self.count - self.taken.messages.len();
            let timeout = self.timeout.as_millis();
            let bytes_left = self.bytes_left;
            let encoding = if self.is_base64 { "base64" } else { "utf-8" };
            let query =
                format!("count={count}&timeout={timeout}ms&room={bytes_left}&encoding={encoding}");
            let url = self.url(&peer, "node", &(query + new));
            let answer = self.caller.ask(&self.node, &url, Bytes::new(), Duration::ZERO).await;
            let taken = answer.and_then(|answer| read_go_json::<Taken>(&answer.body).ok());
            for message in taken.unwrap_or_default().messages {
                self.add(message);
            }
        }
        Ok(())
    }

    fn url(&self, peer: &Peer, scope: &str, more: &str) -> String {
        let host = &peer.http;

        let topic = escaped(&self.topic);
        let channel = escaped(&self.channel);
        format!("http://{host}{TAKE_PATH}?topic={topic}&channel={channel}&scope={scope}&{more}")
    }

    /// Waits for a message, until the time is over or the caller is gone.
    async fn wait(&mut self, until: Instant, client: &Presence) -> Result<(), ApiError> {
        let queue = self.node.gateway.http_consumers().queue(&self.topic, &self.channel);
        let Some(_first) = unless_over(queue.lock(), until, client).await else { return Ok(()) };
        let mut listed = self.node.gateway.directory().watch(&self.topic);
        while self.taken.messages.is_empty() {
            listed.mark_unchanged();
            let mut ready_notifications = self.ready_notifications(until).await?;
            let notified = async {
                tokio::select! {
                    Some(_) = ready_notifications.join_next() => {}
                    _ = listed.changed() => {}
                }
            };
            if unless_over(notified, until, client).await.is_none() {
                break;
            }
            drop(ready_notifications);
            self.take_anywhere(false).await?;
        }
        Ok(())
    }

    /// A task for each node of the topic. It ends when that node may have a message.
    async fn ready_notifications(&self, until: Instant) -> Result<Tasks<()>, ApiError> {
        let mut ready_notifications = Tasks::default();
        if let Some(http_consumer) = self.http_consumer(false).await? {
            ready_notifications.spawn(async move { http_consumer.notified().await });
        }
        let wait = until.saturating_duration_since(Instant::now());
        for peer in self.node.gateway.directory().peers_of(&self.topic) {
            let url = self.url(&peer, "bell", &format!("wait={}ms", wait.as_millis().max(1)));
            let node = Arc::clone(&self.node);
            let caller = self.caller.clone();
            ready_notifications.spawn(async move {
                let answer = caller.ask(&node, &url, Bytes::new(), wait).await;
                if answer.is_none_or(|answer| answer.status != 200) {
                    sleep(SILENT_NODE_PAUSE).await;
                }
            });
        }
        Ok(ready_notifications)
    }
}

/// Waits for `event`. `None`: the time is over, or the caller is gone.
async fn unless_over<T>(
    event: impl Future<Output = T>,
    until: Instant,
    client: &Presence,
) -> Option<T> {
    tokio::select! {
        biased;
        () = client.gone() => None,
        () = tokio::time::sleep_until(until) => None,
        event = event => Some(event),
    }
}
