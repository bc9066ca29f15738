//! `/dead`: shows the dead letters of a channel, returns them to it, or drops them.
//!
//! A dead-letter topic gives up only its first messages. To take some from between, all others are
//! stored again at its end. Their new records have the ids of the first ones in their origins.

pub(super) mod list;
pub(super) mod make;
mod pass;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use grapevine_broker::{DETAIL_BYTES_MAX, IdSource, dead_topic};
use grapevine_clock::wall_ns;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::task;
use grapevine_protocol::documents::{DetailedLetter, LetterView};
use grapevine_protocol::{ChannelName, MessageId, TopicName};
use grapevine_storage::{Batch, StoredMessage};
use tracing::{error, info};

use self::pass::Pass;
use super::publish::refusal;
use super::replay::{contains, readable};
use super::topics::CHANNEL_NOT_FOUND;
use crate::lookup::api::topic_and_channel;
use crate::{Node, StoreError, Topic};

/// Bytes shown of each body, unless the request names one letter.
const BODY_BYTES_MAX: usize = 1 << 10;

const NO_LETTERS: ApiError = ApiError::not_found("NO_DEAD_LETTERS");
const HAVE_CONSUMERS: ApiError = ApiError::bad_request("DEAD_LETTERS_HAVE_CONSUMERS");

/// The dead letters of a channel that a request is about.
struct Selection {
    topic: TopicName,
    channel: ChannelName,
    /// The topic that has them.
    dead: Arc<Topic>,
    /// Ids of letters or of their messages. Empty: any.
    ids: BTreeSet<String>,
    reason: String,
    contains: String,
    /// Only letters that have died by this time, in Unix nanoseconds.
    until: Option<i64>,
    /// The origins of letters that older builds have stored.
    notes: BTreeMap<String, LetterView>,
}

impl Selection {
    async fn of(node: &Node, query: &Query) -> Result<Arc<Self>, ApiError> {
        let (topic, channel) = topic_and_channel(query)?;
        // The dead-letter topic of that name belongs to the durable channel without the suffix.
        if channel.is_ephemeral() {
            return Err(NO_LETTERS);
        }
        let dead = node.registry.existing_topic(&dead_topic(&topic, &channel)).ok_or(NO_LETTERS)?;
        let ids = query.all("id").flat_map(|ids| ids.split(',')).map(str::to_owned);
        let ids = BTreeSet::from_iter(ids);
        // An empty variable of a script must not select all letters.
        if ids.iter().any(|id| MessageId::from_bytes(id.as_bytes()).is_none()) {
            return Err(ApiError::bad_request("INVALID_ARG_ID"));
        }
        if ["reason", "contains"].iter().any(|name| query.first(name) == Some("")) {
            return Err(ApiError::bad_request("EMPTY_FILTER"));
        }
        let [reason, contains] =
            ["reason", "contains"].map(|name| query.first(name).unwrap_or_default().to_owned());
        let until = query.first("until").map(str::parse).transpose();
        let until = until.map_err(|_| ApiError::bad_request("INVALID_ARG_UNTIL"))?;
        let reading = Arc::clone(&dead);
        let notes = blocking(move || reading.dead_letters().notes()).await?;
        Ok(Arc::new(Self { topic, channel, dead, ids, reason, contains, until, notes }))
    }

    fn are_all(&self) -> bool {
        !self.needs_origin() && self.contains.is_empty()
    }

    fn needs_origin(&self) -> bool {
        !self.ids.is_empty() || !self.reason.is_empty() || self.until.is_some()
    }

    /// What has happened to a letter.
    fn origin(&self, letter: &StoredMessage<'_>) -> DetailedLetter {
        let id = MessageId::from_u64(letter.id).to_string();
        let mut origin = DetailedLetter::of_origin(&letter.origin).unwrap_or_else(|| {
            let view = self.notes.get(&id).cloned().unwrap_or_default();
            DetailedLetter { view, detail: String::new() }
        });
        if origin.view.id.is_empty() {
            origin.view.id = id;
        }
        origin
    }

