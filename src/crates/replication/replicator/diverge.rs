//! Notices two histories under the name of one chapter, and separates them.
//!
//! A process that goes back to a snapshot, with its memory, writes other records under numbers that
//! it has used before. So two nodes compare the checksum of a record when they first exchange
//! frames about a chapter on a stream. If these differ, each moves all its records into a new
//! chapter. Nothing counts as finished there, because the two may have mixed their states already.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;
use grapevine_storage::{Fingerprint, Position};

use super::Replicator;
use super::repair::RETRY_AFTER;
use super::replica::Replica;
use crate::chapter::{Chapter, ChapterState};
use crate::events::Output;
use crate::frame::Payload;
use crate::salvage::{SalvageJob, Salvaged};

/// How long no file is freed while another node compares the last record of this one.
const COMPARISON_WAIT: Duration = Duration::from_secs(2);

/// More chapters than a process begins between a snapshot and its restore.
const NUMBERS_SKIPPED: u32 = 1 << 20;

/// Records that a start keeps for comparisons, at the end of each chapter that this node wrote.
const UNCONFIRMED_ASSUMED: u64 = 1024;

/// A replica whose records are being moved into a new chapter.
#[derive(Debug)]
pub(super) struct Diverged {
    state: ChapterState,
    /// The earliest time for the next attempt. `Moment::MAX` while one runs.
    next_at: Moment,
}

impl Replica {
    /// Keeps the last records of a chapter that an earlier process of this node has written, until
    /// each replica has compared its log. No file says what they had acknowledged.
    pub(super) fn assume_unconfirmed(&mut self, me: NodeId) {
        let first = self.end.seq.saturating_sub(UNCONFIRMED_ASSUMED);
        let others = self.state.replica_nodes.iter().filter(|node| **node != me);
        self.unconfirmed.extend(others.map(|&node| (node, first)));
    }
}

impl Replicator {
    /// Keeps this process from using the number of a chapter that it began before it went back to a
    /// snapshot.
    pub(super) fn note_name(&mut self, chapter: &Chapter) {
        if (chapter.writer, chapter.epoch) == (self.me, self.epoch) {
            self.chapters_begun = self.chapters_begun.max(chapter.number);
        }
    }

    pub(super) fn note_last(&mut self, chapter: &Chapter, fingerprint: Fingerprint) {
        if let Some(replica) = self.replicas.get_mut(chapter) {
            replica.last_record = Some(fingerprint);
        }
    }

    /// Sends the last record of a replica, once on each stream.
    pub(super) fn send_last_record(&mut self, to: NodeId, chapter: &Chapter) {
        let knows_revision = self.knows_revision(to);
        let Some(replica) = self.replicas.get_mut(chapter).filter(|_| knows_revision) else {
            return;
        };
        if let Some(Fingerprint { at, checksum }) = replica.last_record
            && !std::mem::replace(&mut replica.peer(to).is_compared, true)
        {
            self.send(to, chapter, Payload::LastRecord { at: at.into(), checksum });
        }
    }

    /// Keeps the files of a replica for a while, if `node` has not compared it yet. What that node
    /// calls finished may be other messages.
    pub(super) fn await_comparison(&mut self, now: Moment, node: NodeId, chapter: &Chapter) {
        if let Some(replica) = self.replicas.get_mut(chapter).filter(|it| it.last_record.is_some())
            && !replica.peers.get(&node).is_some_and(|peer| peer.is_compared)
        {
            replica.retain_files_until = Some(now + COMPARISON_WAIT);
        }
    }

    /// Handles the last record of another replica. Of two nodes, the one with the longer log
    /// compares.
    pub(super) fn compare(
        &mut self,
        now: Moment,
        with: NodeId,
        chapter: &Chapter,
        other: Fingerprint,
    ) {
        mutant!(ComparesOnlyLengths, return);
        self.send_last_record(with, chapter);
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        replica.unconfirmed.remove(&with);
        match replica.last_record {
            Some(own) if own == other => {}
            Some(own) if own.at.seq == other.at.seq => self.diverge(now, chapter, Some(with)),
            _ if replica.sent_end.is_some_and(|sent_end| other.at.seq >= sent_end) => {
                self.diverge(now, chapter, Some(with));
            }
            _ if other.at.seq < replica.next.seq => {
                let chapter = chapter.clone();
                self.outputs.push_back(Output::Compare { chapter, with, fingerprint: other });
            }
            Some(_) => replica.retain_files_until = Some(now + COMPARISON_WAIT),
            None => {}
        }
    }

