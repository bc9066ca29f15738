//! Counts the streams with each member that have opened and not finished.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NodeId;

/// Stalled streams of one member that are worth a warning. One may be a stall of its process.
const STALLS_MIN: u32 = 2;

/// Stalls are forgotten after this time without another. A node that lacks something asks again
/// within seconds, and a stream stalls for ten.
const STALLS_REMEMBERED: Duration = Duration::from_secs(30);

/// For each member whose streams have stalled: when the last one did, and how many have.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<NodeId, (Moment, u32)>);

impl Stalls {
    pub(super) fn note(&mut self, member: NodeId, now: Moment) {
        let (last, count) = self.0.entry(member).or_default();
        *last = now;
        *count = count.saturating_add(1);
    }

    pub(super) fn forget(&mut self, member: NodeId) {
        self.0.remove(&member);
    }

    pub(super) fn expire(&mut self, now: Moment) {
        self.0.retain(|_, (last, _)| now.since(*last) < STALLS_REMEMBERED);
    }

    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, (_, count))| *count >= STALLS_MIN).map(|(&node, _)| node)
    }
}
