//! Answers whether an absent node is expected back, for all that wait for one: repairs, failovers,
//! compaction, drains and homes. It keeps the table of [known nodes](crate::known_nodes) up to
//! date for that.
//!
//! Whoever changes an entry tells all nodes in reach. The others get the whole table with their
//! next stream. That a node is no longer expected is also passed on, because it cannot repeat that
//! to the nodes that did not hear it.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::Moment;

use super::Replicator;
use crate::events::Leaving;
use crate::frame::{FrameError, NODES_PER_FRAME_MAX, Payload};
use crate::known_nodes::{KnownNode, KnownNodes, NodeStatus};

/// For how long a new node looks for the one that it replaces, once it has the table. Gossip may
/// list that one as alive for some seconds more.
const PREDECESSOR_SEARCH_MAX: Duration = Duration::from_secs(30);

/// To how many nodes each one passes on that a node is no longer expected. If all told all, a stop
/// among 200 nodes would cost 40,000 frames.
const PASSED_ON_MAX: usize = 12;

/// A node that is expected, and does not run or is out of reach.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AbsentNode {
    /// Its id.
    pub node: NodeId,
    /// Its HTTP address, if it has announced one.
    pub address: Option<String>,
}

impl AbsentNode {
    fn new(node: NodeId, entry: &KnownNode) -> Self {
        Self { node, address: entry.addresses().first().cloned() }
    }
}

impl Replicator {
    /// Takes the table that the last process has saved, and the addresses by which operators know
    /// this node. Call this before any stream opens.
    pub fn restore_nodes(&mut self, saved: &str, addresses: Vec<String>) {
        self.nodes = KnownNodes::default();
        for (node, entry) in KnownNodes::parse(saved) {
            self.nodes.merge(node, entry);
        }
        let mut own = KnownNode::started(self.epoch, addresses);
        self.new_until = self.nodes.get(self.me).is_none().then_some(Moment::MAX);
        if let Some(last) = self.nodes.get(self.me).filter(|last| **last >= own) {
            own = own.above(last);
        }
        self.nodes.merge(self.me, own);
        self.set_drained(Moment::default(), false);
    }

    /// What to save for the next process, if that has changed since the last call. A node that
    /// takes no part in replication saves nothing.
    pub fn take_unsaved_nodes(&mut self) -> Option<String> {
        if !self.liveness.has_list() {
            return None;
        }
        // Without its own entry, the next process goes on looking for a predecessor.
        self.nodes.take_unsaved(self.new_until.map(|_| self.me))
    }

    /// Whether a node runs, or is waited for.
    pub(super) fn expects(&self, node: NodeId) -> bool {
        self.may_return(node) && !self.has_outlasted_limit(node)
    }

    /// Whether a node was neither drained, nor replaced, nor forgotten by an operator. It may have
    /// been away for longer than its `forget_after`.
    pub(super) fn may_return(&self, node: NodeId) -> bool {
        mutant!(ExpectsRemovedNode, return self.nodes.status(node) != NodeStatus::Forgotten);
        let Some(entry) = self.nodes.get(node) else { return true };
        let member = self.liveness.member(node);
        entry.status().is_expected()
            || self.streams.contains_key(&node)
            || member.is_some_and(|member| member.epoch > entry.epoch())
    }

    /// How long a node has been away, as far as this process knows. `None`: it is here.
    pub(super) fn absence_of(&self, now: Moment, node: NodeId) -> Option<Duration> {
        if self.has_parted_from(node) {
            return None;
        }
        if let Some(absence) = self.liveness.gone_for(now, node) {
            return Some(absence);
        }
        let is_here = node == self.me || self.streams.contains_key(&node);
        (!is_here).then(|| self.liveness.watched_for(now))
    }

    /// How much longer an absent node may take to return, of `-repair-after`. `None`: it is not
    /// absent, its time is over, or it is not expected.
    pub(super) fn time_to_return(&self, now: Moment, node: NodeId) -> Option<Duration> {
        let absence = self.absence_of(now, node).filter(|_| self.expects(node))?;
        self.config.repair_after.checked_sub(absence).filter(|left| !left.is_zero())
    }

    /// The other nodes that are expected and do not drain, whether they run or not.
    pub(super) fn staying_nodes(&self, now: Moment) -> impl Iterator<Item = NodeId> {
        let stays = move |node: &NodeId| {
            self.means_to_stay(*node)
                && (self.liveness.is_member(*node) || !self.is_forgotten(now, *node))
        };
        let known = self.nodes.iter().map(|(node, _)| node).filter(|node| *node != self.me);
        let others = self.partners.others().filter(|it| it.accepts_replicas).map(|it| it.node);
        known.filter(stays).chain(others.filter(|node| self.nodes.get(*node).is_none()))
    }

