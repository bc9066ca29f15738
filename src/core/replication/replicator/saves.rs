//! Decides when the state of a chapter is saved, and whether anything waits for that.
//!
//! Replacing a state file takes a sync. So only the saves that later outputs rely on are carried
//! out in line, and all others are [bookkeeping](Output::Bookkeeping):
//!
//! | save | in line | synced | what relies on it |
//! |---|---|---|---|
//! | the first one | yes | with `fsync`, or else again as bookkeeping | the records |
//! | a new channel, replica or gap | yes | yes | later records and frames |
//! | a new term | yes | the bytes, not the name | the handover |
//! | progress, once in `-sync-timeout` | no | the bytes, not the name | freeing files |
//! | one that a request waits for | no | with `fsync` | the answer to a cancellation |
//! | the final one | no | yes | forgetting the chapter |

use std::collections::VecDeque;
use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_protocol::Moment;
use grapevine_storage::Position;

use super::Replicator;
use super::io_batch::IO_BATCH_JOBS_MAX;
use super::replica::{Replica, Role, SavePurpose};
use crate::chapter::{Chapter, ChapterState};
use crate::events::{Leaving, Output};
use crate::frame::StatusKind;

/// Longest time between two saves of progress, whatever `-sync-timeout` says. The files of finished
/// records go only after a save.
const PROGRESS_PERIOD_MAX: Duration = Duration::from_secs(10);

/// A state with more ranges of finished records than this is saved less often.
const RANGES_PER_PERIOD: usize = 20_000;

/// A secondary that has got no records for this long makes its final save, although the chapter may
/// still be open. It then needs no more rounds, and frees its last file.
const QUIET_AFTER: Duration = Duration::from_secs(30);

/// The saves of a round are spread over its ten wakes. All at once would delay the publishers.
const SAVES_PER_WAKE: usize = IO_BATCH_JOBS_MAX.div_ceil(10);

impl Replicator {
    /// Saves the state before any later output is carried out.
    pub(super) fn save(&mut self, chapter: &Chapter, mut is_durable: bool) {
        // Channels that get a chapter together must reach its file together.
        let is_replaced = |output: &mut Output| {
            matches!(output, Output::Save { .. }) && output.chapter() == Some(chapter)
        };
        if let Some(Output::Save { is_durable: was_durable, .. }) =
            self.outputs.of_topic(&chapter.topic).pop_back_if(is_replaced)
        {
            is_durable |= was_durable;
        }
        let save = self.begin_save(chapter, SavePurpose::Change, is_durable);
        self.outputs.push_back(save);
    }

    /// Saves the state of a new replica before its records, so that a start knows which channels
    /// they are for.
    pub(super) fn save_first(&mut self, chapter: &Chapter) {
        if self.config.is_fsync || mutant!(BeginsChapterWithSyncs) {
            return self.save(chapter, true);
        }
        // A file that replaces nothing needs no sync to survive a crash of the process. A power
        // failure may take it, but then also the records, which no publisher was promised.
        self.save(chapter, false);
        self.replicas[chapter].state_file_mut().note_first_unsynced();
    }

    /// Has work on a chapter's files done in the background.
    pub(super) fn push_bookkeeping(&mut self, work: Output) {
        mutant!(KeepsBooksInLine, return self.outputs.push_back(work));
        self.outputs.push_back(Output::Bookkeeping(Box::new(work)));
    }

    pub(super) fn save_in_background(
        &mut self,
        chapter: &Chapter,
        purpose: SavePurpose,
        is_durable: bool,
    ) {
        let save = self.begin_save(chapter, purpose, is_durable);
        self.push_bookkeeping(save);
    }

    fn begin_save(&mut self, chapter: &Chapter, purpose: SavePurpose, is_durable: bool) -> Output {
        self.last_save += 1;
        let version = self.last_save;
        let replica = &mut self.replicas[chapter];
        replica.begin_save(version, purpose);
        let mut state = replica.state().encode();
        if mutant!(SavesNewReplicaLate) && replica.is_primary() && !replica.is_finished() {
            let replica_nodes = std::iter::once(self.me).collect();
            state = ChapterState { replica_nodes, ..replica.state().clone() }.encode();
        }
        Output::Save { chapter: chapter.clone(), state, version, is_durable }
    }

    /// Syncs the state once all records are finished and no more are expected, so that the replica
    /// can be forgotten.
    pub(super) fn sync_if_finished(&mut self, now: Moment, chapter: &Chapter) {
        let replica = &self.replicas[chapter];
        if replica.needs_final_save() && !self.expects_records(now, chapter, replica) {
            self.save_in_background(chapter, SavePurpose::Final, true);
        }
    }

    /// Whether the writer of a chapter seems to go on. A secondary whose consumers keep up has only
    /// finished records most of the time, so that alone says nothing about the end.
    fn expects_records(&self, now: Moment, chapter: &Chapter, replica: &Replica) -> bool {
        mutant!(TakesCaughtUpForEnded, return false);
        let stream = self.streams.get(&chapter.writer);
        let is_writer_running =
            stream.is_some_and(|it| it.epoch == chapter.epoch && !it.is_leaving);
        is_writer_running
            && replica.role() == Role::Secondary
            && replica.is_in_first_term()
            && !replica.is_over_at(chapter.writer)
            && replica.time_without_records(now) < QUIET_AFTER
            && self.leaving == Leaving::No
    }

