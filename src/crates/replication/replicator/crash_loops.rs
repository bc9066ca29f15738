//! Notices nodes that crash again and again. Such a node is back before each failover is due, and
//! gone before consumers have found it.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;

/// A process that has run for this long ends a crash loop.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// After so many crashes in a row, the next one leads to a failover at once.
const CRASHES_MAX: u32 = 2;

/// The latest process of each node that has had a stream to this one.
#[derive(Debug, Default)]
pub(super) struct CrashLoops(BTreeMap<NodeId, Process>);

#[derive(Clone, Copy, Debug)]
struct Process {
    epoch: u64,
    started: Moment,
    /// Number of its predecessors that have crashed in a row.
    crashes: u32,
}

impl CrashLoops {
    /// Notes a stream to a process.
    pub(super) fn note_running(&mut self, now: Moment, node: NodeId, epoch: u64) {
        let crashes = match self.0.get(&node) {
            Some(last) if last.epoch >= epoch => return,
            Some(last) if now.since(last.started) < STABLE_AFTER => last.crashes + 1,
            Some(_) => 1,
            None => 0,
        };
        self.0.insert(node, Process { epoch, started: now, crashes });
    }

    /// Notes that the process of a node has ended, and had announced that.
    pub(super) fn note_clean_stop(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Drops the nodes for which `is_kept` is false.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        self.0.retain(|node, _| is_kept(node));
    }

    /// Whether a node has crashed several times in a row, and has not run for long since.
    pub(super) fn has(&self, now: Moment, node: NodeId) -> bool {
        let last = self.0.get(&node);
        last.is_some_and(|it| it.crashes >= CRASHES_MAX && now.since(it.started) < STABLE_AFTER)
    }
}
