//! Decides when the state of other nodes ends a chapter that this node writes.
//!
//! Only a new chapter gets other in-sync replicas. So the replicator asks its caller to end the
//! open one, and the next publish begins another. The broker's `Topic::end_chapters` does that, and
//! has the reasons that arise in the topic itself.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
use super::publish::InSync;
use super::replica::{Replica, Writing};
use crate::chapter::Chapter;
use crate::events::{Leaving, Output};

/// Shortest time before a chapter ends to get other in-sync replicas. So a node that comes and goes
/// costs at most one chapter a second.
const LIFE_MIN: Duration = Duration::from_secs(1);

/// An in-sync replica that gossip reaches is replaced after this many `-replication-timeout`s
/// without progress. New chapters cost syncs, so replacing an in-sync replica that is only late
/// makes others late too.
const LATE_TIMEOUTS_MAX: u32 = 5;

/// A chapter ends when its state has more ranges of finished records, because each save writes all
/// of them.
const OPEN_RANGES_MAX: usize = 1 << 18;

/// A chapter of retained messages ends at this size while one of its replicas is short of space.
const LOW_DISK_BYTES_MAX: u64 = 1 << 20;

/// An event that may end a chapter.
#[derive(Clone, Copy, Debug)]
pub(super) enum Occasion<'a> {
    /// This node has ceased to be the primary.
    NewTerm,
    /// Another node is the topic's home, and this one stores no more messages.
    HomeElsewhere,
    /// The primary does its regular work.
    Round,
    /// Nodes have come or gone, a while ago.
    NodesChanged,
    /// Publishes are acknowledged, with the in-sync replicas in this condition.
    Acknowledgement(&'a InSync),
}

impl Replicator {
    /// Asks the caller to end a chapter, if it is open and must end.
    pub(super) fn end_if_due(&mut self, now: Moment, chapter: &Chapter, occasion: Occasion<'_>) {
        if self.must_end(now, chapter, occasion) {
            self.replicas[chapter].begin_ending();
            self.outputs.push_back(Output::End(chapter.clone()));
        }
    }

    /// All reasons for which the replicator ends a chapter.
    fn must_end(&self, now: Moment, chapter: &Chapter, occasion: Occasion<'_>) -> bool {
        let replica = &self.replicas[chapter];
        let Writing::Open { since } = replica.writing() else { return false };
        let in_sync = match occasion {
            Occasion::NewTerm | Occasion::HomeElsewhere => return true,
            Occasion::Round => {
                return replica.state().range_count() > OPEN_RANGES_MAX
                    || self.fills_low_disk(replica);
            }
            Occasion::NodesChanged => return self.is_misplaced(now, chapter),
            Occasion::Acknowledgement(in_sync) => in_sync,
        };
        if self.leaving_for(&chapter.topic) != Leaving::No {
            return true;
        }
        let min_replicas = replica.promise().min_replicas();
        let replicas = in_sync.awaited.len() + 1;
        if replicas < min_replicas && replicas < self.replicas_possible() {
            return true;
        }

        let nodes = replica.in_sync();
        let available = self.available_nodes(now);
        let has_unavailable = nodes.iter().any(|node| !available.contains(node));
        // A drain cannot end while its node gets new records.
        let holds_up_drain = has_unavailable
            && available.len() + 1 >= min_replicas.max(2)
            && nodes.iter().any(|node| self.liveness.is_draining(*node));
        if holds_up_drain {
            return true;
        }

        // The other reasons only lead to better replicas.
        let has_spare_node = available.iter().any(|node| !nodes.contains(node));
        if !has_spare_node || now.since(since) < LIFE_MIN {
            return false;
        }
        has_unavailable
            || nodes.len() + 1 < self.factor_of(chapter, replica)
            || in_sync.passed_over.iter().any(|node| !self.is_only_late(now, replica, *node))
            || self.breaks_colocation(now, chapter, replica)
            || self.should_leave_zone(now, chapter, nodes)
    }

    /// Whether a node that is short of space stores a chapter mostly for its retained messages. It
    /// can drop only a chapter that has ended.
    fn fills_low_disk(&self, replica: &Replica) -> bool {
        let end = replica.end();
        end.offset >= LOW_DISK_BYTES_MAX
            && replica.in_sync().iter().any(|node| self.has_low_disk(*node))
            && replica.state().is_retained()
            && replica.state().first_unfinished(0, end.seq) > end.seq / 2
    }

    /// Whether an in-sync replica that publishers do not wait for is worth keeping all the same.
    pub(super) fn is_only_late(&self, now: Moment, replica: &Replica, node: NodeId) -> bool {
        let timeout = self.config.replication_timeout * LATE_TIMEOUTS_MAX;
        !self.is_lost(now, node)
            && self.liveness.is_healthy(node)
            && !replica.has_refused(node)
            && !replica.is_late_at(now, node, timeout)
    }
}