    /// Whether another node neither drains nor was removed, however long it has been away.
    fn means_to_stay(&self, node: NodeId) -> bool {
        let member = self.liveness.member(node);
        let is_new =
            member.zip(self.nodes.get(node)).is_some_and(|(it, entry)| it.epoch > entry.epoch());
        member.is_none_or(|member| member.accepts_replicas)
            && (is_new || self.nodes.status(node) == NodeStatus::Stays)
    }

    /// The other nodes that are expected, and to which there is no stream.
    pub fn absent_nodes(&self, now: Moment) -> Vec<AbsentNode> {
        if self.has_stepped_down() {
            return Vec::new(); // it is this node that is absent
        }
        let absent = self.nodes.iter().filter(|(node, _)| {
            self.absence_of(now, *node).is_some()
                && self.expects(*node)
                && !self.is_forgotten(now, *node)
        });
        absent.map(|(node, entry)| AbsentNode::new(node, entry)).collect()
    }

    /// The nodes that have been away for their `forget_after`, and that no operator has forgotten.
    /// Nothing waits for them, but they still keep this node from acknowledging alone.
    pub fn forgotten_nodes(&self, now: Moment) -> Vec<AbsentNode> {
        // Such a node leaves `absent_nodes` a little before its saved count reaches the limit.
        let is_given_up = |node| !self.expects(node) || self.is_forgotten(now, node);
        let all = self.nodes.iter();
        let forgotten = all.filter(|(node, _)| self.may_return(*node) && is_given_up(*node));
        forgotten.map(|(node, entry)| AbsentNode::new(node, entry)).collect()
    }

    /// Whether an expected node is out of reach.
    pub fn misses_expected_node(&self, now: Moment) -> bool {
        let is_missing = |node| self.absence_of(now, node).is_some() && self.expects(node);
        self.has_stepped_down() || self.nodes.iter().any(|(node, _)| is_missing(node))
    }

    /// Notes whether other nodes have all that this one had, if it drains. A stop changes nothing
    /// about that.
    pub fn set_drained(&mut self, now: Moment, is_drained: bool) {
        if self.leaving != Leaving::Stops {
            self.is_drained = is_drained && self.leaving == Leaving::Drains;
        }
        let status = match self.leaving {
            Leaving::No => NodeStatus::Stays,
            // Otherwise its crash, or a partition, would let the last node acknowledge alone.
            Leaving::Drains if self.is_needed_for_safety(now) => NodeStatus::Drains,
            Leaving::Drains | Leaving::Stops if self.is_drained => NodeStatus::Drained,
            Leaving::Drains => NodeStatus::Drains,
            Leaving::Stops => return,
        };
        if self.nodes.status(self.me) != status {
            self.set_status(self.me, status);
        }
    }

    /// Whether this node is drained, and the nodes that stay may not know. They would wait for it
    /// after its removal.
    pub fn is_drain_unconfirmed(&self, now: Moment) -> bool {
        self.nodes.status(self.me) == NodeStatus::Drained
            && self.confirmed_entry.as_ref() != self.nodes.get(self.me)
            && self.staying_nodes(now).next().is_some()
    }

    /// Notes that an operator has given a node up.
    pub(super) fn forget_node(&mut self, now: Moment, node: NodeId) {
        self.set_status(node, NodeStatus::Forgotten);
        self.fail_over_from(now, node);
        self.stop_waiting_for(now, node);
    }

    fn set_status(&mut self, node: NodeId, status: NodeStatus) {
        let known = self.nodes.get(node).cloned().unwrap_or_default();
        self.change_entry(node, known.with_status(status));
    }

    fn change_entry(&mut self, node: NodeId, entry: KnownNode) {
        self.nodes.merge(node, entry.clone());
        self.tell_all_nodes(&[(node, entry)]);
    }

    fn tell_all_nodes(&mut self, entries: &[(NodeId, KnownNode)]) {
        for to in Vec::from_iter(self.streams.keys().copied()) {
            self.send_nodes(to, entries.to_vec());
        }
    }

