//! How long this node waits before it inherits names, or registers those of its last run.

use std::time::Duration;

use grapevine_protocol::Moment;

/// Number of members that inherit names at once: those with the lowest ids.
const HEIRS: usize = 3;

/// How long the next members by id wait for the heirs before them. Those may be gone too, be full,
/// or run a build that inherits less.
const HEIR_TIMEOUT: Duration = Duration::from_secs(3);

/// How long stored names wait for a witness after the join. The first node that answers may have
/// just started too.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's turn to inherit.
#[derive(Debug, Default)]
pub(super) struct Inheritance {
    /// Since when names wait for an heir.
    waiting_since: Option<Moment>,
    /// Whether a node has just asked to join. It learns only names that are in a node state.
    has_newcomer: bool,
    /// Whether this node has just got all node states that another one has.
    has_compared: bool,
    /// Since when stored names wait for a witness.
    synced_at: Option<Moment>,
}

impl Inheritance {
    pub(super) fn note_newcomer(&mut self) {
        self.has_newcomer = true;
    }

    pub(super) fn has_newcomer(&self) -> bool {
        self.has_newcomer
    }

    pub(super) fn note_full_sync(&mut self) {
        self.has_compared = true;
    }

    pub(super) fn has_compared(&self) -> bool {
        self.has_compared
    }

    /// How many members, by rising id, may inherit by now. The first call begins the wait.
    pub(super) fn heirs(&mut self, now: Moment) -> usize {
        let waited = now.since(*self.waiting_since.get_or_insert(now));
        let turns = usize::try_from(waited.as_millis() / HEIR_TIMEOUT.as_millis()).unwrap_or(0);
        (turns + 1) * HEIRS
    }

    /// Whether stored names have waited long enough for a witness. The first call begins the wait.
    pub(super) fn is_witness_overdue(&mut self, now: Moment) -> bool {
        now.since(*self.synced_at.get_or_insert(now)) >= WITNESS_TIMEOUT
    }

    /// Forgets what holds for one input only, and ends the wait for an heir if no name needs one.
    pub(super) fn end_input(&mut self, has_orphans: bool) {
        if !has_orphans {
            self.waiting_since = None;
        }
        self.has_newcomer = false;
        self.has_compared = false;
    }
}
