//! `/api/*`: the JSON API of nsqadmin 1.3.0.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Path;
use axum::response::{IntoResponse as _, Response};
use grapevine_admin::history;
use grapevine_admin::pages::{Action, Content, Wanted};
use grapevine_admin::sums::{self, TopicSums};
use grapevine_admin::words::name_in;
use grapevine_clock::wall_ns;
use grapevine_http::{ApiError, Query, json, read_body};
use grapevine_protocol::read_go_json;
use grapevine_remote::down::{errors_of, missing_nodes};
use grapevine_remote::fan_out::Timeout;
use grapevine_remote::servers::{Unanswered, escaped, joined};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::Admin;
use super::caller::Caller;
use super::changes::{Change, Report};
use super::failure::Failure;
use super::history::HistoryOf;
use super::on_behalf::OnBehalf;
use super::subject::Subject;
use super::upstreams::{Answers, Host, hosts};

/// Maximum size of a request, which has names and an action.
const BODY_BYTES_MAX: usize = 64 << 10;

type Answer = Result<Response, Failure>;

/// A document, with a message about servers that did not answer.
#[derive(Serialize)]
struct WithWarning<T> {
    #[serde(flatten)]
    document: T,
    message: String,
}

/// The body of a request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Request {
    topic: String,
    channel: String,
    action: String,
}

fn with_warning<T: Serialize>(document: T, missing: &[Unanswered]) -> Response {
    let message = match missing {
        [] => String::new(),
        missing => format!("WARNING: {}", joined(missing)),
    };
    json(&WithWarning { document, message })
}

/// `GET /api/topics`
pub(super) async fn topics(OnBehalf(admin): OnBehalf, query: Query) -> Answer {
    if query.first("inactive") == Some("true") {
        let found = admin.naming_missing(admin.inactive()).await?;
        return Ok(with_warning(BTreeMap::from([("topics", found.value)]), &found.missing));
    }
    let names = admin.naming_missing(admin.upstreams.topics(Timeout::Full)).await?;
    Ok(with_warning(BTreeMap::from([("topics", names.value)]), &names.missing))
}

impl Admin {
    /// The expected nodes that lookups do not list, so that no request goes to them.
    async fn not_asked(&self) -> Vec<Unanswered> {
        let members = self.upstreams.members(Timeout::Page).await;
        errors_of(&missing_nodes(&self.upstreams.servers, &members).await, "and is left out")
    }

    /// The result of `asking`, which also names the expected nodes that it has not asked.
    async fn naming_missing<T>(
        &self,
        asking: impl Future<Output = Result<Answers<T>, Failure>>,
    ) -> Result<Answers<T>, Failure> {
        let (found, not_asked) = tokio::join!(asking, self.not_asked());
        Ok(found?.after(not_asked))
    }

    /// Topics that no node has, with the channels that lookups remember.
    async fn inactive(&self) -> Result<Answers<BTreeMap<String, Vec<String>>>, Failure> {
        let names = self.inactive_topics(Timeout::Full).await?;
        let mut found = Answers { value: BTreeMap::new(), missing: names.missing };
        for topic in names.value {
            let channels = self.upstreams.channels(&topic).await?.after(found.missing);
            found.missing = channels.missing;
            found.value.insert(topic, channels.value);
        }
        Ok(found)
    }

    /// Names of topics that no node has. Empty if nodes are named instead of lookups.
    pub(super) async fn inactive_topics(
        &self,
        timeout: Timeout,
    ) -> Result<Answers<Vec<String>>, Failure> {
        if self.upstreams.has_only_nodes() {
            return Ok(Answers { value: Vec::new(), missing: Vec::new() });
        }
        let (names, nodes) =
            tokio::join!(self.upstreams.topics(timeout), self.upstreams.nodes(timeout));
        let names = names?;
        let nodes = nodes?;
        let inactive = sums::inactive(names.value, &nodes.value);
        Ok(Answers { value: inactive, missing: names.missing }.after(nodes.missing))
    }

    /// Sums of a topic over all its nodes; `None` if no node has it.
    pub(super) async fn topic(
        &self,
        name: &str,
        timeout: Timeout,
    ) -> Result<Answers<Option<TopicSums>>, Failure> {
        let hosts = self.upstreams.hosts_of(name, timeout).await?;
        let which = format!("&include_clients=false&topic={}", escaped(name));
        let stats = self.stats(&hosts.value, &which, timeout).await?;
        let sums = stats.map(|stats| sums::topic(name, &stats, wall_ns()));
        Ok(sums.after(hosts.missing))
    }

    /// Sums of a channel over all its nodes, with its consumers.
    pub(super) async fn channel(
        &self,
        topic: &str,
        name: &str,
        timeout: Timeout,
    ) -> Result<Answers<Option<sums::ChannelSums>>, Failure> {
        let hosts = self.upstreams.hosts_of(topic, timeout).await?;
        let which = format!("&topic={}&channel={}", escaped(topic), escaped(name));
        let stats = self.stats(&hosts.value, &which, timeout).await?;
        let sums = stats.map(|stats| sums::channel(topic, name, &stats, wall_ns()));
        Ok(sums.after(hosts.missing))
    }

