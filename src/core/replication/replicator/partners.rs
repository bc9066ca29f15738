//! Decides to which members a node has streams.
//!
//! A node with replicas or homes needs all of them. Any other node has streams only to its
//! *partners*, so that its cost does not depend on the size of the cluster:
//!
//! | While this node | Its partners are |
//! |---|---|
//! | has a chapter | the members that the chapter's state names |
//! | drains | the next [`DRAIN_PARTNERS`] members that stay, and more if none takes messages |
//! | has a chapter without a primary | the next [`NEIGHBOURS_MAX`] members |
//! | stops with running jobs | the same |
//! | has just taken an answer to a lease | all members, because any may hold the message |
//! | knows a lease in a small cluster | all members, so that one that restarts gets it back |
//!
//! The next members are those with the next ids. Drains move chapters in that direction, so a node
//! that returns finds its own among them.
//!
//! A stream is closed by a node that has needed it, and no longer does. The other node may still
//! need it, and then opens a new one. The rest of the replicator sees only the partners as members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{decision, sometimes};
use grapevine_protocol::Moment;

use super::Replicator;
use super::replica::Replica;
use crate::events::{Leaving, Member, Output};

/// The members over which a drain spreads its topics.
const DRAIN_PARTNERS: usize = 4;

/// Time after which a drain takes as many more, if none has taken messages.
const WIDENS_AFTER: Duration = Duration::from_secs(1);

/// The members that hear of a failover or a lease. No cluster with replicas has more.
const NEIGHBOURS_MAX: usize = 32;

/// For how long a stream stays open after it was last needed.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The partners of a node. The default is a node that needs all members.
#[derive(Debug, Default)]
pub(super) struct Partners {
    /// Whether the node has streams only to its partners.
    are_few: bool,
    /// When this node has last needed each member.
    needed_at: BTreeMap<NodeId, Moment>,
    /// The running members that are no partners.
    others: BTreeMap<NodeId, Member>,
    /// Since when a drain has had no member that takes messages.
    lacks_nodes_since: Option<Moment>,
    has_leases_to_share: bool,
    /// Whether a worker has answered a lease here since the last list of members.
    has_new_answer: bool,
}

impl Partners {
    pub(super) const fn note_answer(&mut self) {
        self.has_new_answer = true;
    }

    /// A running member to which this node needs no stream.
    pub(super) fn other(&self, node: NodeId) -> Option<&Member> {
        self.others.get(&node)
    }

    /// All such members.
    pub(super) fn others(&self) -> impl Iterator<Item = &Member> {
        self.others.values()
    }
}

impl Replicator {
    /// Lets this node have streams only to its partners, until it needs all members. Call this
    /// before the first input.
    pub const fn begin_with_few_partners(&mut self) {
        self.partners.are_few = true;
    }

    /// Lets this node have streams to all members from now on.
    pub fn need_all_members(&mut self) {
        self.partners.are_few = false;
    }

    /// Whether this node has streams only to its partners.
    pub const fn has_few_partners(&self) -> bool {
        self.partners.are_few
    }

    /// Asks for more partners, because the node stops and they must keep the leases of its jobs.
    pub const fn need_partners_for_leases(&mut self) {
        self.partners.has_leases_to_share = true;
    }

    /// Whether this node should open a stream to a member. Call this after the list of members.
    pub fn wants_stream(&self, node: NodeId) -> bool {
        !self.partners.are_few || self.partners.needed_at.contains_key(&node)
    }

    /// Whether the node has nothing to do with other nodes, until one calls it or it drains.
    pub fn is_dormant(&self) -> bool {
        self.partners.are_few
            && !self.partners.has_leases_to_share
            && self.partners.needed_at.is_empty()
            && self.leaving == Leaving::No
            && self.streams.is_empty()
            && self.replicas.is_empty()
            && self.diverged.is_empty()
            && self.leases.topics().is_empty()
            && !self.has_work()
    }

