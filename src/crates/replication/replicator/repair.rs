//! Repairs what a start has found damaged: a lost list of channels, and a hole in a log. The
//! records behind a hole are [salvaged](crate::SalvageJob); this module decides when.

use std::time::Duration;

use grapevine_hooks::sometimes;
use grapevine_protocol::{ChannelName, Moment};
use grapevine_storage::Ranges;

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState};
use crate::events::{Leaving, Output};
use crate::salvage::{SalvageJob, SalvageRest, Salvaged};

/// Time between two attempts while the disk fails.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Shortest wait for the records of a hole. Streams to other nodes open within a second.
const REPAIR_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// How much longer to wait if another node has a longer log. It may be busy with other repairs,
/// but it may also have the same hole without knowing.
const LONGER_LOG_WAIT: Duration = Duration::from_secs(60);

/// The repair of one replica whose log ends before a hole.
#[derive(Clone, Debug)]
pub(super) struct Repair {
    /// The records that were set aside have lower seqs than this.
    end: u64,
    stalled: Stalled,
    /// Where the log ended after the last job.
    last_job_end: Option<u64>,
    /// The earliest time for the next job. `Moment::MAX` while one runs.
    next_at: Moment,
}

/// Where a log ends, and since when it has not grown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stalled {
    end: u64,
    since: Moment,
}

impl Replica {
    /// The end of all records on this disk, those that were set aside included.
    pub(super) fn end_with_salvage(&self) -> u64 {
        self.repair.as_ref().map_or(0, |repair| repair.end).max(self.end.seq)
    }

    /// Whether the log is at rest, and the nodes that could continue it have reported their ends.
    fn knows_remote_ends(&self) -> bool {
        let primary = self.peers.get(&self.state.term.primary);
        let has_heard = match self.role {
            Role::Primary => true,
            Role::Candidate => false,
            Role::Secondary => primary.is_some_and(|primary| primary.has.is_some()),
        };
        has_heard && !self.is_stale && self.next == self.end
    }

    /// Whether another node seems to have needed records that follow the log's end.
    fn has_longer_remote(&self) -> bool {
        let mut ends = self.peers.values().filter_map(|peer| peer.has);
        ends.any(|end| self.state.needs_any(self.end.seq, end.seq))
    }
}

impl Replicator {
    pub(super) fn assume(&mut self, chapter: &Chapter, channels: Vec<ChannelName>) {
        if let Some(replica) = self.replicas.get_mut(chapter) {
            replica.assumed = channels;
        }
    }

    /// If this node has the real list of channels and `updates` has an assumed one, marks as
    /// finished for the assumed channels what the real ones have finished. These records may be
    /// gone, and a gap that a channel needs would keep the later records from the primary.
    pub(super) fn limit_assumed(&mut self, now: Moment, chapter: &Chapter, updates: &ChapterState) {
        let Some(replica) = self.replicas.get(chapter) else { return };
        if replica.state.may_lack_channels()
            || !updates.may_lack_channels()
            || replica.state.began_as_backlog
        {
            return;
        }
        let done = Ranges::below(replica.state.first_needed(0, replica.end.seq));
        let unlisted =
            updates.channels.keys().filter(|name| !replica.state.channels.contains_key(*name));
        let real = unlisted.filter(|name| !name.is_ephemeral());
        let channels = real.map(|name| (name.clone(), done.clone())).collect();
        self.apply_updates(
            now,
            chapter,
            &ChapterState { channels, ..ChapterState::default() },
            None,
        );
    }

    /// Lists the assumed channels, before the `updates` of another node bring a list.
    pub(super) fn add_assumed_channels(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        updates: &ChapterState,
    ) {
        let Some(replica) = self.replicas.get_mut(chapter).filter(|_| !updates.lacks_channels())
        else {
            return;
        };
        let assumed = std::mem::take(&mut replica.assumed);
        // An assumed state never begins as backlog. Real backlog goes to the channels of its
        // primary.
        if replica.state.lacks_channels() && !updates.began_as_backlog {
            let unlisted = assumed.into_iter().filter(|name| !updates.channels.contains_key(name));
            let channels = unlisted.map(|name| (name, Ranges::new())).collect();
            self.apply_updates(
                now,
                chapter,
                &ChapterState { channels, ..ChapterState::default() },
                None,
            );
        }
    }

