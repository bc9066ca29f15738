//! Decides where retained messages go, and counts those that a drain waits for.
//!
//! A chapter that only retention needs fails over and is handed over like any other. It returns to
//! its writer, so that a replay at one node gets what was published there. A home takes all
//! chapters of its topic instead.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::replica::Replica;
use crate::Room;
use crate::chapter::Chapter;
use crate::events::Leaving;
use crate::frame::{DISK_LOW_REVISION, Payload, ROOM_REVISION};

impl Replicator {
    /// Tells the other nodes how much room this one has for their retained messages.
    pub fn set_room(&mut self, room: Room) {
        self.room = room;
        for node in self.nodes_in_reach() {
            self.announce_room(node);
        }
    }

    /// A new stream needs this at once, because a drain may have opened it.
    pub(super) fn announce_room(&mut self, node: NodeId) {
        let Some(stream) = self.streams.get_mut(&node) else { return };
        let is_known = stream.revision >= ROOM_REVISION
            || stream.revision >= DISK_LOW_REVISION && self.room == Room::LowDisk;
        let room = if is_known { self.room } else { Room::Enough };
        if std::mem::replace(&mut stream.sent_room, room) != room {
            self.send_about_node(node, Payload::Room(room));
        }
    }

    pub(super) fn receive_room(&mut self, from: NodeId, room: Room) {
        self.streams.get_mut(&from).expect("the frame has come on it").room = room;
        self.active.insert_all();
    }

    /// The room that a node has said it has.
    pub(super) fn room_of(&self, node: NodeId) -> Room {
        self.streams.get(&node).map_or(Room::Enough, |stream| stream.room)
    }

    pub(super) fn has_low_disk(&self, node: NodeId) -> bool {
        self.room_of(node) == Room::LowDisk
    }

    /// Whether a node has room for a replica of retained messages. A drain looks for a primary.
    pub(super) fn has_room_for(&self, replica: &Replica, node: NodeId, drains: bool) -> bool {
        let room = self.room_of(node);
        let takes_more = if drains { room.takes_history() } else { room.takes_replicas() };
        takes_more || room != Room::LowDisk && replica.is_complete_at(node)
    }

    /// Whether retained messages stay away from their home for now, because it would delete them.
    pub(super) fn is_held_back(&self, replica: &Replica, home: NodeId) -> bool {
        replica.is_history() && self.has_low_disk(home)
    }

    /// Whether the writer of a chapter of retained messages should get a replica, so that it can
    /// take the chapter back.
    ///
    /// That also unites the copies that a drain of release 0.2.0 has made with the originals that
    /// it has left at the writer. Only there can a replay tell that they are the same.
    pub(super) fn returns_to_writer(&self, chapter: &Chapter, replica: &Replica) -> bool {
        self.leaving == Leaving::No
            && replica.is_history()
            && !self.has_home(&chapter.topic)
            && self.has_revision(chapter.writer, ROOM_REVISION)
            && self.room_of(chapter.writer).takes_history()
    }

    /// Whether this node wrote a chapter of retained messages and has all of it, and another one is
    /// its primary.
    pub(super) fn wants_history_back(&self, chapter: &Chapter, replica: &Replica) -> bool {
        chapter.writer == self.me
            && self.leaving == Leaving::No
            && replica.is_history()
            && !replica.has_longer_remote()
            && self.has_other_primary(replica)
            && !self.has_home(&chapter.topic)
    }

    /// The chapters that a replay at this node must cover: those whose primary it is, or is about
    /// to be.
    pub fn chapters_for_replay(&self, topic: &TopicName) -> Vec<Chapter> {
        let covered = self.chapters_of(topic).filter(|(chapter, replica)| {
            let is_wanted = if self.has_home(topic) {
                self.is_home(topic) && replica.is_needed()
            } else {
                self.is_expected(chapter) || self.wants_history_back(chapter, replica)
            };
            let is_coming = replica.state().is_retained() && is_wanted;
            (replica.term().primary == self.me || is_coming) && !replica.is_stale()
        });
        covered.map(|(chapter, _)| chapter.clone()).collect()
    }

    /// Whether another primary may have begun a replay of a chapter since this process started.
    pub fn may_be_replayed_elsewhere(&self, chapter: &Chapter) -> bool {
        self.replicas.get(chapter).is_some_and(Replica::has_new_readers)
    }

    /// The retained messages that no node which stays has, by topic.
    pub fn retained_only_here(&self) -> BTreeMap<TopicName, u64> {
        let mut all = BTreeMap::new();
        for (chapter, replica) in self.replicas.iter().filter(|(_, it)| it.is_needed()) {
            let messages = self.retained_lacking(chapter, replica, 1);
            if messages > 0 {
                *all.entry(chapter.topic.clone()).or_default() += messages;
            }
        }
        all
    }

    /// Whether a node that stays has space for retained messages: `home`, or else any.
    pub fn has_taker_for_history(&self, now: Moment, home: Option<NodeId>) -> bool {
        self.staying_nodes(now).any(|node| match home {
            Some(home) => home == node && !self.has_low_disk(home),
            None => self.room_of(node).takes_history(),
        })
    }

    /// Number of retained messages that a drain waits for: this node is their primary, or too few
    /// of the nodes that stay have them. It waits for no node that is short of space.
    pub fn retained_to_hand_over(&self, now: Moment) -> u64 {
        let takers = self.staying_nodes(now).filter(|it| self.room_of(*it).takes_history()).count();
        let left = |(chapter, replica): (&Chapter, &Replica)| {
            if takers == 0 || !replica.is_needed() {
                0
            } else if replica.is_primary() && !self.has_home(&chapter.topic) {
                replica.state().count_retained(0, replica.end().seq)
            } else {
                self.retained_lacking(
                    chapter,
                    replica,
                    self.factor_of(chapter, replica).min(takers),
                )
            }
        };
        self.replicas.iter().map(left).sum()
    }

    /// The retained messages of a replica that are on fewer than `wanted` of the nodes that stay.
    pub(super) fn retained_lacking(
        &self,
        chapter: &Chapter,
        replica: &Replica,
        wanted: usize,
    ) -> u64 {
        let stored =
            replica.end_on_others(chapter.writer, wanted.max(1), |node| self.stays_in_reach(node));
        replica.state().count_retained(stored, replica.end().seq)
    }
}
