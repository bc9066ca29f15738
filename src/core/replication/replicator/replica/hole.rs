//! The repair of a log that ends before a hole. The records behind the hole are set aside, until
//! another node has filled it or the wait for that is over.

use std::time::Duration;

use grapevine_protocol::Moment;

use super::{Replica, Role};
use crate::salvage::{SalvageRest, Salvaged};

/// Time between two attempts while the disk fails.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(10);

/// How much longer to wait if another node has a longer log. It may be busy with other repairs,
/// but it may also have the same hole without knowing.
const LONGER_LOG_WAIT: Duration = Duration::from_secs(60);

/// How far the repair has got.
#[derive(Clone, Debug)]
pub(super) struct Hole {
    /// The records that were set aside have lower seqs than this.
    end: u64,
    stalled: Stalled,
    /// Where the log ended after the last job.
    last_job_end: Option<u64>,
    /// The earliest time for the next job. `Moment::MAX` while one runs.
    next_at: Moment,
}

/// What a salvage job does with the records that do not continue the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SalvageKind {
    /// They go on waiting for another node.
    KeepsRest,
    /// They get a chapter of their own.
    MovesRest,
}

/// Where a log ends, and since when it has not grown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stalled {
    end: u64,
    since: Moment,
}

impl Stalled {
    pub(super) const fn new(now: Moment, end: u64) -> Self {
        Self { end, since: now }
    }

    /// Notes where the log ends now. Returns for how long it has ended there.
    pub(super) fn note_end(&mut self, now: Moment, end: u64) -> Duration {
        if self.end != end {
            *self = Self::new(now, end);
        }
        now.since(self.since)
    }
}

impl Replica {
    /// Notes that a start has set aside records below `end`.
    pub(crate) const fn note_hole(&mut self, now: Moment, end: u64) {
        let stalled = Stalled::new(now, self.end.seq);
        self.hole = Some(Hole { end, stalled, last_job_end: None, next_at: now });
    }

    /// Whether records wait behind a hole.
    pub(crate) const fn has_hole(&self) -> bool {
        self.hole.is_some()
    }

    /// The end of all records on this disk, those that were set aside included.
    pub(crate) fn end_with_salvage(&self) -> u64 {
        self.hole.as_ref().map_or(0, |hole| hole.end).max(self.end.seq)
    }

    /// Whether a job or another node may be about to continue the log.
    pub(super) fn may_grow(&self) -> bool {
        let end = Some(self.end.seq);
        self.hole.as_ref().is_some_and(|hole| hole.last_job_end != end) || self.has_longer_remote()
    }

    /// Whether the log is at rest, and the nodes that could continue it have reported their ends.
    fn knows_remote_ends(&self) -> bool {
        let has_heard = match self.role() {
            Role::Primary => true,
            Role::Candidate => false,
            Role::Secondary => self.end_at(self.state.term.primary).is_some(),
        };
        has_heard && !self.is_stale() && !self.has_pending_writes()
    }

    /// Whether another node seems to have needed records that follow the log's end.
    pub(crate) fn has_longer_remote(&self) -> bool {
        self.remote_ends().any(|(_, end)| self.state.needs_any(self.end.seq, end.seq))
    }

    /// Returns the job that the caller must start now, if any. One is due when the log has stopped
    /// growing. If that leaves records behind the hole, they wait for `timeout`.
    pub(crate) fn begin_salvage(&mut self, now: Moment, timeout: Duration) -> Option<SalvageKind> {
        if self.hole.as_ref()?.next_at > now {
            return None;
        }
        let knows_remote_ends = self.knows_remote_ends();
        let has_longer_remote = self.has_longer_remote();
        let end = self.end.seq;
        let hole = self.hole.as_mut()?;
        if !knows_remote_ends {
            hole.stalled = Stalled::new(now, end);
        }
        let timeout = if has_longer_remote { timeout + LONGER_LOG_WAIT } else { timeout };
        let kind = if hole.stalled.note_end(now, end) >= timeout {
            SalvageKind::MovesRest
        } else if knows_remote_ends && !has_longer_remote && hole.last_job_end != Some(end) {
            SalvageKind::KeepsRest
        } else {
            return None;
        };
        hole.next_at = Moment::MAX;
        Some(kind)
    }

    /// Takes the result of a job.
    pub(crate) fn note_salvaged(&mut self, now: Moment, salvaged: &Salvaged) {
        self.note_written(now, salvaged.end, true);
        self.ask_soon(now);
        // A job for a replica that was removed may end after the chapter has come back.
        let Some(hole) = &mut self.hole else { return };
        match salvaged.rest {
            Ok(SalvageRest::Waiting) => {
                hole.last_job_end = Some(salvaged.end.seq);
                hole.next_at = now;
            }
            Ok(SalvageRest::Nothing | SalvageRest::Moved { .. }) => self.hole = None,
            Err(_) => hole.next_at = now + RETRY_AFTER,
        }
    }
}
