//! What other nodes have reported about their replicas, and which records they must get.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;
use grapevine_storage::{Position, Span};

use super::Replica;
use crate::frame::StatusKind;
use crate::replicator::home::Target;
use crate::replicator::receive::{FrameSender, Status};
use crate::replicator::replicate::BYTES_UNDER_WAY_MAX;

/// Which records another node does not need, even after a crash.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum FinishedMark {
    #[default]
    NotReported,
    /// The node has saved that all records below this one are finished.
    Below(u64),
    NoReplica,
}

/// What another node has reported about its replica, and what was sent to it.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    /// The end of the node's replica; `None` until the node reports it.
    has: Option<Position>,
    /// Records below this position were sent.
    sent: Position,
    finished: FinishedMark,
    /// Number of the last frame that may have changed what the node needs: records, or a request. 0
    /// once the node has processed it.
    pending_frame: u64,
    /// Whether the node was told to drop its replica. Until it answers, the replica does not count.
    is_dropping: bool,
    /// The last version of the state that was sent to the node.
    sent_version: u64,
    /// Whether records for the node are being read.
    is_reading: bool,
    /// Since when the node has lacked records without storing any.
    late_since: Option<Moment>,
    /// Whether it did not take the last records. The next round sends them again.
    has_refused: bool,
    /// Where the own log ended when a read for the node gave nothing. The read is repeated after
    /// the next append, or in the next round.
    failed_read_end: Option<Position>,
    /// Whether the node knows earlier deliveries. Then it gets only new ones.
    knows_attempts: bool,
    /// Whether the node was sent this replica's last record, or need not get it.
    is_compared: bool,
    /// Whether the node has got the records on this stream as this process wrote them.
    is_from_start: bool,
    /// Whether the node has sent records while those of another were being written, and must learn
    /// where the log ends afterwards.
    awaits_end: bool,
    /// Whether the node was asked for its end since it became the target.
    is_asked_as_target: bool,
    /// How many questions the node has yet to answer.
    open_questions: u32,
}

impl Peer {
    /// An in-sync replica of a chapter that has no records yet.
    pub(super) fn of_new_chapter() -> Self {
        let has = Some(Position::default());
        Self { has, is_compared: true, is_from_start: true, ..Self::default() }
    }

    /// Notes which version of the state the node is sent. Returns the one that it was sent before.
    pub(super) const fn replace_sent_version(&mut self, version: u64) -> u64 {
        std::mem::replace(&mut self.sent_version, version)
    }

    /// Notes that the node itself has sent the updates that led to `version`.
    pub(super) const fn note_own_update(&mut self, version: u64) {
        if self.sent_version == version - 1 {
            self.sent_version = version;
        }
    }

    /// Notes that the node has sent records up to `end`. It must not get them back.
    pub(super) fn note_records(&mut self, seen: u64, end: Position) {
        self.note_finished(seen, FinishedMark::NotReported);
        if let Some(has) = &mut self.has {
            *has = end.max(*has);
            self.sent = self.sent.max(end);
        }
    }

    pub(super) const fn set_awaits_end(&mut self, awaits_end: bool) {
        self.awaits_end = awaits_end;
    }

    pub(super) const fn is_compared(&self) -> bool {
        self.is_compared
    }

    /// Returns `true` once on each stream: the node must get this replica's last record.
    pub(super) const fn begins_comparison(&mut self) -> bool {
        !std::mem::replace(&mut self.is_compared, true)
    }

    /// Whether the node is not being sent records, has refused none, and keeps its replica.
    pub(super) const fn is_in_step(&self) -> bool {
        !self.is_reading && !self.has_refused && !self.is_dropping && self.failed_read_end.is_none()
    }

    /// Whether the node has yet to store so many records that it gets no more. Its stream does not
    /// limit those of a topic that is blocked there.
    fn has_too_much_under_way(&self) -> bool {
        let bytes = self.sent.offset.saturating_sub(self.has.unwrap_or_default().offset);
        self.pending_frame > 0 && bytes >= BYTES_UNDER_WAY_MAX as u64
    }

