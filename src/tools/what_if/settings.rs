//! Reads the settings of running nodes, as far as they matter in an outage.

use bytes::Bytes;
use grapevine_config::{Options, go_flags};
use grapevine_remote::servers::{Servers, Unanswered};
use http::Method;

/// The keys of the settings, each with the unit of its answer.
const SETTINGS: [(&str, &str); 14] = [
    ("safety", ""),
    ("gateway_tcp_address", ""),
    ("sync_every", ""),
    ("durability", ""),
    ("replicas", ""),
    ("min_replicas", ""),
    ("mem_queue_size", ""),
    ("gossip_profile", ""),
    ("sync_timeout", "ns"),
    ("takeover_after", "ns"),
    ("repair_after", "ns"),
    ("replication_timeout", "ns"),
    ("drain_on_stop", "ns"),
    ("stop_wait", "ns"),
];

/// The settings of one node, as flags with their values.
type Flags = Vec<(String, String)>;

pub(super) async fn ask(servers: Servers, address: String) -> Result<Flags, Unanswered> {
    let mut flags = Vec::new();
    for (key, unit) in SETTINGS {
        let path = format!("/config/{key}");
        let body = servers.send(Method::GET, &address, &path, Bytes::new()).await?.body;
        let one = || vec![format!("{}{unit}", String::from_utf8_lossy(&body).trim())];
        let values: Vec<String> = serde_json::from_slice(&body).unwrap_or_else(|_| one());
        flags.extend(values.into_iter().map(|value| (key.replace('_', "-"), value)));
    }
    Ok(flags)
}

pub(super) fn options(flags: &Flags) -> Result<Options, String> {
    go_flags::values(flags).map_err(|error| format!("a node's settings cannot be read: {error}"))
}
