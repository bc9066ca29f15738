//! Reads the settings of running nodes, as far as they matter in an outage.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use grapevine_config::{Options, go_flags};
use grapevine_remote::servers::{Servers, Unanswered};
use http::Method;

/// The keys of the settings, each with the unit of its answer.
const SETTINGS: [(&str, &str); 10] = [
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
];

/// What one node has answered: the values of the flag for each key that it shows.
pub(super) struct Answers(BTreeMap<&'static str, Vec<String>>);

impl Answers {
    pub(super) async fn ask(servers: Servers, address: String) -> Result<Self, Unanswered> {
        let mut values = BTreeMap::new();
        for (key, unit) in SETTINGS {
            let path = format!("/config/{key}");
            let body = match servers.send(Method::GET, &address, &path, Bytes::new()).await {
                Ok(answer) => answer.body,
                // An older version does not show all its settings.
                Err(refusal) if refusal.reason == "INVALID_OPTION" => continue,
                Err(refusal) => return Err(refusal),
            };
            let one = || vec![format!("{}{unit}", String::from_utf8_lossy(&body).trim())];
            values.insert(key, serde_json::from_slice(&body).unwrap_or_else(|_| one()));
        }
        Ok(Self(values))
    }
}

/// The options of each node. What one does not show is taken from another, and `notes` says so.
pub(super) fn options(all: &[Answers], notes: &mut Vec<String>) -> Result<Vec<Options>, String> {
    let mut unknown = BTreeSet::new();
    let mut options = Vec::new();
    for own in all {
        let mut flags = Vec::new();
        for (key, _) in SETTINGS {
            if !own.0.contains_key(key) {
                unknown.insert(key);
            }
            let values = own.0.get(key).or_else(|| all.iter().find_map(|other| other.0.get(key)));
            flags
                .extend(values.into_iter().flatten().map(|it| (key.replace('_', "-"), it.clone())));
        }
        let read = go_flags::values(&flags);
        options.push(read.map_err(|error| format!("a node's settings cannot be read: {error}"))?);
    }
    if !unknown.is_empty() {
        notes.push(format!(
            "Older nodes do not show {}, so they get the values of the others, or the defaults. \
             --config reads the real ones.",
            Vec::from_iter(unknown).join(", ")
        ));
    }
    Ok(options)
}
