//! Decides when the records that were set aside behind a hole are [salvaged](crate::SalvageJob).

use std::time::Duration;

use grapevine_protocol::Moment;

use super::Replicator;
use super::copy::{Copy, Role};
use crate::chapter::Chapter;
use crate::events::{Leaving, Output};
use crate::salvage::{SalvageJob, SalvageRest, Salvaged};

/// Time between two attempts while the disk fails.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Shortest wait for the records of a hole. Streams to other nodes open within a second.
const PATIENCE_MIN: Duration = Duration::from_secs(2);

/// The repair of one copy whose log ends before a hole.
#[derive(Clone, Debug)]
pub(super) struct Repair {
    /// The records that were set aside have lower seqs than this.
    end: u64,
    /// Where the log ended after the last job, and since when no node has offered what follows.
    stalled: Option<(u64, Moment)>,
    /// The earliest time for the next job. `Moment::MAX` while one runs.
    next_at: Moment,
}

impl Copy {
    /// The end of all records on this disk, those that were set aside included.
    pub(super) fn end_with_salvage(&self) -> u64 {
        self.repair.as_ref().map_or(0, |repair| repair.end).max(self.end.seq)
    }

    /// Whether another node may be about to send the records that follow the log's end.
    fn expects_records(&self) -> bool {
        let has_heard_server = match self.role {
            Role::Serving => true,
            Role::Asking => false,
            Role::Holder => {
                self.peers.get(&self.state.claim.node).is_some_and(|it| it.has.is_some())
            }
        };
        let mut ends = self.peers.values().filter_map(|peer| peer.has);
        let is_offered = ends.any(|end| self.state.needs_any(self.end.seq, end.seq));
        !has_heard_server || is_offered || self.next != self.end
    }
}

impl Replicator {
    pub(super) fn set_aside(&mut self, now: Moment, chapter: &Chapter, end: u64) {
        if let Some(copy) = self.copies.get_mut(chapter) {
            copy.repair = Some(Repair { end, stalled: None, next_at: now });
        }
    }

    /// Starts a job when the log has stopped growing. If that leaves records behind the hole, they
    /// wait for a missing node as long as a failover would, and then get a chapter of their own.
    pub(super) fn repair(&mut self, now: Moment, chapter: &Chapter) {
        let patience = match self.leaving {
            Leaving::No => self.config.takeover_after.max(PATIENCE_MIN),
            Leaving::Stops | Leaving::Drains => PATIENCE_MIN,
        };
        let Some(copy) = self.copies.get_mut(chapter).filter(|copy| copy.repair.is_some()) else {
            return;
        };
        let must_wait = copy.is_old || copy.expects_records();
        let Some(repair) = copy.repair.as_mut().filter(|repair| repair.next_at <= now) else {
            return;
        };
        if must_wait {
            repair.stalled = None;
            return;
        }
        let new = match repair.stalled.filter(|(end, _)| *end == copy.end.seq) {
            None => None,
            Some((_, since)) if now.since(since) < patience => return,
            Some(_) => {
                self.chapters_begun += 1;
                let topic = chapter.topic.clone();
                Some(Chapter {
                    topic,
                    writer: self.me,
                    epoch: self.epoch,
                    number: self.chapters_begun,
                })
            }
        };
        repair.next_at = Moment::MAX;
        let job = SalvageJob::new(chapter.clone(), copy.state.clone(), copy.end, new);
        self.outputs.push_back(Output::Salvage(job));
    }

    pub(super) fn salvaged(&mut self, now: Moment, chapter: &Chapter, salvaged: Salvaged) {
        if let Some(copy) = self.copies.get_mut(chapter) {
            copy.end = copy.end.max(salvaged.end);
            copy.next = copy.next.max(copy.end);
            copy.hurry(now);
            match (&salvaged.rest, &mut copy.repair) {
                (Ok(SalvageRest::Waiting), Some(repair)) => {
                    repair.stalled = Some((salvaged.end.seq, now));
                    repair.next_at = now;
                }
                (Err(_), Some(repair)) => repair.next_at = now + RETRY_AFTER,
                (Ok(SalvageRest::Nothing | SalvageRest::Moved { .. }), _) | (_, None) => {
                    copy.repair = None;
                }
            }
            self.ship_to_all(now, chapter);
            self.clear_if_over(chapter);
        }
        if let Ok(SalvageRest::Moved { chapter, state, end }) = salvaged.rest {
            self.found(now, chapter.clone(), *state, end);
            self.claim(now, &chapter);
        }
    }
}
