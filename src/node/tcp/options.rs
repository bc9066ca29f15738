//! The options of a client's session, from the flags of its node.

use std::sync::Arc;
use std::time::Duration;

use grapevine_config::{Options, TlsRequired};
use grapevine_protocol::{Limits, ServerSettings};

use super::auth::Authenticator;
use super::upgrade::ServerTls;

/// The name of the experiment in `--enable-experiment`.
const TOPOLOGY_AWARE: &str = "topology-aware-consumption";

/// Limits and settings of every session of a node.
#[derive(Clone, Debug)]
pub(crate) struct SessionOptions {
    /// Sizes and ranges.
    pub(crate) limits: Limits,
    /// What IDENTIFY can negotiate.
    pub(crate) server: ServerSettings,
    /// Whether near consumers come first at the node's own port too, and not only behind gateways.
    pub(crate) is_topology_aware: bool,
    /// The node's certificate, if it has one.
    pub(crate) tls: Option<Arc<ServerTls>>,
    /// Whether only IDENTIFY is allowed before TLS.
    pub(crate) is_tls_required: bool,
    /// Authenticates clients; `None`: all clients may do everything.
    pub(crate) auth: Option<Arc<Authenticator>>,
}

impl SessionOptions {
    /// Whether clients need TLS or a secret.
    pub(crate) const fn is_guarded(&self) -> bool {
        self.is_tls_required || self.auth.is_some()
    }
}

pub(crate) fn session_options(
    options: &Options,
    tls: Option<Arc<ServerTls>>,
    auth: Option<Arc<Authenticator>>,
) -> Arc<SessionOptions> {
    let is_topology_aware = options.enable_experiment.iter().any(|name| name == TOPOLOGY_AWARE);
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let limits = Limits {
        msg_bytes_max: u32::try_from(options.max_msg_size).unwrap_or(u32::MAX),
        body_bytes_max: u32::try_from(options.max_body_size).unwrap_or(u32::MAX),
        rdy_max: options.max_rdy_count,
        req_timeout_ms_max: millis(options.max_req_timeout),
        defer_ms_max: millis(options.max_defer_timeout),
    };
    let server = ServerSettings {
        max_rdy_count: options.max_rdy_count,
        msg_timeout: options.msg_timeout,
        max_msg_timeout: options.max_msg_timeout,
        max_heartbeat_interval: options.max_heartbeat_interval,
        max_output_buffer_size: options.max_output_buffer_size,
        output_buffer_timeout: options.output_buffer_timeout,
        min_output_buffer_timeout: options.min_output_buffer_timeout,
        max_output_buffer_timeout: options.max_output_buffer_timeout,
        max_deflate_level: options.max_deflate_level,
        tls_v1: tls.is_some(),
        deflate: options.deflate,
        snappy: options.snappy,
        auth_required: auth.is_some(),
        topology_region: options.topology_region.clone(),
        topology_zone: options.topology_zone.clone(),
    };
    let is_tls_required = options.tls_required != TlsRequired::No;
    Arc::new(SessionOptions { limits, server, is_topology_aware, tls, is_tls_required, auth })
}
