//! Passes publishes on to another node, and `/message/*` too in a standalone gateway.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use grapevine_http::{ApiError, Outcome, Presence, Query, content_length, read_body};
use grapevine_net::{Answer, HttpClient, HttpError};
use grapevine_protocol::PublishFailure;
use http::StatusCode;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::request::Parts;
use tokio::time::{Instant, sleep_until, timeout};

use super::target::Target;
use super::{GatewayBackend, NEEDS_LOOKUP, PortState};
use crate::gateway::answer_times::Pace;
use crate::gateway::directory::Peer;
use crate::gateway::lookups::IfLate;
use crate::gateway::relay::ATTEMPTS_MAX;
use crate::gateway::{ANSWER_TIME_MAX, Gateway, NODE_TIMEOUT, WAIT_MAX};
use crate::http::message::{self, Failure, NODE_UNREACHABLE, secret_of};
use crate::http::publish::{self, BODY_TOO_BIG, DRAINING, EXITING, MSG_TOO_BIG, QUEUE_FULL};
use crate::lookup::watch::go_duration;

/// No node with `/message/*` is known, only stock ones.
const NEEDS_GRAPEVINE: ApiError =
    ApiError { status: StatusCode::NOT_IMPLEMENTED, code: "NEEDS_GRAPEVINE" };

/// How long an answer may be late before its node is checked for whether it still runs.
const CHECK_AFTER: Duration = Duration::from_millis(250);

/// Time between two checks of a node at which a request waits.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How much longer a request waits for a node that seems to hang, if there is no other to try.
const LAST_NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// Lets the own node store a publish. Gives all that it does not take to another node.
pub(super) async fn pass_on(
    State(state): State<Arc<PortState>>,
    client: Presence,
    request: Request,
) -> Response {
    let GatewayBackend { gateway, node, .. } = &state.backend;
    let (parts, mut body) = request.into_parts();
    let options = gateway.options();
    let is_single = parts.uri.path() == "/pub";
    let bytes_max = match node {
        Some(_) if is_single => options.max_msg_size,
        Some(_) => options.max_body_size,
        // The nodes behind a standalone gateway may allow larger messages than it does.
        None => options.max_body_size.max(options.max_msg_size),
    };
    let too_big = if is_single { MSG_TOO_BIG } else { BODY_TOO_BIG };
    if content_length(&body).is_some_and(|length| length > bytes_max) {
        return publish::answer(Err(too_big), body).await;
    }
    let Ok(bytes) = read_body(&mut body, bytes_max.try_into().unwrap_or(usize::MAX)).await else {
        return publish::answer(Err(too_big), body).await;
    };
    let mut refusal = NEEDS_LOOKUP;
    if let Some(node) = node {
        let query = parts.uri.query();
        let body = &mut Body::from(bytes.clone());
        let stored = match parts.uri.path() {
            "/pub" => publish::store_one(node, &parts, body).await,
            _ => publish::store_many(node, &parts, body).await,
        };
        match stored {
            Ok(published) => return published.into_response(),
            Err(error) if is_unavailable(&error, publish::lacks_space_for(node, query)) => {
                refusal = error
            }
            Err(error) => return error.into_response(),
        }
    }
    let is_take = parts.uri.path() == message::TAKE_PATH;
    tokio::select! {
        answer = at_another_node(gateway, &parts, bytes, refusal) => answer.into_response(),
        () = async { client.gone().await }, if is_take => EXITING.into_response(),
    }
}

/// A publish gets a new connection. If a kept one had just ended, nobody would know whether the
/// message is stored.
fn client_for(gateway: &Gateway, request: &Parts, is_publish: bool) -> HttpClient {
    let secret = secret_of(request);
    match is_publish {
        true => gateway.http_for(secret.as_ref()),
        false => gateway.http_for_worker(secret.as_ref()),
    }
}

