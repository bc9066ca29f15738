//! The replicator's share of the [`ClusterSettings`]: it holds the table, and chapters follow the
//! replication factors in it.
//!
//! Nodes compare their tables apart from replication. A pause or a deletion at a single node also
//! travels on the streams, so that it reaches a replica before the next records of its topic.

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState};
use crate::cluster_settings::{Aspect, ClusterSettings, Entry, Subject, encode_node_request};
use crate::events::Output;
use crate::frame::Payload;

impl Replicator {
    /// The settings of the cluster, as this node knows them.
    pub const fn settings(&self) -> &ClusterSettings {
        &self.settings
    }

    /// Takes an entry of the cluster's settings. Returns whether it is new, in which case the
    /// caller must apply and save it.
    pub fn merge_setting(&mut self, now: Moment, subject: &Subject, entry: &Entry) -> bool {
        if !self.settings.merge(subject, entry) {
            return false;
        }
        for node in Vec::from_iter(self.streams.keys().copied()) {
            self.send_setting(node, subject, entry);
        }
        if let Subject::Queue(queue, Aspect::Factor) = subject {
            // The new factor applies to existing chapters too.
            for chapter in self.chapter_names(queue.topic()) {
                self.replicas[&chapter].ask_soon(now);
                self.active.insert(&chapter);
            }
        }
        true
    }

    /// Moves the [horizon](ClusterSettings::horizon) of the settings. Returns whether it has moved,
    /// in which case the caller must save all of them.
    pub fn raise_horizon(&mut self, horizon: u64) -> bool {
        self.settings.raise_horizon(horizon)
    }

    pub(super) fn receive_setting(&mut self, now: Moment, subject: Subject, entry: &Entry) {
        if self.merge_setting(now, &subject, entry) {
            self.outputs.push_back(Output::SettingChanged(subject));
        }
    }

    /// Sends the settings to a node that may have been away.
    pub(super) fn send_all_settings(&mut self, to: NodeId) {
        let all = self.settings.iter().map(|(subject, entry)| (subject.clone(), entry.clone()));
        for (subject, entry) in Vec::from_iter(all) {
            self.send_setting(to, &subject, &entry);
        }
    }

    /// Sends an entry, if it is about a request at a single node.
    fn send_setting(&mut self, to: NodeId, subject: &Subject, entry: &Entry) {
        let Subject::Queue(queue, aspect) = subject else { return };
        let Some((subject, is_paused)) = encode_node_request(queue, *aspect, entry.value()) else {
            return;
        };
        let (at, node) = (entry.at(), entry.node());
        // Each frame names a chapter. Here only its topic counts.
        let chapter = Chapter { topic: queue.topic().clone(), writer: node, epoch: 0, number: 0 };
        self.send(to, &chapter, Payload::Setting { at, node, subject, is_paused });
    }

    /// Whether the process that wrote a chapter is known to have ended.
    pub fn has_writer_restarted(&self, chapter: &Chapter) -> bool {
        self.streams.get(&chapter.writer).is_some_and(|stream| stream.epoch != chapter.epoch)
    }

    /// Gives the factor of a flag or a policy to the chapters of a topic whose primary is this
    /// node, if theirs is lower. A factor that an operator has set holds for them anyway.
    pub fn raise_factor(&mut self, now: Moment, topic: &TopicName, factor: u8) {
        if self.settings.factor(topic).is_some() {
            return;
        }
        let lower = self.chapters_of(topic).filter(|(_, replica)| {
            replica.role() == Role::Primary && replica.state().factor < factor
        });
        for chapter in Vec::from_iter(lower.map(|(chapter, _)| chapter.clone())) {
            self.active.insert(&chapter);
            let updates = ChapterState { factor, ..ChapterState::default() };
            self.apply_updates(now, &chapter, &updates, None);
        }
    }

    /// Number of nodes that should have a chapter.
    pub(super) fn factor_of(&self, chapter: &Chapter, replica: &Replica) -> usize {
        self.fitted(self.full_factor_of(chapter, replica))
    }

    /// Number of nodes that should have a chapter, if the cluster is large enough.
    pub(super) fn full_factor_of(&self, chapter: &Chapter, replica: &Replica) -> usize {
        let least = if self.config.has_safety { self.config.min_replicas } else { 1 };
        let requested = self.settings.factor(&chapter.topic).map(|factor| factor.max(least));
        usize::from(requested.unwrap_or(replica.state().factor))
    }
}
