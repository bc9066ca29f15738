//! Retries or cancels jobs at all nodes.
//!
//! A job that moves between two nodes may be seen by neither. So each node names the chapters
//! that it has searched, and those in which it knows of jobs. The request is repeated until they
//! match.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use grapevine_broker::JobAction;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::fan_out::{Replies, Timeout, side_by_side};
use crate::search::Progress;
use crate::servers::{Servers, Unanswered, escaped};

/// For how long a request is repeated. A failover takes less.
const MOVE_TIME_MAX: Duration = Duration::from_secs(30);

const REPEAT_PAUSE: Duration = Duration::from_millis(500);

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
    /// Whether the node has only replicas or other channels of the topic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_channel: bool,
    /// The chapters that it has searched as their primary.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub searched_chapters: Vec<String>,
    /// The chapters in which it knows of unfinished messages.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unfinished_chapters: Vec<String>,
    /// The messages that it has looked at.
    pub searched: u64,
    /// The messages to look at.
    pub total: u64,
    /// The parameter that continues the request; empty at the end.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub search: String,
}

/// A retry or a cancellation for the whole cluster.
#[derive(Clone, Debug)]
pub struct JobsRequest {
    servers: Servers,
    nodes: Vec<String>,
    path: String,
}

impl JobsRequest {
    /// `query` has the topic, the channel and the filter.
    pub fn new(servers: Servers, nodes: Vec<String>, action: JobAction, query: &str) -> Self {
        Self { servers, nodes, path: format!("/channel/{}?{query}", action.name()) }
    }

    /// Counts the jobs.
    pub async fn count(&self, progress: &Arc<Progress>) -> JobsResult {
        let deadline = Instant::now() + MOVE_TIME_MAX;
        loop {
            let mut result = JobsResult::default();
            result.add(self.at_all_nodes(true, progress).await);
            if !result.is_worth_repeating || Instant::now() >= deadline {
                return result;
            }
            sleep(REPEAT_PAUSE).await;
        }
    }

    /// Changes the jobs.
    pub async fn make(&self, progress: &Arc<Progress>) -> JobsResult {
        let round = |is_repeat| async move {
            // This waits for the end of the move. Each repeated retry could use up an attempt.
            if is_repeat {
                self.count(progress).await;
            }
            self.at_all_nodes(false, progress).await
        };
        JobsResult::gather(MOVE_TIME_MAX, round).await
    }

    async fn at_all_nodes(
        &self,
        is_dry_run: bool,
        progress: &Arc<Progress>,
    ) -> Replies<JobsDocument> {
        side_by_side(&self.nodes, Timeout::Full, |node| {
            let Self { servers, path, .. } = self.clone();
            let progress = Arc::clone(progress);
            async move {
                let mut last = JobsDocument { search: "new".to_owned(), ..JobsDocument::default() };
                while !last.search.is_empty() {
                    let path = format!("{path}&search={}", escaped(&last.search));
                    let next: JobsDocument = match is_dry_run {
                        true => servers.get(&node, &path).await?,
                        false => servers.post_for(&node, &path).await?,
                    };
                    progress.advance([last.searched, next.searched], [last.total, next.total]);
                    last = next;
                }
                Ok(last)
            }
        })
        .await
    }
}

/// What all nodes have answered.
#[derive(Debug, Default)]
pub struct JobsResult {
    nodes: BTreeMap<String, JobsDocument>,
    failures: Vec<Unanswered>,
    is_worth_repeating: bool,
}

impl JobsResult {
    /// Repeats a `round` of requests until no job is moving. Its argument says whether it is a
    /// repeat.
    pub async fn gather<F>(time_max: Duration, round: impl Fn(bool) -> F) -> Self
    where
        F: Future<Output = Replies<JobsDocument>>,
    {
        let mut result = Self::default();
        result.add(round(false).await);
        let deadline = Instant::now() + time_max;
        while result.is_worth_repeating && Instant::now() < deadline {
            sleep(REPEAT_PAUSE).await;
            result.add(round(true).await);
        }
        result
    }

    fn add(&mut self, replies: Replies<JobsDocument>) {
        self.failures.clear();
        self.is_worth_repeating = false;
        for earlier in self.nodes.values_mut() {
            earlier.running = 0;
            earlier.jobs.retain(|job| job.state != "in_flight");
        }
        let documents = replies.iter().filter_map(|(_, reply)| reply.as_ref().ok());
        let searched = BTreeSet::from_iter(documents.flat_map(|it| it.searched_chapters.clone()));
        for (node, reply) in replies {
            match reply {
                Ok(mut document) => {
                    let is_covered =
                        document.unfinished_chapters.iter().all(|it| searched.contains(it));
                    if !document.complete || !is_covered {
                        self.note_move(&node);
                    }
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

    fn note_move(&mut self, node: &str) {
        self.is_worth_repeating = true;
        let reason = "jobs are moving between nodes, or a replica does not answer; try again";
        let address = node.to_owned();
        self.failures.push(Unanswered { address, reason: reason.to_owned(), status: Some(503) });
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
            assert_eq!([result.sum().complete, !result.is_worth_repeating], [is_complete; 2]);
        }
        assert_eq!(result.sum().count, 5);
    }
}
