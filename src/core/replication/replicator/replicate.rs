//! Sends records to the nodes that should have them and lack them.
//!
//! A chapter with records to send is queued on the stream to that node. The records are read
//! through [`Output::Read`] and sent in groups, as far as the stream's `Window` allows. Records
//! that restore a missing replica go last, and no faster than `-repair-rate`.

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;
use grapevine_storage::{Position, Span};

use super::Replicator;
use super::window::Traffic;
use crate::chapter::Chapter;
use crate::events::Output;
use crate::frame::{PIECE_BYTES_MAX, Payload};

/// Most bytes of records that are read and sent at a time, unless one record is longer.
pub const SPAN_BYTES_MAX: usize = 256 * 1024;

/// Most bytes of unconfirmed records on the way to one node, and also of one chapter that waits
/// there for its disk. Above that, publishers wait.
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

impl Replicator {
    /// Schedules records for `to`, if that node lacks any that it should have.
    pub(super) fn replicate(&mut self, now: Moment, chapter: &Chapter, to: NodeId) {
        if self.replicas[chapter].begins_sending(now, to) {
            self.enqueue(chapter, to);
            self.send_queued(now, to);
        }
    }

    fn enqueue(&mut self, chapter: &Chapter, to: NodeId) {
        let is_repair = self.replicas[chapter].is_repair_at(to);
        if let Some(stream) = self.streams.get_mut(&to) {
            let queue = if is_repair { &mut stream.repairs } else { &mut stream.waiting };
            queue.insert(chapter.clone());
        }
    }

    /// Schedules records for every node that should have all of them.
    pub(super) fn replicate_to_all(&mut self, now: Moment, chapter: &Chapter) {
        for to in self.replicas[chapter].receivers() {
            self.replicate(now, chapter, to);
        }
    }

    /// Sends the waiting records of all chapters to `to`, unless too much is on its way already.
    /// Repairs go one chapter at a time, when nothing else waits.
    pub(super) fn send_queued(&mut self, now: Moment, to: NodeId) {
        let Some(stream) = self.streams.get_mut(&to) else { return };
        let is_idle = stream.waiting.is_empty() && stream.repairs.is_empty();
        let traffic = if stream.waiting.is_empty() { Traffic::Repair } else { Traffic::Awaited };
        stream.window.confirm(now, stream.peer_processed);
        if is_idle || !stream.window.has_capacity(now, traffic) {
            return;
        }
        let mut chapters = std::mem::take(&mut stream.waiting);
        if chapters.is_empty() && self.repair_limiter.allows(now) {
            chapters.extend(stream.repairs.pop_first());
        }
        let mut reads = 0;
        for chapter in chapters {
            // A replica may have been removed while it waited here.
            let Some(replica) = self.replicas.get_mut(&chapter) else { continue };
            let Some(from) = replica.begin_read(to) else { continue };
            // Nobody knows when a blocked topic is read, so no group waits for it.
            reads += usize::from(!self.outputs.is_blocked(&chapter.topic));
            self.outputs.push_back(Output::Read { chapter, to, from });
        }
        stream.window.begin_group(now, traffic, reads);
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
        // The replica may have been removed during the read.
        let is_expected = self.replicas.get_mut(chapter).is_some_and(|it| it.end_read(to, from));
        let records = records.filter(|_| is_expected);
        let records = records.map(|(span, bytes)| match self.needed_gap(chapter, from, span) {
            // The other node would refuse the records behind the gap, and so never get them.
            Some(gap) => (gap, &[][..]),
            None => (span, bytes),
        });
        let bytes = records.map_or(0, |(_, bytes)| bytes.len());
        match records {
            Some((span, [])) => self.send_unreadable(chapter, to, span),
            Some((span, bytes)) => self.send_records(chapter, to, span, bytes),
            // The review of a home follows each read, and would ask for it again without end.
            None if is_expected => self.replicas[chapter].note_failed_read(to),
            None => {}
        }
        if let Some(stream) = self.streams.get_mut(&to) {
            stream.window.note_sent(now, stream.sent, bytes);
        }
        self.send_queued(now, to);
    }

    /// The records between `from` and those that were `read`, if a replica must have any of them.
    /// A power failure leaves such a gap in a chapter that had no other replica to fill it.
    fn needed_gap(&self, chapter: &Chapter, from: Position, read: Span) -> Option<Span> {
        let end = read.first;
        let is_gap = from.seq < end.seq && from.offset < end.offset;
        let is_needed = is_gap && self.replicas[chapter].state().needs_any(from.seq, end.seq);
        is_needed.then_some(Span { index_base: from.seq, first: from, end })
    }

    /// Lets the records behind damage go to `to`, although the damage is not repaired.
    fn send_unreadable(&mut self, chapter: &Chapter, to: NodeId, span: Span) {
        if self.replicas[chapter].skip_unreadable(to, span) {
            self.enqueue(chapter, to);
        } else if self.is_connected(to) {
            self.send_records(chapter, to, span, &[]);
        }
    }

    fn send_records(&mut self, chapter: &Chapter, to: NodeId, span: Span, bytes: &[u8]) {
        // A node without a replica needs the whole state.
        let has_none = self.replicas[chapter].records_at(to) == 0;
        self.send_updates(to, chapter, has_none);
        let Span { index_base, first, end } = span;
        let first = first.into();
        let end = end.into();
        self.send_in_pieces(to, chapter, bytes, |bytes| match bytes {
            [] => Payload::Unreadable { index_base, first, end },
            bytes => Payload::Records { index_base, first, end, bytes },
        });
        let sent = self.last_frame(to, &chapter.topic);
        let replica = &mut self.replicas[chapter];
        replica.note_sent(to, span, bytes, sent);
        let is_repair = replica.is_repair_at(to);
        let has_more = replica.lacks(to).is_some();
        if has_none {
            self.send_attempts_to_new_replica(to, chapter);
        }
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
