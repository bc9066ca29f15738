//! The id of this node's cluster, and which members have shown that they know it.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NodeId;
use crate::identity::{ClusterId, Identity};

/// Minimum time from a node's start until it draws an id. A first node that lost its disk must not
/// start a second cluster. The others call it every 15 s, because it is their seed.
const DRAW_AFTER: Duration = Duration::from_secs(60);

/// Spreads the draws of nodes that start together. The first id reaches the others in 2 s.
const DRAW_WITHIN_MS: u64 = 30_000;

/// The id of this node's cluster, and when to draw one.
#[derive(Debug)]
pub(super) struct IdState {
    id: ClusterId,
    /// The id that is on disk.
    stored: ClusterId,
    /// Whether there are topics on disk. The node state lists them only after they are loaded.
    has_topics: bool,
    draw_at: Moment,
    /// Whether the id was drawn during this process, and a seed has been missing ever since.
    lacks_seed: bool,
    /// The members, with their epochs, that have not shown the id since this node took it. A
    /// partition may have kept it from them, so that they have drawn another.
    unconfirmed: BTreeMap<NodeId, u64>,
}

impl IdState {
    pub(super) fn new(node: NodeId, now: Moment) -> Self {
        let draw_at = now + DRAW_AFTER + Duration::from_millis(node.0 % DRAW_WITHIN_MS);
        Self {
            id: ClusterId::NONE,
            stored: ClusterId::NONE,
            has_topics: false,
            draw_at,
            lacks_seed: false,
            unconfirmed: BTreeMap::new(),
        }
    }

    pub(super) fn id(&self) -> ClusterId {
        self.id
    }

    pub(super) fn has_topics(&self) -> bool {
        self.has_topics
    }

    /// Takes what the last run has left on disk.
    pub(super) fn restore(&mut self, id: ClusterId, has_topics: bool) {
        self.id = id;
        self.stored = id;
        self.has_topics = has_topics;
    }

    /// The id, if it has changed since the last call.
    pub(super) fn take_unstored(&mut self) -> Option<ClusterId> {
        (std::mem::replace(&mut self.stored, self.id) != self.id).then_some(self.id)
    }

    /// Whether this node has no id, and has waited long enough to draw one.
    pub(super) fn is_draw_due(&self, now: Moment) -> bool {
        !self.id.is_drawn() && self.draw_at <= now
    }

    /// Takes `id`, which none of `members` has shown yet.
    pub(super) fn adopt(&mut self, id: ClusterId, members: impl Iterator<Item = Identity>) {
        self.id = id;
        self.unconfirmed = members.map(|member| (member.node, member.epoch)).collect();
    }

    /// Whether the id was drawn while a seed was missing, and one still is.
    pub(super) fn lacks_seed(&self) -> bool {
        self.lacks_seed
    }

    pub(super) fn set_lacks_seed(&mut self, lacks_seed: bool) {
        self.lacks_seed = lacks_seed;
    }

    /// Notes that `member` has shown the id.
    pub(super) fn confirm(&mut self, member: NodeId) {
        self.unconfirmed.remove(&member);
    }

    /// The epoch of `member`, if it has not shown the id yet.
    pub(super) fn unconfirmed_epoch(&self, member: NodeId) -> Option<u64> {
        self.unconfirmed.get(&member).copied()
    }

    /// Forgets the members of the former cluster.
    pub(super) fn forget_members(&mut self) {
        self.unconfirmed.clear();
    }
}
