//! The settings of a node's components, from its options.

use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{OrderLimits, Settings};
use grapevine_config::{Options, TlsRequired};
use grapevine_protocol::{Limits, ServerSettings};
use grapevine_replication::Config;
use rustls::ServerConfig;

use crate::import::ImportLimits;
use crate::registry::RegistryOptions;
use crate::replicas::ReplicationOptions;
use crate::tcp::auth::Authenticator;
use crate::tcp::session::SessionOptions;

/// The name of the experiment in `--enable-experiment`.
const TOPOLOGY_AWARE: &str = "topology-aware-consumption";

pub(crate) fn registry_options(options: &Options) -> RegistryOptions {
    let has_percentiles = !options.e2e_processing_latency_percentiles.is_empty();
    RegistryOptions {
        settings: Settings {
            mem_queue_size: options.mem_queue_size,
            msg_timeout_max: options.max_msg_timeout,
            channel_consumers_max: usize::try_from(options.max_channel_consumers)
                .unwrap_or(usize::MAX),
            latency_window: has_percentiles.then_some(options.e2e_processing_latency_window_time),
            clock_steps: Default::default(),
            order: OrderLimits {
                ids_max: usize::try_from(options.max_once_ids)
                    .unwrap_or(usize::MAX)
                    .min(usize::MAX / 4),
                ..OrderLimits::default()
            },
        },
        durability: options.durability,
        segment_bytes_max: options.max_bytes_per_file,
        sync_every: options.sync_every,
        init_grace: options.init_grace,
        replication: ReplicationOptions {
            replicas: options.replicas.clone(),
            config: Config {
                min_replicas: u8::try_from(options.min_replicas).unwrap_or(u8::MAX),
                replication_timeout: options.replication_timeout,
                takeover_after: options.takeover_after,
                repair_after: options.repair_after,
                repair_rate: options.repair_rate,
                scrub_rate: options.scrub_rate,
                scrub_interval: options.scrub_interval,
                forget_after: options.forget_after,
                ..Config::default()
            },
        },
    }
}

pub(crate) fn import_limits(options: &Options) -> ImportLimits {
    ImportLimits {
        message_bytes_max: options.max_msg_size,
        segment_bytes_max: options.max_bytes_per_file,
        wall_ns: grapevine_clock::wall_ns(),
    }
}

pub(crate) fn session_options(
    options: &Options,
    tls: Option<Arc<ServerConfig>>,
    auth: Option<Arc<Authenticator>>,
) -> Arc<SessionOptions> {
    let is_topology_aware = options.enable_experiment.iter().any(|name| name == TOPOLOGY_AWARE);
    let place = (options.topology_zone.clone(), options.topology_region.clone());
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
    let place = is_topology_aware.then_some(place);
    let is_tls_required = options.tls_required != TlsRequired::No;
    Arc::new(SessionOptions { limits, server, place, tls, is_tls_required, auth })
}
