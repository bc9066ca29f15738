//! A node state's changes for an auditor: each change of a key, in order, and a hash of live keys.
//!
//! A simulation checks node states after every event. Reading all node states each time would be
//! too slow, so it reads only the changes. Without an audit, this costs one branch for each change.

use std::hash::{Hash, Hasher};

use rustc_hash::FxHasher;

use crate::NodeId;
use crate::node_state::{Entry, Key, Value};

/// One change of a key in a node state.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Touch {
    /// The key.
    pub key: Key,
    /// Version it had; `None`: it was not there.
    pub before: Option<u64>,
    /// Its entry now; `None`: it was removed.
    pub after: Option<Entry>,
}

/// A node state that may have changed: its keys, its version or its standing.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Touched {
    /// Owner of the node state.
    pub owner: NodeId,
    /// Changes of its keys, in order. The keys of a replaced epoch are not among them.
    pub touches: Vec<Touch>,
}

/// The part of an entry in the hash of a node state's live keys; 0 for a deletion.
///
/// The hash has no secret key, because a simulation has no attackers.
pub fn entry_hash(key: &Key, entry: &Entry) -> u64 {
    let mut hasher = FxHasher::default();
    match &entry.value {
        None => return 0,
        Some(Value::Registered { tombstoned_at_ns }) => tombstoned_at_ns.hash(&mut hasher),
        Some(Value::Producer(record)) => {
            record.last_update_ns.hash(&mut hasher);
            record.active.hash(&mut hasher);
        }
    }
    entry.ver.hash(&mut hasher);
    key.producer.0.hash(&mut hasher);
    key.topic.hash(&mut hasher);
    key.channel.hash(&mut hasher);
    // The hashes are combined by XOR, and FxHash alone is too regular for that.
    let hash = hasher.finish();
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