    fn has_records(&self) -> bool {
        self.has.is_some_and(|end| end.seq > 0)
    }

    /// Notes the end of the node's replica. Records that were sent but not stored are sent again.
    fn ends_at(&mut self, end: Position, now: Moment) {
        let has_grown = self.has.is_none_or(|before| before.seq < end.seq);
        self.has = Some(end);
        if self.pending_frame == 0 || self.sent.seq < end.seq {
            self.sent = end;
        }
        if self.sent.seq == 0 && !mutant!(NewReplicaLacksAttempts) {
            // The node may have no replica. Then it has ignored the attempts, or has lost them.
            self.knows_attempts = false;
        }
        if has_grown && self.late_since.is_some() {
            self.late_since = Some(now);
        }
    }

    /// Notes up to where the node needs nothing. This counts only if the node has processed all
    /// records that were sent to it.
    fn note_finished(&mut self, seen: u64, finished: FinishedMark) {
        let is_after = seen >= self.pending_frame || mutant!(AcceptsStaleAnswer);
        if is_after {
            self.finished = finished;
            self.pending_frame = 0;
        } else {
            self.finished = FinishedMark::NotReported;
        }
    }
}

/// The reports of other nodes.
impl Replica {
    pub(super) fn peer(&mut self, node: NodeId) -> &mut Peer {
        self.peers.entry(node).or_default()
    }

    /// Notes that `node` is asked for its status.
    pub(crate) fn note_question(&mut self, node: NodeId) {
        let peer = self.peer(node);
        peer.open_questions = peer.open_questions.saturating_add(1);
    }

    pub(crate) fn note_status(&mut self, now: Moment, sender: FrameSender, status: Status) {
        let Status { kind, end, finished } = status;
        let peer = self.peer(sender.from);
        peer.note_finished(sender.seen, finished);
        peer.ends_at(end, now);
        match kind {
            StatusKind::Keep => peer.is_dropping = false,
            StatusKind::Answer => {
                peer.open_questions = peer.open_questions.saturating_sub(1);
                // An earlier question may be from before this term. The node sends its attempts
                // only with the answer to one that has the term.
                if peer.open_questions == 0 {
                    self.note_answer(sender.from);
                }
            }
            StatusKind::Update | StatusKind::Ask | StatusKind::Drop => {}
        }
        self.note_remote_end(end.seq);
        if finished == FinishedMark::NotReported {
            self.forget_second_question();
        }
    }

    /// Notes that the sender has no replica, so that the next frame for it has the whole state.
    /// Returns whether this replica must go too, because its primary has forgotten the chapter.
    pub(crate) fn note_no_replica(&mut self, now: Moment, sender: FrameSender) -> bool {
        let peer = self.peer(sender.from);
        peer.note_finished(sender.seen, FinishedMark::NoReplica);
        peer.ends_at(Position::default(), now);
        peer.is_dropping = false;
        peer.is_compared = false;
        peer.sent_version = 0;
        peer.open_questions = 0;
        if !mutant!(NewReplicaLacksAttempts) {
            // The attempts have gone with the replica, so a new one needs all of them.
            peer.knows_attempts = false;
        }
        self.note_answer(sender.from);
        self.stop_keeping_for(sender.from);
        self.note_vacancy(sender.from) && (self.is_removable() || mutant!(DropsReplicaPrimaryLacks))
    }

    /// Notes that the sender has written the records up to `end`.
    pub(crate) fn note_stored(&mut self, now: Moment, sender: FrameSender, end: Position) {
        let is_behind = end.seq < self.end.seq;
        let peer = self.peer(sender.from);
        // The node has processed all records that it was sent, and has not stored them: earlier
        // ones are damaged here, or its disk fails.
        peer.has_refused = sender.seen >= peer.pending_frame && end.seq < peer.sent.seq;
        peer.note_finished(sender.seen, FinishedMark::NotReported);
        peer.ends_at(end, now);
        peer.late_since = if is_behind { peer.late_since.or(Some(now)) } else { None };
        self.forget_second_question();
    }

