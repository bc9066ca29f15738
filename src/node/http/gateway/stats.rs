//! `/stats` of a gateway: the whole cluster as one nsqd, because its `/lookup` names no other.
//!
//! Autoscalers read only the status and the depths. So sums that lack a node which should have
//! answered have the status 503, as that node's own failure would be an error to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::IntoResponse as _;
use grapevine_admin::health::{Stop, StopStage};
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_net::sockets::host_port;
use grapevine_net::{Credentials, HttpClient};
use grapevine_protocol::documents::StatsDocument;
use grapevine_protocol::{VERSION, read_go_json};
use grapevine_remote::fan_out::{Replies, Timeout, late, side_by_side, split};
use grapevine_remote::servers::{Unanswered, query_of};
use http::StatusCode;
use http::request::Parts;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::sums::sum_topics;
use super::{GatewayBackend, NEEDS_LOOKUP, PortState};
use crate::gateway::directory::Listing;
use crate::gateway::lookups::IfLate;
use crate::http::message::{NODE_UNREACHABLE, TOO_MANY_WAITING, secret_of};
use crate::http::stats::{Filter, as_text, of_node, select_topics};

/// Most requests that ask the nodes at the same time. Each has the answers of all in memory.
pub(in crate::http) const REQUESTS_MAX: usize = 16;

/// How long a node may take to answer. KEDA waits for 3 s.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

const LOOKUP_UNREACHABLE: ApiError = ApiError::unavailable("LOOKUP_UNREACHABLE");

/// The answer of a node.
#[derive(Deserialize)]
struct NodeStats {
    #[serde(flatten)]
    document: StatsDocument,
    /// A stock nsqd does not have this field.
    draining: Option<bool>,
}

/// The answer of the gateway.
#[derive(Serialize)]
struct ClusterStats {
    /// The code of the error, if the status is not 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<&'static str>,
    #[serde(flatten)]
    document: StatsDocument,
    /// Whether all nodes drain. Tools tell by this field that no stock nsqd is among them.
    #[serde(skip_serializing_if = "Option::is_none")]
    draining: Option<bool>,
    missing_nodes: Vec<MissingNode>,
}

/// A node whose messages are not in the sums.
#[derive(Serialize)]
struct MissingNode {
    node: String,
    reason: String,
}

/// `GET /stats`, with the parameters of a node's.
pub(super) async fn stats(State(state): State<Arc<PortState>>, request: Parts) -> Outcome {
    let query = Query::parse(request.uri.query())?;
    let filter = Filter::of(&query, &request.extensions);
    let directory = state.backend.gateway.directory();
    if directory.lacks_lookup() {
        return Err(NEEDS_LOOKUP);
    }
    let permit = timeout(ANSWER_TIME_MAX, state.stats_permits.acquire()).await;
    let _permit = permit.map_err(|_| TOO_MANY_WAITING)?;
    let secret = secret_of(&request);
    let credentials = secret.as_ref().map(|secret| Credentials::new(secret.as_bytes()));
    let listing = directory.listing(credentials, IfLate::Wait).await.ok_or(LOOKUP_UNREACHABLE)?;
    let http = state.backend.gateway.http_for(secret.as_ref());
    let (answers, errors) = split(ask_nodes(&state.backend, &listing, &filter, &http).await);
    if answers.is_empty()
        && let Some(refusal) = errors.iter().find_map(refusal_of_secret)
    {
        return Err(refusal);
    }
    let is_complete = errors.is_empty();
    let failed = errors.into_iter().map(|it| MissingNode { node: it.address, reason: it.reason });
    let missing = failed.chain(not_asked(&listing, directory.named()));
    let missing = missing.chain(stopped(&state.backend, &listing)).collect();
    let mut stats = ClusterStats::of(answers, missing, &filter, state.start_time);
    stats.message = (!is_complete).then_some(NODE_UNREACHABLE.code);
    select_topics(&mut stats.document, &query);
    let response = match query.first("format") {
        Some("json") => json(&stats),
        Some(_) | None => as_text(&stats.document),
    };
    let status = if is_complete { StatusCode::OK } else { NODE_UNREACHABLE.status };
    Ok((status, response).into_response())
}

/// The nodes that were stopped with messages. Only a gateway within a node hears of them.
fn stopped(backend: &GatewayBackend, listing: &Listing) -> Vec<MissingNode> {
    let Some(node) = &backend.node else { return Vec::new() };
    let mut stops = node.peer_reports.stops().reports(grapevine_clock::unix_seconds());
    stops.retain(|stop| stop.stage != StopStage::Settled && stop.only_here > 0);
    stops.retain(|stop| listing.members.iter().all(|member| member.node != stop.node));
    let missing = |stop: Stop| MissingNode { node: stop.name, reason: "it is stopped".to_owned() };
    stops.into_iter().map(missing).collect()
}

