//! Which stream the replicator uses for each other node.
//!
//! Either node may open one. Of two, the one that the smaller node id opened stays. If the same
//! node opened both, the newer one stays. A stream ends when either node gets another address,
//! because TCP would take minutes to notice that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_gossip::identity::ProcessId;
use grapevine_gossip::{NodeId, agent};
use grapevine_protocol::documents::MemberState;
use tokio::sync::mpsc;

/// Longest time for connecting and greeting.
pub(crate) const GREET_MAX: Duration = Duration::from_secs(3);

/// Most streams that this node opens at once. The first drain in a fleet makes every node open one
/// to each other. All together they would take longer than [`GREET_MAX`], again and again.
const OPENINGS_MAX: usize = 4;

/// How long a member may be without a stream before that is a trouble. Gossip usually finds a dead
/// one sooner.
const MISSING_MAX: Duration = Duration::from_secs(10);

/// Time between two checks of a connection that has not failed. They go to one node after the
/// other, so that a large cluster costs a node no more than a small one.
const ROUTINE_CHECK_PERIOD: Duration = Duration::from_secs(4);

/// The open streams, and the nodes to which one is being opened.
#[derive(Default)]
pub(crate) struct Streams {
    open: BTreeMap<NodeId, Open>,
    opening: BTreeMap<NodeId, tokio::time::Instant>,
    /// The node to which the last opening has begun.
    last_opened: Option<NodeId>,
    /// The members that have had a stream, or their turn for an opening.
    tried: BTreeSet<NodeId>,
    /// The addresses of those that are alive and have no stream, and since when.
    missing: BTreeMap<SocketAddr, tokio::time::Instant>,
    count: u64,
    /// Members whose gossip has taken a new epoch since their start.
    starts: BTreeMap<NodeId, Start>,
    /// The node of the last routine check, and its time.
    last_routine_check: Option<(NodeId, tokio::time::Instant)>,
}

/// The epoch in which a process has started. Its terms and greetings carry this one.
#[derive(Clone, Copy)]
struct Start {
    epoch: u64,
    /// The epoch that gossip had for the same process.
    gossip_epoch: u64,
}

/// The two ends of a stream, as gossip knows them.
#[derive(Clone, Copy)]
pub(crate) struct Ends {
    own_address: SocketAddr,
    /// `None`: the other node was no member yet.
    address: Option<SocketAddr>,
    epoch: u64,
}

impl Ends {
    pub(crate) const fn of(own_address: SocketAddr, member: &agent::Member) -> Self {
        Self { own_address, address: Some(member.address), epoch: member.epoch }
    }

    /// The ends of a stream to a process that has greeted with `epoch`. `member`: the newest
    /// process of its node in gossip.
    pub(crate) fn of_greeting(
        own_address: SocketAddr,
        member: Option<&agent::Member>,
        epoch: u64,
    ) -> Self {
        Self {
            own_address,
            address: member.filter(|it| it.epoch >= epoch).map(|it| it.address),
            epoch: member.map_or(epoch, |it| it.epoch.max(epoch)),
        }
    }

    /// Whether a stream that was opened between these ends is useless, now that gossip has the
    /// `present` ones.
    fn are_outdated(&self, present: &Self) -> bool {
        self.own_address != present.own_address
            || self.address.is_some() && self.address != present.address
            || self.epoch < present.epoch
    }
}

struct Open {
    number: u64,
    opener: NodeId,
    ends: Ends,
    frames: mpsc::UnboundedSender<Vec<u8>>,
    /// Whether to check if a connection to the node opens. Its own stream does not show that.
    needs_check: bool,
    /// When the last check began.
    checked_at: Option<tokio::time::Instant>,
}

impl Streams {
    /// Notes a new stream to `peer`. Returns its number, or `None` if the existing one stays.
    pub(crate) fn insert(
        &mut self,
        peer: ProcessId,
        opener: NodeId,
        ends: Ends,
        frames: mpsc::UnboundedSender<Vec<u8>>,
    ) -> Option<u64> {
        let stays = |open: &Open| open.opener < opener && !open.ends.are_outdated(&ends);
        if self.open.get(&peer.node).is_some_and(stays) {
            return None;
        }
        self.note_start(peer.node, peer.epoch, ends.epoch);
        self.tried.insert(peer.node);
        self.count += 1;
        self.open.insert(
            peer.node,
            Open {
                number: self.count,
                opener,
                ends,
                frames,
                needs_check: opener == peer.node,
                checked_at: None,
            },
        );
        Some(self.count)
    }

