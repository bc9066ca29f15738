//! The metrics of a node for `/metrics`. `docs/metrics.md` explains the names.

mod cluster;
mod exposition;
mod replication;
mod storage;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::IntoResponse as _;
use grapevine_admin::health::Kind;
use grapevine_http::{Api, ApiError, Outcome, Routes, plain};
use grapevine_net::task;
use grapevine_net::tls::{CertificateFile, Expiry, TlsFiles};
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};
use tokio::sync::Semaphore;

use self::exposition::{Exposition, Format};
use crate::gateway::lookup_consumers::Limit;
use crate::statistics::memory;
use crate::{ClusterLink, Node, stalls, troubles};

/// `GET /metrics` of a node. It has all series also while the disk hangs: a topic whose lock is
/// taken shows its last values.
pub(crate) fn of_node(node: Arc<Node>) -> Api {
    api(move |format, may_wait| whole(&node, format, may_wait))
}

fn whole(node: &Node, format: Format, may_wait: bool) -> String {
    let mut page = Exposition::new(format);
    let registry = &node.registry;
    let mut gauge = |name, help, value: u64| page.metric(name, help).add(&[], value);
    let start = u64::try_from(node.started_at()).unwrap_or(0);
    gauge(
        "process_start_time_seconds",
        "Start time of the process, in seconds since the Unix epoch.",
        start,
    );
    if let Some(resident) = memory().map(|memory| memory.heap_in_use_bytes) {
        gauge("process_resident_memory_bytes", "Resident memory of the process.", resident);
    }
    let is_well = registry.health().is_ok();
    let is_ready = registry.why_probe_fails().is_none();
    let is_draining = registry.is_draining();
    gauge(
        "grapevine_ready",
        "1 if the node accepts messages, as in /health/ready.",
        is_ready.into(),
    );
    gauge("grapevine_draining", "1 if the node is draining.", is_draining.into());
    gauge("grapevine_storage_ok", "1 if messages can be stored, as in /ping.", is_well.into());
    let help = "Replication factor of topics that have no rule or policy of their own.";
    gauge("grapevine_default_replicas", help, registry.default_replication_factor().into());
    let clients = registry.client_count() as u64;
    gauge("grapevine_clients", "TCP client connections.", clients);
    let gateway = node.gateway.metrics();
    gauge(
        "grapevine_gateway_clients",
        "TCP client connections at the gateway.",
        gateway.clients.get(),
    );
    gauge(
        "grapevine_gateway_legs",
        "Connections to nodes, on behalf of the clients of the gateway and of this node.",
        gateway.legs.get(),
    );
    let help = "Nodes that refused a connection from the gateway in the last minute.";
    gauge("grapevine_gateway_refused_nodes", help, gateway.refusing());
    let help = "Messages buffered in the gateway until their client is ready.";
    gauge("grapevine_gateway_waiting_messages", help, gateway.waiting.get());
    let is_slow = stalls::is_slow();
    gauge(
        "grapevine_disk_slow",
        "1 if clients have recently had to wait for the disk.",
        is_slow.into(),
    );
    let help = "Log lines dropped because the reader of the log did not keep up.";
    page.metric("grapevine_log_dropped_lines_total", help)
        .add(&[], grapevine_process::logging::dropped_lines());
    let help = "Always 1. The label has the value of -safety.";
    page.metric("grapevine_safety_info", help)
        .add(&[("safety", &node.options.safety.to_string())], 1);
    let help = "The clock of this node, in seconds since the Unix epoch.";
    page.metric("grapevine_clock_seconds", help).add(&[], grapevine_clock::wall_ns() as f64 / 1e9);
    let health = super::report::own_health(node);
    let troubles = health.troubles.iter().flat_map(|it| it.parts());
    write_troubles(&mut page, troubles.map(|it| (it.kind, it.topic.clone(), it.channel.clone())));
    write_expiry(&mut page, &node.tls_files);
    write_leg_limits(&mut page, node);
    topics::write(&mut page, registry, node.options.max_metrics_names, may_wait);
    topics::write_ages(&mut page, registry, node.options.max_metrics_names);
    storage::write(&mut page, registry, may_wait);
    replication::write(&mut page, registry);
    cluster::write(&mut page, registry.cluster());
    page.finish()
}

