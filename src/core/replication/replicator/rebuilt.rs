//! Finds the absent nodes whose messages all have their replicas again, so that commands need not
//! wait for them.
//!
//! No single node can see that: a message may have been on the absent node and on one other. So
//! each node reports the absent nodes that its own replicas no longer need, and all others must
//! have done so. Of two nodes that fail together neither is rebuilt, since each lacks the report of
//! the other. Nor is a node that may acknowledge alone, because nobody knows its last messages.

use std::collections::BTreeSet;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
use super::replica::Replica;
use crate::chapter::Chapter;
use crate::frame::{FrameError, Payload, RebuildReport};

/// Most absent nodes in each list of a report.
const REBUILT_NODES_MAX: usize = 1024;

/// What this process knows of the messages of absent nodes.
#[derive(Debug, Default)]
pub(super) struct Rebuilds {
    /// The nodes whose last report said that they have no acknowledged message alone. It may
    /// include this one.
    never_alone: BTreeSet<NodeId>,
    /// The absent nodes whose messages all have their replicas again.
    complete: BTreeSet<NodeId>,
}

impl Rebuilds {
    /// Notes a new stream to a node. Its process may have other settings than the last one.
    pub(super) fn note_running(&mut self, node: NodeId) {
        self.never_alone.remove(&node);
        self.complete.remove(&node);
    }
}

impl Replicator {
    /// Whether `node` is absent, and all its messages have their replicas again on other nodes.
    pub fn is_rebuilt(&self, node: NodeId) -> bool {
        self.rebuilds.complete.contains(&node)
    }

    /// Compares the reports of all nodes, and sends this node's own if it has changed.
    pub(super) fn review_rebuilds(&mut self, now: Moment) {
        if !self.config.has_safety {
            return;
        }
        let absent = self.absent_nodes(now).into_iter().map(|it| it.node);
        let absent = BTreeSet::from_iter(absent.filter(|node| !self.liveness.is_member(*node)));
        let reported = self.streams.values().flat_map(|stream| &stream.rebuilds.everywhere);
        self.rebuilds.complete.extend(reported);
        self.rebuilds.complete.retain(|node| absent.contains(node));
        let mut never_alone = std::mem::take(&mut self.rebuilds.never_alone);
        if self.is_never_alone(never_alone.contains(&self.me)) {
            never_alone.insert(self.me);
        } else {
            never_alone.remove(&self.me);
        }
        never_alone.retain(|node| self.nodes.get(*node).is_some() && self.expects(*node));
        self.rebuilds.never_alone = never_alone;

        let open = absent.iter().copied().filter(|node| !self.is_rebuilt(*node));
        let here = open.filter(|node| self.is_rebuilt_here(*node)).take(REBUILT_NODES_MAX);
        let here = Vec::from_iter(here);
        for &node in &here {
            if self.rebuilds.never_alone.contains(&node) && self.is_rebuilt_at_others(node) {
                self.rebuilds.complete.insert(node);
            }
        }

        let everywhere = self.rebuilds.complete.iter().copied().take(REBUILT_NODES_MAX).collect();
        let is_never_alone = self.rebuilds.never_alone.contains(&self.me);
        self.send_rebuilds(&RebuildReport { is_never_alone, here, everywhere });
    }

    /// Whether each message that this node has acknowledged is on another node too.
    fn is_never_alone(&self, was_so: bool) -> bool {
        let needs_replicas = self.fitted(self.config.min_replicas.into()) > 1;
        // Messages from its time as a cluster of one get their replicas later. After that, only
        // those are here alone whose publishers still wait.
        needs_replicas
            && !self.has_unreplicated_backlog()
            && (was_so || self.messages_only_here() == 0)
    }

    /// Whether no replica at this node waits for a failover or a repair because `node` is absent.
    fn is_rebuilt_here(&self, node: NodeId) -> bool {
        let is_whole = |chapter: &Chapter, replica: &Replica| {
            let others = self.factor_of(chapter, replica).saturating_sub(1).max(1);
            let in_reach = |other| self.streams.contains_key(&other);
            // A secondary leaves the count to its primary, which reports for itself.
            self.is_served(replica)
                && (!replica.is_primary()
                    || replica.count_lacking(chapter.writer, others, in_reach) == 0)
        };
        self.replicas.iter().all(|(chapter, replica)| {
            let had_it = chapter.writer == node || replica.state().replica_nodes.contains(&node);
            !had_it || is_whole(chapter, replica)
        })
    }

    fn is_rebuilt_at_others(&self, node: NodeId) -> bool {
        let others = self.nodes.iter().map(|(other, _)| other);
        let mut others = others.filter(|other| ![self.me, node].contains(other));
        others.all(|other| match self.streams.get(&other) {
            Some(stream) => stream.rebuilds.here.contains(&node),
            None => self.is_rebuilt(other) || !self.expects(other),
        })
    }

    fn send_rebuilds(&mut self, report: &RebuildReport) {
        let mut outdated = Vec::new();
        for (&node, stream) in &mut self.streams {
            if stream.revision > 0 && stream.sent_rebuilds != *report {
                stream.sent_rebuilds = report.clone();
                outdated.push(node);
            }
        }
        for node in outdated {
            self.send_about_node(node, Payload::Rebuilds(report.clone()));
        }
    }

    pub(super) fn receive_rebuilds(
        &mut self,
        from: NodeId,
        report: RebuildReport,
    ) -> Result<(), FrameError> {
        if report.here.len().max(report.everywhere.len()) > REBUILT_NODES_MAX {
            return Err(FrameError::TooLong);
        }
        if report.is_never_alone {
            self.rebuilds.never_alone.insert(from);
        } else {
            self.rebuilds.never_alone.remove(&from);
        }
        self.stream_of_frame(from).rebuilds = report;
        Ok(())
    }
}
