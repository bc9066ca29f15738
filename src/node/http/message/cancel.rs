//! `POST /message/find` and `/message/cancel`, for the id that a publisher has given to its job.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use grapevine_broker::{Fields, JobAction, JobChange, JobFilter, KeyExtractor};
use grapevine_executor::{Host as _, JobRounds};
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_protocol::documents::MemberState;
use grapevine_protocol::{ChannelName, TopicName, read_go_json};
use grapevine_remote::fan_out::{Replies, Timeout, side_by_side};
use grapevine_remote::jobs::{JobsDocument, JobsResult};
use grapevine_remote::servers::{Unanswered, joined};
use grapevine_replication::HomeRole;
use http::{StatusCode, Uri};

use super::pass_on::other_nodes;
use super::{Caller, FIND_PATH, FORBIDDEN, NODE_UNREACHABLE};
use crate::Node;
use crate::http::jobs::{Running, without_queue};
use crate::lookup::api::topic_and_channel;

/// The time that a node has for the search, and in which a request is repeated while jobs move.
pub(in crate::http) const SEARCH_TIME_MAX: Duration = Duration::from_secs(20);

const fn conflict(code: &'static str) -> ApiError {
    ApiError { status: StatusCode::CONFLICT, code }
}

struct JobRequest {
    node: Arc<Node>,
    caller: Caller,
    uri: Uri,
    topic: TopicName,
    channel: ChannelName,
    job_id: Vec<u8>,
}

pub(super) async fn answer(
    State(node): State<Arc<Node>>,
    caller: Caller,
    uri: Uri,
    query: Query,
) -> Outcome {
    let (topic, channel) = topic_and_channel(&query)?;
    if caller.visitor.as_ref().is_some_and(|visitor| !visitor.may_cancel(&topic, &channel)) {
        return Ok(FORBIDDEN.because("this needs the permission cancel for the channel"));
    }
    let Some(job_id) = query.first_bytes("job_id").filter(|id| !id.is_empty()) else {
        let error = ApiError::bad_request("MISSING_ARG_JOB_ID");
        return Ok(error.because("job_id takes the id with which the job was published"));
    };
    let request = JobRequest { node, caller, uri, topic, channel, job_id: job_id.to_vec() };
    if request.filter().is_none() {
        let error = ApiError::bad_request("NEEDS_ONCE");
        return Ok(error.because("only a topic with the policy once stores the ids of its jobs"));
    }
    if query.first("scope").is_some() {
        return Ok(json(&request.here().await?));
    }

    let request = Arc::new(request);
    // Only the first round has met no obstacle.
    let round = |rounds: &JobRounds<_>| Arc::clone(&request).round(rounds.obstacles().is_empty());
    let result = JobsResult::gather(SEARCH_TIME_MAX, round).await;
    Ok(request.response(&result))
}

impl JobRequest {
    fn only_finds(&self) -> bool {
        self.uri.path() == FIND_PATH
    }

    fn filter(&self) -> Option<JobFilter> {
        let extractor = self.node.registry.policies().key_extractor(&self.topic)?;
        JobFilter::published_as(&self.job_id, Arc::new(extractor))
    }

    async fn here(&self) -> Result<JobsDocument, ApiError> {
        let filter = self.filter().ok_or(ApiError::bad_request("NEEDS_ONCE"))?;
        let was_home = self.home_role() == HomeRole::Serves;
        let mut document = self.search(filter, self.only_finds()).await?;
        if document.jobs.is_empty() && !document.lacks_channel {
            // Such an id may stand for another job, so that job is named but not cancelled.
            for filter in self.former_filters() {
                let found = self.search(filter, true).await?.jobs.pop();
                document.with_former_id = found.map_or(document.with_former_id, |job| job.id);
            }
        }
        document.is_home = was_home && self.home_role() == HomeRole::Serves;
        Ok(document)
    }

    /// The filters for the same id under each other pointer `id` that the topic may have had.
    fn former_filters(&self) -> Vec<JobFilter> {
        let registry = &self.node.registry;
        let current = registry.policies().fields(&self.topic).id;
        let pointers = registry.id_pointers().into_iter().map(Some).chain([None]);
        let filters = pointers.filter(|id| *id != current).filter_map(|id| {
            let extractor = KeyExtractor { fields: Fields { key: None, id }, has_ids: true };
            JobFilter::published_as(&self.job_id, Arc::new(extractor))
        });
        filters.collect()
    }

    async fn search(&self, filter: JobFilter, only_finds: bool) -> Result<JobsDocument, ApiError> {
        let change = JobChange::new(self.channel.clone(), JobAction::Cancel, filter, only_finds);
        match Running::begin(&self.node, &self.topic, change).await {
            Ok(running) => Ok(running.work_until(None).await?.0),
            Err(error) => without_queue(&self.node, &self.topic, error),
        }
    }

