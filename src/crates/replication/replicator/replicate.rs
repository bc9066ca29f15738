//! Sends records to the nodes that should have them and lack them.
//!
//! A chapter with records to send is queued on the stream to that node. The records are read
//! through [`Output::Read`] and sent in groups, of which few are on their way at a time. Records
//! that restore a missing replica go last, and no faster than `-repair-rate`.

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;
use grapevine_storage::{Position, Span};

use super::Replicator;
use super::home::Target;
use super::replica::{Replica, Role};
use crate::chapter::Chapter;
use crate::events::Output;
use crate::frame::{PIECE_BYTES_MAX, Payload};

/// Most bytes of records that are read and sent at a time, unless one record is longer.
pub const SPAN_BYTES_MAX: usize = 256 * 1024;

/// Most bytes of unconfirmed records on the way to one node. Above that, publishers wait.
pub const BYTES_UNDER_WAY_MAX: usize = 4 * 1024 * 1024;

/// Limits the bytes that repairs send.
#[derive(Debug)]
pub(super) struct RateLimiter {
    /// Bytes a second.
    rate: u64,
    /// Bytes that may be sent now. Below 0: the bytes sent beyond the rate.
    left: i64,
    at: Moment,
}

impl RateLimiter {
    pub(super) fn new(rate: u64) -> Self {
        Self { rate, left: i64::try_from(rate).unwrap_or(i64::MAX), at: Moment::default() }
    }

    /// Whether a repair may begin. It may send more than is left, and the next ones then wait
    /// longer.
    pub(super) fn allows(&mut self, now: Moment) -> bool {
        let ms = u64::try_from(now.since(self.at).as_millis()).unwrap_or(u64::MAX);
        let more = i64::try_from(self.rate.saturating_mul(ms) / 1000).unwrap_or(i64::MAX);
        if more > 0 {
            let most = i64::try_from(self.rate).unwrap_or(i64::MAX);
            self.left = self.left.saturating_add(more).min(most);
            self.at = now;
        }
        self.left > 0
    }

    pub(super) fn spend(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub_unsigned(bytes as u64);
    }
}

impl Replica {
    /// Whether records for `to` make a new replica, which neither publishers nor consumers wait
    /// for.
    fn is_repair_at(&self, to: NodeId) -> bool {
        let has_publishers = self.state.term.number == 0 && self.acknowledged < self.end.seq;
        let is_at_rest = !self.is_open && !has_publishers;
        let is_awaited =
            to == self.state.term.primary || self.successor == Some(to) || self.is_target(to);
        self.role == Role::Primary
            && is_at_rest
            && !is_awaited
            && !self.handover.is_requested_by(to)
    }

    fn is_target(&self, to: NodeId) -> bool {
        self.target.is_some_and(|target| target.node() == to)
    }

    /// Whether `to` has no records, as far as this node knows.
    fn has_none(&self, to: NodeId) -> bool {
        self.peers.get(&to).and_then(|peer| peer.has).is_none_or(|end| end.seq == 0)
    }

    /// Whether `to` should have all records: it is the primary, the topic's home or an in-sync
    /// replica, or it wants the chapter back.
    fn is_wanted_at(&self, to: NodeId) -> bool {
        let is_replica = self.in_sync.contains(&to) || self.handover.is_requested_by(to);
        to == self.state.term.primary
            || self.is_target(to)
            || self.role == Role::Primary && is_replica
    }

    /// Where to start reading for `to`; `None` if that node needs no records now.
    fn lacks(&self, to: NodeId) -> Option<Position> {
        let peer = self.peers.get(&to).filter(|peer| !peer.is_reading && !peer.is_leaving)?;
        let is_behind =
            !self.state_file.is_refused() && peer.has.is_some() && peer.sent.seq < self.end.seq;
        let is_needed = || self.state.first_retained(peer.sent.seq, self.end.seq) < self.end.seq;
        // A replica notes the dedup ids of new records, even if they are finished already.
        let is_new = self.is_at_home && peer.is_from_start && self.acknowledged < self.end.seq;
        (is_behind && self.is_wanted_at(to) && (is_new || is_needed())).then_some(peer.sent)
    }
}

impl Replicator {
    /// Schedules records for `to`, if that node lacks any that it should have.
    pub(super) fn replicate(&mut self, now: Moment, chapter: &Chapter, to: NodeId) {
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        if replica.lacks(to).is_none() || replica.peer(to).has_refused {
            return;
        }
        let late_since = &mut replica.peer(to).late_since;
        *late_since = late_since.or(Some(now));
        self.enqueue(chapter, to);
        self.send_queued(now, to);
    }

    fn enqueue(&mut self, chapter: &Chapter, to: NodeId) {
        let is_repair = self.replicas.get(chapter).is_some_and(|replica| replica.is_repair_at(to));
        if let Some(stream) = self.streams.get_mut(&to) {
            let queue = if is_repair { &mut stream.repairs } else { &mut stream.waiting };
            queue.insert(chapter.clone());
        }
    }

