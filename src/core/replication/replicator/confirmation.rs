//! Lets a request find out that it has reached all messages of a topic, and that the replicas know
//! what it has done to them.

use std::collections::BTreeMap;

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, Term};
use crate::frame::StatusKind;

/// Which nodes delivered the chapters of a topic when a request began.
#[derive(Debug)]
pub struct Primaries(BTreeMap<Chapter, Term>);

/// The number of the frame that each node must have processed.
#[derive(Debug)]
pub struct Confirmation(BTreeMap<NodeId, u64>);

impl Replicator {
    /// Whether this node or one in its reach delivers the unfinished messages of a replica.
    fn is_served(&self, replica: &Replica) -> bool {
        let Term { primary, epoch, .. } = replica.term();
        match replica.role() {
            _ if replica.is_finished() => true,
            Role::Primary => replica.is_delivering() && !replica.handover().is_suspended(),
            Role::Secondary => self.streams.get(&primary).is_some_and(|it| it.epoch == epoch),
            Role::Candidate => false,
        }
    }

    /// Whether no replica at this node waits for a failover or a handover.
    pub fn are_all_served(&self) -> bool {
        self.replicas.iter().all(|(_, replica)| self.is_served(replica))
    }

    /// Returns `None` while messages of the topic are between two primaries.
    pub fn primaries_of(&self, topic: &TopicName) -> Option<Primaries> {
        let terms = self.chapters_of(topic).map(|(chapter, replica)| {
            self.is_served(replica).then(|| (chapter.clone(), replica.term()))
        });
        terms.collect::<Option<_>>().map(Primaries)
    }

    /// Whether no message of the topic has moved to another primary since `before`.
    pub fn has_same_primaries(&self, topic: &TopicName, before: &Primaries) -> bool {
        self.chapters_of(topic).all(|(chapter, replica)| {
            let term = replica.term();
            let is_same = before.0.get(chapter).map_or(term.number == 0, |old| *old == term);
            is_same && self.is_served(replica)
        })
    }

    /// Saves the progress of a topic, and sends it to the replicas that are in reach.
    pub fn confirm_progress(&mut self, now: Moment, topic: &TopicName) -> Confirmation {
        let mut frames = BTreeMap::new();
        for chapter in self.chapter_names(topic) {
            let replica = &self.replicas[&chapter];
            if !replica.is_primary() {
                continue;
            }
            let nodes = replica.state().replica_nodes.iter().copied();
            let nodes = Vec::from_iter(nodes.filter(|node| self.streams.contains_key(node)));
            self.active.insert(&chapter);
            if replica.unsaved_since().is_some() {
                self.save(&chapter, self.config.is_fsync);
            }
            for node in nodes {
                self.send_status(now, node, &chapter, StatusKind::Ask);
                frames.insert(node, self.last_frame(node, topic));
            }
        }
        Confirmation(frames)
    }

    /// Whether all those replicas have answered.
    pub fn is_confirmed(&self, confirmation: &Confirmation) -> bool {
        confirmation.0.iter().all(|(node, frame)| {
            self.streams.get(node).is_some_and(|stream| stream.peer_processed >= *frame)
        })
    }
}
