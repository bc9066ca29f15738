//! How much room a node has for the retained messages of other nodes.

use grapevine_gossip::codec::{Decode, Encode};

/// A node deletes retained messages that it delivers when it is short of space, so it should get
/// none then. It stops taking them before it gives any up, or they would come and go in turns.
///
/// The first two are sent as `false` and `true` were to nodes before
/// [`ROOM_REVISION`](crate::frame::ROOM_REVISION).
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Decode, Encode)]
pub enum Room {
    /// It takes them.
    #[default]
    Enough,
    /// Its disk is so full that their replicas should go.
    LowDisk,
    /// Its disk has space for the replicas that it has, but not for more.
    TightDisk,
    /// It is close to its `-max-disk-bytes`, which does not count replicas. So it takes only those.
    NearLimit,
}

impl Room {
    /// Whether the node should become their primary.
    pub(crate) const fn takes_history(self) -> bool {
        matches!(self, Self::Enough)
    }

    /// Whether it should get new replicas of them.
    pub(crate) const fn takes_replicas(self) -> bool {
        matches!(self, Self::Enough | Self::NearLimit)
    }
}