    /// Whether the stream with this number is still the one to `node`.
    pub(crate) fn is_current(&self, node: NodeId, number: u64) -> bool {
        self.open.get(&node).is_some_and(|open| open.number == number)
    }

    /// Sends a frame, if there is a stream.
    pub(crate) fn send(&self, to: NodeId, frame: Vec<u8>) {
        if let Some(open) = self.open.get(&to) {
            // This fails if the stream has just ended, which its task reports.
            let _ = open.frames.send(frame);
        }
    }

    /// Ends the stream to `node`.
    pub(crate) fn close(&mut self, node: NodeId) {
        self.open.remove(&node);
    }

    /// Ends all streams, and returns their nodes.
    pub(crate) fn close_all(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.open).into_keys().collect()
    }

    /// Returns whether to check now if a connection to `node` opens, and notes the attempt.
    pub(crate) fn begin_check(&mut self, node: NodeId) -> bool {
        let now = tokio::time::Instant::now();
        let Some(open) = self.open.get_mut(&node) else { return false };
        let is_due = open.needs_check && open.checked_at.is_none_or(|at| now - at >= GREET_MAX);
        if is_due {
            (open.needs_check, open.checked_at) = (false, Some(now));
        }
        is_due
    }

    /// Asks for another such check.
    pub(crate) fn check_again(&mut self, node: NodeId) {
        if let Some(open) = self.open.get_mut(&node) {
            open.needs_check = true;
        }
    }

    /// Asks for a check of the next node, if one is due. Open streams outlive a new firewall, so
    /// otherwise only clients would notice it. Each node begins after its own id, `me`.
    pub(crate) fn plan_routine_check(&mut self, me: NodeId) {
        let now = tokio::time::Instant::now();
        let (last, at) = *self.last_routine_check.get_or_insert((me, now));
        if now - at < ROUTINE_CHECK_PERIOD {
            return;
        }
        let nodes = || self.open.keys().copied();
        if let Some(next) = nodes().find(|node| *node > last).or_else(|| nodes().next()) {
            self.last_routine_check = Some((next, now));
            self.check_again(next);
        }
    }

    /// Ends the stream to `node` if it is not between the `present` ends. Returns whether it did.
    pub(crate) fn close_if_outdated(&mut self, node: NodeId, present: &Ends) -> bool {
        let is_outdated = self.open.get(&node).is_some_and(|open| open.ends.are_outdated(present));
        if is_outdated {
            self.close(node);
        }
        is_outdated
    }

    /// The epoch in which the process of `member` has started. A new address gives a process a new
    /// epoch in gossip, and that must not look like a restart.
    pub(crate) fn start_epoch(&self, member: &agent::Member) -> u64 {
        let start = self.starts.get(&member.node).filter(|it| it.gossip_epoch == member.epoch);
        start.map_or(member.epoch, |start| start.epoch)
    }

    /// Notes that a process has greeted with `epoch`, while gossip had `gossip_epoch` for it.
    fn note_start(&mut self, node: NodeId, epoch: u64, gossip_epoch: u64) {
        if epoch < gossip_epoch {
            self.starts.insert(node, Start { epoch, gossip_epoch });
        } else {
            self.starts.remove(&node);
        }
    }

    /// Chooses the members to which node `me` opens a stream now, and notes the attempts. They take
    /// turns, so that members that do not answer cannot keep the others waiting.
    pub(crate) fn begin_openings<'a>(
        &mut self,
        me: NodeId,
        members: &[&'a agent::Member],
    ) -> Vec<&'a agent::Member> {
        let last = self.last_opened.unwrap_or(me);
        let mut in_turn = members.to_vec();
        in_turn.sort_by_key(|member| (member.node <= last, member.node));
        self.opening.retain(|_, began| began.elapsed() < GREET_MAX);
        let mut chosen = Vec::new();
        for member in in_turn {
            if self.opening.len() < OPENINGS_MAX && self.begin_opening(member.node) {
                self.last_opened = Some(member.node);
                chosen.push(member);
            }
        }
        chosen
    }

    /// Returns whether a stream to `node` is missing and not being opened, and notes the attempt.
    fn begin_opening(&mut self, node: NodeId) -> bool {
        if self.open.contains_key(&node) || self.opening.contains_key(&node) {
            return false;
        }
        self.opening.insert(node, tokio::time::Instant::now());
        self.tried.insert(node);
        true
    }

    /// Notes which of the other `members` answer in gossip, but have no stream.
    pub(crate) fn note_missing(&mut self, members: &[&agent::Member]) {
        let before = std::mem::take(&mut self.missing);
        self.tried =
            members.iter().map(|it| it.node).filter(|it| self.tried.contains(it)).collect();
        // A member that waits for its turn may be in reach, and each missing one is called.
        for member in members.iter().filter(|it| self.tried.contains(&it.node)) {
            if member.state == MemberState::Alive && !self.open.contains_key(&member.node) {
                let since = before.get(&member.address).copied();
                self.missing
                    .insert(member.address, since.unwrap_or_else(tokio::time::Instant::now));
            }
        }
    }

    /// Whether the member at `address` answers in gossip, but has no stream.
    pub(crate) fn is_missing(&self, address: SocketAddr) -> bool {
        self.missing.contains_key(&address)
    }

    /// The addresses of the members whose stream has long been missing.
    pub(crate) fn long_missing(&self) -> Vec<SocketAddr> {
        let lasting = self.missing.iter().filter(|(_, since)| since.elapsed() >= MISSING_MAX);
        lasting.map(|(address, _)| *address).collect()
    }

    /// Whether a stream is being opened.
    pub(crate) fn is_opening(&self) -> bool {
        !self.opening.is_empty()
    }

    /// Notes that the attempt to open a stream to `node` is over.
    pub(crate) fn end_opening(&mut self, node: NodeId) {
        self.opening.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    fn address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 4162))
    }

    fn member(host: u8, epoch: u64) -> agent::Member {
        let address = address(host);
        let state = MemberState::Alive;
        agent::Member { node: NODE, address, state, epoch, version: 1, record: None }
    }

    #[test]
    fn a_node_opens_a_few_streams_at_a_time_and_the_members_take_turns() {
        let members =
            [1, 2, 3, 4, 6, 7].map(|id| agent::Member { node: NodeId(id), ..member(2, 5) });
        let mut streams = Streams::default();
        let begin = |streams: &mut Streams| {
            let chosen = streams.begin_openings(NodeId(5), &members.each_ref());
            Vec::from_iter(chosen.iter().map(|member| member.node.0))
        };
        assert_eq!(begin(&mut streams), [6, 7, 1, 2]);
        assert!(begin(&mut streams).is_empty());
        for failed in [6, 7, 1] {
            streams.end_opening(NodeId(failed));
        }
        assert_eq!(begin(&mut streams), [3, 4, 6]);
    }

    #[test]
    fn a_member_is_not_missing_before_its_turn() {
        let members =
            [1, 2, 3, 4, 5].map(|id| agent::Member { node: NodeId(id.into()), ..member(id, 5) });
        let mut streams = Streams::default();
        streams.begin_openings(NodeId(0), &members.each_ref());
        streams.note_missing(&members.each_ref());
        let missing = members.each_ref().map(|member| streams.is_missing(member.address));
        assert_eq!(missing, [true, true, true, true, false]);
    }

    #[test]
    fn a_stream_ends_when_either_node_has_another_address() {
        for (own, other, is_closed) in
            [(1, member(2, 5), false), (9, member(2, 5), true), (1, member(9, 6), true)]
        {
            let mut streams = Streams::default();
            let ends = Ends::of(address(1), &member(2, 5));
            let frames = mpsc::unbounded_channel().0;
            streams.open.insert(
                NODE,
                Open {
                    number: 1,
                    opener: NODE,
                    ends,
                    frames,
                    needs_check: false,
                    checked_at: None,
                },
            );
            assert_eq!(streams.close_if_outdated(NODE, &Ends::of(address(own), &other)), is_closed);
            assert_eq!(streams.begin_opening(NODE), is_closed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_connections_to_all_nodes_are_checked_in_turn_without_a_failure() {
        let me = NodeId(3);
        let others = [NodeId(1), NodeId(2), NodeId(4)];
        let mut streams = Streams::default();
        for node in others {
            let ends = Ends::of(address(1), &member(2, 5));
            streams.insert(ProcessId { node, epoch: 5 }, me, ends, mpsc::unbounded_channel().0);
        }
        let mut checked = Vec::new();
        for _ in 0..=8 {
            streams.plan_routine_check(me);
            checked.extend(others.into_iter().filter(|node| streams.begin_check(*node)));
            tokio::time::advance(ROUTINE_CHECK_PERIOD / 2).await;
        }
        assert_eq!(checked, [4, 1, 2, 4].map(NodeId));
    }

    #[test]
    fn a_new_epoch_of_gossip_is_a_restart_unless_the_same_process_greets() {
        let mut streams = Streams::default();
        assert_eq!(streams.start_epoch(&member(9, 6)), 6);
        streams.note_start(NODE, 5, 6);
        assert_eq!(streams.start_epoch(&member(9, 6)), 5);
        assert_eq!(streams.start_epoch(&member(9, 7)), 7);
    }
}
