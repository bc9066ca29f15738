//! Which members answer probes over UDP, which only over TCP, and which not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_protocol::Moment;

use crate::NodeId;

/// Probes in a row that only TCP has answered, after which gossip goes by stream. One such probe
/// may be ordinary loss.
const STREAM_ONLY_MIN: u32 = 2;

/// The same for a warning about one member.
const MEMBER_WARNING_MIN: u32 = 3;

/// The same for a warning about this node, counted over all members.
const OWN_WARNING_MIN: u32 = 8;

/// A member whose last probes got no answer over UDP.
#[derive(Debug)]
struct Silence {
    since: Moment,
    /// Probes in a row that TCP has answered.
    by_stream: u32,
    /// Probes in a row without any answer.
    unanswered: u32,
}

/// The results of this node's probes.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    silent: BTreeMap<NodeId, Silence>,
    /// Probes that only TCP has answered, since any member last answered over UDP.
    by_stream: u32,
}

impl Paths {
    pub(super) fn answered_by_udp(&mut self, member: NodeId) {
        self.by_stream = 0;
        self.forget(member);
    }

    pub(super) fn answered_by_stream(&mut self, member: NodeId, now: Moment) {
        self.by_stream = self.by_stream.saturating_add(1);
        let silence = self.silence(member, now);
        silence.by_stream = silence.by_stream.saturating_add(1);
        silence.unanswered = 0;
    }

    pub(super) fn unanswered(&mut self, member: NodeId, now: Moment) {
        let silence = self.silence(member, now);
        if silence.unanswered == 0 {
            silence.since = now;
        }
        silence.unanswered = silence.unanswered.saturating_add(1);
    }

    fn silence(&mut self, member: NodeId, now: Moment) -> &mut Silence {
        self.silent.entry(member).or_insert(Silence { since: now, by_stream: 0, unanswered: 0 })
    }

    pub(super) fn forget(&mut self, member: NodeId) {
        self.silent.remove(&member);
    }

    /// Forgets the nodes that are no longer members.
    pub(super) fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.silent.retain(|node, _| is_member(node));
    }

    /// Whether this node probably has no UDP to any member.
    pub(crate) fn lacks_udp(&self) -> bool {
        self.by_stream >= STREAM_ONLY_MIN
    }

    /// Whether datagrams between this node and `member` are probably dropped.
    pub(crate) fn lacks_udp_to(&self, member: NodeId) -> bool {
        self.lacks_udp()
            || self.silent.get(&member).is_some_and(|it| it.by_stream >= STREAM_ONLY_MIN)
    }

    /// Whether this node has had no UDP for long enough to warn.
    pub(crate) fn surely_lacks_udp(&self) -> bool {
        self.by_stream >= OWN_WARNING_MIN
    }

    /// Members that have answered only over TCP for long enough to warn.
    pub(crate) fn stream_only(&self) -> impl Iterator<Item = NodeId> {
        let silent = self.silent.iter();
        silent.filter(|(_, it)| it.by_stream >= MEMBER_WARNING_MIN).map(|(&node, _)| node)
    }

    /// Members that have answered no probe for longer than `timeout`.
    pub(crate) fn unreachable(
        &self,
        now: Moment,
        timeout: Duration,
    ) -> impl Iterator<Item = NodeId> {
        let missing = self.silent.iter().filter(|(_, it)| it.unanswered >= MEMBER_WARNING_MIN);
        missing.filter(move |(_, it)| now.since(it.since) > timeout).map(|(&node, _)| node)
    }
}
