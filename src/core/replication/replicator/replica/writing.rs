//! The writer's replica: whether it still takes publishes, and which publishers wait.

use grapevine_gossip::NodeId;
use grapevine_protocol::Moment;
use grapevine_storage::Position;

use super::Replica;
use super::divergence::DivergenceCheck;
use super::peers::Peer;
use super::role::RoleState;
use crate::chapter::ChapterState;

/// Whether this node writes new messages to a chapter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Writing {
    /// It does.
    Open { since: Moment },
    /// The caller was asked to end the chapter. It may add records until it answers.
    Ending,
    /// The chapter has ended, or another process is its writer.
    Closed,
}

/// What the publishers of a chapter need for their `OK`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Promise {
    min_replicas: usize,
    /// The number of replicas that was possible when the chapter began.
    replicas_possible: usize,
    /// Since when they wait for another node to take the place of a lost replica.
    short_since: Option<Moment>,
}

impl Promise {
    pub(crate) const fn new(min_replicas: usize, replicas_possible: usize) -> Self {
        Self { min_replicas, replicas_possible, short_since: None }
    }

    pub(crate) const fn min_replicas(self) -> usize {
        self.min_replicas
    }

    pub(crate) const fn replicas_possible(self) -> usize {
        self.replicas_possible
    }

    pub(crate) const fn short_since(self) -> Option<Moment> {
        self.short_since
    }
}

impl Replica {
    /// The replica of a chapter that this node begins. `is_at_home`: the topic has a home.
    pub(crate) fn begun(
        now: Moment,
        state: ChapterState,
        in_sync: Vec<NodeId>,
        promise: Promise,
        is_at_home: bool,
    ) -> Self {
        let mut replica = Self {
            divergence: DivergenceCheck::of_writer(),
            is_at_home,
            promise,
            peers: in_sync.iter().map(|&node| (node, Peer::of_new_chapter())).collect(),
            in_sync,
            ..Self::empty(now, state)
        };
        replica.open(now);
        replica.set_delivering(true);
        replica
    }

    /// Makes this node the writer, and so the first primary.
    pub(crate) fn open(&mut self, now: Moment) {
        self.role = RoleState::primary(now);
        self.writing = Writing::Open { since: now };
    }

    pub(crate) const fn writing(&self) -> Writing {
        self.writing
    }

    pub(crate) const fn promise(&self) -> Promise {
        self.promise
    }

    /// Notes that publishers begin or go on to wait for a new replica.
    pub(crate) fn note_short(&mut self, now: Moment) {
        self.promise.short_since.get_or_insert(now);
    }

    /// Whether publishers wait for another node to take the place of a replica.
    pub(crate) const fn is_short_of_replicas(&self) -> bool {
        self.promise.short_since.is_some() && self.has_waiting_publishers()
    }

    /// Whether this node may still add messages.
    pub(crate) fn is_open(&self) -> bool {
        self.writing != Writing::Closed
    }

    /// Notes that this node has added the records up to `end`.
    pub(crate) fn note_appended(&mut self, end: Position) {
        self.end = self.end.max(end);
        self.next = self.end;
    }

    /// Notes that the caller is being asked to end the chapter.
    pub(crate) fn begin_ending(&mut self) {
        debug_assert!(matches!(self.writing, Writing::Open { .. }), "a chapter ends once");
        self.writing = Writing::Ending;
    }

    /// Notes that the caller has ended the chapter, whether it was asked to or not.
    pub(crate) const fn note_ended(&mut self, now: Moment) {
        self.writing = Writing::Closed;
        self.ask_soon(now);
    }

    /// Whether publishers have yet to learn how many replicas their records have.
    pub(crate) const fn has_waiting_publishers(&self) -> bool {
        self.acknowledged < self.end.seq
    }

    /// Notes that the publishers of records below `through` get their answer. Returns whether any
    /// of them still waited.
    pub(crate) fn acknowledge(&mut self, through: u64) -> bool {
        debug_assert!(through <= self.end.seq, "no publisher hears of records to come");
        let is_new = through > self.acknowledged;
        self.acknowledged = self.acknowledged.max(through);
        is_new
    }

    /// The end of the records that should have all their replicas by now. Replicas for which a
    /// publisher still waits are not missing.
    pub(crate) fn promised_end(&self) -> u64 {
        if self.is_open() { self.acknowledged } else { self.end.seq }
    }
}
