//! Reports and metrics about this node's replicas, for `/replicas`, `/stats` and `/metrics`.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};
use grapevine_storage::{Finished, Position};

use super::Replicator;
use super::capacities::As;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState, Term};

/// A replica of this node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Report {
    /// The chapter.
    pub chapter: Chapter,
    /// What this node does with it.
    pub role: Role,
    /// The present term, which names the primary.
    pub term: Term,
    /// Whether this node still writes into it.
    pub is_open: bool,
    /// Whether this node was away for so long that other nodes may have forgotten the chapter. Then
    /// an operator must ask for its delivery.
    pub is_stale: bool,
    /// Whether this node is the primary, and delivers nothing because of a handover.
    pub is_suspended: bool,
    /// Number of records, finished ones included.
    pub records: u64,
    /// Records before this one are finished for all channels.
    pub finished: u64,
    /// Number of messages that lack replicas, if this node is the primary.
    pub under_replicated: u64,
    /// Number of unfinished messages that are damaged in this replica.
    pub damaged: u64,
    /// The replication factor.
    pub factor: usize,
    /// The other nodes that may have replicas.
    pub replica_nodes: BTreeMap<NodeId, RemoteReplica>,
}

/// A replica at another node, as far as this node knows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RemoteReplica {
    /// Whether there is a stream to the node.
    pub is_in_reach: bool,
    /// Number of records in the replica; `None` until the node reports it.
    pub records: Option<u64>,
}

/// How well the messages of a topic are replicated, as far as a node is their primary.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Summary {
    /// Smallest number of nodes that have all of an unfinished chapter.
    pub replicas_min: usize,
    /// Number of messages with fewer replicas than wanted.
    pub behind: u64,
}

/// The unfinished messages that a topic had stored before it got replicas.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unreplicated {
    messages: u64,
    factor: u8,
}

/// Counters of a node since its start.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Metrics {
    /// Failovers to this node because the primary was gone.
    pub failovers: u64,
    /// Failovers to this node because an operator asked for them.
    pub requested_failovers: u64,
    /// Chapters that another node has handed over to this one.
    pub handovers: u64,
    /// Bytes of records sent to make new replicas.
    pub repair_bytes: u64,
    /// Damaged messages that were fetched from another replica.
    pub repaired_messages: u64,
    /// Unfinished messages that were damaged in all their replicas.
    pub lost_messages: u64,
    /// Replicas that got another name, because another node had other records under theirs.
    pub diverged: u64,
    /// Messages that have reached this home after it had delivered without their node.
    pub late_messages: u64,
}

/// The unfinished messages that are damaged in this node's replicas.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct DamageSummary {
    /// Their number.
    pub messages: u64,
    /// Those of them that no node within reach could repair.
    pub unrepairable: u64,
}

/// Why messages have fewer replicas than wanted. The gravest cause comes last.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Shortage {
    /// They are being copied.
    Copying,
    /// They are from before the factor was raised, and in no chapter yet.
    Backlog,
    /// Their primary is gone, and no other node has taken its place yet.
    Failover,
    /// A node with replicas is away. It is replaced after this time.
    RepairIn(Duration),
    /// Too few nodes are in reach and have disk space.
    TooFewNodes,
}

impl Replicator {
    /// Counters since the start.
    pub const fn metrics(&self) -> Metrics {
        self.metrics
    }

    /// A summary of the chapters whose primary is this node, by topic. Topics without unfinished
    /// messages are left out.
    pub fn summaries(&self) -> BTreeMap<TopicName, Summary> {
        let mut all = BTreeMap::new();
        let delivered = self.replicas.iter().filter(|(_, replica)| replica.is_primary());
        for (chapter, replica) in
            delivered.filter(|(_, replica)| !replica.state().is_finished(replica.last()))
        {
            let replicas = replica.complete_replicas();
            let behind = self.under_replicated(chapter, replica);
            let new = Summary { replicas_min: replicas, behind: 0 };
            let summary = all.entry(chapter.topic.clone()).or_insert(new);
            summary.replicas_min = summary.replicas_min.min(replicas);
            summary.behind += behind;
        }
        for (topic, Unreplicated { messages, .. }) in &self.unreplicated {
            let behind = all.get(topic).map_or(0, |summary| summary.behind) + messages;
            all.insert(topic.clone(), Summary { replicas_min: 1, behind });
        }
        all
    }