    fn has(&self, letter: &StoredMessage<'_>) -> bool {
        if !contains(&letter.body, &self.contains) {
            return false;
        }
        if !self.needs_origin() {
            return true;
        }
        let origin = self.origin(letter).view;
        // Consumers of the dead-letter topic see the id of the record.
        let record_id = MessageId::from_u64(letter.id).to_string();
        let is_named =
            [&origin.id, &origin.was, &record_id].iter().any(|id| self.ids.contains(*id));
        (self.ids.is_empty() || is_named)
            && (self.reason.is_empty() || self.reason == origin.reason)
            && self.until.is_none_or(|until| origin.died <= until)
    }

    fn view(&self, letter: &StoredMessage<'_>) -> DetailedLetter {
        let bytes = letter.body.len();
        let shown = if self.ids.len() == 1 { bytes } else { bytes.min(BODY_BYTES_MAX) };
        let (encoding, body) = readable(&letter.body[..shown], bytes as u64);
        let timestamp = letter.timestamp;
        let bytes = bytes as u64;
        let encoding = encoding.to_owned();
        let DetailedLetter { view, detail } = self.origin(letter);
        DetailedLetter { view: LetterView { timestamp, bytes, encoding, body, ..view }, detail }
    }

    /// The number of letters that must leave their place so that the selected ones do. That is all
    /// of them, to keep their order, unless the selected ones are the oldest. Reads files.
    fn count_to_pass(&self) -> std::io::Result<usize> {
        let all = || self.dead.stats(&|_| false).depth as usize;
        if self.are_all() {
            return Ok(all());
        }
        let mut selected = 0;
        let mut has_passed_others = false;
        let mut from = None;
        loop {
            let (letters, end) = self.dead.dead_letters().read(from, usize::MAX)?;
            if letters.is_empty() {
                return Ok(selected);
            }
            for letter in &letters {
                match self.has(letter) {
                    true if has_passed_others => return Ok(all()),
                    true => selected += 1,
                    false => has_passed_others = true,
                }
            }
            from = Some(end);
        }
    }

    /// Takes the dead letters out of their topic, and gives them to the channel of `to`. Returns
    /// their number.
    async fn take(self: &Arc<Self>, node: &Node, to: Option<Arc<Topic>>) -> Result<u64, ApiError> {
        if !self.dead.channels().consuming().is_empty() {
            return Err(HAVE_CONSUMERS);
        }
        let _one_at_a_time = self.dead.dead_letters().lock().await;
        let counting = Arc::clone(self);
        let begin = move || Pass::over(Arc::clone(&counting.dead), counting.count_to_pass()?);
        let mut pass = blocking(begin).await?;
        let mut count = 0;
        loop {
            let (next, rest) = blocking(move || pass.read_next().map(|next| (next, pass))).await?;
            pass = rest;
            let Some((letters, end)) = next else { break };
            let (taken, others): (Vec<_>, _) = letters.into_iter().partition(|it| self.has(it));
            let more = taken.len() as u64;
            // Each letter has its new place before it leaves the old one. So none is lost, but some
            // may come twice.
            if let Some(to) = to.as_ref().filter(|_| more > 0) {
                let taking = Arc::clone(to);
                let name = self.channel.clone();
                let returning = move || taking.dead_letters().return_to_channel(&name, taken);
                let returned = task::blocking(returning).await.map_err(failed)?;
                let Some(stored) = returned.map_err(not_stored)? else { break };
                stored.durable(to).await.map_err(not_stored)?;
            }
            self.store_again(node, &others).await?;
            if !self.dead.dead_letters().drop_before(end)
                && !self.dead.channels().consuming().is_empty()
            {
                break;
            }
            count += more;
        }
        let dead = Arc::clone(&self.dead);
        task::blocking(move || dead.measure(true)).await.map_err(failed)?;
        Ok(count)
    }

