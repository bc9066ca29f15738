//! `/message/*`: taking and answering the messages of all nodes over HTTP.
//!
//! A node asks the others through the same routes, with `scope=node` and the caller's secret.

mod answer;
mod take;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use bytes::Bytes;
use grapevine_auth::http_auth::Visitor;
use grapevine_http::{Api, ApiError, Query, Routes, SingleValued};
use grapevine_net::{Answer, HttpError, authorization};
use grapevine_protocol::Verb;
use http::StatusCode;
use http::request::Parts;

pub(super) use self::take::abandoned::sent_now;
use crate::node::Node;
use crate::node::gateway::ANSWER_TIME_MAX;
use crate::node::lookup::watch::go_duration;

pub(super) const TAKE_PATH: &str = "/message/take";
const FINISH_PATH: &str = "/message/finish";
const REQUEUE_PATH: &str = "/message/requeue";
const TOUCH_PATH: &str = "/message/touch";
pub(super) const PATHS: [&str; 4] = [TAKE_PATH, FINISH_PATH, REQUEUE_PATH, TOUCH_PATH];

/// Most messages or receipts of one request.
const COUNT_MAX: usize = 100;

/// The node that has the message does not answer.
pub(super) const NODE_UNREACHABLE: ApiError = ApiError::unavailable("NODE_UNREACHABLE");

pub(super) const TOO_MANY_WAITING: ApiError = ApiError::unavailable("TOO_MANY_WAITING");

const FORBIDDEN: ApiError = ApiError { status: StatusCode::FORBIDDEN, code: "FORBIDDEN" };

pub(super) fn api(node: Arc<Node>) -> Api {
    let mut routes =
        Routes::default().consume(TAKE_PATH, take::take).single_valued(SingleValued::ALL);
    for path in [FINISH_PATH, REQUEUE_PATH, TOUCH_PATH] {
        routes =
            routes.consume(path, answer::answer).single_valued(SingleValued::AllBut(&["receipt"]));
    }
    routes.with_state(node)
}

/// The sender of a request; `None` without `-http-auth`.
#[derive(Clone)]
struct Caller(Option<Visitor>);

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(Self(parts.extensions.get().cloned()))
    }
}

impl Caller {
    fn check(&self, topic: &str, channel: &str) -> Result<(), ApiError> {
        let permits = self.0.as_ref().and_then(|visitor| visitor.consumes_only.as_ref());
        let may = permits.is_none_or(|permits| permits.allow(Verb::Sub, topic, channel));
        may.then_some(()).ok_or(FORBIDDEN)
    }

    /// Sends a request of this caller to another node, which may `wait` before it answers.
    async fn ask(
        &self,
        node: &Node,
        url: &str,
        body: Bytes,
        wait: Duration,
    ) -> Result<Answer, HttpError> {
        let secret = self.0.as_ref().and_then(|visitor| visitor.secret.as_ref());
        let secret = secret.map(|secret| authorization(secret.as_bytes()));
        let header = secret.as_deref().map(|secret| ("authorization", secret));
        let answer = node.gateway.http().post(url, header.as_slice(), body);
        let limit = wait + ANSWER_TIME_MAX;
        tokio::time::timeout(limit, answer).await.unwrap_or(Err(HttpError::Timeout(limit)))
    }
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