    /// Whether the stream to a running member has ended because neither node needs it.
    pub(super) fn has_parted_from(&self, node: NodeId) -> bool {
        let runs = self.partners.other(node).is_some() || self.liveness.is_member(node);
        runs && !self.wants_stream(node)
    }

    /// Takes all running members, and returns the partners among them.
    pub(super) fn choose_partners(&mut self, now: Moment, mut members: Vec<Member>) -> Vec<Member> {
        if self.partners.are_few && self.has_replicas_or_homes() {
            self.need_all_members();
        }
        if !self.partners.are_few {
            self.partners.others.clear();
            return members;
        }

        members.sort_unstable_by_key(|it| (it.node < self.me, it.node));
        for node in self.needed_members(now, &members) {
            self.partners.needed_at.insert(node, now);
        }
        self.close_idle_streams(now);
        let is_partner =
            |it: &Member| self.wants_stream(it.node) || self.streams.contains_key(&it.node);
        let (partners, others): (Vec<_>, Vec<_>) = members.into_iter().partition(is_partner);
        self.partners.others = others.into_iter().map(|it| (it.node, it)).collect();
        partners
    }

    fn has_replicas_or_homes(&self) -> bool {
        let needs_replicas = |it: &Replica| it.state().factor > 1 || it.state().is_retained();
        self.homes.has_policy()
            || self.settings.has_factors()
            || self.replicas.iter().any(|(_, replica)| needs_replicas(replica))
    }

    /// The members that the table at the top names. `members` begins with the next one.
    fn needed_members(&mut self, now: Moment, members: &[Member]) -> BTreeSet<NodeId> {
        let running = BTreeSet::from_iter(members.iter().map(|it| it.node));
        let is_small = members.len() <= NEIGHBOURS_MAX;
        if std::mem::take(&mut self.partners.has_new_answer)
            || is_small && !self.leases.topics().is_empty()
        {
            return running;
        }
        let mut needed = &self.nodes_of_chapters() & &running;
        if self.leaving == Leaving::Drains {
            let count = self.count_drain_partners(now);
            let staying = members.iter().filter(|it| it.accepts_replicas);
            needed.extend(staying.take(count).map(|it| it.node));
        } else {
            self.partners.lacks_nodes_since = None;
        }

        let lacks_primary = |replica: &Replica| {
            let term = replica.term();
            let is_served = match term.primary == self.me {
                true => term.epoch == self.epoch,
                false => running.contains(&term.primary),
            };
            !is_served && !replica.is_finished()
        };
        if self.partners.has_leases_to_share
            || self.replicas.iter().any(|(_, replica)| lacks_primary(replica))
        {
            needed.extend(members.iter().take(NEIGHBOURS_MAX).map(|it| it.node));
        }
        needed
    }

    fn count_drain_partners(&mut self, now: Moment) -> usize {
        if !self.available_nodes(now).is_empty() {
            self.partners.lacks_nodes_since = None;
            return DRAIN_PARTNERS;
        }
        let waited = now.since(*self.partners.lacks_nodes_since.get_or_insert(now));
        DRAIN_PARTNERS * (1 + waited.div_duration_f64(WIDENS_AFTER) as usize)
    }

    /// The nodes that have written, deliver or store one of this node's chapters.
    fn nodes_of_chapters(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for (chapter, replica) in self.replicas.iter() {
            nodes.extend([chapter.writer, replica.term().primary]);
            nodes.extend(&replica.state().replica_nodes);
        }
        nodes
    }

    fn close_idle_streams(&mut self, now: Moment) {
        let idle = self.partners.needed_at.extract_if(.., |_, at| now.since(*at) >= IDLE_MAX);
        for (node, _) in Vec::from_iter(idle) {
            if self.streams.contains_key(&node) {
                sometimes!("idle_stream_closed");
                decision!(self.me, "closes the stream to {node}, because it is no longer needed");
                self.stream_lost(now, node);
                self.outputs.push_back(Output::HangUp(node));
            }
        }
    }

