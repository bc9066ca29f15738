//! Decides when a starting node knows the cluster's topics, so that its lookups can be trusted.

use std::time::Duration;

use grapevine_protocol::Moment;

use super::Cluster;
use super::datagrams::Version;
use crate::message::Head;

/// The longest wait for the cluster's state. A node that cannot get it, as behind a firewall for
/// TCP, still serves its own topics.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

/// What a starting node still has to learn.
#[derive(Debug)]
pub(super) struct CatchUp {
    started: Moment,
    /// How far the node states went at the node that let this one in. One exchange may be too small
    /// for them all. If that node has just started too, it may lack some, which costs a wait.
    wanted: Vec<Head>,
    is_over: bool,
}

impl CatchUp {
    pub(super) const fn new(started: Moment) -> Self {
        Self { started, wanted: Vec::new(), is_over: false }
    }

    pub(super) const fn started(&self) -> Moment {
        self.started
    }

    pub(super) fn end(&mut self) {
        self.wanted = Vec::new();
        self.is_over = true;
    }
}

impl Cluster {
    /// Whether this node may still lack topics that the cluster had at its start. It waits for the
    /// first answer of another node for `grace`. Once this is false, it stays so.
    pub fn is_catching_up(&mut self, now: Moment, grace: Duration) -> bool {
        self.review_catch_up(now);
        // In a network partition, a node goes on with what it knows.
        if self.membership.active().is_empty() && now.since(self.catch_up.started) >= grace {
            self.catch_up.end();
        }
        !self.catch_up.is_over
    }

    /// Notes the heads that the other end of an exchange has sent.
    pub(super) fn note_offered(&mut self, heads: &[Head]) {
        if !self.join.is_synced() && !self.catch_up.is_over && !heads.is_empty() {
            self.catch_up.wanted = heads.to_vec();
        }
    }

    pub(super) fn review_catch_up(&mut self, now: Moment) {
        if self.catch_up.is_over {
            return;
        }
        let is_missing = |head: &Head| {
            self.membership.active().contains_key(&head.owner)
                && self.head_of(head.owner) < Version { epoch: head.epoch, ver: head.ver }
        };
        let has_all = self.join.is_synced() && !self.catch_up.wanted.iter().any(is_missing);
        if has_all || self.is_stopped || now.since(self.catch_up.started) >= CATCH_UP_MAX {
            self.catch_up.end();
        }
    }
}
