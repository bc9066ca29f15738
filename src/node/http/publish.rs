//! `/pub` and `/mpub`.
//!
//! The order in which a request is checked is nsqd's (nsqd/http.go `doPUB`, `doMPUB`, nsq
//! 3103474b): `/pub` reads its body before it looks at the query, `/mpub` after.
//! `key`, `id`, `delay`, and `defer` of `/mpub` are extensions, which a stock nsqd ignores.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use grapevine_broker::{Named, PublishError};
use grapevine_clock::wall_ns;
use grapevine_http::{ApiError, BodyError, Query, content_length, discard, read_body, text};
use grapevine_protocol::documents::REPEATS_HEADER;
use grapevine_protocol::{parse_mpub, split_mpub_lines};
use grapevine_storage::Batch;
use http::request::Parts;
use http::{HeaderValue, header};
use tokio::sync::Mutex;

use super::delay::{DelayError, delay_of};
use super::topics::topic_name;
use crate::http_publishers::Sender;
use crate::topic::push_with_keys;
use crate::{Node, StoreError, Topic, forward};

pub(super) const MSG_TOO_BIG: ApiError = ApiError::too_large("MSG_TOO_BIG");
pub(super) const BODY_TOO_BIG: ApiError = ApiError::too_large("BODY_TOO_BIG");
pub(super) const INVALID_DEFER: ApiError = ApiError::bad_request("INVALID_DEFER");

/// Not stored: the topic or the node is closing, or the disk fails. nsqd has one code for all.
pub(super) const EXITING: ApiError = ApiError::unavailable("EXITING");

/// Not stored: the node is draining.
pub(super) const DRAINING: ApiError = ApiError::unavailable("DRAINING");

/// Not stored: a queue is full, or `-max-disk-bytes` is reached.
pub(super) const QUEUE_FULL: ApiError = ApiError::unavailable("QUEUE_FULL");

/// Not stored: no home has taken the publish in time, or the home cannot write.
pub(super) const HOME_UNAVAILABLE: ApiError = ApiError::unavailable("HOME_UNAVAILABLE");

/// The disk has failed after the append, or the home has not answered. So no other node must get
/// the publish.
const MAY_BE_STORED: ApiError = ApiError::unavailable("MAY_BE_STORED");

/// Fewer replicas than `-min-replicas`.
const NOT_ENOUGH_REPLICAS: ApiError = ApiError::unavailable("NOT_ENOUGH_REPLICAS");

/// The parameters of a publish, each with the error for two different values.
const PARAMETERS: [(&str, &str); 4] = [
    ("topic", "REPEATED_ARG_TOPIC"),
    ("key", "REPEATED_ARG_KEY"),
    ("id", "REPEATED_ARG_ID"),
    ("binary", "REPEATED_ARG_BINARY"),
];

/// Size of a record in a batch without its body, to reserve the right capacity.
const RECORD_BYTES: usize = 40;

/// The most messages of an `/mpub` that are stored at once. As records, lines of one byte take
/// twenty times their size.
const BATCH_MESSAGES_MAX: usize = 100_000;

/// Lets one request at a time exceed [`BATCH_MESSAGES_MAX`].
static HUGE_BATCH: Mutex<()> = Mutex::const_new(());

/// The size of an `/mpub`.
#[derive(Clone, Copy)]
struct Size {
    messages: usize,
    bytes: usize,
}

/// A publish that gets `OK`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Published {
    /// Number of its messages that were not stored, because the policy `once` knew their ids.
    repeats: usize,
}

impl IntoResponse for Published {
    /// The body is nsqd's, since clients compare it.
    fn into_response(self) -> Response {
        let mut response = text("OK");
        if self.repeats > 0 {
            response.headers_mut().insert(REPEATS_HEADER, self.repeats.into());
        }
        response
    }
}

/// `POST /pub`: one message.
pub(super) async fn publish_one(State(node): State<Arc<Node>>, request: Request) -> Response {
    let (parts, mut body) = request.into_parts();
    let outcome = store_one(&node, &parts, &mut body).await;
    answer_of_node(&node, parts.uri.query(), outcome, body).await
}

/// `POST /mpub`: many messages, one a line or in the binary form of the `MPUB` command.
pub(super) async fn publish_many(State(node): State<Arc<Node>>, request: Request) -> Response {
    let (parts, mut body) = request.into_parts();
    let outcome = store_many(&node, &parts, &mut body).await;
    answer_of_node(&node, parts.uri.query(), outcome, body).await
}

