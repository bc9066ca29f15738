//! Sends frames to other nodes: single ones, and the status of a replica with the updates of its
//! state. Records are sent by `replicate`.

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::Chapter;
use crate::events::Output;
use crate::frame::{Frame, Notice, Payload, REVISION, StatusKind};

impl Replicator {
    /// Sends one frame, if there is a stream.
    pub(super) fn send(&mut self, to: NodeId, chapter: &Chapter, payload: Payload<'_>) {
        let Some(stream) = self.streams.get_mut(&to) else { return };
        if self.outputs.is_blocked(&chapter.topic) {
            let frame = Frame::new(0, chapter, payload).encode();
            self.outputs.of_topic(&chapter.topic).push_back(Output::Send { to, frame });
            return self.confirm_arrival(to);
        }
        stream.sent += 1;
        let frame = Frame::new(stream.processed, chapter, payload).encode();
        self.outputs.push_back(Output::Send { to, frame });
    }

    /// Tells a node which kinds of frames this build knows, and which homes must wait for this one.
    pub(super) fn announce_revision(&mut self, to: NodeId) {
        let greeting = Notice::Greeting { revision: REVISION }.encode(self.me);
        let held = self.held_topics(to).encode();
        let payload = held.as_ref().map_or(Payload::NoReplica, |bytes| Payload::More { bytes });
        self.send(to, &greeting, payload);
    }

    /// Whether there is a stream to `node`, and its first frame has arrived.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.streams.get(&node).is_some_and(|stream| stream.revision > 0)
    }

    /// Sends a frame that is about no topic.
    pub(super) fn send_about_node(&mut self, to: NodeId, payload: Payload<'_>) {
        let Some(stream) = self.streams.get_mut(&to) else { return };
        stream.sent += 1;
        let frame = Frame::about_node(stream.processed, payload).encode();
        self.outputs.push_back(Output::Send { to, frame });
    }

    /// Sends the part of the state that `to` lacks, or all of it with `is_whole`.
    pub(super) fn send_updates(&mut self, to: NodeId, chapter: &Chapter, is_whole: bool) {
        if !self.streams.contains_key(&to) {
            return;
        }
        let Some(updates) = self.replicas[chapter].updates_for(to, is_whole) else { return };
        for part in updates.parts() {
            self.send(to, chapter, Payload::State(part));
        }
    }

    /// Sends updates of a chapter and the end of this replica, then records that `to` should have
    /// and lacks.
    pub(super) fn send_status(
        &mut self,
        now: Moment,
        to: NodeId,
        chapter: &Chapter,
        kind: StatusKind,
    ) {
        if to == self.me || !self.streams.contains_key(&to) {
            return;
        }
        if !self.replicas.contains_key(chapter) {
            return self.send(to, chapter, Payload::NoReplica);
        }
        self.send_last_record(to, chapter);
        // A node drops its replica only if it sees that the primary's state has all of its own.
        self.send_updates(to, chapter, kind == StatusKind::Drop);
        let replica = &self.replicas[chapter];
        let finished_mark = replica.finished_mark(self.is_all_confirmed(replica));
        let note = Payload::Status { kind, end: replica.end().into(), finished_mark };
        self.send(to, chapter, note);
        if kind == StatusKind::Ask
            && let Some(stream) = self.streams.get_mut(&to)
        {
            stream.asked_since.get_or_insert(now);
            self.replicas[chapter].note_question(to);
        }
        self.replicate(now, chapter, to);
    }

    /// Whether no records of this replica are on their way to other nodes.
    pub(super) fn is_all_confirmed(&self, replica: &Replica) -> bool {
        mutant!(ReleasesWhileShipping, return true);
        replica.pending_frames().all(|(node, frame)| {
            self.streams.get(&node).is_none_or(|stream| stream.peer_processed >= frame)
        })
    }

    /// Sends changes to other nodes: a primary to all replicas, any other node to its primary.
    pub(super) fn send_pending_updates(&mut self, now: Moment) {
        for chapter in std::mem::take(&mut self.unsent_updates) {
            let replica = &self.replicas[&chapter];
            let term = replica.term();
            let to = match replica.role() {
                Role::Primary => replica.state().replica_nodes.iter().copied().collect(),
                Role::Secondary | Role::Candidate => vec![term.primary],
            };
            for node in to {
                self.send_status(now, node, &chapter, StatusKind::Update);
            }
            self.replicas[&chapter].clear_recent();
        }
    }
}
