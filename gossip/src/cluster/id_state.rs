//! The id of this node's cluster, and which members have shown that they know it.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NodeId;
use crate::identity::{ClusterId, Identity};

/// How often a node that waits for a seed says so within the time by which that postpones a draw.
const REMINDERS: u32 = 6;

/// The id of this node's cluster, and when to draw one.
#[derive(Debug)]
pub(super) struct IdState {
    id: ClusterId,
    /// The id that is on disk.
    stored: ClusterId,
    /// The time from the start, or from a postponement, until this node draws an id.
    draw_after: Duration,
    draw_at: Moment,
    next_reminder: Moment,
    merges: u64,
    /// Since when this node has had members but no id.
    waits_since: Option<Moment>,
    /// Until when another id is only that of a member which has drawn at the same time.
    draw_ends_at: Option<Moment>,
    /// The members, with their epochs, that have not shown the id since this node took it. A
    /// partition may have kept it from them, so that they have drawn another.
    unconfirmed: BTreeMap<NodeId, u64>,
}

impl IdState {
    /// `draw_after`: see [`Timings::id_draw_after`](crate::config::Timings::id_draw_after).
    pub(super) fn new(node: NodeId, now: Moment, draw_after: Duration) -> Self {
        // This spreads the draws of nodes that start together. The first id reaches the others in 2
        // s.
        let spread_ms = (draw_after.as_millis() as u64 / 2).max(1);
        let draw_after = draw_after + Duration::from_millis(node.0 % spread_ms);
        Self {
            id: ClusterId::NONE,
            stored: ClusterId::NONE,
            draw_after,
            draw_at: now + draw_after,
            next_reminder: now + draw_after / REMINDERS,
            merges: 0,
            waits_since: None,
            draw_ends_at: None,
            unconfirmed: BTreeMap::new(),
        }
    }

    pub(super) fn id(&self) -> ClusterId {
        self.id
    }

    pub(super) fn merges(&self) -> u64 {
        self.merges
    }

    /// Takes what the last run has left on disk.
    pub(super) fn restore(&mut self, id: ClusterId) {
        self.id = id;
        self.stored = id;
    }

    /// The id, if it has changed since the last call.
    pub(super) fn take_unstored(&mut self) -> Option<ClusterId> {
        (std::mem::replace(&mut self.stored, self.id) != self.id).then_some(self.id)
    }

    /// Notes that this node has members, but no id.
    pub(super) fn note_waiting(&mut self, now: Moment) {
        self.waits_since.get_or_insert(now);
    }

    /// Whether this node has waited long enough to draw an id.
    pub(super) fn is_draw_due(&self, now: Moment) -> bool {
        self.draw_at <= now
    }

    /// Begins that wait anew, because a member has reached none of its seeds.
    pub(super) fn postpone_draw(&mut self, now: Moment) {
        self.draw_at = now + self.draw_after;
    }

    /// Whether to tell the members again that this node waits for a seed.
    pub(super) fn take_due_reminder(&mut self, now: Moment) -> bool {
        let is_due = self.next_reminder <= now;
        if is_due {
            self.next_reminder = now + self.draw_after / REMINDERS;
        }
        is_due
    }

    /// Takes `id`, which none of `members` has shown yet.
    pub(super) fn adopt(
        &mut self,
        now: Moment,
        id: ClusterId,
        members: impl Iterator<Item = Identity>,
    ) {
        let spreads_within = self.draw_after / REMINDERS;
        if self.id.is_drawn() {
            self.merges += u64::from(self.draw_ends_at.is_none_or(|end| end <= now));
        } else if self.waits_since.is_some_and(|at| at + spreads_within <= now) {
            // A node that has just joined has seen no draw, and may well meet a second group.
            self.draw_ends_at = Some(now + spreads_within);
        }
        self.id = id;
        self.unconfirmed = members.map(|member| (member.node, member.epoch)).collect();
    }

    /// Notes that `member` has shown the id.
    pub(super) fn confirm(&mut self, member: NodeId) {
        self.unconfirmed.remove(&member);
    }

    /// The epoch of `member`, if it has not shown the id yet.
    pub(super) fn unconfirmed_epoch(&self, member: NodeId) -> Option<u64> {
        self.unconfirmed.get(&member).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The merges of a node that has members from its start, and takes two ids at these seconds.
    fn merges(first: u64, second: u64) -> u64 {
        let at = |seconds| Moment::default() + Duration::from_secs(seconds);
        let mut state = IdState::new(NodeId(0), at(0), Duration::from_secs(60));
        state.note_waiting(at(0));
        state.adopt(at(first), ClusterId(9), std::iter::empty());
        state.adopt(at(second), ClusterId(7), std::iter::empty());
        state.merges()
    }

    #[test]
    fn two_draws_at_once_are_no_merge() {
        assert_eq!([merges(60, 62), merges(60, 90), merges(1, 3)], [0, 1, 1]);
    }
}
