//! Checks which nodes list which members and topics, how soon, and at what cost.

mod checks;
mod clusters;
mod conditions;
mod convergence;
mod events;
mod findings;
mod limits;
mod links;
mod lookups;
mod measurements;
mod paths;
mod phantoms;
mod staleness;
mod table;
mod touches;
mod traffic;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_gossip::audit::Touched;
use grapevine_gossip::cluster::Cluster;
use grapevine_gossip::message::FRAME_BYTES_MAX;
use grapevine_gossip::node_state::Value;
use grapevine_protocol::Moment;

use super::violation;
use crate::outcome::{Departure, Stats, Violation};
use crate::plan::{Fault, Partition, Plan};
use crate::world::{Cause, End, NodeView, index_of, topic_name};

use crate::network::Components;
use conditions::Conditions;
use findings::Findings;
pub(crate) use findings::{Finding, Subject};
use limits::TimeLimits;
use lookups::Answered;
use measurements::Measurements;
use paths::Paths;
use phantoms::Phantoms;
use staleness::Staleness;
use table::{NOBODY, Standing, Table};
use traffic::Traffic;

/// Rules that are off in all runs of this plan, because its links lose too much even without a
/// fault. Most rules go on between the nodes that have better links.
pub fn rules_off(plan: &Plan) -> &'static [&'static str] {
    if Conditions::new(plan).has_good_links() {
        &[]
    } else if Paths::new(plan).is_any_untouched_since(Moment(0)) {
        &["L3", "V7"]
    } else {
        &["L2", "L3", "V1", "V2", "V5", "V7"]
    }
}

/// What all nodes show, and since when.
#[derive(Debug)]
pub(crate) struct Views {
    plan: Plan,
    limits: TimeLimits,
    limits_beside_faults: TimeLimits,
    conditions: Conditions,
    paths: Paths,
    table: Table,
    measurements: Measurements,
    staleness: Staleness,
    phantoms: Phantoms,
    components: Components,
    pub(crate) findings: Findings,
    /// Whether the planned nodes have yet to meet, and no fault has begun.
    is_forming: bool,
    pub(super) traffic: Traffic,
    /// What the oracle has seen of each node, beyond its cells in `table`.
    nodes: Vec<SeenNode>,
    healed_at: Option<Moment>,
    /// The last start or end of a process.
    incarnations_changed_at: Moment,
    /// Since when all nodes list each other. Counted only after the healing.
    members_agreed: Option<Moment>,
    lookups_agreed: Option<Moment>,
    /// Seconds of the run in which a node has released an inherited name.
    releases: BTreeSet<usize>,
    /// Producers that operators ask to hide: node and topic.
    hidden: BTreeSet<(usize, String)>,
    has_clones: bool,
    /// The nodes of another cluster that has the same name.
    of_other_cluster: BTreeSet<NodeId>,
    false_downs: u64,
    /// Rules that apply only while little is wrong, and that were checked at least once.
    watched: BTreeSet<&'static str>,
}

/// What the oracle has seen of one node.
#[derive(Debug, Default)]
struct SeenNode {
    /// Owners that are down but whose node states the node keeps, and since when.
    detached: Vec<(usize, Moment)>,
    /// Owners that left, as far as the node knows, and in which epoch.
    left: Vec<(usize, u64)>,
    has_stopped: bool,
    /// When the node last opened a stream.
    dialed_at: Moment,
    /// Since when the node has no members although it knows of nodes that are down.
    alone_since: Option<Moment>,
    /// Nodes whose addresses belong, or belonged, to members of this node.
    member_addresses: BTreeSet<usize>,
    answered: Answered,
}

