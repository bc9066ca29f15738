//! `/config/<option>`: options while the node runs.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use grapevine_admin_server::config_route::{answer, new_value};
use grapevine_config::SetError;
use grapevine_http::{ApiError, Outcome};

use crate::Node;

/// `GET`: the value as text or JSON.
pub(super) async fn show(State(node): State<Arc<Node>>, Path(option): Path<String>) -> Outcome {
    answer(node.options.config_value(&option))
}

/// `PUT`: changes `log_level` or `nsqlookupd_tcp_addresses`, and answers with the new value.
///
/// Source: `doConfig`, nsqd/http.go (nsq 3103474b), with its limit on the body and its 413.
pub(super) async fn change(
    State(node): State<Arc<Node>>,
    Path(option): Path<String>,
    body: Body,
) -> Outcome {
    let bytes_max = usize::try_from(node.options.max_msg_size).unwrap_or(usize::MAX);
    let new = new_value(body, bytes_max).await?;
    node.options.set(&option, &new).map_err(|error| {
        ApiError::bad_request(match error {
            SetError::InvalidOption => "INVALID_OPTION",
            SetError::InvalidValue => "INVALID_VALUE",
        })
    })?;
    answer(node.options.config_value(&option))
}