    /// Forgets the ends that nodes other than the primary have reported, so that they are asked.
    pub(crate) fn forget_ends_of_secondaries(&mut self) {
        let primary = self.term().primary;
        for (_, peer) in self.peers.iter_mut().filter(|(node, _)| **node != primary) {
            self.lost_end = self.lost_end.max(peer.has.map_or(0, |has| has.seq));
            peer.has = None;
        }
    }

    /// Forgets what `node` has reported, because the stream to it has ended.
    pub(crate) fn hang_up(&mut self, node: NodeId, now: Moment) {
        self.damage.hang_up(node);
        let Some(peer) = self.peers.remove(&node) else { return };
        self.lost_end = self.lost_end.max(peer.has.map_or(0, |has| has.seq));
        self.ask_soon(now);
        if let Some(has) = peer.has.filter(|has| peer.is_from_start && has.seq < peer.sent.seq) {
            self.divergence.keep_for(node, has.seq);
        }
    }

    /// Notes that frame number `frame` may change what `node` needs, so that only a later answer
    /// counts.
    pub(crate) fn await_answer(&mut self, node: NodeId, frame: u64) {
        let peer = self.peer(node);
        peer.pending_frame = frame;
        peer.finished = FinishedMark::NotReported;
    }

    /// Lets each node that has yet to answer wait for another frame, because the frames of this
    /// chapter leave later than their numbers said.
    pub(crate) fn renumber_requests(&mut self, now: Moment, frame_for: impl Fn(NodeId) -> u64) {
        let mut has_requests = false;
        for (&node, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.pending_frame > 0) {
            peer.pending_frame = frame_for(node);
            has_requests = true;
        }
        if has_requests {
            self.ask_soon(now);
        }
    }

    /// Each node with the number of the last frame that it must answer, or 0 once it has.
    pub(crate) fn pending_frames(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.peers.iter().map(|(&node, peer)| (node, peer.pending_frame))
    }

    /// The nodes that must learn where the log ends, once no write is in progress.
    pub(crate) fn take_peers_awaiting_end(&mut self) -> Vec<NodeId> {
        if self.has_pending_writes() {
            return Vec::new();
        }
        let mut nodes = Vec::new();
        for (&node, peer) in &mut self.peers {
            if peer.awaits_end {
                peer.awaits_end = false;
                nodes.push(node);
            }
        }
        nodes
    }
}

/// What the other replicas have.
impl Replica {
    /// The other nodes that should have replicas. Publishers wait for these.
    pub(crate) fn in_sync(&self) -> &[NodeId] {
        &self.in_sync
    }

    /// Whether frames about the chapter have passed on the present stream to `node`.
    pub(crate) fn has_peer(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    /// The end of the replica at `node`; `None` until the node reports it.
    pub(crate) fn end_at(&self, node: NodeId) -> Option<Position> {
        self.peers.get(&node)?.has
    }

    /// Whether `node` has yet to answer a question on its present stream.
    pub(crate) fn has_open_question(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.open_questions > 0)
    }

    /// The number of records that `node` is known to have.
    pub(crate) fn records_at(&self, node: NodeId) -> u64 {
        self.end_at(node).map_or(0, |end| end.seq)
    }

    /// The end of the records for which no publisher waits for `node`. It has them, or they are
    /// finished, and so are never sent.
    pub(crate) fn safe_end_at(&self, node: NodeId) -> u64 {
        let has = self.records_at(node);
        let is_left_out = has < self.end.seq
            && self.peers.get(&node).is_some_and(|peer| !self.sends_finished_to(peer))
            && !self.state.needs_any(has, self.end.seq);
        if is_left_out { self.end.seq } else { has }
    }

    /// A replica notes the dedup ids of new records, even if they are finished already.
    const fn sends_finished_to(&self, peer: &Peer) -> bool {
        self.is_at_home && peer.is_from_start && self.has_waiting_publishers()
    }

    /// The ends that other nodes have reported.
    pub(crate) fn remote_ends(&self) -> impl Iterator<Item = (NodeId, Position)> {
        self.peers.iter().filter_map(|(&node, peer)| Some((node, peer.has?)))
    }

