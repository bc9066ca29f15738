//! The rules F1 to F4, for nodes that are away for longer than their `forget_after`.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_executor::{Executor, Host as _};
use grapevine_gossip::NodeId;
use grapevine_hooks::sometimes;
use grapevine_replication::{Chapter, Config, RemoteSettings, Report, Role};

use super::Result;
use crate::broker::Brokers;
use crate::broker::absences::Sighting;
use crate::broker::replication::readable;
use crate::oracle::violation;
use crate::plan::Fault;
use crate::world::{World, nanos};

/// Time in which a replicator follows gossip, and closes a silent stream.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(5);

/// By how much a node's count of an absence may differ from that of the rules. Nodes count whole
/// seconds, and the rules take samples.
const TOLERANCE: Duration = Duration::from_secs(2);

/// Time in which all nodes notice that a machine has vanished, also after a partition.
const NOTICED_WITHIN: Duration = Duration::from_secs(20);

/// Time in which a node learns the `forget_after` of a new member. It asks once a second.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(2);

/// Most nodes for which F2 is checked. Each keeps a table of all others.
const VIEWERS_MAX: usize = 16;

/// The absent nodes that one node waits for.
struct Awaited {
    /// Those that its lookups count as unreachable.
    by_gossip: BTreeSet<NodeId>,
    /// `None` without replication.
    by_replicator: Option<BTreeSet<NodeId>>,
}

