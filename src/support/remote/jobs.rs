//! Retries or cancels jobs at all nodes.
//!
//! [`JobRounds`] decides when the request is repeated. This module sends it, and adds up the
//! answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use grapevine_broker::JobAction;
use grapevine_broker::LISTED_JOBS_MAX;
use grapevine_executor::{JOB_ROUND_PAUSE, JobObstacle, JobOutcome, JobRounds};
use grapevine_protocol::documents::MembersDocument;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::down::nodes_up;
use crate::fan_out::{Replies, Timeout, side_by_side, split, spread};
use crate::search::Progress;
use crate::servers::{Servers, Unanswered, escaped};

/// For how long a request is repeated. A failover takes less.
const MOVE_TIME_MAX: Duration = Duration::from_secs(30);

/// How often the other nodes are asked about one that has not answered yet.
const DOWN_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Most nodes that are asked about it.
const WITNESSES_MAX: usize = 3;

/// For each node, the chapters that it leaves out.
type Done = BTreeMap<String, BTreeSet<String>>;

/// A job as it was before the change.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct JobView {
    /// The id of its message.
    pub id: String,
    /// `waiting`, `deferred` or `in_flight`.
    pub state: String,
    /// Its deliveries.
    pub attempts: u16,
    /// When it was published, in Unix nanoseconds.
    pub timestamp: i64,
    /// When its delay or timeout ends; 0 if it is waiting.
    pub due: i64,
}

/// The answer of one node.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct JobsDocument {
    /// The jobs that were retried or cancelled, or would be.
    pub count: u64,
    /// The jobs that cannot be cancelled, because workers have them.
    pub running: u64,
    /// The jobs that cannot be cancelled, because their paused topic holds them back.
    pub held_back: u64,
    /// The first of the counted and the running ones.
    pub jobs: Vec<JobView>,
    /// Whether the node has seen all its jobs, and its replicas have confirmed the change.
    pub complete: bool,
    /// Whether it has cancelled jobs that another node may still run, or may have run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_still_run: bool,
    /// Whether the node has only replicas or other channels of the topic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_channel: bool,
    /// Whether the node is the topic's home, so that no other one has its jobs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_home: bool,
    /// The message id of a job that has the wanted id under an earlier policy.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub with_former_id: String,
    /// The chapters that it has searched as their primary.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub searched_chapters: Vec<String>,
    /// The chapters in which it knows of unfinished messages.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unfinished_chapters: Vec<String>,
    /// What a repeat of the request can leave out, with the parameter `done`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<String>,
    /// The messages that it has looked at.
    pub searched: u64,
    /// The messages to look at.
    pub total: u64,
    /// The parameter that continues the request; empty at the end.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub search: String,
}

impl JobsDocument {
    /// The same answer with this outcome.
    #[must_use]
    pub fn with_outcome(self, outcome: JobOutcome) -> Self {
        let JobOutcome { is_complete, may_still_run, searched, unfinished, done } = outcome;
        Self {
            complete: is_complete,
            may_still_run,
            searched_chapters: searched,
            unfinished_chapters: unfinished,
            done,
            ..self
        }
    }

    fn outcome(&self) -> JobOutcome {
        JobOutcome {
            is_complete: self.complete,
            may_still_run: self.may_still_run,
            searched: self.searched_chapters.clone(),
            unfinished: self.unfinished_chapters.clone(),
            done: self.done.clone(),
        }
    }
}

/// A retry or a cancellation for the whole cluster.
#[derive(Clone, Debug)]
pub struct JobsRequest {
    servers: Servers,
    nodes: Vec<String>,
    action: JobAction,
    path: String,
}

impl JobsRequest {
    /// `query` has the topic, the channel and the filter.
    pub fn new(servers: Servers, nodes: Vec<String>, action: JobAction, query: &str) -> Self {
        Self { servers, nodes, action, path: format!("/channel/{}?{query}", action.name()) }
    }

    /// Counts the jobs.
    pub async fn count(&self, progress: &Arc<Progress>) -> JobsResult {
        let deadline = Instant::now() + MOVE_TIME_MAX;
        loop {
            let mut result = JobsResult::default();
            result.add(self.at_all_nodes(true, Done::new(), progress).await);
            if !result.rounds.is_worth_repeating() || Instant::now() >= deadline {
                return result;
            }
            sleep(JOB_ROUND_PAUSE).await;
        }
    }