    /// Whether a node had a record when the stream to it ended.
    pub(crate) const fn was_at_lost_node(&self, seq: u64) -> bool {
        seq < self.lost_end
    }

    /// Whether `node` has all records that a replica must have, and keeps them.
    pub(crate) fn is_complete_at(&self, node: NodeId) -> bool {
        let kept = self.end_at(node).filter(|_| !self.is_dropped_at(node));
        kept.is_some_and(|has| !self.state.needs_any(has.seq, self.end.seq))
            || mutant!(CountsIncompleteReplicas)
    }

    /// By how many bytes the log at `node` is shorter, finished records included.
    pub(crate) fn bytes_behind(&self, node: NodeId) -> u64 {
        self.end.offset.saturating_sub(self.end_at(node).unwrap_or_default().offset)
    }

    /// About how many bytes of records `node` has yet to get.
    pub(crate) fn bytes_lacking_at(&self, node: NodeId) -> u64 {
        if self.is_complete_at(node) { 0 } else { self.bytes_behind(node) }
    }

    /// Number of nodes that have all messages, except those whose publishers still wait.
    pub(crate) fn complete_replicas(&self) -> usize {
        let end = self.promised_end();
        let ends = self.in_sync.iter().filter_map(|node| self.end_at(*node));
        let complete = ends.filter(|has| self.state.first_needed(has.seq.min(end), end) == end);
        usize::from(self.state_file.is_on_disk()) + complete.count()
    }

    /// Number of unfinished messages that are on fewer than `wanted` of the nodes that `counts`
    /// selects. `writer` is the chapter's.
    pub(crate) fn count_lacking(
        &self,
        writer: NodeId,
        wanted: usize,
        counts: impl Fn(NodeId) -> bool,
    ) -> u64 {
        if self.is_stale() {
            return 0; // it is never copied, so only an operator can end a wait for it
        }
        self.state.count_needed(self.end_on_others(writer, wanted, counts), self.end_with_salvage())
    }

    /// The number of records that `wanted` of the other nodes have, among those that `counts`.
    pub(crate) fn end_on_others(
        &self,
        writer: NodeId,
        wanted: usize,
        counts: impl Fn(NodeId) -> bool,
    ) -> u64 {
        debug_assert!(wanted > 0);
        let mut ends = Vec::new();
        for &node in self.peers.keys().filter(|node| counts(**node) && !self.is_dropped_at(**node))
        {
            // The process that writes a chapter has all of it, and does not report each new end.
            let is_writing = node == writer && self.is_in_first_term();
            ends.push(if is_writing { u64::MAX } else { self.records_at(node) });
        }
        ends.sort_unstable_by(|a, b| b.cmp(a));
        ends.get(wanted - 1).copied().unwrap_or(0)
    }

    /// Whether `node` has not reported its end, or has lacked records for `timeout` without storing
    /// any.
    pub(crate) fn is_late_at(&self, now: Moment, node: NodeId, timeout: Duration) -> bool {
        self.peers.get(&node).is_none_or(|peer| {
            peer.has.is_none() || peer.late_since.is_some_and(|since| now.since(since) >= timeout)
        })
    }

    /// Lets the time for `is_late_at` begin anew, because this node has held the records back.
    pub(crate) fn restart_lateness(&mut self, now: Moment) {
        for peer in self.peers.values_mut() {
            peer.late_since = peer.late_since.and(Some(now));
        }
    }

    /// The nodes that have not stored all that they were sent. Each comes with the number of its
    /// last frame, and with the time since which it has stored nothing.
    pub(crate) fn late_peers(&self) -> impl Iterator<Item = (NodeId, u64, Moment)> {
        let behind = self.peers.iter().filter(|(_, it)| it.has.is_some_and(|has| has < it.sent));
        behind.filter_map(|(&node, peer)| Some((node, peer.pending_frame, peer.late_since?)))
    }

