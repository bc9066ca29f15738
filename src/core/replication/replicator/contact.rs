//! Keeps a node that was away from acting on old state.
//!
//! Other nodes may have run or cancelled its jobs, or have changed a policy. So it asks them before
//! it delivers its chapters again. After a start, their failover does that. If it reaches none, it
//! delivers all the same, but drops nothing until it has had time to get their settings.
//!
//! ```text
//!  InTouch --a start, or no stream is left--> Alone --a stream opens--> Settling --> InTouch
//!  any phase --a stall, or a disk that hung--> Asking --> Alone or Settling
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{decision, mutant};
use grapevine_protocol::Moment;

use super::Replicator;
use super::replica::{Replica, Role};
use crate::chapter::Chapter;
use crate::events::Output;
use crate::frame::StatusKind;

/// The time in which a node gets the settings of the cluster, once it reaches another node.
const SETTINGS_TIME_MAX: Duration = Duration::from_secs(3);

/// What this node knows of the others.
#[derive(Debug, Default)]
pub(super) struct Contact {
    phase: Phase,
    /// How often the process has stood still.
    stalls: u64,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    InTouch,
    /// It shares replicas with expected nodes, and reaches no node.
    Alone,
    /// It waits for the answers of these nodes.
    Asking { since: Moment, nodes: BTreeSet<NodeId> },
    /// It reaches other nodes, but its settings may still be old.
    Settling { since: Moment },
}

impl Contact {
    pub(super) const fn is_asking(&self) -> bool {
        matches!(self.phase, Phase::Asking { .. })
    }
}

/// Whether other nodes may take a replica's chapter over.
fn is_shared(replica: &Replica) -> bool {
    replica.state().factor > 1 && replica.state().replica_nodes.len() > 1
}

impl Replicator {
    /// Notes a replica that a start has found.
    pub(super) fn note_found(&mut self, replica: &Replica) {
        if is_shared(replica) && matches!(self.contact.phase, Phase::InTouch) {
            self.set_phase(Phase::Alone);
        }
    }

    /// Takes the next step, after time has passed or a stream has changed.
    pub(super) fn review_contact(&mut self, now: Moment) {
        let next = match &self.contact.phase {
            Phase::Asking { .. } if self.has_stepped_down() => return,
            Phase::Asking { since, nodes } => {
                let is_late = now.since(*since) >= self.config.silence_max;
                // A blocked topic has yet to hear of the answers.
                let is_informed = nodes.iter().all(|node| self.has_answered(*node))
                    && (nodes.is_empty() || self.outputs.blocked_topics() == 0);
                if !is_late && !is_informed {
                    return;
                }
                if self.is_alone() { Phase::Alone } else { Phase::Settling { since: now } }
            }
            Phase::Alone if self.is_alone() => return,
            // It has delivered all along, and a new stream asks about its chapters anyway.
            Phase::Alone => Phase::Settling { since: now },
            Phase::InTouch | Phase::Settling { .. } if self.is_alone() => {
                decision!(self.me, "drops no replicated messages, because it reaches no node");
                Phase::Alone
            }
            Phase::Settling { since } if now.since(*since) >= SETTINGS_TIME_MAX => Phase::InTouch,
            Phase::InTouch | Phase::Settling { .. } => return,
        };
        self.set_phase(next);
    }

    fn set_phase(&mut self, phase: Phase) {
        self.contact.phase = phase;
        self.outputs.push_back(Output::Contact {
            asked_stalls: (!self.contact.is_asking()).then_some(self.contact.stalls),
            is_in_touch: matches!(self.contact.phase, Phase::InTouch),
        });
    }

    fn is_alone(&self) -> bool {
        let is_other = |node: &NodeId| *node != self.me && self.expects(*node);
        let is_missed =
            |it: &Replica| is_shared(it) && it.state().replica_nodes.iter().any(is_other);
        !self.streams.keys().any(|node| self.is_connected(*node))
            && self.replicas.iter().any(|(_, replica)| is_missed(replica))
    }

    /// The chapters that this node delivers, and that another one may have taken over.
    fn shared_as_primary(&self) -> impl Iterator<Item = (&Chapter, &Replica)> {
        self.replicas.iter().filter(|(_, replica)| replica.is_primary() && is_shared(replica))
    }

    /// Notes that the process has stood still, or its disk, and has done so `stalls` times by now.
    pub(super) fn stalled(&mut self, now: Moment, stalls: u64) {
        self.contact.stalls = stalls;
        let mut nodes = BTreeSet::new();
        if self.shared_as_primary().next().is_some() {
            decision!(self.me, "delivers its chapters when the other nodes have answered");
            nodes.extend(self.liveness.member_ids().chain(self.streams.keys().copied()));
        }
        self.set_phase(Phase::Asking { since: now, nodes: nodes.clone() });
        for node in nodes {
            self.ask_after_absence(now, node);
        }
        self.review_contact(now);
        self.lead_anew(now, stalls);
    }

    /// Asks a node about those chapters, if this one is back from an absence.
    pub(super) fn ask_after_absence(&mut self, now: Moment, node: NodeId) {
        let Phase::Asking { nodes, .. } = &mut self.contact.phase else { return };
        nodes.insert(node);
        for chapter in Vec::from_iter(self.shared_as_primary().map(|(chapter, _)| chapter.clone()))
        {
            self.send_status(now, node, &chapter, StatusKind::Ask);
        }
    }

    fn has_answered(&self, node: NodeId) -> bool {
        let mut replicas = self.shared_as_primary();
        replicas.all(|(_, it)| self.is_connected(node) && !it.has_open_question(node))
    }

    /// Handles the news that another node had given this one up. The cluster may have finished and
    /// forgotten its chapters, so each replica is old until another node knows it.
    pub(super) fn receive_forgotten(&mut self, now: Moment, from: NodeId) {
        mutant!(DeliversOldReplicas, return);
        // A node that was away may have forgotten all those that were not.
        if matches!(self.contact.phase, Phase::InTouch) {
            return;
        }
        let is_old = |replica: &Replica| {
            is_shared(replica)
                && !replica.is_open()
                && !replica.remote_ends().any(|(_, end)| end.seq > 0)
        };
        let old = self.replicas.iter().filter(|(_, replica)| is_old(replica));
        let old = Vec::from_iter(old.map(|(chapter, _)| chapter.clone()));
        for chapter in &old {
            decision!(self.me, "chapter {chapter}: waits, because {from} had forgotten this node");
            if self.replicas[chapter].role() != Role::Secondary {
                self.become_secondary(now, chapter);
            }
            self.replicas[chapter].set_stale(true);
            self.active.insert(chapter);
        }
        if !old.is_empty() {
            self.outputs.push_back(Output::Forgotten);
        }
    }
}
