//! SWIM membership and the catalogue: which nodes are alive, and which topics each one has.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! ```text
//! Handle --facts--> cluster::Cluster --Output--> agent (sockets, names, files) --> other nodes
//!                     |  membership   foca, and what it lacks
//!                     |  catalogue    one node state for each owner, written by it alone
//!                     |  broadcasts   fast, may be lost
//!                     |  repair       digests: slow, miss nothing
//!                     v  streams      joining, whole views, large differences
//!                 LookupView  <--reads-- HTTP, lookup TCP, first messages of new topics
//! ```
//!
//! [`cluster::Cluster`] is a state machine without I/O, clock or randomness of its own. [`agent`]
//! drives it, and so does the simulator. Start reading at [`node_state`], whose rules are the base
//! of the rest.
//!
//! What always holds:
//!
//! - Only an owner writes its node state. Other nodes ask for a change by a
//!   [`change_request::ChangeRequest`], which the owner carries out.
//! - Versions only grow. Each start takes a new epoch, on disk before other nodes see it.
//! - A member that is down is hidden, and its node state is kept for ten minutes. A member that
//!   left is forgotten at once.
//! - A durable name of a topic or channel stays until it is deleted, also without its node.
//! - A node judges each creation of a channel once, across restarts (`catalogue/creations.rs`).
//! - The view equals a rebuild from all node states (`catalogue/view_changes/tests.rs`).
//! - Broadcasts may be lost. Comparing digests finds every difference.
//!
//! These tests hold the rules, whose codes are those of `simulations/rules.md`:
//!
//! - Only its owner writes a node state, remote states never run ahead, and equal versions mean
//!   equal maps: S1 to S5 and S7 to S9, in `simulations/tests`.
//! - After faults stop, all views agree within seconds: L1 to L4, in the same place.
//! - No view has a phantom or lacks a producer, and nothing comes back from the dead: V1 to V9.
//! - A badly connected node takes no other member out of any view: V5, and
//!   `gossip/tests/it/network.rs`.
//! - A durable name stays in every view until it is deleted, and then does not come back: V10, and
//!   `gossip/tests/it/names.rs`.
//! - Without the cluster's key, nothing gets into gossip or out of it:
//!   `gossip/tests/it/encryption.rs` and `tests/it/security/gossip_keys.rs`.
//! - Two clusters merge only by the name of a seed, and none divides because of its id:
//!   `gossip/tests/it/clusters.rs`.
//!
//! # Terms
//!
//! Membership uses the terms of SWIM and memberlist, and the catalogue mostly those of chitchat.
//! The simulator uses the same ones.
//!
//! | term | meaning | defined at |
//! |---|---|---|
//! | node state | what one node says about itself | [`node_state`] |
//! | owner | the only node that writes a node state | [`node_state`] |
//! | epoch | the number of a process start; chitchat's generation | [`identity::Identity`] |
//! | version | the number of a write | [`node_state`] |
//! | floor | the version up to which deletions are forgotten | [`node_state`] |
//! | registration | a key for a topic or channel | [`node_state::Key`] |
//! | producer record | the description of an nsqd | [`producer::ProducerRecord`] |
//! | tombstone | as in nsqlookupd, not a deletion marker | [`node_state::Value`] |
//! | delta | the writes after some version | [`node_state::Delta`] |
//! | snapshot | a whole node state | [`node_state::Snapshot`] |
//! | head | how far a node state goes at some node | [`message::Head`] |
//! | digest | hashes of all heads | [`repair`] |
//! | catalogue | all node states that a node holds | [`catalogue`] |
//! | remote state | a copy of another node's state | [`catalogue::RemoteState`] |
//! | detached | a remote state whose owner is down | [`catalogue::RemoteState`] |
//! | change request | asks an owner to change its state | [`change_request::ChangeRequest`] |
//! | row, view | the answer to `/lookup` for one topic, and for all | [`view`] |
//! | orphan, heir | a name without a node, and a node that stores it | `catalogue/names.rs` |
//! | probe, check | one ping, and a node's own test of a suspect | [`membership`] |
//! | renewal | a new identity, after a false report of death | [`identity::Identity`] |
//! | stranger | a sender that is not a member | `membership/guard.rs` |

#[macro_use]
extern crate grapevine_hooks;

#[cfg(feature = "agent")]
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the shell")]
pub mod agent;
pub mod audit;
pub mod broadcast_queue;
pub mod catalogue;
pub mod change_request;
pub mod cluster;
pub mod codec;
pub mod config;
pub mod counters;
pub mod envelope;
pub mod framing;
pub mod id_bits;
pub mod identity;
mod keyed;
pub mod membership;
pub mod message;
pub mod node_state;
pub mod producer;
pub mod registrar;
pub mod repair;
#[allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "read by other threads, outside the core"
)]
pub mod view;

use codec::{Decode, Encode};
use serde::{Deserialize, Serialize};

#[cfg(feature = "agent")]
pub use agent::{Handle, peer_stream};
pub use catalogue::MissedChannel;
pub use node_state::ProducerId;
pub use producer::Producer;
pub use view::{Lookup, LookupView, NodeEntry};

/// The id of a node: random, kept in `node.id` of its data directory.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    Eq,
    Hash,
    Ord,
    PartialEq,
    PartialOrd,
    Decode,
    Encode,
    Deserialize,
    Serialize,
)]
pub struct NodeId(pub u64);

impl std::fmt::Display for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
