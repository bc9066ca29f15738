//! The regular work of a chapter's primary: it chooses the in-sync replicas, has surplus replicas
//! dropped, and forgets the chapter once it is finished everywhere.
//!
//! A finished chapter is removed only after all its replicas were asked twice whether they need
//! anything. During a partition, a second primary may send records to a node that has already
//! answered.

use std::collections::BTreeSet;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::Moment;

use super::Replicator;
use super::capacities::As;
use super::ending::Occasion;
use super::failover::{rank, writer_seed};
use super::home::Target;
use super::replica::Replica;
use crate::chapter::{Chapter, ChapterState};
use crate::events::{Leaving, Output};
use crate::frame::StatusKind;

impl Replicator {
    /// Does the regular work for a chapter whose primary is this node.
    pub(super) fn reconcile_primary(&mut self, now: Moment, chapter: &Chapter) {
        if self.forget_if_finished(now, chapter) {
            return;
        }
        self.hand_over_finished(now, chapter);
        self.start_delivery(now, chapter); // records may have come from another replica
        let in_sync = self.choose_in_sync_replicas(now, chapter);
        self.reserve_at_replicas(now, chapter, &in_sync);
        let replica_nodes = BTreeSet::from_iter(in_sync.iter().copied());
        let is_leaving = self.leaving_for(&chapter.topic) != Leaving::No;
        self.replicas[chapter].choose_in_sync(in_sync, is_leaving);
        self.end_if_due(now, chapter, Occasion::Round);
        if !replica_nodes.is_subset(&self.replicas[chapter].state().replica_nodes) {
            sometimes!("replica_rebuilt");
            // Saves the new in-sync replicas before they get records.
            let updates = ChapterState { replica_nodes, ..ChapterState::default() };
            self.apply_updates(now, chapter, &updates, None);
        }
        let replica = &self.replicas[chapter];
        let others =
            replica.state().replica_nodes.iter().copied().filter(|&node| node != self.me).collect();
        self.ask(now, chapter, &others);
        self.replicate_to_all(now, chapter);
        self.send_all_attempts(chapter);
        self.hand_over(now, chapter);
        self.drop_others(now, chapter);
    }

    /// Forgets a finished chapter once no node can return with an older replica. Returns whether
    /// the chapter is gone.
    pub(super) fn forget_if_finished(&mut self, now: Moment, chapter: &Chapter) -> bool {
        let replica = &self.replicas[chapter];
        // A removal now would make the driver wait for the final save. This function is called
        // again when that save has ended.
        if !replica.is_finished() || replica.state_file().has_final_save_under_way() {
            return false;
        }
        let has_finished = |node: &NodeId| {
            replica.is_finished_at(*node)
                || self.is_forgotten(now, *node)
                || mutant!(ForgetsChapterTooEarly) && !self.streams.contains_key(node)
        };
        let others = replica.state().replica_nodes.iter().copied().filter(|&node| node != self.me);
        let others: Vec<NodeId> = others.collect();
        if !others.iter().all(has_finished) || self.asks_again(now, chapter, &others) {
            return false;
        }
        self.remove(chapter);
        for node in others {
            self.send(node, chapter, crate::frame::Payload::NoReplica);
        }
        true
    }

    /// Asks all replicas a second time whether they need nothing. During a partition, another
    /// primary may have sent records to a replica that had already answered. Returns whether
    /// answers are missing.
    fn asks_again(&mut self, now: Moment, chapter: &Chapter, replica_nodes: &[NodeId]) -> bool {
        if !self.replicas[chapter].begins_second_question() {
            return false;
        }
        let in_reach = replica_nodes.iter().filter(|node| self.streams.contains_key(node));
        let in_reach: Vec<NodeId> = in_reach.copied().collect();
        for &node in &in_reach {
            self.send_status(now, node, chapter, StatusKind::Ask);
            let frame = self.last_frame(node, &chapter.topic);
            self.replicas[chapter].await_answer(node, frame);
        }
        !in_reach.is_empty()
    }

