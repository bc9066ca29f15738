//! The reason of a refusal: a sentence that names the limit, or says what is accepted.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use grapevine_protocol::go_json;
use http::HeaderValue;
use http::header::CONTENT_LENGTH;
use serde::Serialize;

use crate::answer::{ApiError, v1_json_text};

/// The header with the reason of a refusal.
pub const REASON_HEADER: &str = "x-nsq-reason";

/// Most characters of that header. A reason may come from another server.
const HEADER_CHARS_MAX: usize = 500;

/// Knows the limits of a server, so that its handlers need only return a code.
pub trait Reasons: std::fmt::Debug + Send + Sync {
    /// Why a request for `path` gets the error `code`. `None`: the code says it all.
    fn reason(&self, path: &str, code: &str) -> Option<String>;

    /// Whether the body repeats the reason. It must not on NSQ's paths, where clients compare it.
    fn is_in_body(&self, path: &str) -> bool;
}

#[derive(Serialize)]
struct Document<'a> {
    message: &'a str,
    reason: &'a str,
}

impl ApiError {
    /// The answer with a reason that only the handler knows. It is not for NSQ's routes.
    pub fn because(self, reason: &str) -> Response {
        let body = go_json(&Document { message: self.code, reason });
        with_reason(v1_json_text(self.status, body.into()), reason)
    }
}

/// Adds the [`REASON_HEADER`], unless `reason` is empty.
pub fn with_reason(response: impl IntoResponse, reason: &str) -> Response {
    let mut response = response.into_response();
    let printable = reason.chars().map(|it| if it.is_ascii_graphic() { it } else { ' ' });
    if let Ok(value) = HeaderValue::try_from(String::from_iter(printable.take(HEADER_CHARS_MAX)))
        && !value.is_empty()
    {
        response.headers_mut().insert(REASON_HEADER, value);
    }
    response
}

/// Adds the reason to an answer that is a bare [`ApiError`].
pub(crate) fn explain(reasons: &dyn Reasons, path: &str, mut response: Response) -> Response {
    let Some(&ApiError { code, .. }) = response.extensions().get() else { return response };
    let Some(reason) = reasons.reason(path, code) else { return response };
    if reasons.is_in_body(path) {
        let body = go_json(&Document { message: code, reason: &reason });
        response.headers_mut().insert(CONTENT_LENGTH, body.len().into());
        *response.body_mut() = Body::from(body);
    }
    with_reason(response, &reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_stays_one_header() {
        let response = ApiError::NOT_FOUND.because("a\r\nb: \u{e9}.");
        assert_eq!(response.headers()[REASON_HEADER], "a  b:  .");
    }
}
