//! `/channel/retry` and `/channel/cancel` change the jobs at this node. A GET only counts them.
//!
//! With the parameter `search` they work in turns, as a peek does.

use std::sync::Arc;

use axum::extract::State;
use grapevine_broker::{JobAction, JobChange, JobFilter, LISTED_JOBS_MAX};
use grapevine_http::{Api, ApiError, Outcome, Query, Routes, SingleValued, json};
use grapevine_protocol::{ChannelName, MessageId, TopicName};
use grapevine_remote::jobs::{JobView, JobsDocument};
use grapevine_storage::ChapterName;
use http::Method;
use http::request::Parts;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tracing::error;

use super::peek::paused::Paused;
use super::peek::{self, SEARCHES_MAX, STATES, TURN_TIME, message_id};
use super::publish::EXITING;
use super::topics::{CHANNEL_NOT_FOUND, TOPIC_NOT_FOUND};
use crate::Node;
use crate::lookup::api::topic_and_channel;
use crate::topic::job_changes::RunningChange;

const RETRY_PATH: &str = "/channel/retry";
pub(super) const PATHS: [&str; 2] = [RETRY_PATH, "/channel/cancel"];

const PARAMETERS: [&str; 5] = ["topic", "channel", "id", "contains", "search"];

/// Each change has a list of its channel's pending messages.
static PERMITS: Semaphore = Semaphore::const_new(SEARCHES_MAX);

struct Changes {
    node: Arc<Node>,
    paused: Paused<Running>,
}

/// A change and its request.
pub(super) struct Running {
    running: RunningChange,
    is_dry_run: bool,
    lacks_channel: bool,
    _permit: SemaphorePermit<'static>,
}

pub(super) fn api(node: Arc<Node>) -> Api {
    let mut routes = Routes::default();
    for path in PATHS {
        let single = SingleValued::AllBut(&["id"]);
        routes = routes.get(path, answer).for_admins().single_valued(single);
        routes = routes.post(path, answer).single_valued(single);
    }
    routes.with_state(Arc::new(Changes { node, paused: Paused::new() }))
}

/// The reason of an error of these routes.
pub(super) fn reason(path: &str, code: &str) -> Option<String> {
    Some(match code {
        "NEEDS_FILTER" => "give id or contains; /channel/empty drops all messages".into(),
        "EMPTY_FILTER" => "contains takes a text of at least one byte".into(),
        "TOO_MANY_IDS" => format!("a request may name {LISTED_JOBS_MAX} ids"),
        "UNKNOWN_ARG" => format!("the parameters are {}", PARAMETERS.join(", ")),
        _ => return peek::reason(path, code),
    })
}

async fn answer(State(all): State<Arc<Changes>>, query: Query, request: Parts) -> Outcome {
    let action =
        if request.uri.path() == RETRY_PATH { JobAction::Retry } else { JobAction::Cancel };
    let (topic, channel) = topic_and_channel(&query)?;
    let filter = filter_of(&query)?;
    if action == JobAction::Cancel && filter.selects_all() {
        return Err(ApiError::bad_request("NEEDS_FILTER"));
    }
    let is_dry_run = request.method != Method::POST;

    let running = match query.first("search") {
        None | Some("new") => {
            let begun = Running::begin(&all.node, (&topic, channel), action, filter, is_dry_run);
            match begun.await {
                Ok(running) => running,
                Err(error) => return Ok(json(&without_queue(&all.node, &topic, error)?)),
            }
        }
        Some(name) => all.paused.take(name).ok_or(ApiError::not_found("SEARCH_NOT_FOUND"))?,
    };
    let until = query.first("search").map(|_| Instant::now() + TURN_TIME);
    let (mut document, rest) = running.work_until(until).await?;
    if let Some(rest) = rest {
        document.search = all.paused.put(rest);
    }
    Ok(json(&document))
}

