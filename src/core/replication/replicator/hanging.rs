//! Nodes whose disk hangs. Gossip needs no disk, so it takes such a node for alive.
//!
//! The node itself notices that. It closes its streams, and sends nothing on a new one but a
//! [notice](Replicator::hanging_notice). It closes them again when its disk answers.
//!
//! The other nodes treat it as down, once a write to their own disk has been quick. If all disks
//! hang at once, as on one storage system, a failover would help nobody.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::Moment;

use super::Replicator;
use crate::events::{Config, Output};
use crate::frame::{Frame, Notice, Payload};

/// A healthy disk under load may take nearly this long for one operation.
const HANG_MIN: Duration = Duration::from_secs(3);

/// What a node knows about disks that hang.
#[derive(Debug, Default)]
pub(super) struct Hanging {
    is_own_disk: bool,
    /// The nodes that have sent the notice, and count as down.
    down: BTreeSet<NodeId>,
    /// Those that have sent it, and wait for the check of this node's disk.
    unchecked: BTreeSet<NodeId>,
    check: Check,
}

/// The check of this node's own disk.
#[derive(Clone, Copy, Debug)]
enum Check {
    NotBefore(Moment),
    Running { since: Moment },
}

impl Default for Check {
    fn default() -> Self {
        Self::NotBefore(Moment::default())
    }
}

impl Hanging {
    /// Notes that the stream on which a node has sent its notice has ended.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.down.remove(&node);
        self.unchecked.remove(&node);
    }
}

impl Config {
    /// The time after which a disk operation that has not returned counts as hanging.
    pub fn hang_timeout(&self) -> Duration {
        self.takeover_after.max(HANG_MIN)
    }
}

impl Replicator {
    /// Whether this node has stepped down, because its disk hangs.
    pub const fn has_stepped_down(&self) -> bool {
        self.hanging.is_own_disk
    }

    /// Whether gossip lists another node, which could take over from this one.
    pub fn has_other_members(&self) -> bool {
        self.liveness.members().next().is_some()
    }

    /// Steps down, or takes part again. The caller then closes all streams. `stalls` is as in
    /// [`Input::Stalled`](crate::Input::Stalled): other nodes may become the homes meanwhile.
    pub fn set_stepped_down(&mut self, now: Moment, has_stepped_down: bool, stalls: u64) {
        // Other disks may answer a moment later than this one.
        let check = Check::NotBefore(now + self.config.hang_timeout());
        self.hanging = Hanging { is_own_disk: has_stepped_down, check, ..Hanging::default() };
        for node in Vec::from_iter(self.streams.keys().copied()) {
            self.stream_lost(now, node);
        }
        self.stalled(now, stalls);
        self.review_homes(now);
    }

    /// The frame for a stream that has just opened, if this node has stepped down. It must not wait
    /// behind the outputs, which wait for the disk.
    pub fn hanging_notice(&self) -> Option<Vec<u8>> {
        if !self.has_stepped_down() {
            return None;
        }
        Some(Frame::new(0, &Notice::Hanging.encode(self.me), Payload::NoReplica).encode())
    }

    /// Whether a node counts as down, because its disk hangs.
    pub fn is_hanging(&self, node: NodeId) -> bool {
        self.hanging.down.contains(&node)
    }

    pub(super) fn receive_hanging_notice(&mut self, now: Moment, from: NodeId) {
        self.stream_lost(now, from);
        mutant!(IgnoresHangingDisk, return);
        self.hanging.unchecked.insert(from);
        self.check_own_disk(now);
    }

    /// Has this node's disk checked, if that is due.
    pub(super) fn check_own_disk(&mut self, now: Moment) {
        let is_due = matches!(self.hanging.check, Check::NotBefore(at) if at <= now);
        if is_due && !self.hanging.unchecked.is_empty() {
            self.hanging.check = Check::Running { since: now };
            self.outputs.push_back(Output::CheckDisk);
        }
    }

    pub(super) fn disk_checked(&mut self, now: Moment) {
        let Check::Running { since } = self.hanging.check else { return };
        let timeout = self.config.hang_timeout();
        if now.since(since) >= timeout / 2 {
            self.hanging.check = Check::NotBefore(now + timeout);
            return;
        }
        sometimes!("hanging_node_replaced");
        self.hanging.check = Check::default();
        self.hanging.down.append(&mut self.hanging.unchecked);
        if self.liveness.has_list() {
            self.set_members(now, self.liveness.members().copied().collect());
        }
        self.next_round = now;
    }
}