    pub(super) fn set_aside(&mut self, now: Moment, chapter: &Chapter, end: u64) {
        if let Some(replica) = self.replicas.get_mut(chapter) {
            let stalled = Stalled { end: replica.end.seq, since: now };
            replica.repair = Some(Repair { end, stalled, last_job_end: None, next_at: now });
        }
    }

    /// How long good messages wait for a node that may have the damaged ones before them.
    pub(super) fn repair_timeout(&self) -> Duration {
        match self.leaving {
            Leaving::No => self.config.takeover_after.max(REPAIR_TIMEOUT_MIN),
            Leaving::Stops | Leaving::Drains => REPAIR_TIMEOUT_MIN,
        }
    }

    /// Whether an ordered topic must not get a chapter yet, because its log is about to grow. The
    /// channels would reach the end of the short log, and go on with the next chapter. The wait
    /// ends if the log stops growing, since only consumers can empty a full disk.
    pub(super) fn is_catching_up(&mut self, now: Moment, chapter: &Chapter) -> bool {
        let timeout = self.repair_timeout();
        let Some(replica) = self.replicas.get_mut(chapter) else { return false };
        let end = replica.end.seq;
        let may_restore = replica.repair.as_ref().is_some_and(|it| it.last_job_end != Some(end));
        let may_grow = may_restore || replica.has_longer_remote();
        if !may_grow || !self.ordered_topics.contains(&chapter.topic) {
            replica.catching_up = None;
            return false;
        }
        replica.catching_up.take_if(|stalled| stalled.end != end);
        let stalled = replica.catching_up.get_or_insert(Stalled { end, since: now });
        now.since(stalled.since) < timeout
    }

    /// Starts a job when the log has stopped growing. If that leaves records behind the hole, they
    /// wait for a missing node as long as a failover would, and then get a chapter of their own.
    pub(super) fn repair(&mut self, now: Moment, chapter: &Chapter) {
        let timeout = self.repair_timeout();
        let Some(replica) =
            self.replicas.get_mut(chapter).filter(|replica| replica.repair.is_some())
        else {
            return;
        };
        let knows_remote_ends = replica.knows_remote_ends();
        let has_longer_remote = replica.has_longer_remote();
        let Some(repair) = replica.repair.as_mut().filter(|repair| repair.next_at <= now) else {
            return;
        };
        if !knows_remote_ends || repair.stalled.end != replica.end.seq {
            repair.stalled = Stalled { end: replica.end.seq, since: now };
        }
        let timeout = if has_longer_remote { timeout + LONGER_LOG_WAIT } else { timeout };
        let is_overdue = now.since(repair.stalled.since) >= timeout;
        let has_stopped_growing =
            knows_remote_ends && !has_longer_remote && repair.last_job_end != Some(replica.end.seq);
        if !is_overdue && !has_stopped_growing {
            return;
        }
        repair.next_at = Moment::MAX;
        let state = replica.state.clone();
        let end = replica.end;
        let new = is_overdue.then(|| self.next_chapter(&chapter.topic));
        let job = SalvageJob::new(chapter.clone(), state, end, new);
        sometimes!("gap_salvaged");
        self.outputs.push_back(Output::Salvage(job));
    }

    pub(super) fn salvaged(&mut self, now: Moment, chapter: &Chapter, salvaged: Salvaged) {
        self.renamed(now, chapter, &salvaged);
        if let Some(replica) = self.replicas.get_mut(chapter) {
            replica.end = replica.end.max(salvaged.end);
            replica.next = replica.next.max(replica.end);
            replica.ask_soon(now);
            match (&salvaged.rest, &mut replica.repair) {
                (Ok(SalvageRest::Waiting), Some(repair)) => {
                    repair.last_job_end = Some(salvaged.end.seq);
                    repair.next_at = now;
                }
                (Err(_), Some(repair)) => repair.next_at = now + RETRY_AFTER,
                (Ok(SalvageRest::Nothing | SalvageRest::Moved { .. }), _) | (_, None) => {
                    replica.repair = None;
                }
            }
            self.replicate_to_all(now, chapter);
            self.sync_if_finished(chapter);
        }
        if let Ok(SalvageRest::Moved { chapter, state, end }) = salvaged.rest {
            self.found(now, chapter.clone(), *state, end);
            self.begin_term(now, &chapter);
        }
    }
}