impl Views {
    pub(super) fn new(plan: &Plan) -> Self {
        let faults = plan.faults.iter().map(|timed| &timed.fault);
        Self {
            limits: TimeLimits::new(plan),
            limits_beside_faults: TimeLimits::beside_faults(plan),
            conditions: Conditions::new(plan),
            paths: Paths::new(plan),
            table: Table::new(plan.nodes),
            measurements: Measurements::default(),
            staleness: Staleness::default(),
            phantoms: Phantoms::default(),
            components: Components::new(plan.nodes, |_| true, |_, _| true),
            findings: Findings::default(),
            is_forming: true,
            traffic: Traffic::new(plan),
            nodes: (0..plan.nodes).map(|_| SeenNode::default()).collect(),
            healed_at: None,
            incarnations_changed_at: Moment(0),
            members_agreed: None,
            lookups_agreed: None,
            releases: BTreeSet::new(),
            hidden: faults
                .filter_map(|fault| match fault {
                    Fault::Tombstone { of, topic, .. } => Some((*of, topic_name(*topic))),
                    _ => None,
                })
                .collect(),
            has_clones: plan.has_clones(),
            of_other_cluster: BTreeSet::new(),
            false_downs: 0,
            watched: BTreeSet::new(),
            plan: plan.clone(),
        }
    }

    pub(super) fn started(&mut self, node: usize, cluster: &Cluster, now: Moment) {
        let me = cluster.membership().me();
        self.nodes[node] = SeenNode::default();
        self.traffic.started(node);
        let owner = self.table.owner(me.node, now);
        self.measurements.viewer_starts(owner);
        let counts =
            !self.plan.strangers.contains(&node) && !self.of_other_cluster.contains(&me.node);
        if counts && self.conditions.is_clear() && self.table.is_agreed() {
            self.measurements.joins(node, now);
        }
        self.table.started(node, me.node, me.epoch, counts, now);
        self.incarnations_changed(now);
    }

    pub(super) fn ended(&mut self, node: usize, now: Moment, how: End) {
        let owner = self.table.viewers[node].owner;
        self.measurements.viewer_ends(node, &self.table, now);
        let was_member = self.table.is_judged(node);
        self.table.ended(node, now);
        if was_member && how == End::Crashed && self.conditions.is_clear() {
            self.departs(owner, Departure::Crash, now);
        }
        self.incarnations_changed(now);
    }

    pub(super) fn handled(
        &mut self,
        node: usize,
        cluster: &Cluster,
        touched: &[Touched],
        now: Moment,
        cause: Cause,
    ) -> Result<(), Violation> {
        if cause == Cause::Leave {
            self.leaves(node, now);
        }
        let own = cluster.catalogue().own();
        if self.table.has_written(node, own) {
            self.wrote(node, cluster, touched, now);
        }
        if !touched.is_empty() {
            self.nodes[node].answered.clear();
        }
        for touched in touched {
            if touched.owner == cluster.catalogue().me() {
                self.note_releases(touched, now);
                self.check_hidden(node, touched)?;
                continue;
            }
            let replica = cluster.catalogue().remote_state(touched.owner);
            let active = cluster.membership().active().get(&touched.owner);
            if let Some(replica) = replica.filter(|replica| replica.is_shown())
                && active.is_none_or(|active| active.epoch != replica.node_state.epoch)
            {
                let owner = self.name(touched.owner);
                let what = format!("owner={owner} epoch={}", replica.node_state.epoch);
                return Err(violation("S6", "shown-without-member", node, what));
            }
            let owner = self.table.owner(touched.owner, now);
            if let Some(step) = self.table.holds(node, owner, replica, now) {
                self.step(node, &step, &touched.touches, now)?;
            }
            self.note_retention(node, owner, replica.is_some(), active.is_some(), now);
        }
        Ok(())
    }

    fn departs(&mut self, owner: usize, why: Departure, now: Moment) {
        let is_clear = self.conditions.is_clear() || why != Departure::Leave;
        let most = if is_clear { self.limits.leave } else { self.limits.leave_in_loss };
        self.measurements.departs(owner, why, most, is_clear, &self.table, now);
    }

    /// Handles that a node leaves: from this moment it is no member.
    fn leaves(&mut self, node: usize, now: Moment) {
        let owner = self.table.viewers[node].owner;
        if owner == NOBODY {
            return;
        }
        let was_member = self.table.is_judged(node);
        // A node that leaves need not hear of others that leave with it.
        self.measurements.viewer_ends(node, &self.table, now);
        self.table.dismiss(owner, now);
        let it = &mut self.table.owners[owner];
        it.left_epoch = Some(it.epoch);
        if was_member && self.conditions.has_good_links() && self.conditions.calm_since().is_some()
        {
            self.departs(owner, Departure::Leave, now);
        }
        self.incarnations_changed(now);
    }

