//! The document that says what became of each receipt of a request.

use axum::response::{IntoResponse, Response};
use grapevine_config::Options;
use grapevine_http::{ApiError, REASON_HEADER, v1_json_text, with_reason};
use grapevine_net::Answer;
use grapevine_protocol::{go_json, read_go_json};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::{FORBIDDEN, NODE_UNREACHABLE};
use crate::http::dead_letters::make::{FULL, IS_DEAD_LETTER, IS_EPHEMERAL, NOT_STORED};
use crate::http::reasons;

pub(super) const INVALID_RECEIPT: ApiError = ApiError::bad_request("INVALID_RECEIPT");
pub(super) const NOT_IN_FLIGHT: ApiError = ApiError::not_found("NOT_IN_FLIGHT");
pub(super) const TIMEOUT_TOO_LONG: ApiError = ApiError::bad_request("TIMEOUT_TOO_LONG");
pub(in crate::http) const INVALID_DELAY: ApiError = ApiError::bad_request("INVALID_ARG_DELAY");
pub(super) const INVALID_TIMEOUT: ApiError = ApiError::bad_request("INVALID_ARG_TIMEOUT");
pub(super) const AMBIGUOUS_ID: ApiError =
    ApiError { status: StatusCode::CONFLICT, code: "AMBIGUOUS_ID" };
const NODE_TOO_OLD: ApiError =
    ApiError { status: StatusCode::NOT_IMPLEMENTED, code: "NODE_TOO_OLD" };

/// The errors with which a single receipt is refused.
const REFUSALS: [ApiError; 12] = [
    AMBIGUOUS_ID,
    INVALID_RECEIPT,
    NOT_IN_FLIGHT,
    FORBIDDEN,
    INVALID_DELAY,
    INVALID_TIMEOUT,
    TIMEOUT_TOO_LONG,
    NODE_TOO_OLD,
    FULL,
    NOT_STORED,
    IS_DEAD_LETTER,
    IS_EPHEMERAL,
];

fn refusal_named(code: &str) -> ApiError {
    REFUSALS.into_iter().find(|it| it.code == code).unwrap_or(NODE_UNREACHABLE)
}

/// The reason with which another node has refused a request.
pub(super) fn reason_in(answer: &Answer) -> Option<&str> {
    answer.headers.get(REASON_HEADER)?.to_str().ok()
}

/// Why a message was not answered.
#[derive(Clone, Debug)]
pub(in crate::http) struct Failure {
    error: ApiError,
    /// Empty if the code says it all.
    reason: String,
}

/// The answer of a node that has refused a whole request.
#[derive(Default, Deserialize)]
struct RefusedRequest {
    message: String,
}

impl Failure {
    /// An error of this node, with this node's limits.
    pub(super) fn here(options: &Options, error: ApiError) -> Self {
        Self { error, reason: reasons::of_consumer(options, error.code).unwrap_or_default() }
    }

    pub(super) fn unreachable(node: &str) -> Self {
        Self { error: NODE_UNREACHABLE, reason: format!("node {node} does not answer") }
    }

    /// The node at `address` does not have the route for rejections.
    pub(in crate::http) fn too_old(address: &str) -> Self {
        let reason = format!(
            "node {address} cannot reject messages, because it is a stock nsqd; requeue the \
             message instead"
        );
        Self { error: NODE_TOO_OLD, reason }
    }

    /// The node at `address` has refused a whole request.
    pub(super) fn of_answer(address: &str, answer: &Answer) -> Self {
        let RefusedRequest { message } = read_go_json(&answer.body).unwrap_or_default();
        let (error, guess) = match answer.status {
            401 | 403 => (FORBIDDEN, "it does not accept the secret"),
            400 => (refusal_named(&message), "its -max-req-timeout or -max-msg-timeout is lower"),
            404 if message == ApiError::NOT_FOUND.code => return Self::too_old(address),
            _ => return Self::unreachable(address),
        };
        Self { error, reason: format!("node {address}: {}", reason_in(answer).unwrap_or(guess)) }
    }

    pub(super) const fn error(&self) -> ApiError {
        self.error
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        self.error.because(&self.reason)
    }
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Answered {
    /// The first refusal and its reason, if nothing was done.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    message: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    reason: String,
    done: usize,
    refused: Vec<Refused>,
}

#[derive(Deserialize, Serialize)]
struct Refused {
    /// The id, if the request has named the message by that.
    receipt: String,
    message: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    reason: String,
}

impl Answered {
    /// Notes what became of one receipt.
    pub(super) fn add(&mut self, receipt: &str, result: Result<(), Failure>) {
        match result {
            Ok(()) => self.done += 1,
            Err(Failure { error, reason }) => {
                let message = error.code.to_owned();
                self.refused.push(Refused { receipt: receipt.to_owned(), message, reason });
            }
        }
    }

    /// The receipts whose nodes have not answered.
    pub(super) fn unreachable(&self) -> Vec<String> {
        let refused = self.refused.iter().filter(|it| it.message == NODE_UNREACHABLE.code);
        refused.map(|it| it.receipt.clone()).collect()
    }

    /// Replaces the refusal of a receipt.
    pub(super) fn replace(&mut self, receipt: &str, result: Result<(), Failure>) {
        if let Some(index) = self.refused.iter().position(|it| it.receipt == receipt) {
            self.refused.remove(index);
        }
        self.add(receipt, result);
    }

    /// Adds the results of another node.
    pub(super) fn merge(&mut self, other: Self) {
        self.done += other.done;
        self.refused.extend(other.refused);
    }

    /// The first refusal, if nothing was done.
    pub(super) fn failure(&self) -> Option<Failure> {
        let first = self.refused.first().filter(|_| self.done == 0)?;
        Some(Failure { error: refusal_named(&first.message), reason: first.reason.clone() })
    }
}

impl IntoResponse for Answered {
    fn into_response(mut self) -> Response {
        let mut status = StatusCode::OK;
        if let Some(Failure { error, reason }) = self.failure() {
            status = error.status;
            self.message = error.code.to_owned();
            self.reason = reason;
        }
        with_reason(v1_json_text(status, go_json(&self).into()), &self.reason)
    }
}