    /// Whether `node` has reported that it needs none of this replica's records.
    pub(crate) fn is_finished_at(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| match peer.finished {
            FinishedMark::NotReported => false,
            FinishedMark::Below(end) => end >= self.end.seq,
            FinishedMark::NoReplica => true,
        })
    }

    /// Whether `node` has reported that the chapter has ended and is finished there.
    pub(crate) fn is_over_at(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.finished != FinishedMark::NotReported)
    }

    /// The nodes with a replica whose file shows the whole chapter as finished.
    pub(crate) fn saved_as_finished_at(&self) -> impl Iterator<Item = NodeId> {
        let last = self.last();
        let has_saved =
            move |peer: &Peer| matches!(peer.finished, FinishedMark::Below(end) if end >= last);
        self.peers.iter().filter(move |(_, peer)| has_saved(peer)).map(|(&node, _)| node)
    }

    /// The nodes that have records although they are no in-sync replicas, and have yet to be told.
    pub(crate) fn surplus_nodes(&self) -> Vec<NodeId> {
        let is_surplus = |node: &NodeId| {
            self.peers.get(node).is_some_and(|peer| peer.has_records() && !peer.is_dropping)
                && !self.in_sync.contains(node)
                // The next home has just got them for its move.
                && !self.is_target(*node)
        };
        self.state.replica_nodes.iter().copied().filter(is_surplus).collect()
    }

    /// Notes that `node` was told to drop its replica, which does not count any more.
    pub(crate) fn note_dropped_at(&mut self, node: NodeId) {
        self.peer(node).is_dropping = true;
    }

    /// Whether `node` was told to drop its replica, and has not answered.
    pub(crate) fn is_dropped_at(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_dropping)
    }
}

/// Sending records and attempts.
impl Replica {
    /// The home or the next home of the topic, while it must get all records.
    pub(crate) const fn target(&self) -> Option<Target> {
        self.target
    }

    /// Sends all records to `target` from now on. Returns whether the caller must ask that node for
    /// its end, which it does once on each stream.
    pub(crate) fn set_target(&mut self, target: Target, is_in_reach: bool) -> bool {
        self.target = Some(target);
        is_in_reach && !std::mem::replace(&mut self.peer(target.node()).is_asked_as_target, true)
    }

    pub(crate) fn clear_target(&mut self) {
        self.target = None;
        for peer in self.peers.values_mut() {
            peer.is_asked_as_target = false;
        }
    }

    fn is_target(&self, node: NodeId) -> bool {
        self.target.is_some_and(|target| target.node() == node)
    }

    /// The nodes that get new records as soon as this one has them.
    pub(crate) fn receivers(&self) -> Vec<NodeId> {
        let mut nodes =
            if self.is_primary() { self.in_sync.clone() } else { vec![self.state.term.primary] };
        if let Some(target) = self.target {
            nodes.push(target.node());
        }
        nodes
    }

    /// Whether `to` should have all records: it is the primary, the topic's home or an in-sync
    /// replica, or it wants the chapter back.
    fn is_wanted_at(&self, to: NodeId) -> bool {
        let is_replica = self.in_sync.contains(&to) || self.handover().is_requested_by(to);
        to == self.state.term.primary || self.is_target(to) || self.is_primary() && is_replica
    }

    /// Whether records for `to` make a new replica, which neither publishers nor consumers wait
    /// for.
    pub(crate) fn is_repair_at(&self, to: NodeId) -> bool {
        let has_publishers =
            self.is_open() || self.state.term.number == 0 && self.has_waiting_publishers();
        let is_awaited = to == self.state.term.primary
            || self.is_successor(to)
            || self.is_target(to)
            || self.handover().is_requested_by(to);
        self.is_primary() && !has_publishers && !is_awaited
    }

    /// Where to start reading for `to`; `None` if that node needs no records now.
    pub(crate) fn lacks(&self, to: NodeId) -> Option<Position> {
        // The primary may have finished and forgotten the chapter, and would deliver it again.
        // Without replicas, a primary that lacks the chapter has lost it, so this is the last copy.
        if self.is_stale() && self.state.factor > 1 {
            return None;
        }
        let peer = self.peers.get(&to).filter(|peer| !peer.is_reading && !peer.is_dropping)?;
        let is_behind = peer.has.is_some() && peer.sent.seq < self.end.seq;
        // The file should name a node before that gets records. But a home must get them from a
        // full disk too, and if the file lacks it, a crash costs only duplicates.
        let must_save_first = self.state_file.is_refused() && !self.is_target(to);
        if !is_behind || must_save_first || peer.has_too_much_under_way() || !self.is_wanted_at(to)
        {
            return None;
        }
        (self.sends_finished_to(peer) || self.state.needs_any(peer.sent.seq, self.end.seq))
            .then_some(peer.sent)
    }

