//! Repairs what a start has found damaged: a lost list of channels, and a hole in a log. The
//! records behind a hole are [salvaged](crate::SalvageJob); this module decides when.

use std::time::Duration;

use grapevine_hooks::sometimes;
use grapevine_protocol::Moment;
use grapevine_storage::Ranges;

use super::Replicator;
use super::replica::SalvageKind;
use crate::chapter::{Chapter, ChapterState};
use crate::events::{Leaving, Output};
use crate::salvage::{SalvageJob, SalvageRest, Salvaged};

/// Shortest wait for the records of a hole. Streams to other nodes open within a second.
const REPAIR_TIMEOUT_MIN: Duration = Duration::from_secs(2);

impl Replicator {
    /// If this node has the real list of channels and `updates` has an assumed one, marks as
    /// finished for the assumed channels what the real ones have finished. These records may be
    /// gone, and a gap that a channel needs would keep the later records from the primary.
    pub(super) fn limit_assumed(&mut self, now: Moment, chapter: &Chapter, updates: &ChapterState) {
        let replica = &self.replicas[chapter];
        if replica.state().may_lack_channels()
            || !updates.may_lack_channels()
            || replica.state().began_as_backlog
        {
            return;
        }
        let done = Ranges::below(replica.state().first_needed(0, replica.end().seq));
        let unlisted =
            updates.channels.keys().filter(|name| !replica.state().channels.contains_key(*name));
        let real = unlisted.filter(|reader| reader.channel().is_some());
        let channels = real.map(|name| (name.clone(), done.clone())).collect();
        self.apply_finished(now, chapter, channels);
    }

    /// How long good messages wait for a node that may have the damaged ones before them.
    pub(super) fn repair_timeout(&self) -> Duration {
        match self.leaving {
            Leaving::No => self.config.takeover_after.max(REPAIR_TIMEOUT_MIN),
            Leaving::Stops | Leaving::Drains => REPAIR_TIMEOUT_MIN,
        }
    }

    /// Starts a job when the log has stopped growing. If that leaves records behind the hole, they
    /// wait for a missing node as long as a failover would, and then get a chapter of their own.
    pub(super) fn repair(&mut self, now: Moment, chapter: &Chapter) {
        let timeout = self.repair_timeout();
        let replica = &mut self.replicas[chapter];
        let Some(kind) = replica.begin_salvage(now, timeout) else { return };
        let state = replica.state().clone();
        let end = replica.end();
        let new = (kind == SalvageKind::MovesRest).then(|| self.next_chapter(&chapter.topic));
        let job = SalvageJob::new(chapter.clone(), state, end, new);
        sometimes!("gap_salvaged");
        self.outputs.push_back(Output::Salvage(job));
    }

    pub(super) fn salvaged(&mut self, now: Moment, chapter: &Chapter, salvaged: Salvaged) {
        self.renamed(now, chapter, &salvaged);
        // The replica may have been removed during the job.
        if let Some(replica) = self.replicas.get_mut(chapter) {
            replica.note_salvaged(now, &salvaged);
            self.replicate_to_all(now, chapter);
            self.sync_if_finished(now, chapter);
        }
        if let Ok(SalvageRest::Moved { chapter, state, end }) = salvaged.rest {
            self.found(now, chapter.clone(), *state, end);
            self.begin_term(now, &chapter, "it has salvaged records");
        }
    }
}