    /// Notes how many unfinished messages of a topic are in no chapter, although its replication
    /// factor is `factor`.
    pub fn set_unreplicated(&mut self, topic: &TopicName, messages: u64, factor: u8) {
        if messages > 0 && factor > 1 && !mutant!(BacklogCountsAsReplicated) {
            self.unreplicated.insert(topic.clone(), Unreplicated { messages, factor });
        } else {
            self.unreplicated.remove(topic);
        }
    }

    /// The bytes that each in-sync replica lacks, of the chapters whose primary is this node.
    pub fn behind_bytes(&self) -> BTreeMap<NodeId, u64> {
        let mut behind = BTreeMap::new();
        for replica in self.replicas.values().filter(|replica| replica.is_primary()) {
            for &node in replica.in_sync() {
                let has = replica.end_at(node).unwrap_or_default();
                let is_needed =
                    replica.state().first_needed(has.seq, replica.end().seq) < replica.end().seq;
                let missing = if is_needed { replica.end().offset - has.offset } else { 0 };
                *behind.entry(node).or_default() += missing;
            }
        }
        behind
    }

    /// The damage in all replicas.
    pub fn damage(&self) -> DamageSummary {
        let mut all = DamageSummary::default();
        for (_, replica) in self.active_replicas() {
            let DamageSummary { messages, unrepairable } =
                replica.damage().summary(replica.state());
            all.messages += messages;
            all.unrepairable += unrepairable;
        }
        all
    }

    /// The first chapter with a replica after `chapter`, or the first of all.
    pub fn chapter_after(&self, chapter: Option<&Chapter>) -> Option<Chapter> {
        let after = chapter.map_or(Bound::Unbounded, Bound::Excluded);
        self.replicas.range((after, Bound::Unbounded)).next().map(|(chapter, _)| chapter.clone())
    }

    /// Number of unfinished messages in [stale](Report::is_stale) replicas. They may have been
    /// finished long ago, or no other node may have them.
    pub fn stale_messages(&self) -> u64 {
        let stale = self.active_replicas().filter(|(_, replica)| replica.is_stale());
        stale.map(|(_, replica)| replica.count_unfinished(0, replica.end().seq)).sum()
    }

    /// Whether any replica is [stale](Report::is_stale).
    pub fn has_stale_replicas(&self) -> bool {
        self.active_replicas().any(|(_, replica)| replica.is_stale())
    }

    /// All replicas, by chapter.
    pub fn report(&self) -> Vec<Report> {
        let reports = self.replicas.iter().map(|(chapter, replica)| {
            let others = replica.state().replica_nodes.iter().filter(|&&node| node != self.me);
            let replica_nodes = others.map(|&node| {
                let has = replica.end_at(node);
                let is_in_reach = self.streams.contains_key(&node);
                (node, RemoteReplica { is_in_reach, records: has.map(|end| end.seq) })
            });
            Report {
                chapter: chapter.clone(),
                role: replica.role(),
                term: replica.term(),
                is_open: replica.is_open(),
                is_stale: replica.is_stale(),
                is_suspended: replica.handover().is_suspended(),
                records: replica.end().seq,
                finished: replica.state().first_unfinished(0, replica.end().seq),
                under_replicated: match replica.role() {
                    Role::Primary => self.under_replicated(chapter, replica),
                    Role::Secondary | Role::Candidate => 0,
                },
                damaged: replica.damage().summary(replica.state()).messages,
                factor: self.factor_of(chapter, replica),
                replica_nodes: replica_nodes.collect(),
            }
        });
        reports.collect()
    }

    /// Number of nodes that have all records of a chapter below `end`, as far as known. `None`: the
    /// chapter is finished and forgotten.
    pub fn replica_count(&self, chapter: &Chapter, end: u64) -> Option<usize> {
        let replica = self.replicas.get(chapter)?;
        let others = replica.remote_ends();
        Some(
            usize::from(replica.state_file().is_on_disk())
                + others.filter(|(_, has)| has.seq >= end).count(),
        )
    }