    /// Whether to ignore a frame in which `node` claims to have a chapter up to `end`. No node can
    /// have more than the writer has sent.
    pub(super) fn has_diverged(
        &mut self,
        now: Moment,
        node: NodeId,
        chapter: &Chapter,
        end: Position,
    ) -> bool {
        let sent_end = self.replicas.get(chapter).and_then(|replica| replica.sent_end);
        if sent_end.is_some_and(|sent_end| end.seq > sent_end) && !mutant!(ComparesOnlyLengths) {
            self.diverge(now, chapter, Some(node));
        }
        self.diverged.contains_key(chapter)
    }

    /// Whether the `updates` of `node`, whose log ends at `end`, show that this process has gone
    /// back to a snapshot: they call records finished that no other node can have delivered.
    pub(super) fn has_forgotten_records(
        &self,
        node: NodeId,
        chapter: &Chapter,
        updates: &ChapterState,
        end: Position,
    ) -> bool {
        let Some(replica) = self.replicas.get(chapter) else { return false };
        let Some(sent_end) = replica.sent_end else { return false };
        let term = updates.term.max(replica.state.term);
        let deliverable_end = match term.number {
            // This process has been the only primary, so it knows all finished records.
            0 => 0,
            // The only other primary has delivered from its own log.
            1 if term.primary == node => end.seq.min(sent_end),
            _ => sent_end,
        };
        updates.channels.iter().any(|(name, finished)| {
            let Some(known) = replica.state.channels.get(name) else { return false };
            let last_unknown = finished.without(known).iter().last();
            // A deleted channel has finished all records that there will ever be.
            last_unknown.is_some_and(|(_, until)| until > deliverable_end && until != u64::MAX)
        })
    }

    /// Takes a replica out of its chapter. `other`: a node with another history, to be told.
    pub(super) fn diverge(&mut self, now: Moment, chapter: &Chapter, other: Option<NodeId>) {
        let Some(replica) = self.replicas.remove(chapter) else { return };
        if let Some(other) = other.filter(|other| self.knows_revision(*other)) {
            self.send(other, chapter, Payload::Diverged);
        }
        // Idle replicas would take minutes to notice that their primary has given the chapter up.
        for &node in replica.state.replica_nodes.iter().filter(|node| Some(**node) != other) {
            self.send(node, chapter, Payload::NoReplica);
        }
        // If this process was restored, other nodes have chapters with its next numbers too.
        if (chapter.writer, chapter.epoch) == (self.me, self.epoch)
            && self.chapters_begun.saturating_sub(chapter.number) < NUMBERS_SKIPPED
        {
            self.chapters_begun = self.chapters_begun.saturating_add(NUMBERS_SKIPPED);
        }
        self.open.remove(chapter);
        self.unsent_updates.remove(chapter);
        // What other nodes have stored under this name may be other messages.
        for output in &mut self.outputs {
            if let Output::Acknowledge { chapter: of, replicas, .. } = output
                && of == chapter
            {
                *replicas = 1;
            }
        }
        if replica.sent_end.is_some() {
            let chapter = chapter.clone();
            let through = replica.end.seq.max(replica.acknowledged);
            self.outputs.push_back(Output::Acknowledge { chapter, through, replicas: 1 });
        }
        self.metrics.diverged += 1;
        self.diverged.insert(chapter.clone(), Diverged { state: replica.state, next_at: now });
        self.rename_diverged(now);
    }

    /// Starts the jobs that are due.
    pub(super) fn rename_diverged(&mut self, now: Moment) {
        let mut due = Vec::new();
        for (chapter, diverged) in self.diverged.iter_mut().filter(|(_, it)| it.next_at <= now) {
            diverged.next_at = Moment::MAX;
            due.push((chapter.clone(), diverged.state.clone()));
        }
        for (chapter, state) in due {
            let new = self.next_chapter(&chapter.topic);
            self.outputs.push_back(Output::Salvage(SalvageJob::for_diverged(chapter, state, new)));
        }
    }

    /// Handles the result of a salvage job, if that was for a diverged replica.
    pub(super) fn renamed(&mut self, now: Moment, chapter: &Chapter, salvaged: &Salvaged) {
        // An earlier job for a hole in the same log may end first.
        let Some(diverged) = self.diverged.get_mut(chapter).filter(|_| salvaged.was_diverged)
        else {
            return;
        };
        if salvaged.rest.is_err() {
            diverged.next_at = now + RETRY_AFTER;
        } else {
            self.diverged.remove(chapter);
            self.outputs.push_back(Output::Remove(chapter.clone()));
        }
    }
}