/// Tries nodes until one takes the request. A publish stops if its result is unknown, because
/// another attempt could duplicate a message.
async fn at_another_node(
    gateway: &Gateway,
    request: &Parts,
    body: Bytes,
    mut refusal: ApiError,
) -> Outcome {
    let is_publish = matches!(request.uri.path(), "/pub" | "/mpub");
    let http = client_for(gateway, request, is_publish);
    let mut target = Target::of(&request.uri)?;
    let wait = wait_of(request);
    let until = Instant::now() + wait;
    let peers = peers_for(gateway, request, is_publish).await?;
    if peers.is_empty() && refusal.code == NEEDS_LOOKUP.code {
        return Err(if is_publish && any_drains(gateway).await {
            DRAINING
        } else {
            NODE_UNREACHABLE
        });
    }
    let mut peers = peers.iter().filter(|peer| !peer.http.is_empty());
    let mut attempts = 0;
    let mut too_old = None;
    while attempts < ATTEMPTS_MAX {
        let Some(peer) = peers.next() else { break };
        if target.is_delayed_batch()
            && let Err(error) = check_is_grapevine(gateway, peer).await
        {
            if error != NEEDS_GRAPEVINE {
                attempts += 1;
            }
            refusal = error;
            continue;
        }
        let url = url_at(peer, request, &target);
        let mut asking = pin!(http.post(&url, &[], body.clone()));
        let answer = tokio::select! {
            biased;
            answer = &mut asking => answer,
            error = hangs(gateway, peer, until) => match peers.clone().next() {
                _ if is_publish => asking.await,
                None => timeout(LAST_NODE_TIMEOUT, asking).await.unwrap_or(Err(error)),
                Some(_) => Err(error),
            },
        };
        match &answer {
            Ok(_) => gateway.reachability().reached(&peer.http),
            Err(error) => gateway.reachability().failed(&peer.http, error),
        }
        refusal = match answer {
            Ok(answer) => match refusal_in(&answer) {
                Some(refusal) => refusal,
                None => return Ok(passed_back(answer)),
            },
            Err(error) if is_publish && !error.is_unsent() => return Err(NODE_UNREACHABLE),
            Err(_) => NODE_UNREACHABLE,
        };
        // During an upgrade, the one node that has this route may be the last.
        if refusal == NEEDS_GRAPEVINE && request.uri.path() == message::REJECT_PATH {
            too_old = Some(peer);
        } else {
            attempts += 1;
        }
        if !wait.is_zero() {
            target.set_wait(until.saturating_duration_since(Instant::now()));
        }
    }
    too_old.map(|peer| Failure::too_old(&peer.http).into_response()).ok_or(refusal)
}

fn url_at(peer: &Peer, request: &Parts, target: &Target) -> String {
    let url = format!("http://{}{}", peer.http, target.as_str());
    let is_take = request.uri.path() == message::TAKE_PATH && request.uri.query().is_some();
    if is_take { format!("{url}&{}", message::sent_now()) } else { url }
}

/// The nodes in the order in which a request tries them.
async fn peers_for(
    gateway: &Gateway,
    request: &Parts,
    is_publish: bool,
) -> Result<Vec<Peer>, ApiError> {
    let mut peers = gateway.directory().peers().await;
    peers.sort_by_cached_key(|peer| gateway.answer_times().pace(&peer.http) == Pace::Overdue);
    if is_publish && let Some(key) = &routing_key(&Query::parse(request.uri.query())?) {
        // Without a home, `in_order` and `once` hold for each node by itself.
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        peers.sort_by_cached_key(|peer| hasher.hash_one((key, &peer.tcp)));
    }
    Ok(peers)
}

/// Tells a node from a stock nsqd, by a probe that needs no secret.
async fn check_is_grapevine(gateway: &Gateway, peer: &Peer) -> Result<(), ApiError> {
    let url = format!("http://{}/health/live", peer.http);
    match timeout(ANSWER_TIME_MAX, gateway.http().get(&url, &[])).await {
        Ok(Ok(answer)) if answer.status == 200 => Ok(()),
        Ok(Ok(_)) => Err(NEEDS_GRAPEVINE),
        Ok(Err(_)) | Err(_) => Err(NODE_UNREACHABLE),
    }
}

/// Whether a running node drains. Lookups do not list it among the nodes that take messages.
async fn any_drains(gateway: &Gateway) -> bool {
    let listing = gateway.directory().listing(None, IfLate::GoOn).await.unwrap_or_default();
    listing.members.iter().any(|member| member.draining && !member.is_down())
}

