//! Checks the rules about all nodes, each half second. Most limit how long something stays wrong.

use std::time::Duration;

use grapevine_gossip::ProducerId;
use grapevine_gossip::audit::Touched;
use grapevine_gossip::cluster::Cluster;
use grapevine_protocol::Moment;

use super::limits::{PAUSE_AFTER_STALL, TimeLimits};
use super::table::{Cell, Owner, Standing};
use super::{Views, lookups, traffic};
use crate::oracle::violation;
use crate::outcome::{Stats, Violation};
use crate::plan::{Fault, Knobs};
use crate::world::NodeView;

/// Seconds after an agreement that are not idle yet, because the last update still spreads.
const IDLE_AFTER_S: usize = 3;

/// Fewer idle seconds than this are too few for an average.
const IDLE_S_MIN: usize = 5;

/// Seconds after the start in which the cluster forms.
const SETTLING_S: usize = 10;

/// First idle seconds in which heirs may still release names. Later releases count as idle traffic.
const RELEASING_S: usize = 12;

/// Time limits, and the time to which they apply.
#[derive(Clone, Copy)]
struct Deadlines<'a> {
    limits: &'a TimeLimits,
    from: Moment,
    now: Moment,
}

impl Views {
    /// V9: a node that lists members probes them.
    pub(super) fn check_probes(&self, nodes: &[NodeView<'_>]) -> Result<(), Violation> {
        for (at, node) in nodes.iter().enumerate() {
            let Some(cluster) = node.cluster.filter(|_| !self.nodes[at].has_stopped) else {
                continue;
            };
            let membership = cluster.membership();
            if !membership.active().is_empty() && !membership.has_left() && !membership.is_probing()
            {
                let what = format!("members={}", membership.active().len());
                return Err(violation("V9", "inert", at, what));
            }
        }
        Ok(())
    }

    /// V9: a node without members tries those that are down, even if the network is bad.
    pub(super) fn check_reconnects(
        &mut self,
        nodes: &[NodeView<'_>],
        now: Moment,
    ) -> Result<(), Violation> {
        let most = self.limits.reconnect;
        for (at, node) in nodes.iter().enumerate() {
            let known = &mut self.nodes[at];
            let cluster = node.cluster.filter(|cluster| {
                cluster.membership().active().is_empty()
                    && !cluster.membership().has_left()
                    && !known.has_stopped
                    && !node.is_paused
            });
            let Some(cluster) = cluster.filter(|it| !it.membership().down().is_empty()) else {
                known.alone_since = None;
                continue;
            };
            let since = *known.alone_since.get_or_insert(now);
            let since = since.max(known.dialed_at).max(self.conditions.fast_at());
            let age = now.since(since);
            if age > most && !self.conditions.is_slow() && cluster.sizes().outbound == 0 {
                let what = format!("members=0 since={age:.1?} most={most:?}");
                return Err(violation("V9", "gave-up", at, what));
            }
        }
        Ok(())
    }

    /// L2: while all is calm, a node advertises the address that its machine has.
    pub(super) fn check_addresses(
        &self,
        nodes: &[NodeView<'_>],
        now: Moment,
    ) -> Result<(), Violation> {
        let Some(since) = self.conditions.steady_since() else { return Ok(()) };
        for (at, node) in nodes.iter().enumerate().filter(|(at, _)| self.table.is_judged(*at)) {
            let Some(advertised) = node.cluster.map(|it| it.membership().me().addr) else {
                continue;
            };
            if advertised != node.addr && now.since(since) > self.limits.content {
                let what = format!("advertises={advertised} has={}", node.addr);
                return Err(violation("L2", "old-address", at, what));
            }
        }
        Ok(())
    }

    /// V6: nodes forget the node states of dead owners.
    pub(super) fn check_retention(
        &mut self,
        nodes: &[NodeView<'_>],
        now: Moment,
    ) -> Result<(), Violation> {
        // A node that is stopped or slow forgets nothing. Afterwards it needs some time.
        let Some(steady_since) = self.conditions.steady_since() else { return Ok(()) };
        if now.since(steady_since) <= PAUSE_AFTER_STALL {
            return Ok(());
        }
        for (at, node) in nodes.iter().enumerate() {
            let Some(cluster) = node.cluster.filter(|_| !self.nodes[at].has_stopped) else {
                continue;
            };
            let owners = &self.table.owners;
            self.nodes[at].detached.retain(|&(owner, _)| {
                let id = owners[owner].id;
                let replica = cluster.catalogue().remote_state(id);
                replica.is_some() && !cluster.membership().active().contains_key(&id)
            });
            for &(owner, since) in &self.nodes[at].detached {
                self.check_detached(at, owner, since, steady_since, now)?;
            }
        }
        Ok(())
    }

    fn check_detached(
        &self,
        at: usize,
        owner: usize,
        since: Moment,
        steady_since: Moment,
        now: Moment,
    ) -> Result<(), Violation> {
        let broken = |name, age: Duration, most: Duration| {
            let who = named(self.table.owners[owner].node);
            let what = format!("owner={who} since={age:.1?} most={most:?}");
            Err(violation("V6", name, at, what))
        };
        let age = now.since(since);
        if age > self.limits.retention {
            return broken("never-forgotten", age, self.limits.retention);
        }
        // A node must forget an owner that left soon after another node knows of it.
        let Some(left_at) = self.table.owners[owner].left_at else { return Ok(()) };
        let epoch = self.table.owners[owner].epoch;
        let is_leave_known = (0..self.nodes.len()).any(|other| {
            self.table.is_judged(other) && self.nodes[other].left.contains(&(owner, epoch))
        });
        let age = now.since(since.max(left_at).max(steady_since).max(self.incarnations_changed_at));
        let most = self.limits.agreement;
        if is_leave_known && self.table.is_judged(at) && self.is_judgeable() && age > most {
            return broken("kept-after-leaving", age, most);
        }
        Ok(())
    }

    /// Whether the links are good and no faults remain outside the core.
    fn is_judgeable(&self) -> bool {
        self.conditions.has_good_links() && !self.conditions.is_core_healed()
    }

    /// L1: all nodes agree after the healing.
    pub(super) fn check_agreement(
        &self,
        nodes: &[NodeView<'_>],
        now: Moment,
    ) -> Result<(), Violation> {
        let Some(age) = self.agreement_due_for(now).filter(|_| self.lookups_agreed.is_none())
        else {
            return Ok(());
        };
        // Only nodes that are wrong at this moment are blamed.
        let wrong = (0..nodes.len()).filter(|&at| self.table.is_judged(at));
        let wrong = wrong.filter(|&at| !self.table.is_right(at));
        for at in wrong {
            for owner in 0..self.table.owners.len() {
                if let Some(what) = self.what_is_wrong(at, owner) {
                    let what = format!("{what} since={age:.1?}");
                    return Err(violation("L1", "disagreement", at, what));
                }
            }
        }
        Ok(())
    }

    /// The time that the nodes have had to agree after the healing, if that is more than enough.
    pub(super) fn agreement_due_for(&self, now: Moment) -> Option<Duration> {
        let from = self.healed_at?.max(self.incarnations_changed_at).max(self.conditions.fast_at());
        let links = if self.conditions.has_good_links() { 1 } else { 3 };
        Some(now.since(from)).filter(|age| *age > self.limits.agreement * links)
    }

    fn what_is_wrong(&self, at: usize, index: usize) -> Option<String> {
        let owner = &self.table.owners[index];
        let cell = self.table.cell(at, index)?;
        let who = named(owner.node);
        match owner.standing {
            Standing::Member if cell.epoch.is_none() => Some(format!("peer={who} listed=no")),
            Standing::Member if cell.epoch != Some(owner.epoch) => {
                let listed = cell.epoch.unwrap_or_default();
                let epoch = owner.epoch;
                Some(format!("peer={who} listed={listed} epoch={epoch}"))
            }
            Standing::Member if cell.shown != owner.head => {
                Some(format!("owner={who} ver={} written={}", cell.ver, owner.ver))
            }
            Standing::Gone if cell.epoch.is_some() => {
                Some(format!("peer={who} listed=though-gone"))
            }
            Standing::Member | Standing::Gone | Standing::Any => None,
        }
    }

    /// Whether it has been calm for so long that something could be overdue.
    pub(super) fn is_overdue_watched(&self, now: Moment) -> bool {
        let least = self.limits.content.min(self.limits.join).min(self.limits.ghost);
        self.conditions.has_good_links()
            && self.conditions.steady_since().is_some_and(|since| now.since(since) > least)
    }

    /// V1, V2, L2 and L3: nothing stays wrong for long between two nodes that no fault touches.
    pub(super) fn check_overdue(
        &self,
        nodes: &[NodeView<'_>],
        now: Moment,
    ) -> Result<(), Violation> {
        if self.table.is_current() {
            return Ok(());
        }
        let calm_since = self.conditions.steady_since().filter(|_| self.is_overdue_watched(now));
        for at in (0..nodes.len()).filter(|&at| self.table.is_judged(at)) {
            if self.table.is_right(at) {
                continue;
            }
            let started = self.table.viewers[at].since;
            for (index, owner) in self.table.owners.iter().enumerate() {
                let Some(cell) = self.table.cell(at, index) else { continue };
                if let Some(since) = calm_since {
                    let deadlines =
                        Deadlines { limits: &self.limits, from: since.max(started), now };
                    self.check_cell(nodes, at, owner, cell, deadlines)?;
                } else if let Some(since) = self.untouched_since(nodes, at, owner, cell) {
                    let limits = &self.limits_beside_faults;
                    let from = since.max(started).max(cell.listed_at);
                    self.check_cell(nodes, at, owner, cell, Deadlines { limits, from, now })?;
                }
            }
        }
        Ok(())
    }

    /// Since when node `at` has needed nothing that a fault touches to be right about `owner`.
    fn untouched_since(
        &self,
        nodes: &[NodeView<'_>],
        at: usize,
        owner: &Owner,
        cell: Cell,
    ) -> Option<Moment> {
        match owner.standing {
            // A node notices silence by itself.
            Standing::Gone => self.paths.untouched_since(at, at),
            Standing::Member => {
                let since = self.paths.untouched_since(at, owner.node)?;
                // Only a third node can introduce a new process, and faults may touch that one.
                let has_met = cell.epoch == Some(owner.epoch)
                    || nodes[at].cluster?.membership().is_down(owner.id, owner.epoch);
                (has_met && owner.is_admitted).then_some(since)
            }
            Standing::Any => None,
        }
    }

    /// Since when a seed has run through which `node` can join.
    fn seed_since(&self, node: usize) -> Option<Moment> {
        let seeds = self.plan.seeds.iter().filter(|&&seed| seed != node);
        let seeds = seeds.filter_map(|&seed| self.table.viewers.get(seed));
        seeds.filter(|seed| seed.runs).map(|seed| seed.since).min()
    }

    fn check_cell(
        &self,
        nodes: &[NodeView<'_>],
        at: usize,
        owner: &Owner,
        cell: Cell,
        deadlines: Deadlines<'_>,
    ) -> Result<(), Violation> {
        let Deadlines { limits, from, now } = deadlines;
        let who = || named(owner.node);
        let overdue = |since: Moment, most: Duration| {
            let age = now.since(since.max(from));
            (age > most).then_some(age)
        };
        match owner.standing {
            Standing::Gone if cell.epoch.is_some() => {
                let Some(age) = overdue(owner.since, limits.ghost) else { return Ok(()) };
                let what = format!("peer={} since={age:.1?} most={:?}", who(), limits.ghost);
                Err(violation("L2", "ghost", at, what))
            }
            Standing::Member if cell.epoch != Some(owner.epoch) => {
                // Nodes with empty disks can only meet through a seed.
                let Some(seed_since) = self.seed_since(owner.node) else { return Ok(()) };
                let since = owner.since.max(cell.listed_at).max(seed_since);
                let (rule, name, most) = if owner.is_admitted {
                    ("L2", "lost-member", limits.member)
                } else {
                    ("L3", "exile", limits.join)
                };
                let Some(age) = overdue(since, most) else { return Ok(()) };
                let what = format!("peer={} since={age:.1?} most={most:?}", who());
                Err(violation(rule, name, at, what))
            }
            Standing::Member if cell.shown != owner.head => {
                let listed = cell.listed_at.max(owner.since);
                let since = if cell.ver == owner.ver {
                    cell.shown_at
                } else {
                    owner.written_after(cell.ver).unwrap_or(cell.shown_at)
                };
                let since = since.max(listed);
                let Some(age) = overdue(since, limits.content) else { return Ok(()) };
                let own = nodes.get(owner.node).and_then(|it| it.cluster);
                let (is_phantom, key) = different_key(owner, nodes[at].cluster, own);
                let what = format!("owner={} key={key} since={age:.1?} ver={}", who(), cell.ver);
                if is_phantom {
                    Err(violation("V1", "phantom", at, what))
                } else {
                    Err(violation("V2", "lost-producer", at, what))
                }
            }
            Standing::Member | Standing::Gone | Standing::Any => Ok(()),
        }
    }

    /// Notes a node's own writes that release a name. They are changes, so their time is not idle.
    pub(super) fn note_releases(&mut self, own: &Touched, now: Moment) {
        let mut names = own.touches.iter().filter(|touch| touch.key.producer == ProducerId::NAMES);
        if names.any(|touch| touch.after.as_ref().is_some_and(|entry| entry.value.is_none())) {
            // The broadcast may last into the next second.
            let second = (now.as_nanos() / 1_000_000_000) as usize;
            self.releases.extend([second, second + 1]);
        }
    }

    /// Average bytes per node and second in idle seconds, and the number of such seconds so far.
    pub(super) fn idle(&self, stats: &Stats, now: Moment) -> Option<(f64, usize)> {
        let idle = self.idle_seconds(stats, now);
        let bytes: f64 = idle.iter().map(|at| f64::from(stats.bytes_by_second[*at])).sum();
        (!idle.is_empty()).then(|| (bytes / idle.len() as f64, idle.len()))
    }

    /// The seconds of the run in which nothing changed.
    pub(super) fn idle_seconds(&self, stats: &Stats, now: Moment) -> Vec<usize> {
        let plan = &self.plan;
        let second = |at: Moment| (at.as_nanos() / 1_000_000_000) as usize;
        let first = plan.faults.first().map_or(plan.end, |fault| fault.at);
        let until = second(now);
        let before = if plan.workload.churn == 0.0 { first.as_secs() as usize } else { 0 };
        let before = before.min(until);
        // Idle time begins again after the last start or end of a process.
        let agreed = self.lookups_agreed.filter(|_| plan.core.is_none());
        let from = agreed.map(|at| second(at.max(self.incarnations_changed_at)) + IDLE_AFTER_S);
        let idle = (0..stats.bytes_by_second.len()).filter(|&at| {
            let is_release = |from| at < from + RELEASING_S && self.releases.contains(&at);
            (SETTLING_S..before).contains(&at)
                || from.is_some_and(|from| (from..until).contains(&at) && !is_release(from))
        });
        idle.collect()
    }

    /// B3: nodes send little while nothing happens.
    pub(super) fn check_idle(&self, stats: &Stats, now: Moment) -> Result<(), Violation> {
        let Some((average, seconds)) = self.idle(stats, now) else { return Ok(()) };
        let plan = &self.plan;
        let most = traffic::idle_bytes_max(plan.nodes);
        let is_usual = plan.knobs == Knobs::default()
            && self.conditions.is_clear()
            && !self.has_clones
            && !plan.faults.iter().any(|timed| delays_for_long(&timed.fault));
        if is_usual && seconds >= IDLE_S_MIN && plan.broker.is_none() && average > most {
            let what = format!("bytes={average:.0} most={most:.0} seconds={seconds}");
            return Err(violation("B3", "talkative", 0, what));
        }
        Ok(())
    }
}

/// A key in which a remote state differs from its owner's state, and whether only the former has
/// it.
fn different_key(owner: &Owner, viewer: Option<&Cluster>, own: Option<&Cluster>) -> (bool, String) {
    let held = viewer.and_then(|cluster| cluster.catalogue().remote_state(owner.id));
    let own = own.map(|cluster| cluster.catalogue().own());
    let held = held.filter(|replica| replica.is_shown()).map(|replica| &replica.node_state);
    match (held, own) {
        (Some(held), Some(own)) => {
            lookups::difference(held, own).unwrap_or((false, "none".to_owned()))
        }
        _ => (false, "all".to_owned()),
    }
}

/// Whether old datagrams may arrive in idle seconds, where nodes answer them.
fn delays_for_long(fault: &Fault) -> bool {
    let Fault::Link { link, .. } = fault else { return false };
    link.reorder > 0.0 && link.reorder_by > Duration::from_secs(IDLE_AFTER_S as u64)
}

/// The number of a node as text, or `unknown`.
fn named(node: usize) -> String {
    if node == super::NOBODY { "unknown".to_owned() } else { node.to_string() }
}
