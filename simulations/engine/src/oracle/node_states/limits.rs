//! How much a node may hold.

use grapevine_gossip::catalogue::{DETACHED_KEYS_MAX, INHERITED_MAX};
use grapevine_gossip::change_request::CHANGE_REQUESTS_MAX;
use grapevine_gossip::cluster::Sizes;
use grapevine_gossip::membership::MEMBERS_MAX;
use grapevine_gossip::node_state::NODE_STATE_KEYS_MAX;

use super::rules::{Broken, TOO_MANY};

/// Compares what a node holds with every limit. `owners`: how many there ever were.
pub(super) fn check(sizes: &Sizes, owners: usize) -> Result<(), Broken> {
    let limits = [
        ("owners", sizes.owners, owners.min(MEMBERS_MAX + 1)),
        // A broadcast or a pull may belong to an owner that has just been forgotten.
        ("rumours", sizes.broadcasts, owners),
        ("pulls", sizes.pulls, owners),
        ("members", sizes.members, MEMBERS_MAX),
        ("left", sizes.left, MEMBERS_MAX),
        ("wishes", sizes.change_requests, CHANGE_REQUESTS_MAX),
        // Surplus keys are dropped once a second. Until then one more owner may go down.
        ("detached-keys", sizes.detached_keys, DETACHED_KEYS_MAX + NODE_STATE_KEYS_MAX),
        ("inherited-names", sizes.inherited, INHERITED_MAX),
        ("outbound", sizes.outbound, Sizes::STREAMS_MAX),
        ("inbound", sizes.inbound, Sizes::STREAMS_MAX),
        ("staged-bytes", sizes.staged_bytes, Sizes::STAGED_BYTES_MAX),
    ];
    let broken = limits.into_iter().find(|(_, held, most)| held > most);
    broken.map_or(Ok(()), |(what, held, most)| {
        Err(Broken::new(&TOO_MANY, format!("what={what} held={held} most={most}")))
    })
}

/// Reports names in the topic index that no node state has. They would make the index grow forever.
pub(super) fn unowned(topics: usize) -> Broken {
    Broken::new(&TOO_MANY, format!("what=unowned-topics held={topics} most=0"))
}