    /// The same, with the replicas on absent nodes that are expected to return. These count only up
    /// to the replication factor, because the state also names nodes that have dropped theirs.
    pub fn replica_count_with_absent(
        &self,
        now: Moment,
        chapter: &Chapter,
        end: u64,
    ) -> Option<usize> {
        let known = self.replica_count(chapter, end)?;
        let replica = self.replicas.get(chapter)?;
        let absent = replica.state().replica_nodes.iter().filter(|node| {
            !self.streams.contains_key(node) && self.time_to_return(now, **node).is_some()
        });
        Some((known + absent.count()).min(self.factor_of(chapter, replica)).max(known))
    }

    /// The state of a chapter, and what this node does with it; `None` without a replica.
    pub fn state(&self, chapter: &Chapter) -> Option<(&ChapterState, Role)> {
        self.replicas.get(chapter).map(|replica| (replica.state(), replica.role()))
    }

    /// Where the log of this node's replica ends.
    pub fn end(&self, chapter: &Chapter) -> Option<Position> {
        self.replicas.get(chapter).map(Replica::end)
    }

    /// Whether no channel needs a record of this node's replica.
    pub fn is_finished(&self, chapter: &Chapter) -> bool {
        self.replicas.get(chapter).is_some_and(Replica::is_finished)
    }

    /// The known finished records of a chapter, by channel; `None` without a replica.
    pub fn finished(&self, chapter: &Chapter) -> Option<&Finished> {
        self.replicas.get(chapter).map(|replica| &replica.state().channels)
    }

    /// Number of unfinished or retained messages with too few replicas, as far as this node must
    /// report them.
    pub fn under_replicated_messages(&self) -> u64 {
        let backlogs = self.unreplicated.values().filter(|it| self.fitted(it.factor.into()) > 1);
        let unreplicated: u64 = backlogs.map(|it| it.messages).sum();
        let delivered = self.active_replicas().filter(|(_, replica)| replica.is_primary());
        let as_primary: u64 = delivered.map(|(id, it)| self.under_replicated(id, it)).sum();
        as_primary + self.messages_without_primary() + unreplicated
    }

    /// Whether any topic has messages from before its replication factor was raised from 1.
    pub(super) fn has_unreplicated_backlog(&self) -> bool {
        self.unreplicated.values().any(|backlog| backlog.messages > 0)
    }

    /// Number of replicated messages whose primary is out of reach, so that it cannot report them.
    fn messages_without_primary(&self) -> u64 {
        let orphans = self.replicas_without_primary();
        let replicated = orphans.filter(|(chapter, replica)| self.factor_of(chapter, replica) > 1);
        let needed = |replica: &Replica| {
            let end = replica.end().seq;
            replica.count_unfinished(0, end) + replica.state().count_retained(0, end)
        };
        replicated.map(|(_, replica)| needed(replica)).sum()
    }

    /// Number of such messages that no other node in reach has either.
    pub fn messages_awaiting_failover_only_here(&self) -> u64 {
        let only_here = self.replicas_without_primary().filter(|(chapter, replica)| {
            self.full_factor_of(chapter, replica) > 1
                && !replica.state().replica_nodes.iter().any(|it| self.streams.contains_key(it))
        });
        only_here.map(|(_, replica)| replica.count_unfinished(0, replica.end().seq)).sum()
    }

    fn replicas_without_primary(&self) -> impl Iterator<Item = (&Chapter, &Replica)> {
        self.active_replicas().filter(|(_, replica)| {
            let lacks_primary = match replica.role() {
                Role::Primary => false,
                Role::Candidate => !replica.was_handed_over(),
                Role::Secondary => {
                    !self.has_other_primary(replica)
                        || !self.streams.contains_key(&replica.term().primary)
                }
            };
            lacks_primary && !replica.is_stale()
        })
    }

    /// Number of unfinished messages that should have another replica and have none, in chapters
    /// whose primary is this node.
    pub fn messages_without_second_replica(&self) -> u64 {
        let delivered = self.active_replicas().filter(|(_, replica)| replica.is_primary());
        delivered.map(|(id, it)| on_fewer_nodes(it, self.factor_of(id, it).min(2))).sum()
    }