impl World<'_> {
    /// Checks F1 to F3. This is called every [`CHECK_PERIOD`](crate::world::CHECK_PERIOD).
    pub(in crate::world) fn check_absences(&mut self) -> Result {
        if self.brokers.as_ref().is_none_or(|b| b.plan.forget_after.is_none()) {
            return Ok(());
        }
        let running = Vec::from_iter(
            (0..self.nodes.len())
                .filter(|it| self.nodes[*it].is_up() && !self.nodes[*it].is_in_other_cluster),
        );
        self.with_brokers(|world, b| {
            for &index in &running {
                b.absences.note_running(world.nodes[index].id, world.now);
            }
            for &index in &running {
                world.check_absences_at(b, index)?;
            }
            Ok(())
        })
    }

    fn check_absences_at(&self, b: &mut Brokers, index: usize) -> Result {
        let Some(cluster) = &self.nodes[index].cluster else { return Ok(()) };
        let absent = self.on_machine(b, index, |it| it.replicator().absent_nodes(it.now().mono));
        let awaited = Awaited {
            by_gossip: cluster.membership().absences().awaited().map(|it| it.node).collect(),
            by_replicator: absent.map(|all| all.into_iter().map(|it| it.node).collect()),
        };
        self.waits_no_longer(b, index, &awaited)?;
        if index < VIEWERS_MAX {
            self.note_sightings(b, index);
            self.waits_long_enough(b, index, &awaited)?;
        }
        self.holds_old_replicas_back(b, index)?;

        let waits_for_none = awaited.by_replicator.is_some_and(|it| it.is_empty());
        let has_met_others = b.absences.seen_by(index).next().is_some();
        if b.plan.has_safety && waits_for_none && has_met_others && b.streams.of(index).is_empty() {
            sometimes!("alone_with_safety");
        }
        self.review_deletions(b, index);
        Ok(())
    }

    /// Lets a node that misses no other one drop its old deletions, as in
    /// `src/node/cluster_settings/horizon.rs`. R15 and R16 find one that is dropped too early.
    fn review_deletions(&self, b: &mut Brokers, index: usize) {
        let Some(deleted_at) = b.requests.first_deletion_at() else { return };
        let config = Config { forget_after: b.plan.forget_after_at(index), ..Config::default() };
        let is_old = self.now > deleted_at + nanos(config.forget_after);
        let cluster = self.nodes[index].cluster.as_ref();
        let misses_member = b.hosts[index].has_few_partners()
            && cluster.is_some_and(|it| it.membership().absences().awaited().next().is_some());
        self.on_machine(b, index, |machine| {
            if !is_old
                || misses_member
                || machine.replicator().misses_expected_node(machine.now().mono)
            {
                return;
            }
            if !machine.replicator().forgotten_nodes(machine.now().mono).is_empty() {
                sometimes!("deletion_outlasts_forget_after");
            }
            let executor = Executor::new(machine);
            if let Some(horizon) = executor.review_settings(config.deletions_kept_for()) {
                _ = executor.merge_settings(RemoteSettings { entries: Vec::new(), horizon });
            }
        });
    }

    fn note_sightings(&self, b: &mut Brokers, viewer: usize) {
        let Some(cluster) = &self.nodes[viewer].cluster else { return };
        for &node in cluster.membership().active().keys() {
            b.absences.note_listed(viewer, node, self.now);
            let Some(index) = self.index_of_id(node) else { continue };
            let needs_no_stream = !b.is_replicated() || b.hosts[viewer].has_few_partners();
            let has_stream = needs_no_stream || b.streams.is_open(viewer, index);
            if self.nodes[index].is_up() && has_stream && self.network.connects(viewer, index) {
                let sighting = Sighting {
                    index,
                    machine: b.hosts[index].machine,
                    moves: self.nodes[index].moves,
                    met_at: self.now,
                    reached_at: self.now,
                    contact: (self.now, self.now),
                    listed_at: self.now,
                };
                b.absences.note_reached(viewer, node, sighting);
            }
        }
    }

    /// F1: no node waits for one that has not run for its `forget_after`.
    fn waits_no_longer(&self, b: &Brokers, viewer: usize, awaited: &Awaited) -> Result {
        for &node in awaited.by_gossip.iter().chain(awaited.by_replicator.iter().flatten()) {
            let (Some(index), Some(ran_at)) =
                (self.oracle.views.node_of(node), b.absences.ran_at(node))
            else {
                continue;
            };
            // A node that was not there to see the end may count from its own start.
            let since = ran_at.max(b.hosts[viewer].up_since).max(self.disturbed_until(ran_at));
            let most = b.plan.forget_after_at(index) + NOTICED_WITHIN;
            if self.now > since.saturating_add(nanos(most)) {
                let gone = Duration::from_nanos(self.now - ran_at);
                let by = if awaited.by_gossip.contains(&node) { "gossip" } else { "replication" };
                let what = format!("peer={index} id={node} by={by} gone={gone:.1?} most={most:?}");
                return Err(violation("F1", "stops-waiting", viewer, what));
            }
        }
        Ok(())
    }

    /// The end of the last lasting fault that has begun by now, if that is after `since`. A node
    /// may first hear of another one when such a fault has ended.
    pub(super) fn disturbed_until(&self, since: u64) -> u64 {
        let heal = self.plan.heal_at.map_or(u64::MAX, nanos);
        let lasting = self.plan.faults.iter().filter(|timed| {
            nanos(timed.at) <= self.now
                && (timed.fault.may_divide() || matches!(timed.fault, Fault::Pause { .. }))
        });
        let ends = lasting.map(|it| it.lasts.map_or(heal, |lasts| nanos(it.at + lasts).min(heal)));
        ends.fold(since, u64::max)
    }

    /// F2: a node waits for one that it has reached until that one's `forget_after` is over.
    fn waits_long_enough(&self, b: &Brokers, viewer: usize, awaited: &Awaited) -> Result {
        for (node, seen) in b.absences.seen_by(viewer) {
            let place = &self.nodes[seen.index];
            let Some(by) = self.who_gave_up(b, viewer, (node, seen), awaited) else { continue };
            let gone = Duration::from_nanos(self.now - seen.reached_at);
            let mut least = b.plan.forget_after_at(seen.index);
            if seen.reached_at < seen.met_at + nanos(ANNOUNCED_WITHIN) {
                // The node may have gone before it could answer. The viewer's own time holds then.
                least = least.min(b.plan.forget_after_at(viewer));
            }
            if gone + TOLERANCE < least {
                let what = format!("peer={} id={node} by={by} gone={gone:.1?}", seen.index);
                return Err(violation("F2", "waits-long-enough", viewer, what));
            }
            if place.id == node && place.is_up() && !self.network.connects(viewer, seen.index) {
                sometimes!("partition_outlasts_forget_after");
            } else {
                sometimes!("absence_outlasts_forget_after");
            }
        }
        Ok(())
    }

    /// The part of `viewer` that no longer waits for a missing node, if only time can be the cause.
    fn who_gave_up(
        &self,
        b: &Brokers,
        viewer: usize,
        (node, seen): (NodeId, Sighting),
        awaited: &Awaited,
    ) -> Option<&'static str> {
        // A node that starts or resumes, and stops at once, is listed only between two samples.
        let resumed_at = self.nodes[viewer].resumed_at.max(self.nodes[seen.index].resumed_at);
        let returned_at = resumed_at.max(b.hosts[seen.index].up_since);
        if self.now <= seen.listed_at.max(returned_at) + nanos(FOLLOWS_WITHIN) {
            return None;
        }
        // A new node at the same address takes the place of the old one at once.
        let place = &self.nodes[seen.index];
        let has_successor = place.id != node;
        let has_left = self.nodes[viewer].cluster.as_ref()?.membership().left().contains_key(&node);
        let is_excused = has_left || has_successor && place.moves == seen.moves;
        if !is_excused && !awaited.by_gossip.contains(&node) {
            return Some("gossip");
        }

        let has_operator = b.workers.is_none() && (b.plan.procedures || b.plan.operations > 0.0);
        // Without replicas, only gossip knows all members.
        let is_excused = b.most_replicas() == 1
            || b.absences.has_drained(node)
            || has_operator && b.dead_ids.contains(&node)
            || has_successor && b.hosts[seen.index].machine == seen.machine
            || !has_successor && b.streams.is_open(viewer, seen.index);
        (!is_excused && !awaited.by_replicator.as_ref()?.contains(&node)).then_some("replication")
    }

    /// Finds the replicas that a node which starts must hold back, and checks F3 for them.
    pub(super) fn check_return(&self, b: &mut Brokers, index: usize) -> Result {
        b.hosts[index].old_chapters.clear();
        let away = Duration::from_nanos(self.now - b.hosts[index].down_since);
        let is_back = b.absences.ran_at(self.nodes[index].id).is_some();
        // The process may end before the next sample.
        b.absences.note_running(self.nodes[index].id, self.now);
        if !is_back || away < b.plan.forget_after_at(index) + TOLERANCE {
            return Ok(());
        }
        sometimes!("return_after_forget_after");
        // No other node can have finished the messages that have no replicas.
        let is_old = |it: &Report| it.factor > 1 && !it.replica_nodes.is_empty();
        let reports = self.on_machine(b, index, |it| it.replicator().report()).unwrap_or_default();
        b.hosts[index].old_chapters =
            reports.into_iter().filter(is_old).map(|it| it.chapter).collect();
        self.holds_old_replicas_back(b, index)
    }

    /// F3: a node delivers an old replica only when another node or an operator has said so.
    fn holds_old_replicas_back(&self, b: &mut Brokers, index: usize) -> Result {
        // After the healing, the operator asks for all that is held back.
        if b.hosts[index].old_chapters.is_empty() || self.is_healed {
            return Ok(());
        }
        let is_known_elsewhere = |chapter: &Chapter| {
            let others = b.hosts.iter().enumerate().filter(|(other, _)| *other != index);
            let mut replicators = others.filter_map(|(_, it)| it.process.as_ref()?.replicator());
            replicators.any(|it| it.state(chapter).is_some())
        };
        let mut old = b.hosts[index].old_chapters.clone();
        old.retain(|chapter| !is_known_elsewhere(chapter));

        let reports = self.on_machine(b, index, |it| it.replicator().report()).unwrap_or_default();
        for report in reports.iter().filter(|it| it.finished < it.records) {
            if !old.contains(&report.chapter) {
                continue;
            }
            if report.role == Role::Primary {
                let what = format!("chapter={} finished={}", report.chapter, report.finished);
                return Err(violation("F3", "held-back", index, what));
            }
            sometimes!("old_replica_held_back");
        }
        b.hosts[index].old_chapters = old;
        Ok(())
    }

    /// F4: under `safety`, a node that is alone acknowledges only what another disk has.
    pub(super) fn is_not_alone(&self, b: &Brokers, index: usize, numbers: &[u64]) -> Result {
        let others = || (0..self.nodes.len()).filter(move |other| *other != index);
        let reaches =
            |other: usize| b.streams.is_open(index, other) && self.network.connects(index, other);
        if !b.plan.has_safety || others().any(reaches) {
            return Ok(());
        }
        let is_cluster_of_one = others().all(|other| {
            self.nodes[other].starts == 0 || b.absences.has_drained(self.nodes[other].id)
        });
        for &number in numbers.iter().filter(|it| b.replica_ledger.needs_replica(**it)) {
            let has_it = |other: usize| {
                readable(&b.hosts[other].store).iter().any(|(_, found)| *found == number)
            };
            let is_finished = b.requests.was_emptied_at(index, number);
            if !is_cluster_of_one && !is_finished && !others().any(has_it) {
                return Err(violation("F4", "never-alone", index, format!("message={number}")));
            }
        }
        Ok(())
    }
}