    /// Changes the jobs.
    pub async fn make(&self, progress: &Arc<Progress>) -> JobsResult {
        let names_ids = self.path.split(['?', '&']).any(|it| it.starts_with("id=") && it != "id=");
        if self.action == JobAction::Cancel && names_ids {
            let found = self.count(progress).await;
            if let Some(failure) = found.ambiguous_id() {
                return JobsResult { failures: vec![failure], ..JobsResult::default() };
            }
        }

        let round = |rounds: &JobRounds<String>| {
            // A cancellation looks everywhere again, because a running job may have failed since.
            let is_retry = self.action == JobAction::Retry;
            let nodes = self.nodes.iter().filter(|_| is_retry);
            let done = nodes.map(|node| (node.clone(), rounds.done_for(node))).collect();
            self.at_all_nodes(false, done, progress)
        };
        JobsResult::gather(MOVE_TIME_MAX, round).await
    }

    async fn at_all_nodes(
        &self,
        is_dry_run: bool,
        done: Done,
        progress: &Arc<Progress>,
    ) -> Replies<JobsDocument> {
        let replies = side_by_side(&self.nodes, Timeout::Full, |node| {
            let mut request = self.clone();
            if let Some(done) = done.get(&node).filter(|done| !done.is_empty()) {
                let done = Vec::from_iter(done.clone()).join(",");
                request.path += &format!("&done={}", escaped(&done));
            }
            let progress = Arc::clone(progress);
            async move {
                tokio::select! {
                    answer = request.at_node(&node, is_dry_run, &progress) => answer.map(Some),
                    // Its jobs fail over meanwhile, and would run before the next round.
                    () = request.until_down(&node) => Ok(None),
                }
            }
        });
        let replies = replies.await.into_iter();
        replies.filter_map(|(node, reply)| Some((node, reply.transpose()?))).collect()
    }

    async fn at_node(
        &self,
        node: &str,
        is_dry_run: bool,
        progress: &Progress,
    ) -> Result<JobsDocument, Unanswered> {
        let mut last = JobsDocument { search: "new".to_owned(), ..JobsDocument::default() };
        while !last.search.is_empty() {
            let path = format!("{}&search={}", self.path, escaped(&last.search));
            let next: JobsDocument = match is_dry_run {
                true => self.servers.get(node, &path).await?,
                false => self.servers.post_for(node, &path).await?,
            };
            progress.advance([last.searched, next.searched], [last.total, next.total]);
            last = next;
        }
        Ok(last)
    }

    /// Returns when all other nodes that answer take `node` for down.
    async fn until_down(&self, node: &str) {
        let others = Vec::from_iter(self.nodes.iter().filter(|it| *it != node).cloned());
        let others = spread(others, WITNESSES_MAX);
        let is_down = |view: &MembersDocument| {
            view.members.iter().any(|it| it.name() == node)
                && !nodes_up(&view.members).iter().any(|it| it == node)
        };
        loop {
            sleep(DOWN_CHECK_PERIOD).await;
            let (views, _) = split(self.servers.get_all(&others, "/members", Timeout::Brief).await);
            if !views.is_empty() && views.iter().all(|(_, view)| is_down(view)) {
                return;
            }
        }
    }
}

/// What all nodes have answered.
#[derive(Debug, Default)]
pub struct JobsResult {
    nodes: BTreeMap<String, JobsDocument>,
    failures: Vec<Unanswered>,
    rounds: JobRounds<String>,
}

impl JobsResult {
    /// Repeats a `round` of requests until no job is moving.
    pub async fn gather<F>(time_max: Duration, round: impl Fn(&JobRounds<String>) -> F) -> Self
    where
        F: Future<Output = Replies<JobsDocument>>,
    {
        let mut result = Self::default();
        let deadline = Instant::now() + time_max;
        loop {
            let replies = round(&result.rounds).await;
            result.add(replies);
            if !result.rounds.is_worth_repeating() || Instant::now() >= deadline {
                return result;
            }
            sleep(JOB_ROUND_PAUSE).await;
        }
    }