/// Counts troubles by their kind, topic and channel.
fn write_troubles(page: &mut Exposition, troubles: impl Iterator<Item = (Kind, String, String)>) {
    let help = "Troubles that this node detects, as in grapevine status, by kind.";
    let mut samples = page.metric("grapevine_troubles", help);
    let mut counts = BTreeMap::new();
    for trouble in troubles {
        *counts.entry(trouble).or_insert(0) += 1;
    }
    for ((kind, topic, channel), count) in counts {
        samples.add(&[("kind", kind.name()), ("topic", &topic), ("channel", &channel)], count);
    }
}

fn write_leg_limits(page: &mut Exposition, node: &Node) {
    let help = "Times that a limit has kept legs from a lookup consumer, by the limit.";
    let mut samples = page.metric("grapevine_leg_limits_total", help);
    let Some(consumers) = node.gateway.lookup_consumers() else { return };
    for limit in Limit::ALL {
        let unsent = if limit == Limit::Notes { node.lookup_notes.dropped() } else { 0 };
        samples.add(&[("limit", limit.name())], consumers.times_reached(limit) + unsent);
    }
}

fn write_expiry(page: &mut Exposition, files: &TlsFiles) {
    let help = "When the certificate in use or its CA expires, in seconds since the Unix epoch.";
    let mut samples = page.metric("grapevine_certificate_expiry_timestamp_seconds", help);
    let expiries = files.expiries();
    for (file, label) in [(CertificateFile::Own, "certificate"), (CertificateFile::Ca, "ca")] {
        let of_file = expiries.iter().filter(|it| it.file() == file);
        if let Some(end) = of_file.map(Expiry::unix_seconds).min() {
            samples.add(&[("of", label)], end);
        }
    }
}

/// Metrics of a gateway without a node, whose certificate no node can report.
pub(super) fn of_gateway(files: TlsFiles) -> Api {
    api(move |format, _| {
        let mut page = Exposition::new(format);
        let troubles = troubles::of_certificates(&files);
        write_troubles(&mut page, troubles.map(|it| (it.kind, String::new(), String::new())));
        write_expiry(&mut page, &files);
        page.finish()
    })
}

/// Metrics of the cluster, also for a member that stores no messages.
pub(crate) fn of_cluster(link: ClusterLink) -> Api {
    api(move |format, _| {
        let mut page = Exposition::new(format);
        cluster::write(&mut page, &link);
        page.finish()
    })
}

/// Writes the page. `true`: it may wait for the disk.
type Write = dyn Fn(Format, bool) -> String + Send + Sync;

/// State that the scrapers of one listener share.
#[derive(Clone)]
struct Page {
    write: Arc<Write>,
    /// Allows one scrape at a time, so that many scrapers use only one thread.
    turn: Arc<Semaphore>,
}

/// `GET /metrics`, answered with the output of `write`.
fn api(write: impl Fn(Format, bool) -> String + Send + Sync + 'static) -> Api {
    let page = Page { write: Arc::new(write), turn: Arc::new(Semaphore::new(1)) };
    Routes::default().probe("/metrics", scrape).with_state(page)
}

async fn scrape(State(page): State<Page>, headers: HeaderMap) -> Outcome {
    let accepts = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let format = Format::wanted_by(&accepts.collect::<Vec<_>>().join(","));
    let write = Arc::clone(&page.write);
    let turn = page.turn.acquire_owned();
    let fresh = async {
        let turn = turn.await;
        task::blocking(move || (write(format, true), turn).0).await
    };
    let text = tokio::select! {
        text = fresh => text.map_err(|_| ApiError::INTERNAL_ERROR)?,
        () = stalls::slow() => (page.write)(format, false),
    };
    Ok(([(CONTENT_TYPE, format.content_type())], plain(StatusCode::OK, text)).into_response())
}
