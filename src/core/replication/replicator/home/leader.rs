//! The state of a home: whose answers it waits for, and whether it delivers.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;

use super::ids::IdReplicas;
use super::moves::Move;
use super::wait::Wait;
use crate::chapter::Term;
use crate::frame::{HomeStatus, HomeStep};

/// The state of a node that has the greatest claim.
#[derive(Debug)]
pub(super) struct Leader {
    wait: Wait,
    /// The last request to each node, and what the node has last reported to have left.
    requests: BTreeMap<NodeId, Request>,
    /// Since when the answers are complete while chapters are not; `None` while answers lack.
    answered_at: Option<Moment>,
    /// A home that has stood still, and knows no other node, waits for gossip until then.
    waits_until: Option<Moment>,
    is_serving: bool,
    planned_move: Option<Move>,
    /// The claim of the lost home that this one has replaced, until anything is stored or
    /// delivered.
    replaced: Option<Term>,
    id_replicas: IdReplicas,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    number: u64,
    left: Option<u64>,
}

impl Leader {
    pub(super) fn new(wait: Wait) -> Self {
        Self {
            wait,
            requests: BTreeMap::new(),
            answered_at: None,
            waits_until: None,
            is_serving: false,
            planned_move: None,
            replaced: None,
            id_replicas: IdReplicas::default(),
        }
    }

    pub(super) const fn wait(&self) -> &Wait {
        &self.wait
    }

    pub(super) const fn wait_mut(&mut self) -> &mut Wait {
        &mut self.wait
    }

    pub(super) const fn planned_move(&mut self) -> &mut Option<Move> {
        &mut self.planned_move
    }

    pub(super) fn has_requested_move(&self) -> bool {
        self.planned_move.is_some_and(|planned| planned.is_requested)
    }

    pub(super) fn next_home(&self) -> Option<NodeId> {
        self.planned_move.map(|planned| planned.to)
    }

    pub(super) const fn id_replicas(&mut self) -> &mut IdReplicas {
        &mut self.id_replicas
    }

    /// The claim of the lost home that this one has replaced, while this one is unused.
    pub(super) const fn replaced(&self) -> Option<Term> {
        self.replaced
    }

    pub(super) const fn set_replaced(&mut self, claim: Option<Term>) {
        self.replaced = claim;
    }

    pub(super) const fn wait_for_gossip(&mut self, until: Moment) {
        self.waits_until = Some(until);
    }

    pub(super) fn waits_for_gossip(&self, now: Moment) -> bool {
        self.waits_until.is_some_and(|until| now < until)
    }

    /// Waits for the answer of a node to the request with this number.
    pub(super) fn request(&mut self, now: Moment, node: NodeId, number: u64) {
        self.requests.insert(node, Request { number, left: None });
        self.wait.insert(now, node, number);
    }

    /// Waits for a node only if it reports that it has something to hand over.
    pub(super) fn expect_nothing_of(&mut self, node: NodeId) {
        self.wait.end(node);
        if let Some(request) = self.requests.get_mut(&node) {
            request.left = Some(0);
        }
    }

    /// Handles the report or the answer of a follower. Returns whether it is about the last request
    /// to that node.
    pub(super) fn note_work(
        &mut self,
        now: Moment,
        me: NodeId,
        from: NodeId,
        status: &HomeStatus,
    ) -> bool {
        let (HomeStep::Works { request, .. } | HomeStep::Answers { request }) = status.step else {
            return false;
        };
        let is_current = |it: &&mut Request| it.number == request || mutant!(CountsOldAnswer);
        let Some(known) = self.requests.get_mut(&from).filter(is_current) else { return false };

        if let HomeStep::Works { left, .. } = status.step {
            let has_changed = known.left != Some(left);
            known.left = Some(left);
            // A node that was given up is worth waiting for again once it makes progress.
            if has_changed && !self.wait.is_awaited(from) {
                mutant!(IgnoresReturningNode, return true);
                self.wait.resume(now, from, request);
                self.stop_serving();
            }
            self.wait.note_left(now, from, request, left);
        }

        // The follower may know nodes that this one has not heard of.
        for &node in &status.members {
            if node != me && !self.wait.knows(node) && !mutant!(AwaitsOnlyOwnMembers) {
                self.wait.insert(now, node, 0);
                self.stop_serving();
            }
        }
        true
    }

    pub(super) fn note_answer(&mut self, from: NodeId) {
        self.wait.end(from);
        self.requests.remove(&from);
    }

    /// Notes that all answers are there. Returns for how long they have been.
    pub(super) fn note_all_answered(&mut self, now: Moment) -> Duration {
        now.since(*self.answered_at.get_or_insert(now))
    }

    /// Stops waiting for a node that withholds chapters, and gives these more time to fail over.
    pub(super) fn give_up_on(&mut self, now: Moment, node: NodeId) {
        self.wait.end(node);
        self.answered_at = Some(now);
    }

    pub(super) fn lose_node(&mut self, node: NodeId) {
        self.requests.remove(&node);
        self.id_replicas.lose(node);
    }

    pub(super) const fn is_serving(&self) -> bool {
        self.is_serving
    }

    pub(super) const fn begin_serving(&mut self) {
        self.is_serving = true;
    }

    pub(super) const fn stop_serving(&mut self) {
        self.is_serving = false;
        self.answered_at = None;
    }
}
