//! Notices nodes whose process has crashed, so that their chapters need not wait for
//! `-takeover-after`. That time is for a silent machine, whose process may still deliver.
//!
//! A stream that ends without notice is the first sign. Gossip then checks the node at once, and
//! reports a crash if its port refuses connections.
//!
//! A firewall with REJECT refuses connections too. Its failover costs only duplicates. But a node
//! behind it must not take itself for the last one, so that needs more proof: the other machine
//! has closed the stream in order. A firewall resets a stream, or lets it time out.
//!
//! That proof errs in two cases. A node that starts behind such a firewall may be the first of a
//! cluster that starts anew, so its gateway is ready. And a process that crashes with unread data
//! resets its streams. If all other nodes end in that way, the gateway is not ready until one is
//! back.
//!
//! A node that crashes again and again may be back before each check, and gone before consumers
//! have found it. Its chapters fail over as soon as its stream ends.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

use super::Replicator;
use crate::events::Leaving;

/// For this long after its stream has ended, a node is watched closely. Gossip needs a fraction of
/// that to find a closed port.
const WATCH_TIME: Duration = Duration::from_secs(2);

/// A process that has run for this long ends a crash loop.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// After so many crashes in a row, the next one leads to a failover at once.
const CRASHES_MAX: u32 = 2;

/// The latest process of each node that has had a stream to this one.
#[derive(Debug, Default)]
pub(super) struct Crashes(BTreeMap<NodeId, Process>);

#[derive(Clone, Copy, Debug)]
struct Process {
    epoch: u64,
    started: Moment,
    /// Number of its predecessors that have crashed in a row.
    crashes: u32,
    /// When its stream ended without notice, unless there is a new one.
    lost_at: Option<Moment>,
    /// Whether its port has refused connections since.
    has_crashed: bool,
    /// Whether its machine has closed that stream in order.
    has_closed: bool,
}

impl Crashes {
    /// Notes a stream to a process.
    pub(super) fn note_running(&mut self, now: Moment, node: NodeId, epoch: u64) {
        let crashes = match self.0.get_mut(&node) {
            Some(last) if last.epoch >= epoch => {
                last.lost_at = None;
                last.has_crashed = false;
                last.has_closed = false;
                return;
            }
            Some(last) if now.since(last.started) < STABLE_AFTER => last.crashes + 1,
            Some(_) => 1,
            None => 0,
        };
        let process = Process {
            epoch,
            started: now,
            crashes,
            lost_at: None,
            has_crashed: false,
            has_closed: false,
        };
        self.0.insert(node, process);
    }

    /// Notes that the process of a node has ended, and had announced that.
    pub(super) fn note_clean_stop(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Notes the end of the stream to a node. After a clean stop there is no process to watch.
    pub(super) fn note_stream_lost(&mut self, now: Moment, node: NodeId) {
        if let Some(process) = self.0.get_mut(&node) {
            process.lost_at = Some(now);
        }
    }

    fn note_closed(&mut self, node: NodeId) {
        if let Some(process) = self.0.get_mut(&node) {
            process.has_closed = true;
        }
    }

    /// Notes that the port of a node refuses connections. Returns whether that shows a new crash.
    fn note_refusal(&mut self, node: NodeId) -> bool {
        let lost = self.0.get_mut(&node).filter(|process| process.lost_at.is_some());
        lost.is_some_and(|process| !std::mem::replace(&mut process.has_crashed, true))
    }

    /// Whether the last process of a node is known to have ended without notice.
    pub(super) fn has_crashed(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|process| process.has_crashed)
    }

    /// The nodes whose stream has just ended without notice, for a reason that is not known yet.
    fn watched(&self, now: Moment) -> Vec<NodeId> {
        let is_watched = |process: &Process| {
            !process.has_crashed && process.lost_at.is_some_and(|at| now.since(at) < WATCH_TIME)
        };
        self.0.iter().filter(|(_, process)| is_watched(process)).map(|(&node, _)| node).collect()
    }

    /// Whether a process of this node was seen, and nothing proves that it has ended since.
    fn may_run(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|process| !(process.has_crashed && process.has_closed))
    }

    /// Drops the nodes for which `is_kept` is false.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        self.0.retain(|node, _| is_kept(node));
    }

    /// Whether a node has crashed several times in a row, and has not run for long since.
    pub(super) fn is_in_loop(&self, now: Moment, node: NodeId) -> bool {
        let last = self.0.get(&node);
        last.is_some_and(|it| it.crashes >= CRASHES_MAX && now.since(it.started) < STABLE_AFTER)
    }
}

impl Replicator {
    /// The nodes that may have crashed a moment ago. While there are any, the caller lets gossip
    /// check them, and passes in the members more often.
    pub fn nodes_to_check(&self, now: Moment) -> Vec<NodeId> {
        // A node that stops or steps down ends its streams itself.
        if self.has_stepped_down() || self.leaving == Leaving::Stops {
            return Vec::new();
        }
        let mut nodes = self.liveness.crashes().watched(now);
        nodes.retain(|node| !self.is_hanging(*node));
        nodes
    }

    /// The number of expected nodes that are out of reach, although they may still run. They have
    /// neither stopped nor crashed, as far as this node knows.
    pub fn silent_nodes(&self) -> usize {
        let may_run = |node| self.liveness.crashes().may_run(node) && !self.is_hanging(node);
        self.liveness.gone_nodes().filter(|node| may_run(*node) && self.expects(*node)).count()
    }

    /// Whether too few nodes are within reach for `min_replicas`.
    pub fn lacks_nodes(&self, now: Moment) -> bool {
        let min = usize::from(self.config.min_replicas);
        self.available_nodes(now).len() + 1 < min.min(self.replicas_possible())
    }

    /// Whether the nodes that have fallen silent would be enough for `min_replicas`.
    pub fn misses_enough_for_replicas(&self) -> bool {
        self.silent_nodes() >= usize::from(self.config.min_replicas)
    }

    /// Notes that the machine of `node` has closed their stream in order.
    pub fn note_closed_by(&mut self, node: NodeId) {
        self.liveness.crashes_mut().note_closed(node);
    }

    pub(super) fn crashed(&mut self, now: Moment, node: NodeId) {
        let is_new_crash = self.liveness.crashes_mut().note_refusal(node);
        if is_new_crash {
            self.active.insert_all();
            self.next_round = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_ended_only_if_its_stream_was_closed_and_its_port_refuses() {
        let node = NodeId(1);
        let now = Moment::default();
        let mut crashes = Crashes::default();
        crashes.note_running(now, node, 1);
        crashes.note_closed(node);
        crashes.note_stream_lost(now, node);
        assert!(crashes.may_run(node), "a running process can close a stream");
        crashes.note_refusal(node);
        assert!(!crashes.may_run(node));

        crashes.note_running(now, node, 1);
        crashes.note_stream_lost(now, node);
        crashes.note_refusal(node);
        assert!(crashes.may_run(node), "a firewall can refuse connections");
    }
}
