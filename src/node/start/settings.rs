//! The settings of a node's components, from its options.

use grapevine_broker::{OrderLimits, Settings};
use grapevine_config::{Durability, Options, Safety};
use grapevine_replication::Config;

use crate::import::ImportLimits;
use crate::registry::RegistryOptions;
use crate::replicas::ReplicationOptions;

pub(super) fn registry_options(options: &Options) -> RegistryOptions {
    let has_percentiles = !options.e2e_processing_latency_percentiles.is_empty();
    RegistryOptions {
        settings: Settings {
            mem_queue_size: options.mem_queue_size,
            msg_timeout_max: options.max_msg_timeout,
            channel_consumers_max: usize::try_from(options.max_channel_consumers)
                .unwrap_or(usize::MAX),
            latency_window: has_percentiles.then_some(options.e2e_processing_latency_window_time),
            clock_steps: Default::default(),
            hold: Default::default(),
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
            safety: options.safety,
            config: Config {
                min_replicas: u8::try_from(options.min_replicas).unwrap_or(u8::MAX),
                has_safety: options.safety > Safety::Process,
                replication_timeout: options.replication_timeout,
                takeover_after: options.takeover_after,
                repair_after: options.repair_after,
                repair_rate: options.repair_rate,
                scrub_rate: options.scrub_rate,
                scrub_interval: options.scrub_interval,
                forget_after: options.forget_after,
                is_fsync: options.durability == Durability::Fsync,
                sync_timeout: options.sync_timeout,
                ..Config::default()
            },
        },
    }
}

pub(super) fn import_limits(options: &Options) -> ImportLimits {
    ImportLimits {
        message_bytes_max: options.max_msg_size,
        segment_bytes_max: options.max_bytes_per_file,
        wall_ns: grapevine_clock::wall_ns(),
    }
}