/// As [`answer`]. A full queue and the limit of the disk have one code, so `Retry-After` tells the
/// sender that only this node is full.
async fn answer_of_node(
    node: &Node,
    query: Option<&str>,
    outcome: Result<Published, ApiError>,
    body: Body,
) -> Response {
    let is_full = outcome.as_ref().is_err_and(|error| error.code == QUEUE_FULL.code);
    let mut response = answer(outcome, body).await;
    if is_full && lacks_space_for(node, query) {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

/// Whether this node would store the publish with this query, and is at the limit of its disk.
pub(super) fn lacks_space_for(node: &Node, query: Option<&str>) -> bool {
    let topic = || node.registry.existing_topic(Query::parse(query).ok()?.first("topic")?);
    node.registry.disk_space().is_over() && topic().is_none_or(|topic| topic.stores_here())
}

pub(super) async fn store_one(
    node: &Node,
    request: &Parts,
    body: &mut Body,
) -> Result<Published, ApiError> {
    let bytes_max = node.options.max_msg_size;
    if content_length(body).is_some_and(|length| length > bytes_max) {
        return Err(MSG_TOO_BIG);
    }
    let message = read_body(body, usize::try_from(bytes_max).unwrap_or(usize::MAX)).await;
    let message = message.map_err(|error| match error {
        BodyError::TooLong => MSG_TOO_BIG,
        BodyError::Broken => ApiError::INTERNAL_ERROR,
    })?;
    if message.is_empty() {
        return Err(ApiError::bad_request("MSG_EMPTY"));
    }
    let query = parse_query(request.uri.query())?;
    let topic = topic(node, &query).await?;
    let deliver_at = deliver_at(node, &query)?;
    let mut batch = Batch::with_capacity(message.len() + RECORD_BYTES);
    let extractor = topic.keys().extractor();
    push_with_keys(&mut batch, &message, deliver_at, extractor.as_deref(), named(&query));
    let published = store(node, &topic, batch).await?;
    note_publisher(node, &topic, request, 1);
    Ok(published)
}

pub(super) async fn store_many(
    node: &Node,
    request: &Parts,
    body: &mut Body,
) -> Result<Published, ApiError> {
    let bytes_max = node.options.max_body_size;
    if content_length(body).is_some_and(|length| length > bytes_max) {
        return Err(BODY_TOO_BIG);
    }
    let query = parse_query(request.uri.query())?;
    let topic = topic(node, &query).await?;
    let content = read_body(body, usize::try_from(bytes_max).unwrap_or(usize::MAX)).await;
    let content = content.map_err(|error| match error {
        BodyError::TooLong => BODY_TOO_BIG,
        BodyError::Broken => ApiError::INTERNAL_ERROR,
    })?;
    let is_binary = !matches!(query.first("binary"), None | Some("false" | "0"));
    let deliver_at = deliver_at(node, &query)?;
    let extractor = topic.keys().extractor();
    let named = named(&query);
    if extractor.as_ref().is_some_and(|it| it.has_ids) && !named.id.is_empty() {
        return Err(ApiError::bad_request("ONE_ID_FOR_SEVERAL_MESSAGES"));
    }
    let push = |batch: &mut Batch, body: &[u8]| {
        push_with_keys(batch, body, deliver_at, extractor.as_deref(), named)
    };
    let (published, size) = if is_binary {
        // Errors have the codes of `MPUB` without `E_`.
        let limit = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
        let messages = parse_mpub(&content, limit(node.options.max_msg_size), limit(bytes_max))
            .map_err(|error| ApiError::too_large(error.code.http_message()))?;
        let size = Size { messages: messages.len(), bytes: content.len() };
        (store_in_batches(node, &topic, size, messages, push).await?, size)
    } else {
        let size = measure_lines(node, &content)?;
        (store_in_batches(node, &topic, size, split_mpub_lines(&content), push).await?, size)
    };
    note_publisher(node, &topic, request, size.messages);
    Ok(published)
}

fn note_publisher(node: &Node, topic: &Topic, request: &Parts, messages: usize) {
    let now = node.registry.clock().moment();
    node.http_publishers.note(now, topic.name(), Sender::of(request), messages);
}

/// Stores the messages of a request. Only a huge number of them takes more than one batch.
async fn store_in_batches<'a>(
    node: &Node,
    topic: &Arc<Topic>,
    size: Size,
    mut messages: impl Iterator<Item = &'a [u8]>,
    push: impl Fn(&mut Batch, &[u8]),
) -> Result<Published, ApiError> {
    // A queue with a limit accepts or refuses a request as a whole, and needs one batch for that.
    let is_huge = size.messages > BATCH_MESSAGES_MAX && has_queue_limit(node, topic);
    let _turn = if is_huge { Some(HUGE_BATCH.lock().await) } else { None };
    let per_batch = if is_huge { size.messages } else { BATCH_MESSAGES_MAX };
    let mut published = Published::default();
    for stored in (0..size.messages).step_by(per_batch) {
        let count = per_batch.min(size.messages - stored);
        let mut batch = Batch::with_capacity(size.bytes + count * RECORD_BYTES);
        for message in messages.by_ref().take(count) {
            push(&mut batch, message);
        }
        match store(node, topic, batch).await {
            Ok(part) => published.repeats += part.repeats,
            Err(error) if stored == 0 => return Err(error),
            // The earlier batches are stored, so the error must not say that nothing is.
            Err(_) => return Err(MAY_BE_STORED),
        }
    }
    Ok(published)
}

/// Whether a policy limits the size of any queue of the topic.
fn has_queue_limit(node: &Node, topic: &Topic) -> bool {
    let policies = node.registry.policies();
    let mut of_topic = policies.iter().filter(|policy| policy.topic.fits(topic.name()));
    of_topic.any(|policy| policy.rules.max_messages.is_some() || policy.rules.max_bytes.is_some())
}

async fn store(node: &Node, topic: &Arc<Topic>, mut batch: Batch) -> Result<Published, ApiError> {
    if topic.stores_here() {
        match topic.publish_durably(&mut batch).await {
            Ok(()) => return Ok(Published { repeats: batch.repeats().len() }),
            Err(StoreError::Publish(PublishError::NotHome)) => {}
            Err(error) => return Err(refusal(&error)),
        }
    }
    let outcome = Box::pin(forward::publish(&node.forwarder, topic, &mut [batch])).await;
    match outcome.error {
        None => Ok(Published { repeats: outcome.repeats }),
        Some(error) => Err(refusal(&error)),
    }
}

/// Reads the parameters of a publish. nsqd takes the first of two values, but an `OK` would then
/// stand for a topic, an id or a delay that was dropped.
pub(super) fn parse_query(query: Option<&str>) -> Result<Query, ApiError> {
    let query = Query::parse(query)?;
    match PARAMETERS.iter().find(|(name, _)| query.has_conflicting_values(name)) {
        Some((_, code)) => Err(ApiError::bad_request(code)),
        None if delay_of(&query) == Err(DelayError::Conflict) => {
            Err(ApiError::bad_request("REPEATED_ARG_DEFER"))
        }
        None => Ok(query),
    }
}

/// Counts the lines. One line that is too long refuses the whole request.
fn measure_lines(node: &Node, content: &[u8]) -> Result<Size, ApiError> {
    let mut messages = 0;
    for line in split_mpub_lines(content) {
        if line.len() as u64 > node.options.max_msg_size {
            return Err(MSG_TOO_BIG);
        }
        messages += 1;
    }
    Ok(Size { messages, bytes: content.len() })
}

/// The parameters `key` and `id`.
fn named(query: &Query) -> Named<'_> {
    Named {
        key: query.first_bytes("key").unwrap_or_default(),
        id: query.first_bytes("id").unwrap_or_default(),
        default_id: &[],
    }
}

