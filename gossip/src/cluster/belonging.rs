//! The id of the cluster. Clusters with different ids never merge.
//!
//! A new cluster has no id, so parts that started separately can still join through their seeds. A
//! node draws the id when all its seeds are members. Digests carry the id to the other members. A
//! node that was always alone has no id, so it can join a cluster later with its topics.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;
use rand::RngExt;

use super::{Cluster, ConnId, Output};
use crate::NodeId;
use crate::identity::{ClusterId, Identity};
use crate::message::Purpose;

/// Minimum time from a node's start until it draws an id. A first node that lost its disk must not
/// start a second cluster. The others call it every 15 s, because it is their seed.
const DRAW_AFTER: Duration = Duration::from_secs(60);

/// Spreads the draws of nodes that start together. The first id reaches the others in 2 s.
const DRAW_WITHIN_MS: u64 = 30_000;

/// The id of this node's cluster, and when to draw one.
#[derive(Debug)]
pub(super) struct Belonging {
    id: ClusterId,
    /// Whether there are topics on disk. The node state lists them only after they are loaded.
    has_topics: bool,
    draw_at: Moment,
    /// The members, with their epochs, that have not shown the id since this node took it. A cut
    /// may have kept it from them, so that they have drawn another.
    unconfirmed: BTreeMap<NodeId, u64>,
}

impl Belonging {
    pub(super) fn new(node: NodeId, now: Moment) -> Self {
        let draw_at = now + DRAW_AFTER + Duration::from_millis(node.0 % DRAW_WITHIN_MS);
        Self { id: ClusterId::NONE, has_topics: false, draw_at, unconfirmed: BTreeMap::new() }
    }
}

impl Cluster {
    /// Sets the id that the last run stored, and whether there are topics on disk.
    pub fn restore(&mut self, id: ClusterId, has_topics: bool) {
        self.belonging.id = id;
        self.belonging.has_topics = has_topics;
    }

    /// The id of the cluster, or [`ClusterId::NONE`].
    pub fn id(&self) -> ClusterId {
        self.belonging.id
    }

    /// Draws an id if this node has none, other members exist, and no seed is missing.
    pub(super) fn draw_id_if_due(&mut self, now: Moment) {
        let is_due = !self.id().is_drawn() && self.belonging.draw_at <= now;
        let is_alone = self.membership.active().is_empty();
        if is_due && !is_alone && self.join.is_synced && self.has_all_seeds() {
            let id = ClusterId(self.rng.random::<u64>().max(1));
            self.take_id(id);
        }
    }

    /// Takes a member's id if this node has none. If two members drew ids, the smaller one wins.
    pub(super) fn share_id(&mut self, member: NodeId, theirs: ClusterId) {
        let own = self.id();
        if theirs.is_drawn() && (!own.is_drawn() || theirs < own) {
            self.take_id(theirs);
        }
        if theirs == self.id() {
            self.belonging.unconfirmed.remove(&member);
        }
    }

    fn take_id(&mut self, id: ClusterId) {
        tracing::info!(cluster = %id, before = %self.id(), "this node belongs to a cluster");
        self.belonging.id = id;
        let members = self.membership.active().values().copied().chain(self.membership.down());
        self.belonging.unconfirmed = members.map(|member| (member.node, member.epoch)).collect();
        self.outputs.push_back(Output::PersistCluster(id));
    }

    /// Whether a stream must end because the other node is in another cluster. If a seed led to the
    /// stream, a node that is alone without topics changes to that cluster instead.
    pub(super) fn stays_apart(
        &mut self,
        now: Moment,
        conn: ConnId,
        (other, purpose): (&Identity, Purpose),
        theirs: ClusterId,
    ) -> bool {
        let own = self.id();
        let is_member = self.membership.active().contains_key(&other.node)
            || self.belonging.unconfirmed.get(&other.node) == Some(&other.epoch);
        if own == theirs || !own.is_drawn() || !theirs.is_drawn() || is_member {
            return false;
        }
        let called = self.streams.conn(conn).filter(|conn| !conn.is_acceptor());
        let is_caller = called.is_some();
        let is_by_seed = match called {
            Some(called) => called.is_join() && !self.join.is_guess(other.addr),
            None => purpose == Purpose::Join,
        };
        // A member may draw an id and crash before anyone hears of it. When it joins again, its
        // seed knows it, and shows that by answering the join.
        let is_back = match is_caller {
            true => purpose == Purpose::Join,
            false => self.belonging.unconfirmed.contains_key(&other.node),
        };
        if is_by_seed && is_back {
            return false;
        }
        if is_by_seed && self.has_nothing() {
            self.take_id(theirs);
            self.belonging.unconfirmed.clear(); // those are of the former cluster
            self.catalogue.drop_inherited(now);
            return false;
        }
        true
    }

    /// Whether this node is alone and has no topics. Inherited names belong to its cluster.
    fn has_nothing(&self) -> bool {
        let mut live = self.catalogue.own().live();
        !self.belonging.has_topics
            && self.membership.active().is_empty()
            && !self.catalogue.has_stored_own_names()
            && live.all(|(key, _)| key.topic.is_empty() || self.catalogue.is_inherited(key))
    }
}