    /// Makes a change, logs it and sends a notification.
    pub(super) async fn change(
        &self,
        caller: &Caller,
        change: &Change<'_>,
    ) -> Result<Report, Failure> {
        let report = change.make(&self.upstreams).await;
        self.polls.changed();
        info!(
            action = change.names().pop(),
            topic = change.topic,
            channel = change.channel,
            node = change.node,
            user = (!caller.user.is_empty()).then_some(&*caller.user),
            from = caller.remote,
            result = outcome(&report),
            "changed by an admin"
        );
        // Despite the error, some nodes may have been emptied or paused.
        let is_notified_anyway = matches!(
            change.action,
            Action::Pause
                | Action::Unpause
                | Action::Empty
                | Action::Seek
                | Action::Return
                | Action::Drop
        );
        if report.is_ok() || is_notified_anyway {
            self.notifier.tell(caller, change, wall_ns() / 1_000_000_000);
        }
        report
    }
}

/// The result of a change, for the log.
fn outcome(report: &Result<Report, Failure>) -> String {
    match report {
        Ok(report) if report.failed.is_empty() => "OK".to_owned(),
        Ok(report) => format!("not done everywhere: {}", joined(&report.failed)),
        Err(failure) => failure.message(),
    }
}

/// `GET /api/topics/<topic>`
pub(super) async fn topic(OnBehalf(admin): OnBehalf, Path(names): Path<Names>) -> Answer {
    let found = admin.naming_missing(admin.topic(&names.topic, Timeout::Full)).await?;
    Ok(with_warning(found.value.ok_or(ApiError::not_found("TOPIC_NOT_FOUND"))?, &found.missing))
}

/// `GET /api/topics/<topic>/<channel>`
pub(super) async fn channel(OnBehalf(admin): OnBehalf, Path(names): Path<Names>) -> Answer {
    let (topic, name) = names.both();
    let found = admin.naming_missing(admin.channel(&topic, &name, Timeout::Full)).await?;
    Ok(with_warning(found.value.ok_or(ApiError::not_found("CHANNEL_NOT_FOUND"))?, &found.missing))
}

/// `GET /api/nodes`
pub(super) async fn nodes(OnBehalf(admin): OnBehalf) -> Answer {
    let nodes = admin.naming_missing(admin.upstreams.nodes(Timeout::Full)).await?;
    Ok(with_warning(BTreeMap::from([("nodes", nodes.value)]), &nodes.missing))
}

/// `GET /api/nodes/<host:port>`
pub(super) async fn node(OnBehalf(admin): OnBehalf, Path(address): Path<String>) -> Answer {
    #[derive(Serialize)]
    struct Node {
        node: String,
        topics: Vec<TopicSums>,
        total_messages: u64,
        total_clients: i64,
    }
    let nodes = admin.upstreams.nodes(Timeout::Full).await?;
    let Some(row) = nodes.value.iter().find(|row| row.address == address) else {
        return Err(ApiError::not_found("NODE_NOT_FOUND").into());
    };
    let host = Host { node: address.clone(), hostname: row.producer.hostname.clone() };
    let stats = admin.stats(&[host], "", Timeout::Full).await?;
    let topics: Vec<TopicSums> =
        stats.value.iter().flat_map(|host| sums::node(host, wall_ns())).collect();
    let channels = topics.iter().flat_map(|topic| &topic.channels);
    let document = Node {
        node: address,
        total_messages: topics.iter().map(|topic| topic.message_count).sum(),
        total_clients: channels.map(|channel| channel.client_count).sum(),
        topics,
    };
    Ok(with_warning(document, &stats.after(nodes.missing).missing))
}

/// `GET /api/cluster`, which NSQ's nsqadmin does not have.
pub(super) async fn cluster(OnBehalf(admin): OnBehalf) -> Answer {
    let cluster = admin.cluster().await?;
    Ok(with_warning(cluster.value, &cluster.missing))
}

/// `GET /api/channels`: the channels of all topics, the worst first.
pub(super) async fn channels(OnBehalf(admin): OnBehalf, query: Query) -> Answer {
    let Wanted { search, sort, .. } = Wanted::of(&query);
    let mut found = Subject::Channels { search, sort }.find(&admin).await?;
    found.missing.extend(admin.not_asked().await);
    let Content::Channels { rows, is_truncated } = &found.content else {
        return Err(ApiError::INTERNAL_ERROR.into());
    };
    Ok(with_warning(serde_json::json!({ "channels": rows, "cut": is_truncated }), &found.missing))
}

/// `GET /api/history`: the last hour or day, summed over all nodes or of one.
pub(super) async fn history(OnBehalf(admin): OnBehalf, query: Query) -> Answer {
    let node = query.first("node").map(str::to_owned);
    let subject = Subject::History(HistoryOf::new(history::Request::of(&query)?, node));
    let poll = admin.polls.at(&subject, &admin).await;
    poll.found.as_ref().as_ref().map_err(Failure::clone)?;
    Ok(json(&*poll.timeline().unwrap_or_default()))
}