    /// Drops what is known of the nodes with which this one has nothing to do. Call this after the
    /// partners have been made the members.
    pub(super) fn forget_former_partners(&mut self) {
        if !self.partners.are_few {
            return;
        }
        // A partner sends its table of nodes before the chapters that name them.
        let named = self.streams.is_empty().then(|| self.nodes_of_chapters());
        let is_former = |node: &NodeId| {
            let is_unnamed = named.as_ref().is_some_and(|named| !named.contains(node));
            let is_partner = *node == self.me || self.liveness.is_member(*node);
            self.partners.other(*node).is_some() || is_unnamed && !is_partner
        };
        let former = Vec::from_iter(self.nodes.iter().map(|(node, _)| node).filter(is_former));
        for node in former {
            self.nodes.remove(node);
            // The leases of a node that is down end only while its absence is known.
            if self.partners.other(node).is_some() {
                self.liveness.forget(node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Input};

    const SECOND: Duration = Duration::from_secs(1);

    /// Node 50 of a fleet of 100.
    struct Node {
        core: Replicator,
        now: Moment,
    }

    impl Node {
        fn new() -> Self {
            let mut core = Replicator::new(NodeId(50), 1, Config::default());
            core.restore_nodes("", Vec::new());
            core.begin_with_few_partners();
            let mut node = Self { core, now: Moment::default() };
            node.run(1);
            node
        }

        /// Returns the nodes whose streams it has closed.
        fn run(&mut self, seconds: u32) -> Vec<u64> {
            let mut closed = Vec::new();
            for _ in 0..seconds {
                self.now = self.now + SECOND;
                let members = (1..=100).filter(|id| *id != 50).map(|id| Member {
                    node: NodeId(id),
                    epoch: 1,
                    accepts_replicas: id != 52,
                    is_suspect: false,
                    is_same_zone: false,
                });
                self.core.handle(self.now, Input::Members(members.collect()));
                while let Some(output) = self.core.poll() {
                    if let Output::HangUp(node) = output {
                        closed.push(node.0);
                    }
                }
            }
            closed
        }

        fn open_stream(&mut self, id: u64) {
            self.core.handle(self.now, Input::StreamOpened { node: NodeId(id), epoch: 1 });
        }

        fn wanted(&self) -> Vec<u64> {
            (1..=100).filter(|id| self.core.wants_stream(NodeId(*id))).collect()
        }
    }

    #[test]
    fn a_drain_has_four_partners_and_closes_their_streams_when_it_is_undone() {
        let mut node = Node::new();
        assert!(node.core.is_dormant() && node.wanted().is_empty());
        node.core.handle(node.now, Input::Leaving(Leaving::Drains));
        node.run(1);
        assert_eq!(node.wanted(), [51, 53, 54, 55]);
        node.open_stream(53);
        assert!(node.run(20).is_empty());
        assert_eq!(node.wanted(), [51, 53, 54, 55]);

        node.core.handle(node.now, Input::Leaving(Leaving::No));
        assert_eq!(node.run(6), [53]);
        assert!(node.core.is_dormant() && node.core.absent_nodes(node.now).is_empty());
        assert_eq!(node.core.nodes.iter().count(), 1);
    }

    #[test]
    fn a_drain_tries_more_members_while_none_answers() {
        let mut node = Node::new();
        node.core.handle(node.now, Input::Leaving(Leaving::Drains));
        node.run(3);
        assert_eq!(node.wanted().len(), 3 * DRAIN_PARTNERS);
    }

    #[test]
    fn a_node_that_is_called_calls_no_other_and_leaves_the_stream_to_the_caller() {
        let mut node = Node::new();
        node.open_stream(7);
        assert!(node.run(20).is_empty() && node.wanted().is_empty());
        node.core.handle(node.now, Input::StreamLost(NodeId(7)));
        assert!(node.core.absent_nodes(node.now).is_empty());
        node.run(1);
        assert!(node.core.is_dormant());
    }
}
