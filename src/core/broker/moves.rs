//! The compaction of replicated messages, between its two steps.
//!
//! Such messages are first written to their new chapter. The channels keep the old records until
//! the new ones have as many replicas (rule K5).

use std::collections::BTreeMap;

use grapevine_protocol::ChannelName;
use grapevine_storage::{LogId, Position, Ranges};

use crate::BatchEnd;
use crate::topic_log::Location;

/// Messages that compaction has copied to another chapter, so that each has two records.
#[derive(Debug)]
pub(crate) struct Move {
    pub(crate) to: BatchEnd,
    /// For each old record, the position of the new one.
    pub(crate) places: BTreeMap<Location, Position>,
    /// The seqs of the new records that each channel needed at the beginning. The others are
    /// finished for it from then on, or a failover would bring them back.
    pub(crate) needed: BTreeMap<ChannelName, Ranges>,
}

/// The latest compaction of a topic's replicated messages. Only one is under way at a time.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// The move that waits for its replicas.
    pending: Option<Move>,
    /// The last move, if it was aborted.
    aborted: Option<Move>,
}

impl Moves {
    pub(crate) const fn pending(&self) -> Option<&Move> {
        self.pending.as_ref()
    }

    pub(crate) fn begin(&mut self, new: Move) {
        debug_assert!(self.pending.is_none(), "only one move is under way");
        self.pending = Some(new);
        self.aborted = None;
    }

    /// Takes out the pending move, if it `is_replicated`.
    pub(crate) fn finish_if(&mut self, is_replicated: impl FnOnce(&Move) -> bool) -> Option<Move> {
        self.pending.take_if(|pending| is_replicated(pending))
    }

    /// Aborts the pending move. Returns the log that has its new records.
    pub(crate) fn abort(&mut self) -> Option<LogId> {
        let pending = self.pending.take()?;
        Some(self.aborted.insert(pending).to.log_id)
    }

    /// The old records in one log that belong to the pending or the aborted move.
    pub(crate) fn seqs_of_last(&self, log_id: LogId) -> Ranges {
        let Some(last) = self.pending.as_ref().or(self.aborted.as_ref()) else {
            return Ranges::new();
        };
        let of_log = last.places.keys().filter(|old| old.log_id == log_id);
        of_log.map(|old| (old.position.seq, old.position.seq + 1)).collect()
    }
}