    /// Schedules records for every node that should have all of them.
    pub(super) fn replicate_to_all(&mut self, now: Moment, chapter: &Chapter) {
        let Some(replica) = self.replicas.get(chapter) else { return };
        let to: Vec<NodeId> = match replica.role {
            Role::Primary => replica.in_sync.clone(),
            Role::Secondary | Role::Candidate => vec![replica.state.term.primary],
        };
        for to in to.into_iter().chain(replica.target.map(Target::node)) {
            self.replicate(now, chapter, to);
        }
    }

    /// Sends the waiting records of all chapters to `to`, unless too much is on its way already.
    /// Repairs go one chapter at a time, when nothing else waits.
    pub(super) fn send_queued(&mut self, now: Moment, to: NodeId) {
        let Some(stream) = self.streams.get_mut(&to) else { return };
        let is_idle = stream.waiting.is_empty() && stream.repairs.is_empty();
        if is_idle || !stream.has_capacity() {
            return;
        }
        let mut chapters = std::mem::take(&mut stream.waiting);
        if chapters.is_empty() && self.repair_limiter.allows(now) {
            chapters.extend(stream.repairs.pop_first());
        }
        let mut reads = 0;
        for chapter in chapters {
            let Some(replica) = self.replicas.get_mut(&chapter) else { continue };
            let Some(from) = replica.lacks(to) else { continue };
            replica.peer(to).is_reading = true;
            reads += 1;
            self.outputs.push_back(Output::Read { chapter, to, from });
        }
        stream.begin_group(reads);
    }

    /// Sends records that were read for `to`.
    pub(super) fn read(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        to: NodeId,
        from: Position,
        records: Option<(Span, &[u8])>,
    ) {
        let is_expected = self.replicas.get_mut(chapter).is_some_and(|replica| {
            let is_reading = replica.peers.get(&to).is_some_and(|peer| peer.is_reading);
            if is_reading {
                replica.peer(to).is_reading = false;
            }
            // The records may be finished by now, or the stream may be another one.
            is_reading && replica.lacks(to) == Some(from)
        });
        let records = records.filter(|_| is_expected);
        let bytes = records.map_or(0, |(_, bytes)| bytes.len());
        match records {
            Some((span, [])) => self.send_unreadable(chapter, to, span),
            Some((span, bytes)) => self.send_records(chapter, to, span, bytes),
            None => {}
        }
        if let Some(stream) = self.streams.get_mut(&to) {
            stream.sent_in_group(bytes);
        }
        self.send_queued(now, to);
    }

    /// Lets the records behind damage go to `to`, although the damage is not repaired.
    fn send_unreadable(&mut self, chapter: &Chapter, to: NodeId, span: Span) {
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        if !replica.state.needs_any(span.first.seq, span.end.seq) {
            replica.peer(to).sent = span.end;
            self.enqueue(chapter, to);
        } else if self.knows_revision(to) {
            self.send_records(chapter, to, span, &[]);
        }
    }

    fn send_records(&mut self, chapter: &Chapter, to: NodeId, span: Span, bytes: &[u8]) {
        // A node without a replica needs the whole state.
        let has_none = self.replicas.get(chapter).is_some_and(|replica| replica.has_none(to));
        self.send_updates(to, chapter, has_none);
        let Span { index_base, first, end } = span;
        let first = first.into();
        let end = end.into();
        self.send_in_pieces(to, chapter, bytes, |bytes| match bytes {
            [] => Payload::Unreadable { index_base, first, end },
            bytes => Payload::Records { index_base, first, end, bytes },
        });
        let sent = self.streams.get(&to).map_or(0, |stream| stream.sent);
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        if let Some(sent_end) =
            replica.sent_end.as_mut().filter(|sent_end| **sent_end < span.end.seq)
        {
            *sent_end = span.end.seq;
            replica.last_record = span.fingerprint(bytes).or(replica.last_record);
        }
        let peer = replica.peer(to);
        peer.sent = span.end;
        peer.pending_frame = sent;
        peer.finished_mark = 0;
        mutant!(CountsSentAsStored, peer.has = Some(span.end));
        let is_repair = replica.is_repair_at(to);
        let has_more = replica.lacks(to).is_some();
        if is_repair {
            self.repair_limiter.spend(bytes.len());
            self.metrics.repair_bytes += bytes.len() as u64;
        }
        if has_more {
            self.enqueue(chapter, to);
        }
    }

    /// Sends `bytes` in as many frames as they need. `head` makes the first one.
    pub(super) fn send_in_pieces<'a>(
        &mut self,
        to: NodeId,
        chapter: &Chapter,
        bytes: &'a [u8],
        head: impl FnOnce(&'a [u8]) -> Payload<'a>,
    ) {
        let (first, rest) = bytes.split_at(bytes.len().min(PIECE_BYTES_MAX));
        self.send(to, chapter, head(first));
        for bytes in rest.chunks(PIECE_BYTES_MAX) {
            self.send(to, chapter, Payload::More { bytes });
        }
    }
}
