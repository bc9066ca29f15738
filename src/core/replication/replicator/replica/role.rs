//! What a node does with its replica, and the data that each role needs.
//!
//! ```text
//!  Secondary --a term for this process--> Candidate --all have answered--> Primary
//!      ^------------------ a term for another process -----------------------'
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::Moment;

use super::Replica;
use super::hole::Stalled;
use crate::chapter::{ChapterState, Term};
use crate::replicator::handover::Handover;

/// Time after which a delivery that could not start is tried again.
const DELIVERY_RETRY_AFTER: Duration = Duration::from_secs(10);

/// What a node does with its replica.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Role {
    /// The node only stores the replica.
    #[default]
    Secondary,
    /// The node has begun a term, and asks other nodes what is finished before it delivers.
    Candidate,
    /// The node delivers the messages to consumers.
    Primary,
}

/// The present role, and what outlasts a change of roles.
#[derive(Clone, Debug)]
pub(super) struct RoleState {
    phase: Phase,
    /// A term whose primary has reported that it has no replica.
    vacant_term: Option<Term>,
    /// Since when this node, the writer, wants to be the primary again.
    failback_since: Option<Moment>,
    /// The last term in which a running primary has handed the chapter over to this process, and
    /// that primary.
    handed_over_in: Option<(Term, NodeId)>,
    /// Whether another node has told this process of a channel or a replay.
    has_new_readers: bool,
    /// The earliest time to start the delivery after a failure.
    retry_delivery_at: Moment,
}

#[derive(Clone, Debug)]
enum Phase {
    Secondary(Secondary),
    Candidate(Candidate),
    Primary(Primary),
}

#[derive(Clone, Copy, Debug, Default)]
struct Secondary {
    /// Whether other nodes may have finished and forgotten the chapter. This node begins no term
    /// for such a replica.
    is_stale: bool,
    /// Since when the chapter seems to have no primary.
    primary_gone_since: Option<Moment>,
}

#[derive(Clone, Debug)]
struct Candidate {
    since: Moment,
    answered: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Primary {
    /// Whether consumers get the chapter.
    is_delivering: bool,
    /// Set while an ordered topic waits for more of the log.
    catching_up: Option<Stalled>,
    handover: Handover,
    /// While this node leaves and no replica is complete: the one exempt from `-repair-rate`.
    successor: Option<NodeId>,
    /// Whether the replicas were asked again, after all of them had reported that they need
    /// nothing.
    has_asked_again: bool,
}

impl RoleState {
    pub(super) fn secondary(now: Moment) -> Self {
        Self {
            phase: Phase::Secondary(Secondary::default()),
            vacant_term: None,
            failback_since: None,
            handed_over_in: None,
            has_new_readers: false,
            retry_delivery_at: now,
        }
    }

    pub(super) fn primary(now: Moment) -> Self {
        Self { phase: Phase::Primary(Primary::default()), ..Self::secondary(now) }
    }

    const fn as_primary(&self) -> Option<&Primary> {
        match &self.phase {
            Phase::Primary(primary) => Some(primary),
            Phase::Secondary(_) | Phase::Candidate(_) => None,
        }
    }

    const fn as_primary_mut(&mut self) -> Option<&mut Primary> {
        match &mut self.phase {
            Phase::Primary(primary) => Some(primary),
            Phase::Secondary(_) | Phase::Candidate(_) => None,
        }
    }

    #[track_caller]
    fn expect_primary(&mut self) -> &mut Primary {
        self.as_primary_mut().expect("only a primary does this")
    }

    #[track_caller]
    fn expect_secondary(&mut self) -> &mut Secondary {
        let Phase::Secondary(secondary) = &mut self.phase else {
            unreachable!("only a secondary does this");
        };
        secondary
    }
}

/// Changes of the role.
impl Replica {
    pub(crate) const fn role(&self) -> Role {
        match self.role.phase {
            Phase::Secondary(_) => Role::Secondary,
            Phase::Candidate(_) => Role::Candidate,
            Phase::Primary(_) => Role::Primary,
        }
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.role() == Role::Primary
    }

    /// Follows a new term of another process.
    pub(crate) fn become_secondary(&mut self, now: Moment) {
        self.role.phase = Phase::Secondary(Secondary::default());
        self.in_sync = vec![self.state.term.primary]; // publishers wait for the primary's replica
        self.resend_attempts();
        self.ask_soon(now);
    }