    /// The unfinished messages whose replicas are all in this node's zone, although the cluster has
    /// another one. They are by topic, and only those whose primary is this node.
    pub fn messages_in_one_zone(&self) -> BTreeMap<TopicName, u64> {
        let mut all = BTreeMap::new();
        let stays = |node| self.expects(node) && !self.liveness.is_draining(node);
        if !self.liveness.in_other_zones().any(stays) {
            return all;
        }
        for (chapter, replica) in self.replicas.iter().filter(|(_, it)| it.is_primary()) {
            // The newest records of an open chapter are only on their way.
            let is_on_its_way = replica.is_open()
                && replica.in_sync().iter().any(|node| self.is_healthy_elsewhere(*node));
            let end_in = |is_own_zone| {
                let ends = replica.remote_ends();
                let ends = ends.filter(|(it, _)| self.liveness.is_same_zone(*it) == is_own_zone);
                ends.map(|(_, end)| end.seq).max().unwrap_or(0)
            };
            let messages = replica.count_unfinished(end_in(false), end_in(true));
            let wants_zone =
                self.factor_of(chapter, replica) > 1 && self.may_leave_zone(&chapter.topic);
            if messages > 0 && wants_zone && !is_on_its_way {
                *all.entry(chapter.topic.clone()).or_default() += messages;
            }
        }
        all
    }

    fn under_replicated(&self, chapter: &Chapter, replica: &Replica) -> u64 {
        let factor = self.factor_of(chapter, replica);
        // Retained messages do without replicas rather than fill a disk.
        let has_space =
            || self.streams.keys().all(|node| self.may_fit(chapter, *node, As::Replica));
        let retained = replica.state().count_retained(end_on(replica, factor), replica.end().seq);
        on_fewer_nodes(replica, factor) + if retained > 0 && has_space() { retained } else { 0 }
    }

    /// Number of unfinished messages that no node in reach has, except nodes that leave.
    pub fn messages_only_here(&self) -> u64 {
        let stays = |node: &NodeId| self.streams.get(node).is_some_and(|it| !it.is_leaving);
        let delivered = self.active_replicas().filter(|(_, replica)| replica.is_primary());
        let counts = delivered.map(|(_, replica)| {
            let others = replica.remote_ends().filter(|(node, _)| stays(node));
            let stored = others.map(|(_, has)| has.seq).max().unwrap_or(0);
            replica.count_unfinished(stored, replica.end().seq)
        });
        counts.sum()
    }

    /// Why messages lack replicas: the gravest cause of any chapter. `None` if none do.
    pub fn why_under_replicated(&self, now: Moment) -> Option<Shortage> {
        let available = self.available_nodes(now).len();
        let delivered = self.active_replicas().filter(|(_, replica)| replica.is_primary());
        let short =
            delivered.filter(|(chapter, replica)| self.under_replicated(chapter, replica) > 0);
        let causes = short.map(|(chapter, replica)| {
            if available + 1 < self.factor_of(chapter, replica) {
                return Shortage::TooFewNodes;
            }
            if replica.in_sync().len() + 1 >= self.factor_of(chapter, replica) {
                return Shortage::Copying;
            }
            let replica_nodes = replica.state().replica_nodes.iter();
            let waits = replica_nodes.filter_map(|node| self.time_to_return(now, *node));
            waits.max().map_or(Shortage::Copying, Shortage::RepairIn)
        });
        let of_backlogs = self.unreplicated.values().map(|it| {
            if available + 1 < self.fitted(it.factor.into()) {
                Shortage::TooFewNodes
            } else {
                Shortage::Backlog
            }
        });
        let failover = (self.messages_without_primary() > 0).then_some(Shortage::Failover);
        causes.chain(of_backlogs).chain(failover).max()
    }
}

/// Number of a primary's unfinished messages that fewer than so many `nodes` have.
fn on_fewer_nodes(replica: &Replica, nodes: usize) -> u64 {
    replica.count_unfinished(end_on(replica, nodes), replica.promised_end())
}

/// Number of a primary's records that so many `nodes` have.
fn end_on(replica: &Replica, nodes: usize) -> u64 {
    let others = replica.in_sync().iter();
    let mut have: Vec<u64> = others.map(|node| replica.records_at(*node)).collect();
    have.sort_unstable_by(|a, b| b.cmp(a));
    match nodes.saturating_sub(1) {
        0 => replica.end().seq,
        wanted => have.get(wanted - 1).copied().unwrap_or(0),
    }
}
