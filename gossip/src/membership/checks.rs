//! The members that this node is checking, because they may be dead. `verdicts` runs the checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use foca::ProbeNumber;
use grapevine_protocol::Moment;

use crate::NodeId;
use crate::config::Timings;
use crate::identity::Identity;

/// Rounds of a check before which the member is only pinged, and then also called by stream.
const CALL_ROUND: u32 = 1;

/// The round in which a member that is still silent becomes a suspect.
const SUSPECT_ROUND: u32 = 2;

/// Rounds that a member has left once two nodes have reported its death.
const ROUNDS_AFTER_TWO_REPORTS: u32 = 2;

/// Why a member is checked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Cause {
    /// It has missed a probe of this node, so it is a suspect already.
    Probe,
    /// Another node suspects it.
    Broadcast,
    /// Another node reports that it is dead.
    Report,
    /// Another member has failed, and members often fail together.
    Sample,
    /// The rest of this node has lost its connection to the member.
    Request,
}

/// What a check does in one round.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Step {
    /// Sends a ping.
    Ping,
    /// Sends a ping, and calls by stream.
    Call,
    /// The same, and makes the member a suspect.
    Suspect,
    /// The time is over.
    Decide,
}

/// Rounds of pings and calls, which end with an answer or with the member's death.
#[derive(Clone, Copy, Debug)]
pub(super) struct Check {
    identity: Identity,
    /// The member's incarnation at the beginning. A greater one refutes the suspicion.
    incarnation: u16,
    cause: Cause,
    /// The number of its pings. An older answer that was long on its way has another.
    number: ProbeNumber,
    began: Moment,
    due: Moment,
    round: u32,
    /// The time of the remaining rounds. Counting it by rounds makes a stall of this node harmless.
    left: Duration,
    /// The first node that has reported the member's death.
    reporter: Option<NodeId>,
    is_extended: bool,
    was_called: bool,
}

impl Check {
    pub(super) fn new(
        member: &foca::Member<Identity>,
        cause: Cause,
        number: ProbeNumber,
        timings: &Timings,
        now: Moment,
    ) -> Self {
        let Timings { probe_rtt, probe_period, suspicion, .. } = *timings;
        let (round, left) = match cause {
            Cause::Probe => (SUSPECT_ROUND + 1, suspicion),
            Cause::Broadcast => (0, suspicion.saturating_sub(probe_rtt)),
            Cause::Report => (CALL_ROUND, probe_period + suspicion),
            Cause::Sample | Cause::Request => (0, probe_rtt + probe_period + suspicion),
        };
        Self {
            identity: *member.id(),
            incarnation: member.incarnation(),
            cause,
            number,
            began: now,
            // The refutation usually follows the broadcast closely, and saves the pings of all
            // nodes.
            due: if cause == Cause::Broadcast { now + probe_rtt } else { now },
            round,
            left,
            reporter: None,
            is_extended: false,
            was_called: false,
        }
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity
    }

    pub(super) fn incarnation(&self) -> u16 {
        self.incarnation
    }

    pub(super) fn cause(&self) -> Cause {
        self.cause
    }

    pub(super) fn number(&self) -> ProbeNumber {
        self.number
    }

    pub(super) fn began(&self) -> Moment {
        self.began
    }

    /// Whether the member is a suspect, and must refute that.
    pub(super) fn is_suspect(&self) -> bool {
        self.cause == Cause::Broadcast || self.round > SUSPECT_ROUND
    }

    /// Whether another node has reported the member's death.
    pub(super) fn is_reported(&self) -> bool {
        self.reporter.is_some()
    }

    /// Whether a stream to the member was tried.
    pub(super) fn was_called(&self) -> bool {
        self.was_called
    }

    pub(super) fn note_call(&mut self) {
        self.was_called = true;
    }

    /// Notes a report of the member's death. A report by a second node shortens the check, as in
    /// Lifeguard.
    pub(super) fn note_report(&mut self, reporter: NodeId, timings: &Timings) {
        if *self.reporter.get_or_insert(reporter) != reporter {
            let rounds = ROUNDS_AFTER_TWO_REPORTS + SUSPECT_ROUND.saturating_sub(self.round);
            self.left = self.left.min(rounds * timings.probe_period);
        }
    }

    /// Extends the check by another suspicion timeout. Returns false if it was extended before.
    pub(super) fn extend_once(&mut self, timings: &Timings) -> bool {
        if self.is_extended {
            return false;
        }
        self.is_extended = true;
        self.left = timings.suspicion;
        true
    }

    /// Gives the member one more round.
    pub(super) fn add_round(&mut self, timings: &Timings) {
        self.left = timings.probe_period;
    }

    /// Begins the next round. It lasts `1 + slowness` times as long as usual.
    pub(super) fn step(&mut self, timings: &Timings, slowness: u32, now: Moment) -> Step {
        if self.left.is_zero() {
            return Step::Decide;
        }
        let (step, lasts) = match self.round {
            0 => (Step::Ping, timings.probe_rtt),
            SUSPECT_ROUND => (Step::Suspect, timings.probe_period),
            _ => (Step::Call, timings.probe_period),
        };
        let lasts = lasts.min(self.left);
        self.left -= lasts;
        self.round = self.round.saturating_add(1);
        self.due = now + lasts * (1 + slowness);
        step
    }
}

/// The checks that run; at most one for each member.
#[derive(Debug, Default)]
pub(super) struct Checks {
    by_node: BTreeMap<NodeId, Check>,
    by_time: BTreeSet<(Moment, NodeId)>,
}

impl Checks {
    pub(super) fn len(&self) -> usize {
        self.by_node.len()
    }

    /// The check of exactly this identity.
    pub(super) fn get(&self, identity: &Identity) -> Option<&Check> {
        self.by_node.get(&identity.node).filter(|check| check.identity == *identity)
    }

    /// The same, to change it. Its next round stays where it is.
    pub(super) fn get_mut(&mut self, identity: &Identity) -> Option<&mut Check> {
        self.by_node.get_mut(&identity.node).filter(|check| check.identity == *identity)
    }

    /// Adds a check, in place of any other of the same node.
    pub(super) fn insert(&mut self, check: Check) {
        let node = check.identity.node;
        self.remove(node);
        self.by_time.insert((check.due, node));
        self.by_node.insert(node, check);
    }

    pub(super) fn remove(&mut self, node: NodeId) -> Option<Check> {
        let check = self.by_node.remove(&node)?;
        self.by_time.remove(&(check.due, node));
        Some(check)
    }

    /// Takes a check whose next round is due.
    pub(super) fn take_due(&mut self, now: Moment) -> Option<Check> {
        let &(_, node) = self.by_time.first().filter(|(due, _)| *due <= now)?;
        self.remove(node)
    }

    pub(super) fn next_wake(&self) -> Option<Moment> {
        self.by_time.first().map(|&(due, _)| due)
    }
}
