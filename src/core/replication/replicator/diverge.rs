//! Notices that the replicas of a chapter have diverged, and separates them.
//!
//! A process that goes back to a snapshot, with its memory, writes other records under numbers that
//! it has used before. So two nodes compare the checksum of a record when they first exchange
//! frames about a chapter on a stream. If these differ, each moves all its records into a new
//! chapter. Nothing counts as finished there, because the two may have mixed their states already.

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::Moment;
use grapevine_storage::{Fingerprint, Position};

use super::Replicator;
use super::replica::{Comparison, RETRY_AFTER, Role};
use crate::chapter::{Chapter, ChapterState};
use crate::events::Output;
use crate::frame::Payload;
use crate::salvage::{SalvageJob, Salvaged};

/// More chapters than a process begins between a snapshot and its restore.
const NUMBERS_SKIPPED: u32 = 1 << 20;

/// A replica whose records are being moved into a new chapter.
#[derive(Debug)]
pub(super) struct Diverged {
    state: ChapterState,
    /// The earliest time for the next attempt. `Moment::MAX` while one runs.
    next_at: Moment,
}

impl Replicator {
    /// Keeps this process from using the number of a chapter that it began before it went back to a
    /// snapshot.
    pub(super) fn note_name(&mut self, chapter: &Chapter) {
        if (chapter.writer, chapter.epoch) == (self.me, self.epoch) {
            self.chapters_begun = self.chapters_begun.max(chapter.number);
        }
    }

    /// Sends the last record of a replica, once on each stream.
    pub(super) fn send_last_record(&mut self, to: NodeId, chapter: &Chapter) {
        if self.is_connected(to)
            && let Some(Fingerprint { at, checksum }) = self.replicas[chapter].last_record_for(to)
        {
            self.send(to, chapter, Payload::LastRecord { at: at.into(), checksum });
        }
    }

    /// Handles the last record of another replica.
    pub(super) fn compare(
        &mut self,
        now: Moment,
        with: NodeId,
        chapter: &Chapter,
        other: Fingerprint,
    ) {
        mutant!(ComparesOnlyLengths, return);
        self.send_last_record(with, chapter);
        match self.replicas[chapter].compare(now, with, other) {
            Comparison::NoConflict => {}
            Comparison::Diverged => self.diverge(now, chapter, Some(with)),
            Comparison::NeedsRecord => {
                let chapter = chapter.clone();
                self.outputs.push_back(Output::Compare { chapter, with, fingerprint: other });
            }
        }
    }

    /// Lets a retention end, although some node is never going to compare its log with this one.
    pub(super) fn give_up_comparisons(&mut self, now: Moment, chapter: &Chapter) {
        mutant!(RetainsForRemovedNode, return);
        let replica = &self.replicas[chapter];
        let is_in_vain = |node: &NodeId| {
            if !self.is_connected(*node) {
                return !self.expects(*node) || self.is_forgotten(now, *node);
            }
            // Secondaries compare only with the primary. And a node that has answered without its
            // last record has none left.
            replica.role() == Role::Secondary && *node != replica.term().primary
                || replica.end_at(*node).is_some()
        };
        let nodes = Vec::from_iter(replica.nodes_to_compare().filter(is_in_vain));
        if nodes.is_empty() || !replica.state().is_retained() {
            return;
        }
        for node in nodes {
            self.replicas[chapter].stop_keeping_for(node);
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
        let is_too_long = self.replicas.get(chapter).is_some_and(|it| it.has_never_sent(end));
        if is_too_long && !mutant!(ComparesOnlyLengths) {
            self.diverge(now, chapter, Some(node));
        }
        self.diverged.contains_key(chapter)
    }

    /// Takes a replica out of its chapter. `other`: a node whose log differs, to be told.
    pub(super) fn diverge(&mut self, now: Moment, chapter: &Chapter, other: Option<NodeId>) {
        let mut replica = self.replicas.remove(chapter).expect("a replica is removed once");
        self.answer_save_requests(chapter, replica.requested_saves_mut().take_all());
        if let Some(other) = other.filter(|other| self.is_connected(*other)) {
            self.send(other, chapter, Payload::Diverged);
        }
        // Idle replicas would take minutes to notice that their primary has given the chapter up.
        for &node in replica.state().replica_nodes.iter().filter(|node| Some(**node) != other) {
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
        for output in self.outputs.of_topic(&chapter.topic) {
            if let Output::Acknowledge { chapter: of, replicas, .. } = output
                && of == chapter
            {
                *replicas = 1;
            }
        }
        if replica.is_original() {
            let chapter = chapter.clone();
            let through = replica.end().seq;
            self.outputs.push_back(Output::Acknowledge { chapter, through, replicas: 1 });
        }
        self.metrics.diverged += 1;
        let state = replica.state().clone();
        self.diverged.insert(chapter.clone(), Diverged { state, next_at: now });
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
