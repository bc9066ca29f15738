//! The metrics of a node for `/metrics`. `docs/metrics.md` explains the names.

mod cluster;
mod copies;
mod exposition;
mod queues;
mod storage;
mod topics;

pub(crate) use exposition::Format;

use exposition::Exposition;

use super::figures::memory;
use super::{ClusterLink, Node};

/// All metrics of a node. Takes the lock of each topic for a moment, and asks the file system.
pub(crate) fn of_node(node: &Node, format: Format) -> String {
    let mut page = Exposition::new(format);
    let registry = &node.registry;
    let mut gauge = |name, help, value: u64| page.metric(name, help).add(&[], value);
    let start = u64::try_from(node.started_at()).unwrap_or(0);
    gauge("process_start_time_seconds", "Start of the process, since 1970.", start);
    let resident = memory().heap_in_use_bytes;
    gauge("process_resident_memory_bytes", "Memory of the process.", resident);
    let is_well = registry.health().is_ok();
    let (is_ready, is_draining) = (registry.why_not_ready().is_none(), registry.drain.is_on());
    gauge("grapevine_ready", "1 if the node takes messages, as /health/ready.", is_ready.into());
    gauge("grapevine_draining", "1 if the node is being emptied.", is_draining.into());
    gauge("grapevine_storage_ok", "1 if messages can be stored, as /ping.", is_well.into());
    let clients = registry.client_count() as u64;
    gauge("grapevine_clients", "Connections of TCP clients.", clients);
    topics::write(&mut page, registry, node.options.max_metrics_names);
    queues::write(&mut page, registry, node.options.max_metrics_names);
    storage::write(&mut page, registry);
    copies::write(&mut page, registry);
    cluster::write(&mut page, registry.cluster());
    page.finish()
}

/// Metrics of the cluster, also for a member that stores no messages.
pub(crate) fn of_cluster(link: &ClusterLink, format: Format) -> String {
    let mut page = Exposition::new(format);
    cluster::write(&mut page, link);
    page.finish()
}
