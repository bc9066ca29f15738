//! Errors of requests, as JSON and in words.

use axum::response::{IntoResponse, Response};
use grapevine_http::{ApiError, json};
use grapevine_protocol::documents::ErrorDocument;
use grapevine_remote::servers::{Unanswered, joined};
use http::StatusCode;

/// Why a request failed.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// The request is invalid, or nothing has the name in it.
    Refused(ApiError),
    /// The body is not JSON. The text says why.
    NoJson(String),
    /// None of the servers that were asked has answered.
    Upstream {
        /// `nsqlookupd` or `nsqd`.
        kind: &'static str,
        /// The error of each server.
        errors: Vec<Unanswered>,
    },
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

impl Failure {
    pub(super) const fn status(&self) -> StatusCode {
        match self {
            Self::Refused(error) => error.status,
            Self::NoJson(_) => StatusCode::BAD_REQUEST,
            Self::Upstream { .. } => StatusCode::BAD_GATEWAY,
        }
    }

    /// The status and the code, if the request was refused here, or by all servers for one reason.
    pub(super) fn refusal(&self) -> Option<(StatusCode, &str)> {
        match self {
            Self::Refused(error) => Some((error.status, error.code)),
            Self::NoJson(_) => None,
            Self::Upstream { errors, .. } => {
                let first = errors.first().filter(|it| !it.reason.starts_with("HTTP status"))?;
                let status =
                    StatusCode::from_u16(first.status?).ok().filter(|it| !it.is_success())?;
                errors
                    .iter()
                    .all(|it| it.reason == first.reason)
                    .then_some((status, &*first.reason))
            }
        }
    }

    /// The message that nsqadmin has for programs.
    pub(super) fn message(&self) -> String {
        match self {
            Self::Refused(error) => error.code.to_owned(),
            Self::NoJson(why) => why.clone(),
            Self::Upstream { kind, errors } => {
                format!("UPSTREAM_ERROR: failed to query any {kind}: {}", joined(errors))
            }
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status(), json(&ErrorDocument { message: &self.message() })).into_response()
    }
}
