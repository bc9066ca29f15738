//! Decides whether a caller belongs to this cluster, where cluster ids do not settle that.
//!
//! A node calls the addresses of members that are down. Such an address may now belong to another
//! cluster, and one exchange would merge the two clusters. So this node must know the caller, or a
//! member that the caller lists. A caller that joins needs neither, because its seeds normally name
//! this node.

use grapevine_protocol::Moment;

use crate::NodeId;
use crate::cluster::{Cluster, ConnId};

use crate::identity::{ClusterId, Identity};
use crate::membership::MEMBERS_MAX;
use crate::message::{Frame, Liveness, MemberState, Purpose};

/// Members that the other end lists, and nodes that left, each with its epoch.
#[derive(Debug, Default)]
pub(super) struct Listed {
    pub(super) members: Vec<MemberState>,
    pub(super) left: Vec<(NodeId, u64)>,
}

impl Cluster {
    /// Whether the caller is or was a member, in this run or the last one.
    pub(super) fn has_met(&self, caller: &Identity) -> bool {
        self.membership.knows(caller.node) || self.join.peers().contains(&caller.addr)
    }

    /// Whether a caller belongs to this cluster: it lists this node or a known member.
    fn has_known_member(&self, listed: &[MemberState]) -> bool {
        let me = self.boot.node;
        listed.iter().any(|member| member.identity.node == me)
            || listed.iter().any(|member| self.membership.knows(member.identity.node))
    }

    /// Accepts the node at the other end. A caller whose epoch is taken must call again.
    pub(super) fn admit(&mut self, now: Moment, id: ConnId, identity: Identity, purpose: Purpose) {
        let Some(conn) = self.streams.conn(id) else { return };
        if conn.is_acceptor()
            && purpose != Purpose::Pull
            && let Some(epoch) = self.membership.epoch_taken(&identity)
        {
            sometimes!("epoch_taken_told");
            self.write(id, &Frame::EpochTaken { epoch });
            return self.close(id);
        }
        conn.hello = Some((identity, purpose));
        if conn.is_acceptor() && purpose == Purpose::Join {
            self.inheritance.note_newcomer();
        }
        if purpose != Purpose::Pull {
            let theirs = conn.cluster;
            self.share_id(now, identity.node, theirs);
            let alive = MemberState { identity, incarnation: 0, liveness: Liveness::Alive };
            self.membership.apply(now, &[alive], true);
        }
    }

    /// Handles members that the other end lists. Returns false if there are too many.
    pub(super) fn take_members(&mut self, now: Moment, id: ConnId, listed: Listed) -> bool {
        let Some(conn) = self.streams.conn(id) else { return false };
        let is_join = conn.is_join();
        let sender = conn.hello.map(|(identity, _)| identity.node).unwrap_or_default();
        let Some(mut before) = conn.unproven.take() else {
            self.learn_members(now, sender, &listed, is_join);
            return true;
        };
        let caller = conn.hello;
        let is_of_this_cluster = self.has_known_member(&listed.members);
        before.members.extend(listed.members);
        before.left.extend(listed.left);
        if !is_of_this_cluster {
            let is_bounded = before.members.len().max(before.left.len()) <= MEMBERS_MAX + 1;
            if let Some(conn) = self.streams.conn(id) {
                conn.unproven = Some(before);
            }
            return is_bounded;
        }
        if let Some((identity, purpose)) = caller {
            self.admit(now, id, identity, purpose);
        }
        if self.streams.conn(id).is_some() {
            self.learn_members(now, sender, &before, is_join);
        }
        true
    }

    fn learn_members(&mut self, now: Moment, sender: NodeId, listed: &Listed, is_join: bool) {
        for &(node, epoch) in &listed.left {
            self.learn_left(now, node, epoch);
        }
        if let Some(epoch) = self.membership.outranked_by(&listed.members) {
            self.take_greater_epoch(now, epoch);
        }
        self.membership.apply_from(now, sender, &listed.members, !is_join);
    }

    /// Refuses a caller of another cluster. The answer is only a hello.
    #[cold]
    pub(super) fn refuse_stranger(&mut self, id: ConnId, caller: Identity) {
        self.count("strangers_turned_away");
        self.send_hello(id, Purpose::Pull);
        self.close(id);
        self.log_foreign_node(caller);
    }

    /// Refuses a node whose cluster has another id. If that node called, sends it this node's
    /// identity and cluster id, and closes the stream. Returns whether the stream is closed.
    #[cold]
    pub(super) fn refuse_other_cluster(
        &mut self,
        id: ConnId,
        other: Identity,
        theirs: ClusterId,
    ) -> bool {
        let is_caller = self.streams.conn(id).is_some_and(|conn| conn.is_acceptor());
        self.count("strangers_turned_away");
        if is_caller {
            self.send_hello(id, Purpose::Pull);
            self.close(id);
        }
        if self.refusals.note_foreign(other.node) {
            tracing::warn!(
                node = %other.node, address = %other.addr, cluster = %theirs,
                own_cluster = %self.id(),
                "this node and another belong to different clusters, which stay apart unless the \
                 name of a seed joins them"
            );
        }
        is_caller
    }

    /// Logs a node of another cluster, once for each node.
    #[cold]
    pub(super) fn log_foreign_node(&mut self, other: Identity) {
        if self.refusals.note_foreign(other.node) {
            tracing::warn!(
                node = %other.node, address = %other.addr,
                "an address of one cluster was reused by a node of another; the clusters stay \
                 apart unless a seed joins them"
            );
        }
    }
}
