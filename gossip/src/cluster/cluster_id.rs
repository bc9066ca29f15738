//! Which groups of nodes belong together. Addresses are used again, but a name is the operator's
//! word.
//!
//! A group draws an id a minute after it has formed, and digests carry that to its members. When
//! two nodes with the same cluster name meet, the first row that fits decides:
//!
//! | The two groups | They | Because |
//! |---|---|---|
//! | have the same id, or one has none | join | nodes that start separately must form a cluster |
//! | were one when an id was drawn | join | a partition or a crash may have left two ids |
//! | have the same DNS name as a seed | merge | one configuration is one cluster |
//! | have a seed in one that is a host name in the other | merge | the operator has named it |
//! | have only met at an address | stay apart | the address may have gone to another cluster |
//!
//! Nodes that join or merge take the smaller id. Only a call to a seed can merge two groups, and
//! the node that is called decides. Without a seed, `streams::admission` has a say as well.
//!
//! A group draws no id while one of its members has reached none of its seeds. That seed may have
//! a cluster, and a bare address could not merge the two afterwards.
//!
//! ```text
//! start         Cluster::restore_id       takes the id from cluster.id, if there is one
//! a minute on   Cluster::draw_id_if_due   draws it, if there is none and this node has members
//! each digest   Cluster::share_id         brings it to the members without one, and stores it
//! each stream   Cluster::stays_apart      ends it if the table says so
//! a refusal     Cluster::introduce_at     calls the seed again, with the own seeds' names
//! ```

use std::net::SocketAddr;

use grapevine_protocol::Moment;
use rand::RngExt;

use super::{Cluster, ConnId, Output};
use crate::NodeId;
use crate::identity::{ClusterId, Identity};
use crate::message::{Message, Purpose};

impl Cluster {
    /// Sets the id that the last run stored.
    pub fn restore_id(&mut self, id: ClusterId) {
        self.id_state.restore(id);
    }

    /// The id of the cluster, or [`ClusterId::NONE`].
    pub fn id(&self) -> ClusterId {
        self.id_state.id()
    }

    /// How often this process has given up an id for that of another group.
    pub fn merges(&self) -> u64 {
        self.id_state.merges()
    }

    /// The address of a node of another cluster that has just met this one through a seed.
    pub fn other_cluster_at(&self, now: Moment) -> Option<SocketAddr> {
        let other = self.refusals.recent_other_cluster(now)?;
        // Its next call may have merged the two groups.
        (!self.membership.knows(other.node)).then_some(other.addr)
    }

    /// Draws an id if this node has none, and other members exist.
    pub(super) fn draw_id_if_due(&mut self, now: Moment) {
        if self.id().is_drawn() || self.membership.active().is_empty() {
            return;
        }
        self.id_state.note_waiting(now);
        if self.awaits_seed() {
            return self.postpone_draws(now);
        }
        if self.id_state.is_draw_due(now) && self.join.is_synced() {
            let id = ClusterId(self.rng.random::<u64>().max(1));
            self.take_id(now, id);
        }
    }

    /// Asks all members to draw no id yet, unless it has just done so.
    fn postpone_draws(&mut self, now: Moment) {
        self.id_state.postpone_draw(now);
        if !self.id_state.take_due_reminder(now) {
            return;
        }
        for member in Vec::from_iter(self.membership.active().values().copied()) {
            if self.may_be_of_this_release(&member) {
                self.send_to_member(now, member, Message::AwaitsSeed);
            }
        }
    }

    /// Takes a member's id if this node has none. Of two ids, the smaller one wins.
    pub(super) fn share_id(&mut self, now: Moment, member: NodeId, theirs: ClusterId) {
        let own = self.id();
        if theirs.is_drawn() && (!own.is_drawn() || theirs < own) {
            self.take_id(now, theirs);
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

    fn take_id(&mut self, now: Moment, id: ClusterId) {
        tracing::info!(cluster = %id, before = %self.id(), "this node belongs to a cluster");
        let members = self.membership.active().values().copied().chain(self.membership.down());
        // A forgotten member may only be cut off, and draws an id of its own then.
        self.id_state.adopt(now, id, members.chain(self.membership.absences().forgotten()));
    }

    /// Whether a stream must end because the other node is in another cluster.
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
        let Some(stream) = self.streams.conn(conn) else { return true };
        let stays_apart = if stream.is_acceptor() {
            let seed_names = stream.take_seed_names();
            if purpose != Purpose::Join {
                return true;
            }
            // A member may store an id and crash before the others hear of it.
            let is_back = self.id_state.unconfirmed_epoch(other.node).is_some();
            !is_back && !self.is_named_by(now, &seed_names)
        } else {
            let was_introduced = stream.was_introduced();
            if !stream.is_join() || self.join.is_guess(other.addr) {
                return true;
            }
            // The node that is called refuses by answering as in a pull.
            let is_refused = purpose != Purpose::Join;
            if is_refused && !was_introduced {
                self.introduce_at(other.addr);
            }
            is_refused
        };
        if stays_apart {
            self.refusals.note_other_cluster(*other, now);
        } else {
            sometimes!("groups_merged");
        }
        stays_apart
    }
}