/// `GET /api/health`: what is wrong in the cluster.
pub(super) async fn health(OnBehalf(admin): OnBehalf) -> Answer {
    judged(&admin, StatusCode::OK).await
}

/// `GET /health/cluster` of a node: the same, with 503 if the cluster is not well.
pub(super) async fn probe(OnBehalf(admin): OnBehalf) -> Answer {
    judged(&admin, StatusCode::SERVICE_UNAVAILABLE).await
}

async fn judged(admin: &Admin, if_unwell: StatusCode) -> Answer {
    let poll = admin.polls.at(&Subject::Nodes, admin).await;
    let found = poll.found.as_ref().as_ref().map_err(Failure::clone)?;
    let health = poll.health().unwrap_or_default();
    let status = if health.is_well { StatusCode::OK } else { if_unwell };
    Ok((status, with_warning(&*health, &found.missing)).into_response())
}

/// `GET /api/counter`
pub(super) async fn counter(OnBehalf(admin): OnBehalf) -> Answer {
    let nodes = admin.naming_missing(admin.upstreams.nodes(Timeout::Full)).await?;
    let hosts = hosts(&nodes.value);
    let stats = admin.stats(&hosts, "&include_clients=false", Timeout::Full).await?;
    let stats = stats.map(|stats| sums::counter(&stats)).after(nodes.missing);
    Ok(with_warning(BTreeMap::from([("stats", stats.value)]), &stats.missing))
}

/// Reads the request's JSON, if the caller may make changes.
async fn request(caller: &Caller, mut body: Body) -> Result<Request, Failure> {
    let body = read_body(&mut body, BODY_BYTES_MAX).await;
    caller.check_change()?;
    let body = body.map_err(|_| ApiError::too_large("INVALID_BODY"))?;
    read_go_json(&body).map_err(|error| Failure::NoJson(error.to_string()))
}

async fn answer(admin: &Admin, caller: &Caller, change: &Change<'_>) -> Answer {
    let report = admin.change(caller, change).await?;
    let warnings = [report.failed, report.lacking, report.later].concat();
    Ok(with_warning(BTreeMap::<&str, ()>::new(), &warnings))
}

/// `POST /api/topics`
pub(super) async fn create(OnBehalf(admin): OnBehalf, caller: Caller, body: Body) -> Answer {
    let request = request(&caller, body).await?;
    let channel = (!request.channel.is_empty()).then_some(request.channel.as_str());
    let change = Change::of(Action::Create, &request.topic, channel);
    change.check()?;
    answer(&admin, &caller, &change).await
}

/// The names in the path `/topics/<topic>[/<channel>]`.
#[derive(Debug, Deserialize)]
#[serde(from = "Segments")]
pub(super) struct Names {
    pub(super) topic: String,
    pub(super) channel: Option<String>,
}

/// The same as a path has them.
#[derive(Deserialize)]
struct Segments {
    topic: String,
    channel: Option<String>,
}

impl From<Segments> for Names {
    fn from(Segments { topic, channel }: Segments) -> Self {
        let name = |segment: String| name_in(&segment).to_owned();
        Self { topic: name(topic), channel: channel.map(name) }
    }
}

impl Names {
    /// The topic and the channel, for a route that has both.
    pub(super) fn both(self) -> (String, String) {
        (self.topic, self.channel.unwrap_or_default())
    }
}

/// `POST /api/topics/<topic>[/<channel>]`
pub(super) async fn act(
    OnBehalf(admin): OnBehalf,
    Path(Names { topic, channel }): Path<Names>,
    caller: Caller,
    body: Body,
) -> Answer {
    let named = Action::named(&request(&caller, body).await?.action);
    let Some(action @ (Action::Pause | Action::Unpause | Action::Empty)) = named else {
        return Err(ApiError::bad_request("INVALID_ACTION").into());
    };
    answer(&admin, &caller, &Change::of(action, &topic, channel.as_deref())).await
}

/// `DELETE /api/topics/<topic>[/<channel>]`
pub(super) async fn delete(
    OnBehalf(admin): OnBehalf,
    Path(Names { topic, channel }): Path<Names>,
    caller: Caller,
) -> Answer {
    caller.check_change()?;
    let change = Change::of(Action::Delete, &topic, channel.as_deref());
    change.check()?;
    answer(&admin, &caller, &change).await
}

/// `DELETE /api/nodes/<host:port>`: removes a topic from a node.
pub(super) async fn tombstone(
    OnBehalf(admin): OnBehalf,
    Path(node): Path<String>,
    caller: Caller,
    body: Body,
) -> Answer {
    let request = request(&caller, body).await.map_err(|failure| match failure {
        Failure::NoJson(_) => ApiError::bad_request("INVALID_BODY").into(),
        other => other,
    })?;
    let topic = request.topic.as_str();
    let node = Some(node.as_str());
    let change = Change { node, ..Change::of(Action::Tombstone, topic, None) };
    change.check()?;
    answer(&admin, &caller, &change).await
}
