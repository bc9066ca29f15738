//! The id of the cluster. Clusters with different ids never merge.
//!
//! A new cluster has no id, so parts that started separately can still join through their seeds. A
//! node draws the id a minute after its start. Digests carry the id to the other members. A node
//! that was always alone has no id, so it can join a cluster later with its topics.
//!
//! A missing seed does not delay the draw, because another cluster may get its address. So a new
//! cluster that starts in a network partition gets two ids. Its sides still merge, because each has
//! missed a seed in the other since the draw. If one side restarts before that, they stay apart.
//!
//! An id must never divide a cluster. So members accept each other's gossip even if their ids
//! differ, and for a node without an id only its known members decide (see `streams::admission`). A
//! network partition during the draw may leave two ids, and so may a crash. So a member that has
//! not shown the id yet is taken back with another, and all take the smaller one. A node changes
//! its cluster only by a seed, its own or the caller's, and only if it is alone and has no topics.
//!
//! ```text
//! start         Cluster::restore          takes the id from cluster.id, if there is one
//! a minute on   Cluster::draw_id_if_due   draws it, if there is none and this node has members
//! each digest   Cluster::share_id         brings it to the members without one, and stores it
//! each stream   Cluster::stays_apart      ends it if both ends have an id, and these differ
//! ```

use grapevine_protocol::Moment;
use rand::RngExt;

use super::{Cluster, ConnId, Output};
use crate::NodeId;
use crate::identity::{ClusterId, Identity};
use crate::message::Purpose;

impl Cluster {
    /// Sets the id that the last run stored, and whether there are topics on disk.
    pub fn restore(&mut self, id: ClusterId, has_topics: bool) {
        self.id_state.restore(id, has_topics);
    }

    /// The id of the cluster, or [`ClusterId::NONE`].
    pub fn id(&self) -> ClusterId {
        self.id_state.id()
    }

    /// Draws an id if this node has none, and other members exist.
    pub(super) fn draw_id_if_due(&mut self, now: Moment) {
        if self.id_state.lacks_seed() && self.has_all_seeds() {
            self.id_state.set_lacks_seed(false);
        }
        let is_due = self.id_state.is_draw_due(now);
        let is_alone = self.membership.active().is_empty();
        if is_due && !is_alone && self.join.is_synced() {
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
            self.id_state.confirm(member);
            self.store_id();
        }
    }

    /// Stores the id, which another node has shown. If a node stored its own draw at once and then
    /// stopped, the others would draw a second id, and a restart of all would keep them apart.
    fn store_id(&mut self) {
        if let Some(id) = self.id_state.take_unstored() {
            self.outputs.push_back(Output::PersistCluster(id));
        }
    }

    fn take_id(&mut self, id: ClusterId) {
        tracing::info!(cluster = %id, before = %self.id(), "this node belongs to a cluster");
        // A node that is still joining has taken no part in the draw.
        if !self.id().is_drawn() && self.join.is_synced() {
            self.id_state.set_lacks_seed(!self.has_all_seeds());
        }
        let members = self.membership.active().values().copied().chain(self.membership.down());
        // A forgotten member may only be cut off, and draws an id of its own then.
        self.id_state.adopt(id, members.chain(self.membership.absences().forgotten()));
    }

    /// Whether a stream must end because the other node is in another cluster. If a seed led to the
    /// stream, a node that is alone without topics changes to that cluster instead.
    pub(super) fn stays_apart(
        &mut self,
        now: Moment,
        conn: ConnId,
        other: &Identity,
        purpose: Purpose,
        theirs: ClusterId,
    ) -> bool {
        let own = self.id();
        let is_member = self.membership.active().contains_key(&other.node)
            || self.id_state.unconfirmed_epoch(other.node) == Some(other.epoch);
        if own == theirs || !own.is_drawn() || !theirs.is_drawn() || is_member {
            return false;
        }
        let called = self.streams.conn(conn).filter(|conn| !conn.is_acceptor());
        let is_caller = called.is_some();
        let is_by_seed = match called {
            Some(called) => called.is_join() && !self.join.is_guess(other.addr),
            None => purpose == Purpose::Join,
        };
        // A member may store an id and crash before the others hear of it. When it joins again, its
        // seed knows it, and shows that by answering the join.
        let is_back = match is_caller {
            true => purpose == Purpose::Join,
            false => self.id_state.unconfirmed_epoch(other.node).is_some(),
        };
        if is_by_seed && is_back {
            return false;
        }
        let is_missed_seed = self.id_state.lacks_seed() && self.join.is_seed(other.addr);
        if is_by_seed && !is_caller && is_missed_seed {
            return false;
        }
        if is_by_seed && self.has_nothing() {
            self.take_id(theirs);
            self.store_id();
            self.id_state.forget_members();
            self.catalogue.drop_inherited(now);
            return false;
        }
        true
    }

    /// Whether this node is alone and has no topics. Inherited names belong to its cluster.
    fn has_nothing(&self) -> bool {
        let mut live = self.catalogue.own().live();
        !self.id_state.has_topics()
            && self.membership.active().is_empty()
            && !self.catalogue.has_stored_own_names()
            && live.all(|(key, _)| key.topic.is_empty() || self.catalogue.is_inherited(key))
    }
}
