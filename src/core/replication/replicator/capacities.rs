//! Exchanges the [`Capacity`] of each node, and decides whether a chapter fits there.

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
use super::replica::Replica;
use crate::capacity::{Capacity, Space};
use crate::chapter::Chapter;
use crate::frame::Payload;

/// What another node is to become for a chapter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum As {
    Replica,
    Primary,
}

/// The space that a chapter is going to take at `node`, beyond what it has there.
pub(super) fn need_at(replica: &Replica, node: NodeId, role: As) -> Space {
    let size = stored_bytes(replica);
    Space::new(replica.bytes_lacking_at(node).min(size), if role == As::Primary { size } else { 0 })
}

/// About how many bytes a chapter has without its deleted files. Its state counts only records.
pub(super) fn stored_bytes(replica: &Replica) -> u64 {
    let end = replica.end();
    let records = end.seq - replica.state().first_retained(0, end.seq);
    end.offset.div_ceil(end.seq.max(1)).saturating_mul(records)
}

impl Replicator {
    /// Notes how much capacity this node has for the retained messages of others. Call this after
    /// each measurement. Returns whether there is anything to do about it.
    pub fn set_capacity(&mut self, now: Moment, capacity: Capacity) -> bool {
        let before = self.capacity.capacity();
        let has_grown = self.capacity.set_capacity(capacity) && capacity.differs_from(before);
        let mut has_more = self.capacity.expire(now) || has_grown;
        let mut has_sent = false;
        for node in self.nodes_in_reach() {
            has_more |= self.streams.get_mut(&node).is_some_and(|it| it.capacity.expire(now));
            has_sent |= self.announce_capacity(node);
            self.review_announced_retained(node);
        }
        if has_more {
            self.active.insert_all();
        }
        has_more || has_sent
    }

    /// Tells a connected node of this one's capacity, if that is news. Returns whether it was.
    pub(super) fn announce_capacity(&mut self, node: NodeId) -> bool {
        let capacity = self.capacity.capacity();
        let Some(stream) = self.streams.get_mut(&node) else { return false };
        if !capacity.differs_from(stream.sent_capacity) {
            return false;
        }

        stream.sent_capacity = capacity;
        self.send_about_node(node, Payload::Capacity(capacity));
        true
    }

    pub(super) fn receive_capacity(&mut self, from: NodeId, capacity: Capacity) {
        let may_fit_more = self.stream_of_frame(from).capacity.set_capacity(capacity);
        if may_fit_more {
            self.active.insert_all();
        }
    }

    /// The capacity that a node has said it has.
    pub(super) fn capacity_of(&self, node: NodeId) -> Capacity {
        self.streams.get(&node).map_or(Capacity::UNLIMITED, |stream| stream.capacity.capacity())
    }

    pub(super) fn has_low_disk(&self, node: NodeId) -> bool {
        self.capacity_of(node).is_low()
    }

    /// Whether a chapter can go to `node` now, without costing retained messages there.
    pub(super) fn fits(&self, chapter: &Chapter, node: NodeId, role: As) -> bool {
        let need = need_at(&self.replicas[chapter], node, role);
        self.streams.get(&node).is_none_or(|stream| stream.capacity.fits(chapter, need))
    }

    /// Whether it can, or may once the chapters have arrived that are on their way there.
    pub(super) fn may_fit(&self, chapter: &Chapter, node: NodeId, role: As) -> bool {
        let need = need_at(&self.replicas[chapter], node, role);
        self.streams.get(&node).is_none_or(|stream| stream.capacity.may_fit(chapter, need))
    }

    /// Keeps other chapters from taking the space that a retained one needs at `node`. Call this in
    /// each round while it is on its way.
    pub(super) fn reserve(&mut self, now: Moment, chapter: &Chapter, node: NodeId, role: As) {
        let replica = &self.replicas[chapter];
        if replica.state().is_retained()
            && !replica.is_open()
            && let Some(stream) = self.streams.get_mut(&node)
        {
            stream.capacity.reserve(now, chapter, need_at(replica, node, role));
        }
    }
}