    pub(super) fn remove(&mut self, chapter: &Chapter) {
        let mut replica = self.replicas.remove(chapter).expect("a replica is removed once");
        self.answer_save_requests(chapter, replica.requested_saves_mut().take_all());
        if replica.has_waiting_publishers() {
            // All records are finished, so publishers need no replicas.
            let through = replica.end().seq;
            let replicas = usize::from(replica.state().factor);
            self.outputs.push_back(Output::Acknowledge {
                chapter: chapter.clone(),
                through,
                replicas,
            });
        }
        self.open.remove(chapter);
        self.unsent_updates.remove(chapter);
        // The topic may still read the log, or retain it if the replicas have not done so.
        let may_be_needed = replica.is_primary()
            && !replica.state().is_deleted
            && (replica.is_delivering() || !replica.state().is_retained());
        let output = if may_be_needed { Output::Forget } else { Output::Remove };
        if replica.is_removable() {
            // If a crash leaves its files, the next start finds a finished chapter.
            self.push_bookkeeping(output(chapter.clone()));
        } else {
            self.outputs.push_back(output(chapter.clone()));
        }
    }

    /// Chooses the other nodes that should have a replica. Nodes that have most of it come first.
    fn choose_in_sync_replicas(&self, now: Moment, chapter: &Chapter) -> Vec<NodeId> {
        let replica = &self.replicas[chapter];
        if replica.is_open() {
            return replica.in_sync().to_vec(); // only a new chapter gets other in-sync replicas
        }
        if matches!(replica.target(), Some(Target::Home { .. })) {
            return replica.in_sync().to_vec(); // the home chooses them, once it is the primary
        }
        if replica.is_finished() {
            return Vec::new();
        }
        let drains = self.leaving_for(&chapter.topic) == Leaving::Drains
            || self.is_held_back_in_drain(chapter);
        let wanted = self.factor_of(chapter, replica).saturating_sub(usize::from(!drains));
        let replica_nodes = &replica.state().replica_nodes;
        let mut all = self.available_nodes(now);
        all.retain(|node| !replica.is_dropped_at(*node));
        if replica.is_only_retained() {
            let role = self.role_of_replicas(chapter, replica);
            all.retain(|node| self.fits(chapter, *node, role));
        }
        let available = all.clone();
        let mut followed = self.replicas_to_follow(now, chapter, self.factor_of(chapter, replica));
        followed.retain(|node| all.contains(node));
        self.sort_by_preference(chapter, &mut all, &followed);
        // A replica that was lost a short time ago may return, so it is not replaced yet.
        // A drain cannot wait for that, and the state also names nodes that have dropped theirs.
        let has_drain = replica_nodes.iter().any(|node| self.liveness.is_draining(*node));
        let is_expected = |node: &&NodeId| !has_drain && self.time_to_return(now, **node).is_some();
        let expected = replica_nodes.iter().filter(is_expected).count();
        let there = all.iter().filter(|node| replica_nodes.contains(node)).count();
        // Below the minimum, repeats of a publish are refused, so that repair waits for no node.
        let minimum = usize::from(self.config.min_replicas).saturating_sub(1).min(wanted);
        let at_once = wanted.saturating_sub(expected).max(minimum);
        let mut new = if drains { wanted } else { at_once.saturating_sub(there) };
        all.retain(|node| {
            let is_new = !replica_nodes.contains(node);
            let may_come = !is_new || new > 0;
            new -= usize::from(is_new && may_come);
            may_come
        });
        all.truncate(wanted);
        if replica.is_short_of_replicas() {
            let spare = self.spares_for_silent(chapter, &all, &available);
            all.extend(spare);
        }
        // These come in addition until they have caught up, and then replace the others.
        followed.retain(|node| !all.contains(node));
        all.extend(followed);
        if self.returns_to_writer(chapter, replica)
            && available.contains(&chapter.writer)
            && !all.contains(&chapter.writer)
        {
            all.push(chapter.writer);
        }
        if self.leaving == Leaving::No && self.should_leave_zone(now, chapter, &all) {
            all.extend(self.best_in_other_zone(chapter, &available));
        }
        all
    }

    /// Reserves space at the in-sync replicas, of which one may be about to become the primary.
    fn reserve_at_replicas(&mut self, now: Moment, chapter: &Chapter, in_sync: &[NodeId]) {
        let drains = self.leaving == Leaving::Drains && !self.homes.has_home(&chapter.topic);
        for (index, &node) in in_sync.iter().enumerate() {
            let is_next = drains && index == 0 && self.fits(chapter, node, As::Primary)
                || node == chapter.writer
                    && self.returns_to_writer(chapter, &self.replicas[chapter]);
            self.reserve(now, chapter, node, if is_next { As::Primary } else { As::Replica });
        }
    }

