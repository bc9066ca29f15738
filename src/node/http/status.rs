//! State and identity of the node: `/ping`, `/health/live`, `/health/ready`, `/info`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use grapevine_admin::health::Level;
use grapevine_config::Options;
use grapevine_http::{json, plain, v1_json_text};
use grapevine_net::TLS_HEADER;
use grapevine_protocol::VERSION;
use grapevine_protocol::documents::{InfoDocument, TroublesDocument};
use http::{HeaderMap, StatusCode};
use serde::Serialize;

use crate::Node;
use crate::lookup::LookupServer;

/// Maximum time that `/ping` waits for the end of the start, so that scripts find the topics
/// loaded. Kubernetes probes time out after a second.
const PING_HOLD_MAX: Duration = Duration::from_millis(500);

/// `OK`, or 500 and why messages cannot be stored. A starting node is `OK`.
///
/// A node that requires TLS probes here for the port that has it, while this one does not yet.
pub(super) async fn ping(State(node): State<Arc<Node>>, headers: HeaderMap) -> Response {
    if let Some(port) = node.https_port
        && headers.get(TLS_HEADER).is_some_and(|need| need == "required")
    {
        let refusal = format!(r#"{{"message": "TLS_REQUIRED", "https_port": {port}}}"#);
        return v1_json_text(StatusCode::FORBIDDEN, refusal.into());
    }
    node.registry.startup().wait(PING_HOLD_MAX).await;
    let health = node.registry.health();
    let status = match health.is_ok() {
        true => StatusCode::OK,
        false => StatusCode::INTERNAL_SERVER_ERROR,
    };
    plain(status, health.text())
}

/// `OK` if the node accepts messages and knows the cluster's topics, else 503 and why not.
///
/// `/ping` differs: there, a starting or draining node is `OK`.
pub(super) async fn ready(State(node): State<Arc<Node>>) -> Response {
    match node.registry.why_probe_fails() {
        None => plain(StatusCode::OK, "OK"),
        Some(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

/// All that is wrong with the node itself.
pub(super) async fn troubles(State(node): State<Arc<Node>>) -> Response {
    let own =
        crate::troubles::of(&node, 0).into_iter().filter(|it| it.kind.level() < Level::Notice);
    json(&TroublesDocument { troubles: own.map(|it| it.text).collect() })
}

/// `OK`: the process answers. A full disk, a drain and a long start are no reasons to restart it.
pub(super) async fn live() -> Response {
    plain(StatusCode::OK, "OK")
}

/// `OK` if the server answers lookups, or 503 during its start and its join.
pub(super) async fn ready_for_lookups(State(server): State<Arc<LookupServer>>) -> Response {
    let reason = match server.startup.is_over() {
        true => server.cluster.why_catching_up(server.init_grace),
        false => Some(server.startup.text()),
    };
    match reason {
        None => plain(StatusCode::OK, "OK"),
        Some(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

/// Identity and limits of this node.
pub(super) async fn info(State(node): State<Arc<Node>>) -> Response {
    let info = InfoDocument {
        hostname: node.hostname.clone(),
        http_port: node.http_port.map_or(NO_PORT, i32::from),
        tcp_port: node.tcp_port.map_or(NO_PORT, i32::from),
        start_time: node.started_at(),
        ..info_of(&node.options)
    };
    json(&WithDrain { document: info, draining: node.registry.is_draining() })
}

/// The fields of `/info` that come from the options.
pub(super) fn info_of(options: &Options) -> InfoDocument {
    InfoDocument {
        version: VERSION.to_owned(),
        broadcast_address: options.broadcast_address.clone(),
        max_heartbeat_interval: nanos(options.max_heartbeat_interval),
        max_output_buffer_size: i64::try_from(options.max_output_buffer_size).unwrap_or(i64::MAX),
        max_output_buffer_timeout: nanos(options.max_output_buffer_timeout),
        max_deflate_level: options.max_deflate_level,
        topology_zone: options.topology_zone.clone(),
        topology_region: options.topology_region.clone(),
        ..InfoDocument::default()
    }
}

/// A document of nsqd, with `draining` as its last field.
#[derive(Debug, Serialize)]
pub(super) struct WithDrain<T> {
    #[serde(flatten)]
    pub(super) document: T,
    pub(super) draining: bool,
}

/// The port that nsqd reports for a unix socket.
const NO_PORT: i32 = -1;

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}