    async fn store_again(
        &self,
        node: &Node,
        letters: &[StoredMessage<'_>],
    ) -> Result<(), ApiError> {
        if letters.is_empty() {
            return Ok(());
        }
        let first = node.registry.ids().reserve(letters.len() as u64, wall_ns());
        let mut batch = Batch::new();
        for (letter, place) in letters.iter().zip(0..) {
            let origin = serde_json::to_vec(&self.origin(letter)).unwrap_or_default();
            let id = first + place * IdSource::STEP;
            batch.push_message(&StoredMessage { id, origin: origin.into(), ..letter.moved() });
        }
        batch.make_exempt();
        self.dead.dead_letters().store(&mut batch).await.map_err(not_stored)
    }
}

/// The reason of an error about dead letters.
pub(super) fn reason(code: &str) -> Option<String> {
    let text = match code {
        "INVALID_ARG_REASON" => return Some(format!("reason may have {DETAIL_BYTES_MAX} bytes")),
        "INVALID_ARG_UNTIL" => "until takes Unix nanoseconds, such as counted_at of the list",
        "INVALID_ARG_ORDER" => "order takes oldest or newest",
        "INVALID_ARG_BEFORE" => "before takes DIED-ID of a letter, and needs order=newest",
        "DEAD_LETTERS_HAVE_CONSUMERS" => {
            "a durable channel of the dead-letter topic has got them; consume them from there"
        }
        "EMPTY_FILTER" => "leave reason and contains out to select all dead letters",
        "EPHEMERAL_HAS_NO_DEAD_LETTERS" => "finish or requeue the messages of an ephemeral channel",
        "ALREADY_A_DEAD_LETTER" => "finish or requeue the messages of a .dead topic",
        "DEAD_LETTERS_FULL" => {
            "the dead-letter topic has reached max_messages or max_bytes of a policy, or \
             -max-disk-bytes; the message is set aside, and moves there when there is capacity"
        }
        "DEAD_LETTER_NOT_STORED" => {
            "the node could not store the change, and its log says why; the message becomes a \
             dead letter later, or is delivered again"
        }
        _ => return None,
    };
    Some(text.to_owned())
}

/// `POST /dead/return?topic=T&channel=C`: gives dead letters back to their channel, and to no
/// other. Their attempts begin anew.
pub(super) async fn give_back(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let wanted = Selection::of(&node, &query).await?;
    let registry = &node.registry;
    let Selection { topic, channel, .. } = &*wanted;
    let is_known = || registry.known_channels(topic).contains(channel);
    let topic = match registry.existing_topic(topic) {
        Some(topic) => topic,
        // The letters may have come from another node, without their topic.
        None if is_known() => registry.topic(topic).await.map_err(failed)?,
        None => return Err(ApiError::not_found("TOPIC_NOT_FOUND")),
    };
    if !topic.channels().contains(channel) {
        return Err(CHANNEL_NOT_FOUND);
    }
    let count = take_in_task(node, wanted, Some(topic)).await?;
    Ok(json(&serde_json::json!({ "returned": count, "again": count })))
}

/// `POST /dead/drop?topic=T&channel=C`: deletes dead letters.
pub(super) async fn discard(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let wanted = Selection::of(&node, &query).await?;
    let count = take_in_task(node, Arc::clone(&wanted), None).await?;
    let Selection { topic, channel, .. } = &*wanted;
    info!(%topic, %channel, count, "dead letters dropped on request");
    Ok(json(&serde_json::json!({ "dropped": count })))
}

/// Takes dead letters in a task of its own. A caller that hangs up would leave some in two places.
async fn take_in_task(
    node: Arc<Node>,
    wanted: Arc<Selection>,
    to: Option<Arc<Topic>>,
) -> Result<u64, ApiError> {
    let (done, count) = tokio::sync::oneshot::channel();
    task::spawn(async move {
        let _ = done.send(wanted.take(&node, to).await);
    });
    count.await.map_err(failed)?
}

/// Runs work that reads and writes files.
async fn blocking<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, ApiError> {
    task::blocking(work).await.map_err(|_| ApiError::INTERNAL_ERROR)?.map_err(failed)
}

/// Answers as a publish would, so that an operator learns the cause without the node's log.
fn not_stored(error: StoreError) -> ApiError {
    error!(%error, "cannot move dead letters");
    refusal(&error)
}

fn failed(error: impl std::fmt::Display) -> ApiError {
    error!(%error, "cannot read or move dead letters");
    ApiError::INTERNAL_ERROR
}