/// Asks the nodes that may have a topic of the filter. No topics are listed for one that drains.
async fn ask_nodes(
    backend: &GatewayBackend,
    listing: &Listing,
    filter: &Filter,
    http: &HttpClient,
) -> Replies<NodeStats> {
    let GatewayBackend { gateway, node, .. } = backend;
    let listed = listing.nodes.iter();
    let listed = listed.filter(|it| filter.topic.is_empty() || it.topics.contains(&filter.topic));
    let draining = listing.members.iter().filter(|it| it.draining && !it.is_down());
    let producers = listed.map(|it| &it.producer).chain(draining.map(|it| &it.producer));
    let mut addresses = BTreeSet::from_iter(producers.map(|it| it.http_address()));
    let options = gateway.options();
    let own = host_port(&options.broadcast_address, options.advertised_http_port().into());
    addresses.extend(node.as_ref().map(|_| own.clone()));

    side_by_side(&Vec::from_iter(addresses), Timeout::Full, |address| {
        let node = node.clone().filter(|_| address == own);
        let gateway = Arc::clone(gateway);
        let http = http.clone();
        let filter = filter.clone();
        async move {
            let asking = async {
                let Some(node) = &node else { return ask_node(&http, &address, &filter).await };
                let document = of_node(node, &filter).await;
                Ok(NodeStats { document, draining: Some(node.registry.is_draining()) })
            };
            let reply = timeout(ANSWER_TIME_MAX, asking).await;
            let reply = reply.unwrap_or_else(|_| Err(late(&address, ANSWER_TIME_MAX)));
            match &reply {
                Err(error) if error.status.is_none() => {
                    gateway.reachability().failed(&address, &error.reason);
                }
                Ok(_) | Err(_) => gateway.reachability().reached(&address),
            }
            reply
        }
    })
    .await
}

async fn ask_node(
    http: &HttpClient,
    address: &str,
    filter: &Filter,
) -> Result<NodeStats, Unanswered> {
    let query = query_of(&[
        ("format", "json"),
        ("include_clients", if filter.has_clients { "true" } else { "false" }),
        ("include_mem", "false"),
        ("topic", &filter.topic),
        ("channel", &filter.channel),
    ]);
    let failure = |reason, status| Unanswered { address: address.to_owned(), reason, status };
    let answer = http.get(&format!("http://{address}/stats?{query}"), &[]).await;
    let answer = answer.map_err(|error| failure(error.to_string(), None))?;
    if answer.status != StatusCode::OK {
        return Err(failure(format!("HTTP status {}", answer.status), Some(answer.status)));
    }
    let stats = read_go_json::<NodeStats>(&answer.body).ok();
    let stats = stats.filter(|stats| !stats.document.version.is_empty());
    stats.ok_or_else(|| failure("its answer is not that of an nsqd".into(), Some(answer.status)))
}

/// A node's refusal of the caller's secret. Tools send theirs only after a 401.
fn refusal_of_secret(error: &Unanswered) -> Option<ApiError> {
    let refusals = [
        ApiError { status: StatusCode::UNAUTHORIZED, code: "UNAUTHORIZED" },
        ApiError { status: StatusCode::FORBIDDEN, code: "FORBIDDEN" },
    ];
    refusals.into_iter().find(|refusal| error.status == Some(refusal.status.as_u16()))
}

/// The nodes that cannot be asked. They do not make the answer an error: a node may stay down for
/// good, and its messages either fail over or cannot be consumed.
fn not_asked(listing: &Listing, named: &[String]) -> impl Iterator<Item = MissingNode> + use<> {
    let members = listing.members.iter();
    let up = members.clone().filter(|it| !it.is_down()).map(|it| &it.producer);
    let up = listing.nodes.iter().map(|it| &it.producer).chain(up);
    let up = BTreeSet::from_iter(up.flat_map(|it| [it.http_address(), it.tcp_address()]));

    let down = members.filter(|it| it.is_down() && it.may_store_messages());
    let down = down.map(|member| (member.name(), "it is down"));
    let named = named.iter().map(|tcp| (tcp.clone(), "no lookup has its HTTP address"));
    let missing = BTreeMap::from_iter(down.chain(named).filter(|(node, _)| !up.contains(node)));
    missing.into_iter().map(|(node, reason)| MissingNode { node, reason: reason.to_owned() })
}

impl ClusterStats {
    fn of(
        answers: Vec<(String, NodeStats)>,
        missing_nodes: Vec<MissingNode>,
        filter: &Filter,
        start_time: i64,
    ) -> Self {
        let missing = missing_nodes.iter();
        let missing = missing.map(|it| format!("the sums lack {}: {}", it.node, it.reason));
        let unwell = answers.iter().filter_map(|(node, stats)| {
            Some(format!("{node}: {}", stats.document.health.strip_prefix("NOK - ")?))
        });
        let health = match &Vec::from_iter(missing.chain(unwell))[..] {
            [] => "OK".to_owned(),
            problems => format!("NOK - {}", problems.join("; ")),
        };
        let draining: Option<Vec<bool>> = answers.iter().map(|(_, it)| it.draining).collect();
        let draining = draining.map(|all| !all.is_empty() && !all.contains(&false));
        let topics = answers.into_iter().flat_map(|(_, it)| it.document.topics.unwrap_or_default());
        let mut topics = sum_topics(topics);
        for channel in topics.iter_mut().flat_map(|topic| &mut topic.channels) {
            // Exporters go through the list without a test for null.
            let clients = channel.clients.take().unwrap_or_default();
            channel.clients = filter.has_clients.then_some(clients);
        }
        let document = StatsDocument {
            version: VERSION.to_owned(),
            health,
            start_time,
            topics: Some(topics),
            ..StatsDocument::default()
        };
        Self { message: None, document, draining, missing_nodes }
    }
}