    /// V2: a node hides one of its producers only if an operator asked for it.
    fn check_hidden(&self, node: usize, touched: &Touched) -> Result<(), Violation> {
        for touch in &touched.touches {
            let value = touch.after.as_ref().and_then(|entry| entry.value.as_ref());
            let Some(Value::Registered { tombstoned_at_ns: Some(_) }) = value else { continue };
            let topic = touch.key.topic.to_string();
            // The time of a channel is that of its creation.
            let is_channel = !touch.key.channel.is_empty();
            if is_channel || self.has_clones || self.hidden.contains(&(node, topic.clone())) {
                continue;
            }
            return Err(violation("V2", "hidden-unasked", node, format!("topic={topic}")));
        }
        Ok(())
    }

    fn note_retention(&mut self, node: usize, owner: usize, held: bool, active: bool, now: Moment) {
        let detached = &mut self.nodes[node].detached;
        let known = detached.iter().position(|(known, _)| *known == owner);
        match (held && !active, known) {
            (true, None) => detached.push((owner, now)),
            (false, Some(at)) => {
                detached.swap_remove(at);
            }
            (true, Some(_)) | (false, None) => {}
        }
    }

    fn slow_leave(&self, node: usize, owner: usize, took: Duration) -> Violation {
        let who = self.table.owners[owner].node;
        let what = format!("peer={who} since={took:.2?}");
        violation("V7", "slow-goodbye", node, what)
    }

    pub(super) fn sent(
        &mut self,
        node: usize,
        to: SocketAddr,
        bytes: &[u8],
        is_stream: bool,
        cluster: Option<&Cluster>,
        now: Moment,
    ) -> Result<(), Violation> {
        if is_stream {
            return traffic::fits(node, bytes, FRAME_BYTES_MAX, "frame");
        }
        let is_to_member = self.is_member_address(node, to);
        self.traffic.sent(node, to, bytes, is_to_member, cluster, now)
    }

    /// A node opens a stream.
    pub(crate) fn dialed(&mut self, node: usize, now: Moment) {
        self.nodes[node].dialed_at = now;
    }

    /// A datagram is about to be handed to a core.
    pub(crate) fn received(&mut self, node: usize, from: SocketAddr, bytes: usize) {
        if !self.is_member_address(node, from) {
            self.traffic.received(node, from, bytes);
        }
    }

    /// Whether a member of `node` has or had `addr`. Clones pass: no node lists its own twin.
    fn is_member_address(&self, node: usize, addr: SocketAddr) -> bool {
        if self.has_clones {
            return true;
        }
        index_of(addr).is_some_and(|at| self.nodes[node].member_addresses.contains(&at))
    }

    pub(super) fn fault(&mut self, index: usize, begins: bool, now: Moment) {
        self.is_forming = false;
        let was_undisturbed = self.conditions.is_undisturbed();
        if let Some(timed) = self.plan.faults.get(index)
            && self.conditions.is_active(index) != begins
        {
            self.paths.fault(&timed.fault, begins, now);
        }
        self.conditions.fault(index, begins, now);
        if self.conditions.is_undisturbed() && was_undisturbed {
            return;
        }
        self.measurements.disturbed();
        self.staleness.disturbed();
        if !begins || !self.conditions.is_alone(index) {
            return;
        }
        let Some(timed) = self.plan.faults.get(index) else { return };
        match &timed.fault {
            Fault::Pause { node } if self.table.is_judged(*node) => {
                self.departs(self.table.viewers[*node].owner, Departure::Pause, now);
            }
            Fault::Partition(partition @ Partition::Split(groups)) => {
                let sides = partition.sides(self.plan.nodes);
                let size_of = |side: usize| sides.iter().filter(|other| **other == side).count();
                // The largest side counts as the cluster, from which the others vanish.
                let cluster = (0..=groups.len()).max_by_key(|side| size_of(*side));
                self.measurements.sides.clone_from(&sides);
                for owner in 0..self.table.owners.len() {
                    let it = &self.table.owners[owner];
                    if it.standing == Standing::Member && Some(sides[it.node]) != cluster {
                        self.departs(owner, Departure::Partition, now);
                    }
                }
            }
            _ => {}
        }
    }