    fn add(&mut self, replies: Replies<JobsDocument>) {
        for earlier in self.nodes.values_mut() {
            earlier.running = 0;
            earlier.jobs.retain(|job| job.state != "in_flight");
        }

        let outcomes = replies
            .iter()
            .filter_map(|(node, it)| Some((node.clone(), it.as_ref().ok()?.outcome())));
        self.rounds.add(&Vec::from_iter(outcomes));
        self.failures = self.rounds.obstacles().iter().map(failure_of).collect();

        for (node, reply) in replies {
            match reply {
                Ok(mut document) => {
                    if document.lacks_channel {
                        continue;
                    }
                    let earlier = self.nodes.remove(&node).unwrap_or_default();
                    document.count += earlier.count;
                    document.jobs.extend(earlier.jobs);
                    self.nodes.insert(node, document);
                }
                Err(error) => match error.reason.as_str() {
                    "TOPIC_NOT_FOUND" | "CHANNEL_NOT_FOUND" => {}
                    "NOT_FOUND" => {
                        let reason = "its release cannot retry or cancel jobs".to_owned();
                        self.failures.push(Unanswered { reason, ..error });
                    }
                    _ => self.failures.push(error),
                },
            }
        }
    }

    /// An id that two different jobs have. Two nodes may give out the same ids.
    pub fn ambiguous_id(&self) -> Option<Unanswered> {
        let mut timestamps = BTreeMap::new();
        for (node, document) in &self.nodes {
            for job in &document.jobs {
                if *timestamps.entry(&job.id).or_insert(job.timestamp) != job.timestamp {
                    let reason = format!(
                        "two different jobs have the id {}; select one by a text in its body",
                        job.id
                    );
                    return Some(Unanswered { address: node.clone(), reason, status: Some(409) });
                }
            }
        }
        None
    }

    /// The parameter `id` that selects the counted jobs, and none that has come since. `None`:
    /// there are too many to name them.
    pub fn counted_ids(&self) -> Option<String> {
        let sum = self.sum();
        let counted = sum.jobs.iter().filter(|job| job.state != "in_flight");
        let ids = Vec::from_iter(counted.map(|job| job.id.as_str()));
        let are_all = ids.len() as u64 == sum.count && (1..=LISTED_JOBS_MAX).contains(&ids.len());
        are_all.then(|| ids.join(","))
    }

    /// The answers of the nodes that have the channel.
    pub const fn nodes(&self) -> &BTreeMap<String, JobsDocument> {
        &self.nodes
    }

    /// The nodes that may have further jobs.
    pub fn failures(&self) -> &[Unanswered] {
        &self.failures
    }

    /// The answers added up.
    pub fn sum(&self) -> JobsDocument {
        let mut sum =
            JobsDocument { complete: self.failures.is_empty(), ..JobsDocument::default() };
        for document in self.nodes.values() {
            sum.count += document.count;
            sum.running += document.running;
            sum.held_back += document.held_back;
            sum.searched += document.searched;
            sum.total += document.total;
            sum.jobs.extend_from_slice(&document.jobs);
        }
        sum
    }
}

fn failure_of((node, obstacle): (&String, &JobObstacle)) -> Unanswered {
    let reason = match obstacle {
        JobObstacle::Incomplete => {
            "jobs are moving between nodes, or a replica does not answer; try again"
        }
        JobObstacle::MayStillRun => {
            "the cancelled jobs may have run, or may still run: a replica is away, or another node \
             has taken them over; repeat the command when `grapevine status -wait` has succeeded"
        }
    };
    Unanswered { address: node.clone(), reason: reason.to_owned(), status: Some(503) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chapter_that_no_node_has_searched_makes_the_result_incomplete() {
        let chapters = || vec!["1-2-3".to_owned()];
        let replica = JobsDocument {
            complete: true,
            unfinished_chapters: chapters(),
            ..JobsDocument::default()
        };
        let primary = JobsDocument { count: 5, searched_chapters: chapters(), ..replica.clone() };
        let mut result = JobsResult::default();
        for (second, is_complete) in [(replica.clone(), false), (primary, true)] {
            result.add(vec![("a".to_owned(), Ok(replica.clone())), ("b".to_owned(), Ok(second))]);
            assert_eq!(
                [result.sum().complete, !result.rounds.is_worth_repeating()],
                [is_complete; 2]
            );
        }
        assert_eq!(result.sum().count, 5);
    }

    #[test]
    fn an_id_is_ambiguous_if_two_jobs_have_it_but_not_if_one_job_has_two_copies() {
        let with_job = |timestamp| {
            let job = JobView { id: "1".to_owned(), timestamp, ..JobView::default() };
            Ok(JobsDocument { jobs: vec![job], ..JobsDocument::default() })
        };
        for (timestamp, is_ambiguous) in [(7, false), (8, true)] {
            let mut result = JobsResult::default();
            result.add(vec![("a".to_owned(), with_job(7)), ("b".to_owned(), with_job(timestamp))]);
            assert_eq!(result.ambiguous_id().is_some(), is_ambiguous);
        }
    }
}
