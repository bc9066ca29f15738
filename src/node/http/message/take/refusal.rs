//! Why a node that runs gives a take none of its messages.
//!
//! A node that is down, starts or stops does not refuse: its messages come later.

use axum::response::{IntoResponse, Response};
use grapevine_http::{v1_json_text, with_reason};
use grapevine_net::{Answer, HttpError};
use grapevine_protocol::{go_json, read_go_json};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::TOO_MANY_CONSUMERS;
use crate::http::message::answered::reason_in;
use crate::http::message::{FORBIDDEN, NODE_UNREACHABLE};

/// Most characters of another node's message that are passed on.
const MESSAGE_CHARS_MAX: usize = 200;

/// The answer to a take that has found no messages at the other nodes either.
#[derive(Debug, Serialize)]
pub(super) struct Refusal {
    #[serde(skip)]
    status: StatusCode,
    /// The code of the error.
    message: String,
    node: String,
    reason: String,
}

#[derive(Deserialize)]
struct NodeError {
    message: String,
}

impl Refusal {
    /// The refusal in an answer without messages, if there is one.
    pub(super) fn of_answer(node: &str, answer: &Answer) -> Option<Self> {
        let NodeError { message } = read_go_json(&answer.body).ok()?;
        let said = String::from_iter(message.chars().take(MESSAGE_CHARS_MAX));
        let (status, message) = match answer.status {
            400 => (StatusCode::BAD_REQUEST, said.clone()),
            401 | 403 => (FORBIDDEN.status, FORBIDDEN.code.to_owned()),
            _ if said == TOO_MANY_CONSUMERS.code => (TOO_MANY_CONSUMERS.status, said.clone()),
            _ => return None,
        };
        let mut reason = format!("the node answers {} {said}", answer.status);
        if let Some(limit) = reason_in(answer) {
            reason = format!("{reason}: {limit}");
        }
        Some(Self { status, message, node: node.to_owned(), reason })
    }

    /// The refusal behind a request without an answer, if there is one.
    pub(super) fn of_error(node: &str, error: &HttpError) -> Option<Self> {
        error.is_about_tls().then(|| Self {
            status: NODE_UNREACHABLE.status,
            message: NODE_UNREACHABLE.code.to_owned(),
            node: node.to_owned(),
            reason: error.cause(),
        })
    }

    /// `host:port` of the node's HTTP.
    pub(super) fn node(&self) -> &str {
        &self.node
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        with_reason(v1_json_text(self.status, go_json(&self).into()), &self.reason)
    }
}