    /// Puts the nodes first that are best suited for a replica. `followed` keep a writer's order.
    fn sort_by_preference(&self, chapter: &Chapter, nodes: &mut [NodeId], followed: &[NodeId]) {
        let replica = &self.replicas[chapter];
        let drains = self.leaving_for(&chapter.topic) == Leaving::Drains;
        nodes.sort_by_key(|&node| {
            let place = rank(writer_seed(chapter), node);
            let breaks_colocation = !followed.contains(&node);
            // A drain makes the first of them the primary, which would delete retained messages.
            let would_delete =
                drains && replica.state().is_retained() && !self.fits(chapter, node, As::Primary);
            (
                would_delete,
                replica.bytes_behind(node),
                breaks_colocation,
                !replica.state().replica_nodes.contains(&node),
                self.liveness.is_same_zone(node),
                // Consumers that know only the writer get their messages back through its replica.
                node != chapter.writer,
                place,
            )
        });
    }

    /// One more of the `available` nodes for each of the `chosen` that is silent, so that waiting
    /// publishers get their answer.
    fn spares_for_silent(
        &self,
        chapter: &Chapter,
        chosen: &[NodeId],
        available: &[NodeId],
    ) -> Vec<NodeId> {
        let replica = &self.replicas[chapter];
        let is_silent = |node: &NodeId| self.is_silent(*node, &chapter.topic);
        let answers = |node: &NodeId| !is_silent(node) && !self.is_probed(*node);
        let spare = available.iter().filter(|node| !chosen.contains(node) && answers(node));
        let mut spare = Vec::from_iter(spare.copied());
        spare.sort_by_key(|&node| (replica.bytes_behind(node), self.liveness.is_same_zone(node)));
        spare.truncate(chosen.iter().filter(|node| !answers(node)).count());
        spare
    }

    fn best_in_other_zone(&self, chapter: &Chapter, available: &[NodeId]) -> Option<NodeId> {
        let replica = &self.replicas[chapter];
        let elsewhere = available.iter().copied().filter(|node| self.is_healthy_elsewhere(*node));
        elsewhere.min_by_key(|&node| {
            let is_new = !replica.state().replica_nodes.contains(&node);
            (replica.bytes_behind(node), is_new, rank(writer_seed(chapter), node))
        })
    }

    /// Whether a node stops without a drain, or gossip has yet to report that it is back.
    fn may_be_restarting(&self, node: NodeId) -> bool {
        let is_leaving = self.streams.get(&node).is_some_and(|stream| stream.is_leaving);
        !self.liveness.is_member(node) || is_leaving && !self.liveness.is_draining(node)
    }

    /// Whether there are enough replicas, and all of them are complete.
    pub(super) fn is_fully_replicated(&self, chapter: &Chapter, replica: &Replica) -> bool {
        let others = match self.leaving_for(&chapter.topic) {
            Leaving::Drains => self.replicas_for_handover(chapter, replica),
            Leaving::No | Leaving::Stops => self.factor_of(chapter, replica).saturating_sub(1),
        };
        replica.in_sync().len() >= others
            && replica.in_sync().iter().all(|&node| replica.is_complete_at(node))
    }

    /// Tells all other nodes to drop their replicas, once the in-sync replicas are complete.
    fn drop_others(&mut self, now: Moment, chapter: &Chapter) {
        let replica = &self.replicas[chapter];
        let may_drop = replica.is_primary() && !replica.is_open() && !replica.is_finished();
        // Only the home knows which replicas of its chapters it still needs.
        let may_drop = may_drop
            && (!self.homes.has_home(&chapter.topic) || self.homes.is_home(&chapter.topic));
        if !may_drop || self.leaving != Leaving::No {
            return;
        }
        // After a handover, only the last primary has the attempts on its disk.
        if replica.progress_file().may_be_missing() {
            return;
        }
        let mut surplus = replica.surplus_nodes();
        if !self.is_fully_replicated(chapter, replica) {
            // Retained messages must not fill the disk of a node that only stores them.
            surplus.retain(|node| replica.is_only_retained() && self.has_low_disk(*node));
        }
        // Consumers that know only the writer get their messages back through its replica.
        if !self.homes.has_home(&chapter.topic) && self.may_be_restarting(chapter.writer) {
            surplus.retain(|node| *node != chapter.writer);
        }
        // One of them may have the last good bytes of a record.
        if surplus.is_empty() || !self.is_verified(now, chapter) {
            return;
        }
        for node in surplus {
            self.send_status(now, node, chapter, StatusKind::Drop);
            self.replicas[chapter].note_dropped_at(node);
        }
    }
}
