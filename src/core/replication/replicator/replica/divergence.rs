//! What a replica needs to notice that another node has other records under the same numbers.
//! [`diverge`](crate::replicator::diverge) says how that happens, and separates the two.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;
use grapevine_storage::{Fingerprint, Position, Reader, Span};

use super::Replica;
use super::peers::Peer;
use crate::chapter::ChapterState;

/// How long no file is freed while another node compares the last record of this one.
const COMPARISON_WAIT: Duration = Duration::from_secs(2);

/// Records that a start keeps for comparisons, at the end of each chapter that this node wrote.
const UNCONFIRMED_ASSUMED: u64 = 1024;

#[derive(Clone, Debug, Default)]
pub(super) struct DivergenceCheck {
    /// The last record that this node has received or sent.
    last_record: Option<Fingerprint>,
    /// Until this time another node may report that the two logs have diverged.
    retain_files_until: Option<Moment>,
    /// If this process has written the chapter: the end of all records that it has sent.
    sent_end: Option<u64>,
    /// For each in-sync replica that was lost: the first record that it was sent, and has not
    /// acknowledged. The files stay from there on, so that the two logs can be compared.
    unconfirmed: BTreeMap<NodeId, u64>,
}

/// What the last record of another replica shows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Comparison {
    /// The record is the same here, or the other node has the longer log and compares.
    NoConflict,
    /// The two logs have diverged.
    Diverged,
    /// This log is longer, so its record must be read.
    NeedsRecord,
}

impl DivergenceCheck {
    /// The check for a chapter that this process writes.
    pub(super) fn of_writer() -> Self {
        Self { sent_end: Some(0), ..Self::default() }
    }

    pub(super) fn note_received(&mut self, span: Span, bytes: &[u8]) {
        self.last_record = span.fingerprint(bytes).or(self.last_record);
    }

    pub(super) fn note_sent(&mut self, span: Span, bytes: &[u8]) {
        if self.sent_end.is_some_and(|sent_end| sent_end < span.end.seq) {
            self.sent_end = Some(span.end.seq);
            self.last_record = span.fingerprint(bytes).or(self.last_record);
        }
    }

    /// Keeps the records from `first` on, until `node` has compared its log.
    pub(super) fn keep_for(&mut self, node: NodeId, first: u64) {
        self.unconfirmed.insert(node, first);
    }

    /// The first record that is kept for another node, or `end`.
    pub(super) fn first_unconfirmed(&self, end: u64) -> u64 {
        self.unconfirmed.values().copied().fold(end, u64::min)
    }

    pub(super) const fn is_being_compared(&self) -> bool {
        self.retain_files_until.is_some()
    }
}

impl Replica {
    /// Whether this process has written the chapter.
    pub(crate) const fn is_original(&self) -> bool {
        self.divergence.sent_end.is_some()
    }

    /// Keeps the last records of a chapter that an earlier process of this node has written, until
    /// each replica has compared its log. No file says what they had acknowledged.
    pub(crate) fn assume_unconfirmed(&mut self, me: NodeId) {
        let first = self.end.seq.saturating_sub(UNCONFIRMED_ASSUMED);
        for &node in self.state.replica_nodes.iter().filter(|node| **node != me) {
            self.divergence.keep_for(node, first);
        }
    }

    /// The nodes for whose comparisons records are kept.
    pub(crate) fn nodes_to_compare(&self) -> impl Iterator<Item = NodeId> {
        self.divergence.unconfirmed.keys().copied()
    }

    /// Keeps no more records for a comparison with `node`.
    pub(crate) fn stop_keeping_for(&mut self, node: NodeId) {
        self.divergence.unconfirmed.remove(&node);
    }

    /// Notes the last record that a start has found.
    pub(crate) const fn note_last_record(&mut self, fingerprint: Fingerprint) {
        self.divergence.last_record = Some(fingerprint);
    }

    /// The last record, if `to` must get it. Marks it as sent.
    pub(crate) fn last_record_for(&mut self, to: NodeId) -> Option<Fingerprint> {
        let last_record = self.divergence.last_record?;
        self.peer(to).begins_comparison().then_some(last_record)
    }

    /// Notes that all records come from `node`, which therefore need not compare them.
    pub(crate) fn skip_comparison(&mut self, node: NodeId) {
        self.peer(node).begins_comparison();
    }

    /// Keeps the files for a while, if `node` has not compared them yet. What that node calls
    /// finished may be other messages.
    pub(crate) fn await_comparison(&mut self, now: Moment, node: NodeId) {
        let is_compared = self.peers.get(&node).is_some_and(Peer::is_compared);
        if self.divergence.last_record.is_some() && !is_compared {
            self.divergence.retain_files_until = Some(now + COMPARISON_WAIT);
        }
    }

    /// Whether the wait for a comparison may keep files beyond their retention.
    pub(crate) fn waits_to_free_expired_files(&self) -> bool {
        self.divergence.is_being_compared() && self.state.is_retained()
    }

    /// Returns `true` once when that wait is over, so that a save can free files.
    pub(crate) fn ends_comparison(&mut self, now: Moment) -> bool {
        self.divergence.retain_files_until.take_if(|until| *until <= now).is_some()
    }

    /// Takes the last record of another replica. Of two nodes, the one with the longer log
    /// compares.
    pub(crate) fn compare(&mut self, now: Moment, with: NodeId, other: Fingerprint) -> Comparison {
        self.stop_keeping_for(with);
        let own = self.divergence.last_record;
        if own == Some(other) {
            return Comparison::NoConflict;
        }
        let is_unsent = self.divergence.sent_end.is_some_and(|sent_end| other.at.seq >= sent_end);
        if is_unsent || own.is_some_and(|own| own.at.seq == other.at.seq) {
            return Comparison::Diverged;
        }
        if other.at.seq < self.next.seq {
            return Comparison::NeedsRecord;
        }
        if own.is_some() {
            self.divergence.retain_files_until = Some(now + COMPARISON_WAIT);
        }
        Comparison::NoConflict
    }

    /// Whether a log that ends at `end` has more than this node, the writer, has ever sent.
    pub(crate) fn has_never_sent(&self, end: Position) -> bool {
        self.divergence.sent_end.is_some_and(|sent_end| end.seq > sent_end)
    }

    /// Whether the `updates` of `node`, whose log ends at `end`, show that this process has gone
    /// back to a snapshot: they call records finished that no other node can have delivered.
    pub(crate) fn has_forgotten_records(
        &self,
        node: NodeId,
        updates: &ChapterState,
        end: Position,
    ) -> bool {
        let Some(sent_end) = self.divergence.sent_end else { return false };
        let term = updates.term.max(self.state.term);
        let deliverable_end = match term.number {
            // This process has been the only primary, so it knows all finished records.
            0 => 0,
            // The only other primary has delivered from its own log.
            1 if term.primary == node => end.seq.min(sent_end),
            _ => sent_end,
        };
        // The entry for retention also has numbers that are no records.
        let mut readers = updates.channels.iter().filter(|(it, _)| **it != Reader::Retention);
        readers.any(|(reader, finished)| {
            let Some(known) = self.state.channels.get(reader) else { return false };
            let last_unknown = finished.without(known).iter().last();
            // A deleted channel has finished all records that there will ever be.
            last_unknown.is_some_and(|(_, until)| until > deliverable_end && until != u64::MAX)
        })
    }
}