    /// Tells the nodes that follow this one by id. They do the same, so the entries go all around.
    fn pass_on(&mut self, entries: &[(NodeId, KnownNode)]) {
        let around = self.streams.range(self.me..).chain(self.streams.range(..self.me));
        let mut next = Vec::from_iter(around.map(|(node, _)| *node).take(PASSED_ON_MAX));
        next.sort_unstable();
        for to in next {
            self.send_nodes(to, entries.to_vec());
        }
    }

    pub(super) fn stop_waiting_for(&mut self, now: Moment, node: NodeId) {
        self.homes.end_warnings_about(node);
        self.active.insert_all();
        self.next_round = now;
    }

    /// Notes that a process of `node` has opened a stream.
    pub(super) fn note_running(&mut self, node: NodeId, epoch: u64) {
        self.nodes.merge(node, KnownNode::started(epoch, Vec::new()));
        if self.new_until.is_some() {
            self.met_while_new.insert(node);
        }
        if self.nodes.status(node) >= NodeStatus::Replaced {
            sometimes!("forgotten_node_returns");
            self.set_status(node, NodeStatus::Stays);
        }
    }

    /// Sends the whole table on a new stream.
    pub(super) fn send_all_nodes(&mut self, to: NodeId) {
        let all = Vec::from_iter(self.nodes.iter().map(|(node, entry)| (node, entry.clone())));
        for some in all.chunks(NODES_PER_FRAME_MAX) {
            self.send_nodes(to, some.to_vec());
        }
    }

    fn send_nodes(&mut self, to: NodeId, entries: Vec<(NodeId, KnownNode)>) {
        if self.is_connected(to) {
            self.send_about_node(to, Payload::Nodes(entries));
        }
    }

    pub(super) fn receive_nodes(
        &mut self,
        now: Moment,
        from: NodeId,
        entries: Vec<(NodeId, KnownNode)>,
    ) -> Result<(), FrameError> {
        if entries.len() > NODES_PER_FRAME_MAX || !entries.iter().all(|(_, it)| it.is_valid()) {
            return Err(FrameError::TooLong);
        }
        self.new_until = self.new_until.map(|until| until.min(now + PREDECESSOR_SEARCH_MAX));
        let mut removed = Vec::new();
        for (node, entry) in entries {
            if node == self.me {
                self.correct_own_entry(&entry);
                continue;
            }
            if node == from && entry.status() == NodeStatus::Drained {
                self.send_nodes(from, vec![(node, entry.clone())]);
            }
            // A node that runs has an entry already, from gossip or from its stream.
            let is_unneeded = node != from && self.partners.other(node).is_some();
            if is_unneeded || self.nodes.has_dropped(node, &entry) {
                continue;
            }
            let is_new = self.nodes.merge(node, entry.clone());
            if !is_new {
                continue;
            }
            if !self.expects(node) {
                self.stop_waiting_for(now, node);
            }
            if !entry.status().is_expected() {
                removed.push((node, entry));
            }
        }
        if !removed.is_empty() {
            self.pass_on(&removed);
        }
        Ok(())
    }

    /// Only this node knows its status for certain, as long as it runs.
    fn correct_own_entry(&mut self, theirs: &KnownNode) {
        let own = self.nodes.get(self.me).cloned().unwrap_or_default();
        if own == *theirs {
            self.confirmed_entry = Some(own);
        } else if own < *theirs && own.status() != theirs.status() {
            self.change_entry(self.me, own.above(theirs));
        } else if own < *theirs {
            self.nodes.merge(self.me, theirs.clone());
        }
    }

    /// Lets a node with an empty disk take the place of the absent ones that had its address.
    /// Nodes behind a load balancer share an address, and replace nobody.
    pub(super) fn replace_predecessors(&mut self, now: Moment) {
        if self.new_until.is_some_and(|until| until <= now) {
            self.new_until = None;
            self.nodes.note_not_saved();
        }
        let Some(own) = self.nodes.get(self.me).filter(|_| self.new_until.is_some()) else {
            return;
        };

        let runs =
            |node: &NodeId| self.liveness.is_member(*node) || self.met_while_new.contains(node);
        let mut replaced = Vec::new();
        for address in own.addresses() {
            let others = self
                .nodes
                .iter()
                .filter(|(node, entry)| *node != self.me && entry.addresses().contains(address));
            let others = Vec::from_iter(others.map(|(node, _)| node));
            if !others.iter().any(runs) {
                replaced.extend(others);
            }
        }
        for node in replaced {
            if self.nodes.status(node).is_expected() {
                sometimes!("node_replaced");
                self.set_status(node, NodeStatus::Replaced);
                self.stop_waiting_for(now, node);
            }
        }
    }
}