    /// Called when the faults are repaired. With a core, only its nodes count from this moment.
    pub(crate) fn healed(&mut self, now: Moment) {
        self.healed_at = Some(now);
        self.conditions.healed(self.plan.core.is_some(), now);
        if let Some(core) = self.plan.core.clone() {
            self.measurements.disturbed();
            self.staleness.disturbed();
            self.table.restrict(&core, now);
        }
        self.note_agreement(now);
    }

    pub(super) fn check_all(
        &mut self,
        nodes: &[NodeView<'_>],
        now: Moment,
    ) -> Result<(), Violation> {
        self.check_probes(nodes)?;
        self.check_reconnects(nodes, now)?;
        self.check_addresses(nodes, now)?;
        self.check_retention(nodes, now)?;
        let late = self.measurements.overdue(now).next();
        if let Some((owner, age)) = late {
            return Err(self.slow_leave(self.table.owners[owner].node, owner, age));
        }
        self.check_time_limits(nodes, now)
    }

    /// Checks the rules that limit how long something may stay wrong.
    fn check_time_limits(&mut self, nodes: &[NodeView<'_>], now: Moment) -> Result<(), Violation> {
        self.check_one_cluster(nodes, now)?;
        self.check_agreement(nodes, now)?;
        if !self.watched.contains("V5") && self.is_any_pair_watched(now) {
            self.watched.insert("V5");
        }
        if self.is_overdue_watched(now) {
            self.watched.insert("V1");
        }
        self.check_overdue(nodes, now)
    }

    /// Checks the answer to a client that asked `node` for a topic.
    pub(crate) fn lookup(
        &mut self,
        node: usize,
        topic: &str,
        cluster: &Cluster,
    ) -> Result<(), Violation> {
        self.nodes[node].answered.check(node, topic, cluster)
    }

    pub(super) fn finish(
        &mut self,
        nodes: &[NodeView<'_>],
        now: Moment,
        stats: &Stats,
    ) -> Result<(), Violation> {
        self.check_one_cluster(nodes, now)?;
        self.check_agreement(nodes, now)?;
        self.check_idle(stats, now)
    }

    /// The share of pairs of running nodes in which one knows everything about the other.
    pub(crate) fn agreement(&self) -> f64 {
        self.table.agreement()
    }

    /// Writes the measurements so far into `stats`, however the run ended.
    pub(crate) fn measured(&mut self, now: Moment, stats: &mut Stats) {
        self.end_measurements(now);
        let after = |at: Option<Moment>| Some(at?.since(self.healed_at?));
        stats.members_agreed = after(self.members_agreed);
        stats.lookups_agreed = after(self.lookups_agreed);
        stats.joined_ms = std::mem::take(&mut self.measurements.joined_ms);
        stats.gone_ms = std::mem::take(&mut self.measurements.gone_ms);
        stats.renewals = self.traffic.renewals;
        stats.false_downs = self.false_downs;
        stats.idle_bytes = self.idle(stats, now).map_or(0.0, |(average, _)| average);
        stats.evidence.idle_seconds = self.idle_seconds(stats, now);
        let watched = self.watched.iter().map(|rule| (*rule).to_owned());
        stats.watched = watched.collect();
    }

    /// The node that has this id, or had it last.
    pub(crate) fn node_of(&self, id: NodeId) -> Option<usize> {
        self.table.find(id).map(|owner| self.table.owners[owner].node).filter(|at| *at != NOBODY)
    }

    /// The same as text, for violations.
    fn name(&self, id: NodeId) -> String {
        self.node_of(id).map_or_else(|| format!("unknown-{id}"), |node| node.to_string())
    }
}

#[cfg(test)]
mod tests;
