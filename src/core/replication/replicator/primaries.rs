//! Lets a request find out that it has reached all messages of a topic.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_protocol::TopicName;
use grapevine_storage::ChapterName;

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, Term};

/// Which nodes delivered the chapters of a topic when a request began.
#[derive(Debug, Default)]
pub struct Primaries {
    terms: BTreeMap<Chapter, Term>,
    /// The chapters of which this node was the primary.
    own: BTreeSet<ChapterName>,
    unfinished: BTreeSet<ChapterName>,
}

impl Primaries {
    /// The chapters in which this node finds all jobs. A primary may still be adding its chapter to
    /// the topic, so `is_added` must say whether that is done.
    pub fn searchable(&self, is_added: impl Fn(ChapterName) -> bool) -> Vec<ChapterName> {
        let own = self.own.iter().copied();
        own.filter(|name| is_added(*name) || !self.unfinished.contains(name)).collect()
    }

    /// The chapters that some node must search.
    pub const fn unfinished(&self) -> &BTreeSet<ChapterName> {
        &self.unfinished
    }
}

pub(super) fn has_jobs(replica: &Replica) -> bool {
    replica.is_needed() && !replica.is_only_retained()
}

impl Replicator {
    /// Whether this node or one in its reach delivers the unfinished messages of a replica.
    pub(super) fn is_served(&self, replica: &Replica) -> bool {
        let Term { primary, epoch, .. } = replica.term();
        match replica.role() {
            _ if !has_jobs(replica) => true,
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
        let mut primaries = Primaries::default();
        for (chapter, replica) in self.chapters_of(topic) {
            if !self.is_served(replica) {
                return None;
            }
            primaries.terms.insert(chapter.clone(), replica.term());
            if replica.is_primary() {
                primaries.own.insert(chapter.name());
            }
            if has_jobs(replica) {
                primaries.unfinished.insert(chapter.name());
            }
        }
        Some(primaries)
    }

    /// Whether no message of the topic has moved to another primary since `before`.
    pub fn has_same_primaries(&self, topic: &TopicName, before: &Primaries) -> bool {
        self.chapters_of(topic).all(|(chapter, replica)| {
            let term = replica.term();
            let is_same = before.terms.get(chapter).map_or(term.number == 0, |old| *old == term);
            is_same && self.is_served(replica)
        })
    }
}
