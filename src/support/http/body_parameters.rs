//! Parameters in the body of a request, as `curl -d` sends them.
//!
//! NSQ ignores them. But without its filter or its delay a request does something else than its
//! sender wants, so Grapevine's own parameters are refused there.

use axum::body::Body;
use axum::response::Response;
use http::header::EXPECT;
use http::request::Parts;
use tokio::time::timeout;

use crate::access::AUTH_TIME_MAX;
use crate::answer::ApiError;
use crate::body::{UNREAD_BODY_BYTES_MAX, content_length, read_body, skip};
use crate::repeats::SingleValued;

/// The answer to such a request.
pub fn parameters_in_body() -> Response {
    ApiError::bad_request("PARAMETERS_IN_BODY").because(
        "parameters belong in the URL, after a ?; with curl, use -G -X POST or --url-query",
    )
}

/// What became of a body that no handler reads.
pub(crate) struct Dropped {
    /// Whether the connection can serve another request.
    pub(crate) keeps: bool,
    /// Whether the body may have had one of the route's own parameters.
    pub(crate) has_parameters: bool,
}

/// Reads and drops such a body. `own` are the parameters that NSQ does not have.
pub(crate) async fn drop_body(
    request: &Parts,
    body: &mut Body,
    own: SingleValued,
    is_guarded: bool,
) -> Dropped {
    let is_own_route = matches!(own, SingleValued::AllBut(_));
    let is_waiting = request.headers.contains_key(EXPECT);
    let length = content_length(body);
    let is_small = length.is_some_and(|it| it <= UNREAD_BODY_BYTES_MAX as u64);
    // On the routes of NSQ, unusual bodies are treated as NSQ treats them.
    let is_inspected = is_own_route || own != SingleValued::NONE && is_small && !is_waiting;
    if !is_inspected || length == Some(0) {
        return Dropped {
            keeps: !is_waiting && skip(body, is_guarded).await,
            has_parameters: false,
        };
    }
    match timeout(AUTH_TIME_MAX, read_body(body, UNREAD_BODY_BYTES_MAX)).await {
        Ok(Ok(bytes)) => Dropped { keeps: true, has_parameters: has_parameters(&bytes, own) },
        Ok(Err(_)) | Err(_) => Dropped { keeps: false, has_parameters: is_own_route },
    }
}

fn has_parameters(body: &[u8], own: SingleValued) -> bool {
    let body = String::from_utf8_lossy(body);
    match own {
        SingleValued::AllBut([]) => body.contains(['=', ':']),
        // A list of ids may have neither. Some libraries send these for a request without content.
        SingleValued::AllBut(_) => !["", "{}", "[]", "null", "\"\""].contains(&body.trim()),
        SingleValued::Only(names) => names.iter().any(|name| {
            let is_field = |pair: &str| pair.split_once('=').is_some_and(|(key, _)| key == *name);
            body.split('&').any(is_field) || body.contains(&format!("\"{name}\""))
        }),
    }
}