    /// Begins to wait for the answers of all nodes, in a new term of this process.
    pub(crate) fn become_candidate(&mut self, now: Moment) {
        self.role.phase = Phase::Candidate(Candidate { since: now, answered: BTreeSet::new() });
        self.ask_soon(now);
    }

    /// Notes that a node has answered a question. Only a candidate counts that.
    pub(super) fn note_answer(&mut self, from: NodeId) {
        if let Phase::Candidate(candidate) = &mut self.role.phase {
            candidate.answered.insert(from);
        }
    }

    /// Makes a candidate the primary, once all of `asked` have answered or `timeout` has passed.
    /// Returns whether it did.
    pub(crate) fn promote(
        &mut self,
        now: Moment,
        asked: &BTreeSet<NodeId>,
        timeout: Duration,
    ) -> bool {
        let Phase::Candidate(candidate) = &self.role.phase else {
            unreachable!("only a candidate becomes the primary");
        };
        if !self.is_at_rest() {
            return false;
        }
        if !asked.is_subset(&candidate.answered) {
            if now.since(candidate.since) < timeout && !mutant!(FailsOverWithoutAnswers) {
                return false;
            }
            sometimes!("failover_without_all_answers");
        }
        self.role.phase = Phase::Primary(Primary::default());
        self.role.failback_since = None;
        self.ask_soon(now);
        true
    }

    /// Whether a running primary has ever handed the chapter over to this process.
    pub(crate) const fn was_handed_over(&self) -> bool {
        self.role.handed_over_in.is_some()
    }

    /// The last primary, if the present term has begun with such a handover.
    pub(crate) fn handed_over_by(&self) -> Option<NodeId> {
        let (term, by) = self.role.handed_over_in?;
        (term == self.term()).then_some(by)
    }

    /// Whether another node has listed a channel or begun a replay that this one's files lack.
    pub(crate) const fn has_new_readers(&self) -> bool {
        self.role.has_new_readers
    }

    /// Notes whether the state of another node has such a reader. Call this before it is joined.
    pub(crate) fn note_readers(&mut self, theirs: &ChapterState) {
        let mut names = theirs.channels.keys();
        self.role.has_new_readers |= names.any(|name| !self.state.channels.contains_key(name));
    }

    pub(crate) const fn note_handed_over(&mut self, by: NodeId) {
        self.role.handed_over_in = Some((self.term(), by));
    }
}

/// The secondary.
impl Replica {
    /// Whether other nodes may have finished and forgotten the chapter.
    pub(crate) const fn is_stale(&self) -> bool {
        matches!(self.role.phase, Phase::Secondary(Secondary { is_stale: true, .. }))
    }

    /// Notes whether that may be so. A candidate or a primary knows that it is not.
    pub(crate) const fn set_stale(&mut self, is_stale: bool) {
        if let Phase::Secondary(secondary) = &mut self.role.phase {
            secondary.is_stale = is_stale;
        }
    }

    pub(crate) fn note_primary_alive(&mut self) {
        self.role.expect_secondary().primary_gone_since = None;
    }

    /// Notes that the chapter seems to have no primary. Returns for how long that has been so.
    pub(crate) fn note_primary_gone(&mut self, now: Moment) -> Duration {
        now.since(*self.role.expect_secondary().primary_gone_since.get_or_insert(now))
    }

    /// Notes that `node` has no replica. Returns whether it is the primary of this secondary.
    pub(super) fn note_vacancy(&mut self, node: NodeId) -> bool {
        let is_vacant = self.state.term.primary == node && self.role() == Role::Secondary;
        if is_vacant {
            self.role.vacant_term = Some(self.state.term);
        }
        is_vacant
    }

    /// Whether the primary of the present term has reported that it has no replica.
    pub(crate) fn is_vacant(&self) -> bool {
        self.role.vacant_term == Some(self.state.term)
    }

    /// Whether the writer is still the primary, and has not lost its replica.
    pub(crate) const fn is_in_first_term(&self) -> bool {
        self.state.term.number == 0 && self.role.vacant_term.is_none()
    }

    /// Whether another node delivers messages that this one could.
    pub(crate) fn may_fail_back(&self) -> bool {
        !self.is_primary() && self.is_needed()
    }

    /// Lets the writer ask for its chapter from now on. Returns whether that is new.
    pub(crate) fn begin_failback(&mut self, now: Moment) -> bool {
        let begins = self.may_fail_back() && !self.wants_failback();
        if begins {
            self.role.failback_since = Some(now);
        }
        begins
    }

    /// Whether this node, the writer, wants to be the primary again.
    pub(crate) const fn wants_failback(&self) -> bool {
        self.role.failback_since.is_some()
    }