/// Returns when a node has stopped answering. The time of a request cannot tell that, because a
/// take waits `until` its end at a healthy node too.
async fn hangs(gateway: &Gateway, peer: &Peer, until: Instant) -> HttpError {
    let times = gateway.answer_times();
    let mut due = Instant::now() + CHECK_AFTER;
    loop {
        sleep_until(due).await;
        let http = gateway.http().clone();
        let url = format!("http://{}/health/live", peer.http);
        let probe = move || {
            let http = http.clone();
            let url = url.clone();
            async move { http.get(&url, &[]).await.is_ok() }
        };
        let time_limit = times.time_limit(&peer.http).unwrap_or(NODE_TIMEOUT);
        let began = Instant::now();
        match timeout(time_limit, probe()).await {
            Ok(true) => times.answered(&peer.http, began.elapsed()),
            // A node that stops refuses new connections, but answers the requests that it has.
            Ok(false) => {}
            Err(_) => {
                times.missed(&peer.http, probe);
                let error = HttpError::Timeout(time_limit);
                gateway.reachability().failed(&peer.http, &error);
                return error;
            }
        }
        due = Instant::now() + CHECK_INTERVAL;
        if began < until + CHECK_AFTER {
            due = due.min(until + CHECK_AFTER);
        }
    }
}

/// Why a node has not carried a request out, if another node may.
fn refusal_in(answer: &Answer) -> Option<ApiError> {
    let says = |error: &ApiError| {
        answer.status == error.status && answer.body == format!(r#"{{"message":"{}"}}"#, error.code)
    };
    if says(&ApiError::NOT_FOUND) {
        return Some(NEEDS_GRAPEVINE);
    }
    let has_retry_after = answer.headers.iter().any(|(name, _)| *name == RETRY_AFTER);
    let error = [DRAINING, EXITING, QUEUE_FULL].into_iter().find(says);
    error.filter(|error| is_unavailable(error, has_retry_after))
}

/// Whether another node may take a request that has got `error`. `is_disk_full` tells the limit of
/// one node's disk from that of a queue.
fn is_unavailable(error: &ApiError, is_disk_full: bool) -> bool {
    let is_temporary = is_disk_full && error.code == QUEUE_FULL.code;
    PublishFailure::of_http(error.status.as_u16(), error.code, is_temporary)
        == PublishFailure::Unavailable
}

fn passed_back(answer: Answer) -> Response {
    let passed = answer.headers.iter().filter(|(name, _)| {
        [CONTENT_TYPE, RETRY_AFTER].contains(name) || name.as_str().starts_with("x-nsq-")
    });
    let mut response = Response::new(Body::from(answer.body));
    response.headers_mut().extend(passed.map(|(name, value)| (name.clone(), value.clone())));
    *response.status_mut() = answer.status.try_into().unwrap_or(StatusCode::BAD_GATEWAY);
    response
}

/// The `wait` of a take. It is zero for other requests, and for a value that a node refuses.
fn wait_of(request: &Parts) -> Duration {
    if message::SEARCH_PATHS.contains(&request.uri.path()) {
        return 2 * message::SEARCH_TIME_MAX;
    }
    let query = request.uri.query().filter(|_| request.uri.path() == message::TAKE_PATH);
    let wait = Query::parse(query).ok().and_then(|query| go_duration(query.first("wait")?));
    wait.filter(|wait| *wait <= WAIT_MAX).unwrap_or_default()
}

/// The key of a publish, or else its id, however it is escaped. It only chooses a node, so values
/// that are not UTF-8 may share one.
fn routing_key(query: &Query) -> Option<String> {
    let named = |name: &str| {
        let value = query.first(name).filter(|value| !value.is_empty())?;
        Some(format!("{name}={value}"))
    };
    named("key").or_else(|| named("id"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_chooses_its_node_however_it_is_escaped() {
        let key_of = |query| routing_key(&Query::parse(Some(query)).unwrap());
        assert_eq!(key_of("id=1&key=a%3ab+c"), key_of("key=a:b%20c&id=2"));
        assert_eq!(key_of("key=&id=7").as_deref(), Some("id=7"));
    }
}
