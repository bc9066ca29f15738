//! Holds requests back while a server starts.

use std::collections::BTreeMap;
use std::pin::Pin;

use axum::response::{IntoResponse, Response};
use grapevine_protocol::go_json;
use http::StatusCode;
use http::header::RETRY_AFTER;

use crate::answer::v1_json_text;

/// Holds requests back while a server is not ready for them.
pub trait Gate: std::fmt::Debug + Send + Sync {
    /// Whether a request for `path` can be answered now.
    fn admits(&self, path: &str) -> bool;

    /// Waits a while for the gate to open. Returns the reason if it stays closed.
    fn opened(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>>;
}

/// 503: load balancers and clients then try another server, or try again later.
pub(crate) fn not_ready(reason: &str) -> Response {
    let body = go_json(&BTreeMap::from([("message", reason)]));
    let response = v1_json_text(StatusCode::SERVICE_UNAVAILABLE, body.into());
    ([(RETRY_AFTER, "1")], response).into_response()
}