    /// Ends that request if the chapter is finished. Returns since when it has lasted otherwise.
    pub(crate) fn review_failback(&mut self) -> Option<Moment> {
        if self.is_finished() {
            self.role.failback_since = None;
        }
        self.role.failback_since
    }
}

/// The primary.
impl Replica {
    /// Whether this node's consumers get the chapter.
    pub(crate) fn is_delivering(&self) -> bool {
        self.role.as_primary().is_some_and(|primary| primary.is_delivering)
    }

    /// Notes that the caller has begun or ceased to deliver the chapter of its own accord.
    pub(crate) fn set_delivering(&mut self, is_delivering: bool) {
        self.role.expect_primary().is_delivering = is_delivering;
    }

    /// Returns whether the caller must start to deliver the chapter now.
    ///
    /// An ordered topic must not get a chapter whose log is about to grow. Its channels would reach
    /// the end of the short log, and go on with the next chapter. It waits until the log has not
    /// grown for `order_timeout`, since only consumers can empty a full disk.
    pub(crate) fn begins_delivery(&mut self, now: Moment, order_timeout: Option<Duration>) -> bool {
        let is_due = self.is_primary()
            && !self.is_delivering()
            && self.role.retry_delivery_at <= now
            && !self.is_finished()
            && !self.handover().is_suspended();
        if !is_due {
            return false;
        }
        let may_grow = self.may_grow();
        let primary = self.role.expect_primary();
        if let Some(timeout) = order_timeout
            && may_grow
        {
            let stalled = primary.catching_up.get_or_insert(Stalled::new(now, self.end.seq));
            if stalled.note_end(now, self.end.seq) < timeout {
                return false;
            }
        } else {
            primary.catching_up = None;
        }
        primary.is_delivering = true;
        true
    }

    /// Whether [`begins_delivery`](Self::begins_delivery) waits for the log to grow. That ends by
    /// itself.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.role.as_primary().is_some_and(|it| it.catching_up.is_some() && !it.is_delivering)
            && !self.handover().is_suspended()
    }

    /// Notes that the delivery could not start. This node may have another role by now.
    pub(crate) fn note_failed_delivery(&mut self, now: Moment) {
        if let Some(primary) = self.role.as_primary_mut() {
            primary.is_delivering = false;
        }
        self.role.retry_delivery_at = now + DELIVERY_RETRY_AFTER;
    }

    /// Ends the pause after a failed delivery.
    pub(crate) const fn allow_delivery(&mut self, now: Moment) {
        self.role.retry_delivery_at = now;
    }

    /// Whether this node has yet to begin a delivery, if it must deliver the chapter. One that has
    /// failed counts as begun.
    pub(crate) fn awaits_delivery(&self, now: Moment) -> bool {
        let has_begun = self.is_primary()
            && !self.has_pending_writes()
            && (self.is_delivering() || self.role.retry_delivery_at > now);
        !has_begun && self.is_needed()
    }

    /// How far a handover has got. Only a primary has one that is not idle.
    pub(crate) fn handover(&self) -> Handover {
        self.role.as_primary().map(|primary| primary.handover).unwrap_or_default()
    }

    /// The handover of a primary; `None` in the other roles.
    pub(crate) fn handover_mut(&mut self) -> Option<&mut Handover> {
        self.role.as_primary_mut().map(|primary| &mut primary.handover)
    }

    /// Sets the nodes that should have replicas. If this node leaves and none of them is complete,
    /// the first one becomes its successor.
    pub(crate) fn choose_in_sync(&mut self, nodes: Vec<NodeId>, is_leaving: bool) {
        let is_safe = !is_leaving || nodes.iter().any(|node| self.is_complete_at(*node));
        self.role.expect_primary().successor = if is_safe { None } else { nodes.first().copied() };
        self.in_sync = nodes;
    }

    pub(super) fn is_successor(&self, node: NodeId) -> bool {
        self.role.as_primary().is_some_and(|primary| primary.successor == Some(node))
    }

    /// Returns whether the caller must ask the replicas of a finished chapter a second time.
    pub(crate) fn begins_second_question(&mut self) -> bool {
        !std::mem::replace(&mut self.role.expect_primary().has_asked_again, true)
    }

    /// Notes that a replica may need something after all, so that earlier answers do not count.
    pub(super) const fn forget_second_question(&mut self) {
        if let Some(primary) = self.role.as_primary_mut() {
            primary.has_asked_again = false;
        }
    }
}