fn filter_of(query: &Query) -> Result<JobFilter, ApiError> {
    // Neither a misspelt filter nor an empty variable of a script may select more jobs.
    if query.pairs().iter().any(|(name, _)| !PARAMETERS.contains(&name.as_str())) {
        return Err(ApiError::bad_request("UNKNOWN_ARG"));
    }
    if query.first("contains") == Some("") {
        return Err(ApiError::bad_request("EMPTY_FILTER"));
    }
    let ids = Vec::from_iter(query.all("id").flat_map(|ids| ids.split(',')));
    if ids.len() > LISTED_JOBS_MAX {
        return Err(ApiError::bad_request("TOO_MANY_IDS"));
    }
    let ids = ids.into_iter().map(message_id).collect::<Result<_, _>>()?;
    Ok(JobFilter::new(ids, peek::body_filter(query)))
}

impl Running {
    /// Begins a change, as soon as there are fewer than [`SEARCHES_MAX`].
    pub(super) async fn begin(
        node: &Node,
        (name, channel): (&TopicName, ChannelName),
        action: JobAction,
        filter: JobFilter,
        is_dry_run: bool,
    ) -> Result<Self, ApiError> {
        let permit = PERMITS.acquire().await.map_err(|_| EXITING)?;
        let topic = node.registry.existing_topic(name).ok_or(TOPIC_NOT_FOUND)?;
        topic.unlocked().await;
        let change = JobChange::new(channel.clone(), action, filter, is_dry_run);
        let running = RunningChange::new(Arc::clone(&topic), change);
        // This comes second, because a chapter that is added brings its channels.
        let lacks_channel = !topic.channels().contains(&channel);
        if lacks_channel && running.unfinished_chapters().next().is_none() {
            return Err(CHANNEL_NOT_FOUND);
        }
        Ok(Self { running, is_dry_run, lacks_channel, _permit: permit })
    }

    /// Works until that time, or to the end. Returns the result so far, and itself if work is left.
    pub(super) async fn work_until(
        mut self,
        until: Option<Instant>,
    ) -> Result<(JobsDocument, Option<Self>), ApiError> {
        while !self.running.change().is_over() {
            if until.is_some_and(|until| Instant::now() >= until) {
                return Ok((counts_of(self.running.change()), Some(self)));
            }
            self.running = self.running.step().await.map_err(failed)?;
        }

        if !self.is_dry_run {
            self.running.log();
        }
        let change = self.running.change();
        // A repeated request finds nothing, but must still confirm what the first one did.
        let is_confirmed = self.is_dry_run || self.running.confirm().await.map_err(failed)?;
        let jobs = change.listed().iter().map(|(state, seen)| JobView {
            id: MessageId::from_u64(seen.id).to_string(),
            state: STATES[*state as usize].0.to_owned(),
            attempts: seen.attempts,
            timestamp: seen.timestamp,
            due: seen.due,
        });
        let complete = is_confirmed && self.running.has_reached_all();
        let document = JobsDocument {
            jobs: jobs.collect(),
            complete,
            lacks_channel: self.lacks_channel,
            searched_chapters: names(self.running.searched_chapters()),
            unfinished_chapters: names(self.running.unfinished_chapters()),
            ..counts_of(change)
        };
        Ok((document, None))
    }
}

/// The answer of a node that lacks the queue. It may still have replicas of its jobs.
pub(super) fn without_queue(
    node: &Node,
    name: &TopicName,
    error: ApiError,
) -> Result<JobsDocument, ApiError> {
    let primaries = node.registry.replication().lock().core.primaries_of(name);
    let lacking = JobsDocument { lacks_channel: true, ..JobsDocument::default() };
    let Some(primaries) = primaries else { return Ok(lacking) };
    if primaries.unfinished().is_empty() {
        return Err(error);
    }
    Ok(JobsDocument {
        complete: true,
        searched_chapters: names(&primaries.searchable(|_| false)),
        unfinished_chapters: names(primaries.unfinished()),
        ..lacking
    })
}

fn names<'a>(chapters: impl IntoIterator<Item = &'a ChapterName>) -> Vec<String> {
    chapters.into_iter().map(ToString::to_string).collect()
}

fn counts_of(change: &JobChange) -> JobsDocument {
    JobsDocument {
        count: change.changed(),
        running: change.running(),
        held_back: change.held_back(),
        searched: change.search().searched(),
        total: change.search().total(),
        ..JobsDocument::default()
    }
}

fn failed(error: std::io::Error) -> ApiError {
    error!(%error, "cannot retry or cancel jobs");
    ApiError::INTERNAL_ERROR
}
