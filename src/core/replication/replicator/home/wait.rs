//! The nodes that a home waits for, or that a node has asked for their claim.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

/// The nodes whose answers are missing.
#[derive(Debug)]
pub(super) struct Wait {
    since: Moment,
    awaited: BTreeMap<NodeId, Awaited>,
    /// The nodes that have answered, or are not waited for any more.
    ended: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug)]
struct Awaited {
    /// The number of the request. Only an answer with this number counts.
    request: u64,
    /// What the node has left to hand over; `None` until it has confirmed the request.
    left: Option<u64>,
    /// When the node was asked, or has last made progress.
    progress_at: Moment,
    /// Whether `left` has fallen. A node whose link flaps is only asked again and again.
    has_advanced: bool,
}

impl Awaited {
    const fn asked(now: Moment, request: u64) -> Self {
        Self { request, left: None, progress_at: now, has_advanced: false }
    }

    /// Whether the node has begun to work on its answer.
    const fn is_heard(&self) -> bool {
        self.left.is_some()
    }
}

impl Wait {
    pub(super) fn new(now: Moment, nodes: BTreeSet<NodeId>, request: u64) -> Self {
        let awaited = Awaited::asked(now, request);
        let awaited = nodes.into_iter().map(|node| (node, awaited)).collect();
        Self { since: now, awaited, ended: BTreeSet::new() }
    }

    /// Waits for a node, also if it has answered before.
    pub(super) fn insert(&mut self, now: Moment, node: NodeId, request: u64) {
        if self.is_over() {
            self.since = now;
        }
        self.resume(now, node, request);
    }

    /// Waits for a node, without a new beginning of the wait.
    pub(super) fn resume(&mut self, now: Moment, node: NodeId, request: u64) {
        self.ended.remove(&node);
        self.awaited.insert(node, Awaited::asked(now, request));
    }

    /// Whether the wait has ever included a node.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.awaited.contains_key(&node) || self.ended.contains(&node)
    }

    pub(super) fn is_awaited(&self, node: NodeId) -> bool {
        self.awaited.contains_key(&node)
    }

    /// Whether a node is awaited, and has handed over a part of what it had.
    pub(super) fn is_advancing(&self, node: NodeId) -> bool {
        self.awaited.get(&node).is_some_and(|awaited| awaited.has_advanced)
    }

    /// Notes what a node has left to do for a request.
    pub(super) fn note_left(&mut self, now: Moment, node: NodeId, request: u64, left: u64) {
        let awaited = self.awaited.get_mut(&node).filter(|it| it.request == request);
        if let Some(awaited) = awaited.filter(|it| it.left != Some(left)) {
            awaited.has_advanced |= awaited.left.is_some_and(|before| left < before);
            awaited.left = Some(left);
            awaited.progress_at = now;
        }
    }

    /// Stops waiting for a node.
    pub(super) fn end(&mut self, node: NodeId) {
        self.ended.insert(node);
        self.awaited.remove(&node);
    }

    pub(super) fn is_over(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Whether all awaited nodes know the claim, and have none that is greater.
    pub(super) fn are_all_heard(&self) -> bool {
        self.awaited.values().all(Awaited::is_heard)
    }

    pub(super) const fn since(&self) -> Moment {
        self.since
    }

    pub(super) fn duration(&self, now: Moment) -> Duration {
        now.since(self.since)
    }

    /// For how long each awaited node has made no progress.
    pub(super) fn times_without_progress(
        &self,
        now: Moment,
    ) -> impl Iterator<Item = (NodeId, Duration)> {
        self.awaited.iter().map(move |(node, awaited)| (*node, now.since(awaited.progress_at)))
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.awaited.keys().copied()
    }
}
