//! `/channel/retry` and `/channel/cancel` change the jobs at this node. A GET only counts them.
//!
//! With the parameter `search` they work in turns, as a peek does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use grapevine_broker::{JobAction, JobChange, JobFilter, LISTED_JOBS_MAX};
use grapevine_executor::{DONE_CHAPTERS_MAX, JobOutcome, OWN_LOGS};
use grapevine_http::{Api, ApiError, Outcome, Query, Routes, SingleValued, json};
use grapevine_protocol::{MessageId, TopicName};
use grapevine_remote::jobs::{JobView, JobsDocument};
use http::request::Parts;
use http::{Method, StatusCode};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};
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

const PARAMETERS: [&str; 6] = ["topic", "channel", "id", "contains", "search", "done"];

/// How often a change looks whether the replicas have answered.
const CONFIRM_CHECK_PERIOD: Duration = Duration::from_millis(1);

const AMBIGUOUS_ID: ApiError = ApiError { status: StatusCode::CONFLICT, code: "AMBIGUOUS_ID" };

/// Each change has a list of its channel's pending messages.
static PERMITS: Semaphore = Semaphore::const_new(SEARCHES_MAX);

struct Changes {
    node: Arc<Node>,
    paused: Paused<Running>,
}

/// A change and its request.
pub(super) struct Running {
    running: RunningChange,
    lacks_channel: bool,
    /// `None` while it only waits for the replicas.
    permit: Option<SemaphorePermit<'static>>,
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
        "TOO_MANY_CHAPTERS" => format!("done may name {DONE_CHAPTERS_MAX} chapters"),
        "AMBIGUOUS_ID" => "two different jobs have this id; add contains to select one".into(),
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
            let change = without_done(JobChange::new(channel, action, filter, is_dry_run), &query)?;
            match Running::begin(&all.node, &topic, change).await {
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

/// Leaves out the chapters that an earlier round of the same request has changed.
fn without_done(change: JobChange, query: &Query) -> Result<JobChange, ApiError> {
    let Some(done) = query.first("done") else { return Ok(change) };
    let done = BTreeSet::from_iter(done.split(',').map(str::to_owned));
    if done.len() > DONE_CHAPTERS_MAX {
        return Err(ApiError::bad_request("TOO_MANY_CHAPTERS"));
    }
    Ok(change.without(move |chapter| match chapter {
        Some(name) => done.contains(&name.to_string()),
        None => done.contains(OWN_LOGS),
    }))
}

impl Running {
    /// Begins a change, as soon as there are fewer than [`SEARCHES_MAX`].
    pub(super) async fn begin(
        node: &Node,
        name: &TopicName,
        change: JobChange,
    ) -> Result<Self, ApiError> {
        let permit = PERMITS.acquire().await.map_err(|_| EXITING)?;
        let topic = node.registry.existing_topic(name).ok_or(TOPIC_NOT_FOUND)?;
        topic.unlocked().await;
        let running = RunningChange::new(Arc::clone(&topic), change);
        // This comes second, because a chapter that is added brings its channels.
        let lacks_channel = !topic.channels().contains(running.request().change().channel());
        if lacks_channel && !running.request().has_unfinished_chapters() {
            return Err(CHANNEL_NOT_FOUND);
        }
        Ok(Self { running, lacks_channel, permit: Some(permit) })
    }

    /// Works until that time, or to the end. Returns the result so far, and itself if work is left.
    pub(super) async fn work_until(
        mut self,
        until: Option<Instant>,
    ) -> Result<(JobsDocument, Option<Self>), ApiError> {
        loop {
            if self.running.request().needs_step() {
                self.running = self.running.step().await.map_err(failed)?;
            } else if self.running.request().change().is_ambiguous() {
                return Err(AMBIGUOUS_ID);
            } else if let Some(outcome) = self.running.outcome() {
                return Ok((self.document(outcome), None));
            } else {
                self.permit = None;
                sleep(CONFIRM_CHECK_PERIOD).await;
            }
            if until.is_some_and(|until| Instant::now() >= until) {
                return Ok((counts_of(self.running.request().change()), Some(self)));
            }
        }
    }

    fn document(&self, outcome: JobOutcome) -> JobsDocument {
        let change = self.running.request().change();
        let jobs = change.listed().iter().map(|(state, seen)| JobView {
            id: MessageId::from_u64(seen.id).to_string(),
            state: STATES[*state as usize].0.to_owned(),
            attempts: seen.attempts,
            timestamp: seen.timestamp,
            due: seen.due,
        });
        let counts = counts_of(change).with_outcome(outcome);
        JobsDocument { jobs: jobs.collect(), lacks_channel: self.lacks_channel, ..counts }
    }
}

/// The answer of a node that lacks the queue. It may still have replicas of its jobs.
pub(super) fn without_queue(
    node: &Node,
    name: &TopicName,
    error: ApiError,
) -> Result<JobsDocument, ApiError> {
    let outcome = node.registry.executor().job_outcome_without_queue(name).ok_or(error)?;
    Ok(JobsDocument { lacks_channel: true, ..JobsDocument::default() }.with_outcome(outcome))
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
