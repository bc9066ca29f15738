//! Takes the chapters into which a draining node has copied its unreplicated messages.
//!
//! Such a chapter is complete before the replicator hears of it, and is then handed over like any
//! other. The chapters of a topic with `in_order` wait for the last of them, so that all go to one
//! node together.

use std::collections::BTreeMap;

use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Position, PriorAttempts};

use super::Replicator;
use super::replica::Replica;
use crate::chapter::{Chapter, ChapterState, Term};

impl Replicator {
    /// Names a chapter for exported messages of `topic`. Also returns its state, without channels.
    pub fn name_export(&mut self, topic: &TopicName, factor: u8) -> (Chapter, ChapterState) {
        (self.next_chapter(topic), self.own_state(factor))
    }

    /// The state of a chapter that only this node has, without channels.
    pub fn own_state(&self, factor: u8) -> ChapterState {
        ChapterState {
            replica_nodes: [self.me].into(),
            term: Term { number: 0, primary: self.me, epoch: self.epoch },
            factor,
            ..ChapterState::default()
        }
    }

    /// Becomes the primary of a chapter that all nodes had forgotten, for its retained or replayed
    /// messages. Its records up to `end` and its `state` are synced.
    pub fn add_retained(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        state: ChapterState,
        end: Position,
        prior_attempts: BTreeMap<ChannelName, PriorAttempts>,
    ) {
        // Another node may have brought it back meanwhile.
        if !self.replicas.contains_key(chapter) {
            self.found(now, chapter.clone(), state, end);
            for (channel, prior_attempts) in prior_attempts {
                self.replicas[chapter].join_attempts(&channel, prior_attempts);
            }
            self.begin_term(now, chapter, "it needs replicas again");
        }
    }

    /// Becomes the primary of that chapter. Its records up to `end`, its `state` and its attempts
    /// are synced.
    pub fn add_exported(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        state: ChapterState,
        end: Position,
        prior_attempts: BTreeMap<ChannelName, PriorAttempts>,
    ) {
        let replica = Replica::exported(now, state, end, prior_attempts);
        self.replicas.insert(chapter.clone(), replica);
        self.active.insert(chapter);
        // A node that has already answered the topic's home must hand this over too.
        self.homes.mark(&chapter.topic);
        self.sync_if_finished(now, chapter);
        self.reconcile(now, chapter);
    }

    /// Notes whether a topic with `in_order` has messages that are not exported yet. As long as it
    /// has, a drain hands over none of the chapters that this node wrote for it.
    pub fn set_awaits_export(&mut self, topic: &TopicName, awaits_export: bool) {
        if awaits_export {
            self.awaiting_export.insert(topic.clone());
        } else {
            self.awaiting_export.remove(topic);
        }
    }

    /// The topics for which that is so.
    pub fn topics_awaiting_export(&self) -> Vec<TopicName> {
        self.awaiting_export.iter().cloned().collect()
    }

    /// Whether a chapter must stay with this node until the rest of its topic is exported.
    pub(super) fn awaits_export(&self, chapter: &Chapter) -> bool {
        chapter.writer == self.me
            && self.awaiting_export.contains(&chapter.topic)
            && !mutant!(HandsOverBeforeExportEnds)
    }

    /// Whether a replica is what an earlier process of this node has left of a chapter without
    /// replicas, after handing it over. Only the new primary knows what was finished since, so this
    /// node must not take over without having heard from it.
    pub(super) fn is_leftover(&self, chapter: &Chapter, replica: &Replica) -> bool {
        let term = replica.term();
        // From the second handover on, other nodes than the writer have leftovers. But such a node
        // may also have been about to get the chapter, so it waits for no primary that is removed.
        let may_have_passed_on = term.number >= 2 && self.expects(term.primary);
        (chapter.writer == self.me || may_have_passed_on)
            && replica.was_found_on_disk()
            && term.primary != self.me
            && !replica.is_vacant()
            && !replica.has_heard_of_records()
            && self.factor_of(chapter, replica) == 1
    }

    /// If `chapter` has no replicas and comes from another node: the bytes of all such chapters
    /// that this node has received and does not deliver yet.
    pub fn incoming_bytes(&self, chapter: &Chapter) -> Option<u64> {
        let is_incoming = |chapter: &Chapter, replica: &Replica| {
            chapter.writer != self.me
                && !replica.is_delivering()
                && self.factor_of(chapter, replica) == 1
        };
        self.replicas.get(chapter).filter(|replica| is_incoming(chapter, replica))?;
        let all = self.replicas.iter().filter(|(chapter, replica)| is_incoming(chapter, replica));
        Some(all.filter(|(_, it)| !it.is_finished()).map(|(_, it)| it.end().offset).sum())
    }

    /// Whether this node still has a chapter that it has exported for the home of a topic.
    pub fn has_exported_chapter(&self, topic: &TopicName) -> bool {
        self.chapters_of(topic).any(|(chapter, replica)| {
            let stays = !replica.is_primary() && self.factor_of(chapter, replica) > 1;
            (chapter.writer, chapter.epoch) == (self.me, self.epoch)
                && replica.is_needed()
                && !stays
        })
    }

    /// The number of unfinished messages of a chapter whose primary is this node.
    pub fn unfinished_as_primary(&self, chapter: &Chapter) -> u64 {
        let replica = self.replicas.get(chapter).filter(|replica| replica.is_primary());
        replica.map_or(0, |replica| replica.state().count_needed(0, replica.end().seq))
    }
}
