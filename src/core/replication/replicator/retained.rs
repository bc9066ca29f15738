//! Decides where retained messages go, and counts those that a drain waits for.
//!
//! A chapter that only retention needs fails over and is handed over like any other. It returns to
//! its writer, so that a replay at one node gets what was published there. A home takes all
//! chapters of its topic instead.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};
use grapevine_storage::{Ranges, Reader};

use super::Replicator;
use super::capacities::{As, stored_bytes};
use super::receive::Status;
use super::replica::{FinishedMark, Replica};
use crate::capacity::Space;
use crate::chapter::Chapter;
use crate::events::Leaving;

impl Replicator {
    /// Whether the writer of a chapter of retained messages should get a replica, so that it can
    /// take the chapter back.
    ///
    /// In data from release 0.2.0, a drain has left the originals of such a chapter at the writer.
    /// Only there can a replay tell that they are the same messages.
    pub(super) fn returns_to_writer(&self, chapter: &Chapter, replica: &Replica) -> bool {
        self.leaving == Leaving::No
            && replica.is_only_retained()
            && !self.homes.has_home(&chapter.topic)
            && self.is_connected(chapter.writer)
            && self.fits(chapter, chapter.writer, As::Primary)
    }

    /// Whether this node wrote a chapter of retained messages, and another one is its primary.
    fn is_own_retained_elsewhere(&self, chapter: &Chapter, replica: &Replica) -> bool {
        chapter.writer == self.me
            && self.leaving == Leaving::No
            && replica.is_only_retained()
            && self.has_other_primary(replica)
            && !self.homes.has_home(&chapter.topic)
    }

    /// Whether this node has all of such a chapter, and would not delete it as its primary.
    fn wants_retained_back(&self, chapter: &Chapter, replica: &Replica) -> bool {
        self.is_own_retained_elsewhere(chapter, replica)
            && knows_end(replica)
            && !replica.has_longer_remote()
            && self.capacity.fits(chapter, Space::new(0, stored_bytes(replica)))
    }

    /// Asks for a chapter of retained messages that this node wrote, once it can take it back.
    pub(super) fn take_retained_back(&mut self, now: Moment, chapter: &Chapter) {
        let replica = &self.replicas[chapter];
        if self.wants_retained_back(chapter, replica) {
            self.capacity.reserve(now, chapter, Space::new(0, stored_bytes(replica)));
            self.begin_failback(now, chapter);
        } else if self.is_own_retained_elsewhere(chapter, replica) && !knows_end(replica) {
            self.replicas[chapter].ask_soon(now);
        }
    }

    /// Ends the retention of records that the primary lacks, and that this replica had freed before
    /// retention began. No primary would ever get them and let them expire, so this replica would
    /// stay for good, and a drain of the primary would wait for it.
    pub(super) fn expire_freed_records(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        from: NodeId,
        status: Status,
    ) {
        let replica = &self.replicas[chapter];
        let is_finished_at_primary =
            replica.term().primary == from && status.finished != FinishedMark::NotReported;
        let end = replica.end().seq;
        let is_freed = replica.state_file().freed() >= end;
        if is_finished_at_primary && is_freed && replica.is_only_retained() {
            let expired = Ranges::from_iter([(status.end.seq.min(end), end)]);
            self.apply_finished(now, chapter, [(Reader::Retention, expired)].into());
        }
    }

    /// The nodes whose messages of a topic may come to this one, because they are gone or leave.
    pub fn absent_writers(&self, topic: &TopicName) -> BTreeSet<NodeId> {
        let stays = |node: NodeId| node == self.me || self.stays_in_reach(node);
        let mut writers = BTreeSet::from_iter(self.streams.keys().copied());
        for (chapter, replica) in self.chapters_of(topic) {
            // A primary that stays gets a request of its own.
            if !self.stays_in_reach(replica.term().primary) {
                writers.insert(chapter.writer);
            }
        }
        writers.retain(|writer| !stays(*writer));
        writers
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

    /// Whether more retained messages of a topic could leave this node: for `home`, or else for any
    /// node that stays.
    pub fn has_taker_for_retained(
        &self,
        now: Moment,
        topic: &TopicName,
        home: Option<NodeId>,
    ) -> bool {
        let takes = |node: NodeId| match home {
            Some(home) => home == node && !self.capacity_of(node).is_short(),
            None => self.capacity_of(node).has_any(),
        };
        self.staying_nodes(now).any(takes) && !self.has_retained_without_taker(now, topic)
    }

    /// Whether this node drains, and keeps retained messages of a topic without a home because the
    /// nodes that stay have no space.
    fn has_retained_without_taker(&self, now: Moment, topic: &TopicName) -> bool {
        let is_stuck = |(chapter, replica): (&Chapter, &Replica)| {
            replica.is_primary()
                && replica.is_only_retained()
                && self.takers(now, chapter, As::Primary) == 0
        };
        self.leaving_for(topic) == Leaving::Drains
            && self.staying_nodes(now).next().is_some()
            && self.chapters_of(topic).any(is_stuck)
    }

    /// What the other replicas of a chapter need capacity for. If it is meant to have none, they
    /// exist only to take it over.
    pub(super) fn role_of_replicas(&self, chapter: &Chapter, replica: &Replica) -> As {
        if self.factor_of(chapter, replica) == 1 { As::Primary } else { As::Replica }
    }

    /// The number of nodes that stay and may have space for a chapter.
    fn takers(&self, now: Moment, chapter: &Chapter, role: As) -> usize {
        self.staying_nodes(now).filter(|node| self.may_fit(chapter, *node, role)).count()
    }

    /// Number of retained messages that a drain waits for: this node is their primary, or too few
    /// of the nodes that stay have them. It waits for no node that is short of space.
    pub fn retained_to_hand_over(&self, now: Moment) -> u64 {
        let left = |(chapter, replica): (&Chapter, &Replica)| {
            mutant!(DrainOverlooksMixedChapters && !replica.is_only_retained(), return 0);
            let moves = replica.is_primary() && !self.homes.has_home(&chapter.topic);
            if !replica.is_needed() || !replica.state().is_retained() {
                return 0;
            }
            if moves && self.takers(now, chapter, As::Primary) > 0 {
                return replica.state().count_retained(0, replica.end().seq);
            }
            let role = self.role_of_replicas(chapter, replica);
            match self.takers(now, chapter, role).min(self.factor_of(chapter, replica)) {
                0 => 0,
                wanted => self.retained_lacking(chapter, replica, wanted),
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

/// Whether a secondary can tell if it has all records. A new replica gets them without their end.
fn knows_end(replica: &Replica) -> bool {
    replica.was_found_on_disk() || replica.end_at(replica.term().primary).is_some()
}
