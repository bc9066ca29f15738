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
use crate::chapter::Chapter;
use crate::events::Leaving;

impl Replicator {
    /// Whether this node wrote a chapter of retained messages, and another one is its primary.
    pub(super) fn wants_history_back(&self, chapter: &Chapter, replica: &Replica) -> bool {
        chapter.writer == self.me
            && self.leaving == Leaving::No
            && replica.is_history()
            && self.has_other_primary(replica)
            && !self.has_home(&chapter.topic)
    }

    /// The chapters that a replay at this node must cover: those whose primary it is, or is about
    /// to be.
    pub fn chapters_for_replay(&self, topic: &TopicName) -> Vec<Chapter> {
        let covered = self.chapters_of(topic).filter(|(chapter, replica)| {
            let is_coming = replica.state().is_retained()
                && !self.has_home(topic)
                && (self.is_expected(chapter) || self.wants_history_back(chapter, replica));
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
        let mut takers = self.staying_nodes(now).filter(|node| !self.has_low_disk(*node));
        takers.any(|node| home.is_none_or(|home| home == node))
    }

    /// Number of retained messages that a drain waits for: this node is their primary, or too few
    /// of the nodes that stay have them. It waits for no node that is short of space.
    pub fn retained_to_hand_over(&self, now: Moment) -> u64 {
        let takers = self.staying_nodes(now).filter(|node| !self.has_low_disk(*node)).count();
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