/// The topic of the query, created if it does not exist.
async fn topic(node: &Node, query: &Query) -> Result<Arc<Topic>, ApiError> {
    let name = topic_name(query)?;
    if node.registry.is_draining() {
        return Err(DRAINING);
    }
    node.registry.check_disk_answers(&name).map_err(|error| refusal(&error))?;
    node.registry.wait_for_policies().await;
    node.registry.topic(&name).await.map_err(|_| EXITING)
}

/// The answer to a publish that gets no `OK`.
pub(super) fn refusal(error: &StoreError) -> ApiError {
    match error {
        StoreError::Draining => DRAINING,
        StoreError::Publish(PublishError::TooFew) | StoreError::TooFewReplicas => {
            NOT_ENOUGH_REPLICAS
        }
        StoreError::Publish(PublishError::NotHome)
        | StoreError::NoHome
        | StoreError::HomeFailed(_) => HOME_UNAVAILABLE,
        StoreError::TooLargeToForward => BODY_TOO_BIG,
        StoreError::Publish(PublishError::Full(_))
        | StoreError::DiskLimit
        | StoreError::HomeDiskLimit => QUEUE_FULL,
        StoreError::Publish(PublishError::Exiting | PublishError::Disk(_)) => EXITING,
        StoreError::NotSynced(_) | StoreError::NoAnswer => MAY_BE_STORED,
    }
}

/// The delivery time in Unix nanoseconds; 0: at once.
fn deliver_at(node: &Node, query: &Query) -> Result<i64, ApiError> {
    match delay_of(query) {
        Ok(delay) if delay.is_zero() => Ok(0),
        Ok(delay) if delay <= node.options.max_defer_timeout => {
            Ok(wall_ns().saturating_add(delay.as_nanos().try_into().unwrap_or(i64::MAX)))
        }
        Ok(_) | Err(_) => Err(INVALID_DEFER),
    }
}

/// Answers `OK` or the error. If the body cannot be skipped, the connection closes.
pub(super) async fn answer(outcome: Result<Published, ApiError>, mut body: Body) -> Response {
    let refusal = match outcome {
        Ok(published) => return published.into_response(),
        Err(refusal) => refusal,
    };
    let keeps = discard(&mut body).await;
    let mut response = refusal.into_response();
    if !keeps {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
