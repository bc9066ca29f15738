//! `/message/*`: taking and answering the messages of all nodes over HTTP.
//!
//! A node asks the others through the same routes, with `scope=node` and the caller's secret.
//!
//! A receipt answers one delivery (`http/tests/receipts.rs`), and no repeated parameter is ignored
//! (`http/tests/repeats.rs`).

mod answer;
mod answered;
mod cancel;
mod leased;
mod pass_on;
mod reject;
mod take;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use bytes::Bytes;
use grapevine_auth::Secret;
use grapevine_auth::http_auth::Visitor;
use grapevine_http::{Api, ApiError, Query, Routes, SingleValued};
use grapevine_net::{Answer, HttpError};
use grapevine_protocol::Verb;
use http::StatusCode;
use http::request::Parts;

pub(super) use self::answered::{Failure, INVALID_DELAY};
pub(super) use self::cancel::SEARCH_TIME_MAX;
pub(super) use self::take::abandoned::sent_now;
use crate::Node;
use crate::gateway::ANSWER_TIME_MAX;
use crate::lookup::watch::go_duration;

pub(super) const TAKE_PATH: &str = "/message/take";
const FINISH_PATH: &str = "/message/finish";
pub(super) const REQUEUE_PATH: &str = "/message/requeue";
const TOUCH_PATH: &str = "/message/touch";
pub(super) const REJECT_PATH: &str = "/message/reject";
const FIND_PATH: &str = "/message/find";
const CANCEL_PATH: &str = "/message/cancel";
pub(super) const SEARCH_PATHS: [&str; 2] = [FIND_PATH, CANCEL_PATH];
pub(super) const PATHS: [&str; 7] =
    [TAKE_PATH, FINISH_PATH, REQUEUE_PATH, TOUCH_PATH, REJECT_PATH, FIND_PATH, CANCEL_PATH];

/// Most messages or receipts of one request.
pub(super) const COUNT_MAX: usize = 100;

/// Longest body: far more than [`COUNT_MAX`] receipts need.
pub(super) const BODY_BYTES_MAX: usize = 64 * 1024;

/// The node that has the message does not answer.
pub(super) const NODE_UNREACHABLE: ApiError = ApiError::unavailable("NODE_UNREACHABLE");

pub(super) const TOO_MANY_WAITING: ApiError = ApiError::unavailable("TOO_MANY_WAITING");

const FORBIDDEN: ApiError = ApiError { status: StatusCode::FORBIDDEN, code: "FORBIDDEN" };

pub(super) fn api(node: Arc<Node>) -> Api {
    let mut routes = Routes::default()
        .consume(TAKE_PATH, take::take)
        .without_body()
        .single_valued(SingleValued::ALL);
    for path in [FINISH_PATH, REQUEUE_PATH, TOUCH_PATH, REJECT_PATH] {
        routes =
            routes.consume(path, answer::answer).single_valued(SingleValued::AllBut(&["receipt"]));
    }
    for path in SEARCH_PATHS {
        routes =
            routes.consume(path, cancel::answer).without_body().single_valued(SingleValued::ALL);
    }
    routes.with_state(node)
}

/// The secret of a request's sender. Without `-http-auth`, only the other nodes check it.
pub(super) fn secret_of(request: &Parts) -> Option<Secret> {
    let visitor = request.extensions.get::<Visitor>();
    visitor.and_then(|it| it.secret.clone()).or_else(|| Secret::of(&request.headers))
}

/// The sender of a request.
#[derive(Clone)]
struct Caller {
    /// `None` without `-http-auth`.
    visitor: Option<Visitor>,
    secret: Option<Secret>,
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(Self { visitor: parts.extensions.get().cloned(), secret: secret_of(parts) })
    }
}

impl Caller {
    fn check(&self, topic: &str, channel: &str) -> Result<(), ApiError> {
        let permits = self.visitor.as_ref().and_then(|visitor| visitor.consumes_only.as_ref());
        let may = permits.is_none_or(|permits| permits.allow(Verb::Sub, topic, channel));
        let may_still = self.visitor.as_ref().is_none_or(|it| it.may_still_consume(topic, channel));
        if may && may_still { Ok(()) } else { Err(FORBIDDEN) }
    }

    /// Sends a request of this caller to another node, which may `wait` before it answers.
    async fn ask(&self, node: &Node, url: &str, wait: Duration) -> Result<Answer, HttpError> {
        let http = node.gateway.http_for_worker(self.secret.as_ref());
        let answer = http.post(url, &[], Bytes::new());
        let limit = wait + ANSWER_TIME_MAX;
        tokio::time::timeout(limit, answer).await.unwrap_or(Err(HttpError::Timeout(limit)))
    }
}

/// Receipts as parameters. They are no secret, and as a body they would not go from a node that
/// requires TLS to one that has none yet.
fn receipt_parameters<'a>(receipts: impl IntoIterator<Item = &'a str>) -> String {
    receipts.into_iter().flat_map(|receipt| ["&receipt=", receipt]).collect()
}

/// Reads a time of at most `max` from the query.
fn time(
    query: &Query,
    key: &str,
    max: Duration,
    code: &'static str,
) -> Result<Option<Duration>, ApiError> {
    let read = |text| go_duration(text).filter(|time| *time <= max);
    query.first(key).map(|text| read(text).ok_or(ApiError::bad_request(code))).transpose()
}
