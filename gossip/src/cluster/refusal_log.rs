//! Decides which refusals of other nodes are logged, so that a flood cannot fill the log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NodeId;
use crate::identity::Identity;

/// Time between two log lines with the same reason.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// A node that cannot join calls its seeds more often than this.
const CALLER_REMEMBERED: Duration = Duration::from_secs(20);

/// For how long a node of another cluster is reported. Calls to seeds come about every 15 s.
const OTHER_CLUSTER_REMEMBERED: Duration = Duration::from_secs(45);

/// Most nodes of other clusters or versions in the log.
const FOREIGN_NODES_MAX: usize = 64;

/// What this node has refused and logged.
#[derive(Debug, Default)]
pub(super) struct RefusalLog {
    /// For each reason, the time of its last log line and the number of refusals since.
    logged: BTreeMap<&'static str, (Option<Moment>, u64)>,
    /// When a caller was last refused for its key, and its address. Datagrams do not count: those
    /// for a former owner of this address look forged too.
    caller: Option<(Moment, IpAddr)>,
    /// When a seed has last led to or from a node of another cluster, and that node.
    other_cluster: Option<(Moment, Identity)>,
    /// Nodes of other clusters or versions that the log has named.
    foreign_nodes: Vec<NodeId>,
}

impl RefusalLog {
    /// Notes that a caller was refused for its key.
    pub(super) fn note_caller(&mut self, caller: IpAddr, now: Moment) {
        self.caller = Some((now, caller));
    }

    /// The address of a caller that has just been refused for its key.
    pub(super) fn recent_caller(&self, now: Moment) -> Option<IpAddr> {
        let (at, caller) = self.caller?;
        (now.since(at) < CALLER_REMEMBERED).then_some(caller)
    }

    /// Notes that a seed has led to or from a node of another cluster.
    pub(super) fn note_other_cluster(&mut self, other: Identity, now: Moment) {
        self.other_cluster = Some((now, other));
    }

    /// That node, if this has just happened.
    pub(super) fn recent_other_cluster(&self, now: Moment) -> Option<Identity> {
        let (at, other) = self.other_cluster?;
        (now.since(at) < OTHER_CLUSTER_REMEMBERED).then_some(other)
    }

    /// Notes a node of another cluster or version. Returns whether to log it: once for each node.
    pub(super) fn note_foreign(&mut self, node: NodeId) -> bool {
        let logged = &mut self.foreign_nodes;
        let is_new = logged.len() < FOREIGN_NODES_MAX && !logged.contains(&node);
        if is_new {
            logged.push(node);
        }
        is_new
    }

    /// Counts a refusal. If a log line is due, returns the number since the last one.
    pub(super) fn note(&mut self, reason: &'static str, now: Moment) -> Option<u64> {
        let (logged, count) = self.logged.entry(reason).or_default();
        *count += 1;
        if logged.is_some_and(|at| now.since(at) < LOG_PERIOD) {
            return None;
        }
        *logged = Some(now);
        Some(std::mem::take(count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_once_a_minute_with_the_number_since() {
        let mut refusals = RefusalLog::default();
        let mut note = |reason, s: u64| refusals.note(reason, Moment(s * 1_000_000_000));
        assert_eq!([note("a", 0), note("a", 1), note("b", 1)], [Some(1), None, Some(1)]);
        assert_eq!([note("a", 59), note("a", 60), note("a", 61)], [None, Some(3), None]);
    }
}