    fn home_role(&self) -> HomeRole {
        self.node.registry.executor().home_role(&self.topic)
    }

    /// Asks the topic's home in the first round, so that no other node can hold the request up.
    async fn round(self: Arc<Self>, is_first: bool) -> Replies<JobsDocument> {
        let home = match self.home_role() {
            HomeRole::Serves if is_first => Some(self.own_reply().await),
            HomeRole::Follows(home) if is_first => match other_nodes(&self.node).remove(&home) {
                Some(address) => Some((address.clone(), Arc::clone(&self).at(address).await)),
                None => None,
            },
            _ => None,
        };
        match home {
            Some((address, Ok(document))) => {
                // If the home has moved, the next round asks all nodes.
                let complete = document.complete && document.is_home;
                vec![(address, Ok(JobsDocument { complete, ..document }))]
            }
            // It may have cancelled the job, so a search elsewhere would prove nothing.
            Some((address, Err(error))) if error.status != Some(404) => vec![(address, Err(error))],
            Some(_) | None => self.everywhere().await,
        }
    }

    async fn own_reply(&self) -> (String, Result<JobsDocument, Unanswered>) {
        let address = "this node".to_owned();
        let own = self.here().await.map_err(|error| Unanswered {
            address: address.clone(),
            reason: error.code.to_owned(),
            status: Some(error.status.as_u16()),
        });
        (address, own)
    }

    async fn at(self: Arc<Self>, address: String) -> Result<JobsDocument, Unanswered> {
        let query = self.uri.query().unwrap_or_default();
        let url = format!("http://{address}{}?scope=node&{query}", self.uri.path());
        let answer = self.caller.ask(&self.node, &url, SEARCH_TIME_MAX).await;
        let answer = answer.map_err(|error| Unanswered::of_error(&address, &error))?;
        let document = read_go_json(&answer.body).ok().filter(|_| answer.status == 200);
        document.ok_or_else(|| Unanswered::of_answer(&address, &answer))
    }

    async fn everywhere(self: Arc<Self>) -> Replies<JobsDocument> {
        let others = Vec::from_iter(other_nodes(&self.node).into_values());
        let asking = side_by_side(&others, Timeout::Full, |it| Arc::clone(&self).at(it));
        let (mut replies, own) = tokio::join!(asking, self.own_reply());
        replies.push(own);
        replies
    }

    /// Whether so many nodes are away that they may have all replicas of the job.
    fn may_be_out_of_reach(&self) -> bool {
        let registry = &self.node.registry;
        let members = registry.cluster().handle().members().into_iter();
        // A node that is still starting has no ports, and so was not asked.
        let down = members.filter(|it| it.state == MemberState::Down || !it.stores_messages());
        let down = down.map(|it| it.node);
        let absent = registry.replication().absent_nodes(registry.clock().moment());
        let mut away = BTreeSet::from_iter(down.chain(absent.iter().map(|it| it.node)));
        // Other nodes have all jobs of such a node.
        away.retain(|node| !registry.replication().is_rebuilt(*node));
        away.len() >= usize::from(registry.replica_target(&self.topic).factor)
    }

    fn response(&self, result: &JobsResult) -> axum::response::Response {
        let JobsDocument { count, running, held_back, jobs, .. } = result.sum();
        let mut former = result.nodes().values().map(|document| &document.with_former_id);
        if self.only_finds() && !jobs.is_empty() {
            json(&serde_json::json!({ "jobs": jobs }))
        } else if running > 0 {
            conflict("JOB_IS_RUNNING").because("a worker has the job")
        } else if held_back > 0 {
            conflict("TOPIC_IS_PAUSED").because("the paused topic holds the job back")
        } else if !result.failures().is_empty() {
            NODE_UNREACHABLE.because(&joined(result.failures()))
        } else if count > 0 {
            json(&serde_json::json!({ "cancelled": count, "jobs": jobs }))
        } else if let Some(id) = former.find(|id| !id.is_empty()) {
            conflict("ID_POLICY_CHANGED").because(&format!(
                "the message {id} has this id under an earlier policy; cancel it by its message id"
            ))
        } else if self.may_be_out_of_reach() {
            NODE_UNREACHABLE.because("the job may be at a node that is down")
        } else if result.nodes().is_empty() {
            ApiError::not_found("CHANNEL_NOT_FOUND").because("no node has this channel")
        } else {
            let reason = "the job is finished, cancelled or a dead letter, or was never published";
            ApiError::not_found("JOB_NOT_FOUND").because(reason)
        }
    }
}