    /// Returns whether the caller must schedule records for `to`, which is late from now on.
    pub(crate) fn begins_sending(&mut self, now: Moment, to: NodeId) -> bool {
        if self.lacks(to).is_none() || self.has_refused(to) {
            return false;
        }
        let end = self.end;
        let peer = self.peer(to);
        peer.late_since.get_or_insert(now);
        peer.failed_read_end != Some(end)
    }

    /// Notes that the log gave none of the records that `to` lacks.
    pub(crate) fn note_failed_read(&mut self, to: NodeId) {
        self.peer(to).failed_read_end = Some(self.end);
    }

    /// Whether `node` did not take the last records.
    pub(crate) fn has_refused(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.has_refused)
    }

    /// Lets refused and unread records be sent again.
    pub(crate) fn forget_refusals(&mut self) {
        for peer in self.peers.values_mut() {
            peer.has_refused = false;
            peer.failed_read_end = None;
        }
    }

    /// Returns where the caller must begin to read for `to`, if anywhere.
    pub(crate) fn begin_read(&mut self, to: NodeId) -> Option<Position> {
        let from = self.lacks(to)?;
        self.peer(to).is_reading = true;
        Some(from)
    }

    /// Notes the end of a read for `to`. Returns whether `to` still needs its records: they may be
    /// finished by now, or the stream may be another one.
    pub(crate) fn end_read(&mut self, to: NodeId, from: Position) -> bool {
        let peer = self.peers.get_mut(&to);
        peer.is_some_and(|peer| std::mem::take(&mut peer.is_reading))
            && self.lacks(to) == Some(from)
    }

    /// Leaves out unreadable records, unless a replica must have them. Returns whether it did.
    pub(crate) fn skip_unreadable(&mut self, to: NodeId, span: Span) -> bool {
        if self.state.needs_any(span.first.seq, span.end.seq) {
            return false;
        }
        self.peer(to).sent = span.end;
        true
    }

    /// Notes that records were sent to `to`, whose last piece is in frame number `frame`.
    pub(crate) fn note_sent(&mut self, to: NodeId, span: Span, bytes: &[u8], frame: u64) {
        self.divergence.note_sent(span, bytes);
        if !bytes.is_empty() {
            self.damage.note_sent(to, span);
        }
        self.await_answer(to, frame);
        let peer = self.peer(to);
        peer.sent = span.end;
        mutant!(CountsSentAsStored, peer.has = Some(span.end));
    }

    /// The nodes that know earlier deliveries, and so get each new one.
    pub(crate) fn nodes_with_attempts(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.knows_attempts).map(|(&node, _)| node).collect()
    }

    /// Has all earlier deliveries sent again, in a new term. Replicas may have been dropped and
    /// made
    /// anew since the last one.
    pub(crate) fn resend_attempts(&mut self) {
        mutant!(NewReplicaLacksAttempts, return);
        for peer in self.peers.values_mut() {
            peer.knows_attempts = false;
        }
    }

    /// Returns whether the caller must send all earlier deliveries to `node` now.
    pub(crate) fn begins_attempts_at(&mut self, node: NodeId) -> bool {
        !std::mem::replace(&mut self.peer(node).knows_attempts, true)
    }

    /// The other nodes with records, to which the caller must send all earlier deliveries now.
    pub(crate) fn take_nodes_without_attempts(&mut self) -> Vec<NodeId> {
        if self.prior_attempts.is_empty() {
            return Vec::new();
        }
        let mut nodes = Vec::new();
        for (&node, peer) in &mut self.peers {
            if peer.has_records() && !peer.knows_attempts {
                peer.knows_attempts = true;
                nodes.push(node);
            }
        }
        nodes
    }
}
