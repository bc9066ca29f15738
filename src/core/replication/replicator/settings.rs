//! The replicator's share of the [`ClusterSettings`]: it holds the table, and chapters follow the
//! replication factors in it.
//! Nodes compare their tables apart from replication.

use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState};
use crate::cluster_settings::{Aspect, ClusterSettings, Entry, Subject};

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
