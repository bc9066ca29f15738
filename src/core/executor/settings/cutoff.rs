//! How much of a queue an emptying or a deletion covers at one node.

use std::io;
use std::time::Duration;

use grapevine_broker::end_of_older;
use grapevine_hooks::mutant;
use grapevine_replication::Entry;
use grapevine_storage::{Disk, Log, Position};

use super::{NS_PER_MS, PROMPT_MAX};

/// Which messages a request covers at this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cutoff {
    /// The time of the request, in Unix milliseconds.
    before: u64,
    /// Whether the request may still be unanswered, so that it covers later messages too.
    covers_all: bool,
}

impl Cutoff {
    /// The cutoff of an emptying or a deletion.
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        Some(Self { before: entry.drops_before()?, covers_all: false })
    }

    /// The cutoff at the node that has got the request.
    pub(super) const fn everything(self) -> Self {
        Self { covers_all: true, ..self }
    }

    /// The cutoff that is right however late it is applied.
    pub(super) const fn only_older(self) -> Self {
        Self { covers_all: false, ..self }
    }

    /// The cutoff at a node that learns of the request at `now`, in Unix milliseconds.
    pub(super) fn learned_at(self, now: u64) -> Self {
        let is_prompt = Duration::from_millis(now.saturating_sub(self.before)) < PROMPT_MAX;
        Self { covers_all: is_prompt || mutant!(LateNodeDropsEverything), ..self }
    }

    pub(super) const fn covers_all(self) -> bool {
        self.covers_all
    }

    /// Where the records end in a log that are older than the request.
    pub(super) fn end_in<D: Disk>(
        self,
        log: &mut Log<D>,
        is_compacted: bool,
    ) -> io::Result<Position> {
        let end = end_of_older(log, is_compacted, |stamp| stamp.timestamp < self.wall());
        log.go_idle();
        end
    }

    /// The end of the request's millisecond, as a wall time.
    pub(super) const fn wall(self) -> i64 {
        end_of_millisecond(self.before)
    }
}

/// The wall time at which a millisecond of the settings ends.
pub(super) const fn end_of_millisecond(unix_ms: u64) -> i64 {
    unix_ms.cast_signed().saturating_add(1).saturating_mul(NS_PER_MS)
}
