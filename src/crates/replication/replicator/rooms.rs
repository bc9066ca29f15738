//! Exchanges the [`Room`] of each node, and decides whether a chapter fits there.

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
use super::replica::Replica;
use crate::chapter::Chapter;
use crate::frame::{DISK_LOW_REVISION, Payload, ROOM_REVISION};
use crate::room::{Room, Space};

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
    /// Notes how much room this node has for the retained messages of others. Call this after each
    /// measurement. Returns whether there is anything to do about it.
    pub fn set_room(&mut self, now: Moment, room: Room) -> bool {
        let before = self.room.room();
        let has_grown = self.room.set_room(room) && room.differs_from(before);
        let mut has_more = self.room.expire(now) || has_grown;
        let mut has_sent = false;
        for node in self.nodes_in_reach() {
            has_more |= self.streams.get_mut(&node).is_some_and(|it| it.room.expire(now));
            has_sent |= self.announce_room(node);
            self.announce_all_history(node);
        }
        if has_more {
            self.active.insert_all();
        }
        has_more || has_sent
    }

    /// Tells a node of this one's room, if that is news. Returns whether it was.
    pub(super) fn announce_room(&mut self, node: NodeId) -> bool {
        let room = self.room.room();
        let Some(stream) = self.streams.get_mut(&node) else { return false };
        let payload = if stream.revision >= ROOM_REVISION && room.differs_from(stream.sent_room) {
            Payload::Room(room)
        } else if stream.revision >= DISK_LOW_REVISION && room.is_low() != stream.sent_room.is_low()
        {
            Payload::DiskLow(room.is_low())
        } else {
            return false;
        };
        stream.sent_room = room;
        self.send_about_node(node, payload);
        true
    }

    pub(super) fn receive_room(&mut self, from: NodeId, room: Room) {
        if self.streams.get_mut(&from).expect("the frame has come on it").room.set_room(room) {
            self.active.insert_all();
        }
    }

    /// The room that a node has said it has.
    pub(super) fn room_of(&self, node: NodeId) -> Room {
        self.streams.get(&node).map_or(Room::UNLIMITED, |stream| stream.room.room())
    }

    pub(super) fn has_low_disk(&self, node: NodeId) -> bool {
        self.room_of(node).is_low()
    }

    /// Whether a chapter can go to `node` now, without costing retained messages there.
    pub(super) fn fits(&self, chapter: &Chapter, node: NodeId, role: As) -> bool {
        let need = need_at(&self.replicas[chapter], node, role);
        self.streams.get(&node).is_none_or(|stream| stream.room.fits(chapter, need))
    }

    /// Whether it can, or may once the chapters have arrived that are on their way there.
    pub(super) fn may_fit(&self, chapter: &Chapter, node: NodeId, role: As) -> bool {
        let need = need_at(&self.replicas[chapter], node, role);
        self.streams.get(&node).is_none_or(|stream| stream.room.may_fit(chapter, need))
    }

    /// Keeps other chapters from taking the space that a retained one needs at `node`. Call this in
    /// each round while it is on its way.
    pub(super) fn reserve(&mut self, now: Moment, chapter: &Chapter, node: NodeId, role: As) {
        let replica = &self.replicas[chapter];
        if replica.state().is_retained()
            && !replica.is_open()
            && let Some(stream) = self.streams.get_mut(&node)
        {
            stream.room.reserve(now, chapter, need_at(replica, node, role));
        }
    }
}