    /// Saves the states that have changed and waited longest. Each costs a sync, so a round saves
    /// only as many as one batch takes. Files of finished records go only after this.
    pub(super) fn save_progress(&mut self, now: Moment) {
        let period = self.config.sync_timeout.min(PROGRESS_PERIOD_MAX);
        let mut due = Vec::new();
        for (chapter, replica) in self.active_replicas() {
            // A large cancellation leaves so many ranges that their saves would keep the disk busy.
            let slowdown = 1 + replica.state().range_count() / RANGES_PER_PERIOD;
            let period = (period * slowdown as u32).min(PROGRESS_PERIOD_MAX);
            if let Some(since) = replica.unsaved_since().filter(|at| now.since(*at) >= period) {
                due.push((since, chapter));
            }
        }
        due.sort_unstable();
        let first = due.into_iter().take(IO_BATCH_JOBS_MAX).rev();
        self.unsaved_progress = first.map(|(_, chapter)| chapter.clone()).collect();
        self.save_some_progress(now);
    }

    /// Makes the next few of those saves.
    pub(super) fn save_some_progress(&mut self, now: Moment) {
        for _ in 0..SAVES_PER_WAKE {
            let Some(chapter) = self.unsaved_progress.pop() else { break };
            if self.replicas.get(&chapter).is_some_and(|it| it.unsaved_since().is_some()) {
                self.replicas[&chapter].note_saved_by_round(now);
                self.save_in_background(&chapter, SavePurpose::Change, false);
            }
        }
    }

    /// Saves, before a stop, the progress that the next start could learn nowhere else.
    pub(super) fn save_before_stop(&mut self) {
        let unsaved = self.active_replicas().filter(|(_, replica)| {
            let state = replica.state();
            // A crash may have left the journal behind the beginning of a replay. The journal also
            // lacks the deferred publishes that were finished ahead of their channel.
            let is_only_here = state.has_replays() || state.replica_nodes.len() == 1;
            replica.unsaved_since().is_some() && is_only_here
        });
        for chapter in Vec::from_iter(unsaved.map(|(chapter, _)| chapter.clone())) {
            self.save(&chapter, false);
        }
    }

    /// The saves of all other progress, for a process that ends. If the primary stops too and
    /// starts late, this node would otherwise deliver the finished messages again.
    pub fn last_saves(&mut self) -> Vec<Output> {
        let unsaved = self.active_replicas().filter(|(_, it)| it.has_unsaved_state());
        let chapters = Vec::from_iter(unsaved.map(|(chapter, _)| chapter.clone()));
        chapters.iter().map(|it| self.begin_save(it, SavePurpose::Change, false)).collect()
    }

    /// Handles the end of the save with this `version`.
    pub(super) fn end_save(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        version: u64,
        is_saved: bool,
    ) {
        if is_saved {
            self.saved(now, chapter, version)
        } else {
            self.not_saved(now, chapter)
        }
        self.end_requested_save(chapter, version, is_saved);
    }

    /// The disk refuses the state of a chapter. Records that rely on the state are not written, and
    /// none are sent.
    fn not_saved(&mut self, now: Moment, chapter: &Chapter) {
        self.replicas[chapter].state_file_mut().refused();
        let relies_on_it = |output: &Output| match output {
            Output::Read { chapter: of, .. } | Output::Write { chapter: of, .. } => of == chapter,
            _ => false,
        };
        let queue = self.outputs.of_topic(&chapter.topic);
        let (refused, others): (VecDeque<_>, _) = queue.drain(..).partition(relies_on_it);
        *queue = others;
        for output in refused {
            match output {
                Output::Read { to, from, .. } => self.read(now, chapter, to, from, None),
                Output::Write { from, .. } => {
                    self.written(now, chapter, from, Position::default(), false);
                }
                _ => {}
            }
        }
        self.acknowledge(now, chapter);
    }

    fn saved(&mut self, now: Moment, chapter: &Chapter, version: u64) {
        if self.replicas[chapter].state_file_mut().set_on_disk(true) {
            // The records have waited for this node's disk so far, and not for the replicas.
            self.replicas[chapter].restart_lateness(now);
            self.acknowledge(now, chapter);
        }
        let saved = self.replicas[chapter].state_file_mut().done(version);
        if self.replicas[chapter].state_file_mut().takes_first_unsynced() {
            self.save_in_background(chapter, SavePurpose::Change, true);
        }
        if let Some(below) = saved.free_below {
            // A comparison may have kept the files beyond the final save.
            let is_final =
                saved.is_final || self.replicas[chapter].state_file().is_durably_finished(below);
            self.push_bookkeeping(Output::Free { chapter: chapter.clone(), below, is_final });
        }
        self.sync_if_finished(now, chapter); // the log may have grown meanwhile
        if !saved.is_final {
            return;
        }
        let replica = &self.replicas[chapter];
        if replica.is_primary() {
            // Its status tells the secondaries that the chapter is over.
            self.unsent_updates.insert(chapter.clone());
            self.reconcile(now, chapter);
        } else {
            self.send_status(now, replica.term().primary, chapter, StatusKind::Update);
        }
    }
}
