//! Decides which node is the primary of a chapter.
//!
//! A secondary asks its primary for its status now and then. If the primary has crashed, or is
//! silent for `-takeover-after`, the secondary of the lowest rank begins a new term and becomes a
//! candidate. It asks all members what they know to be finished, and becomes the primary once they
//! have answered or are late. There is no vote: both sides of a partition may have a primary, and
//! the greater term wins when they meet. So a primary that was only frozen goes on delivering until
//! it hears of the new term, which causes duplicates.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{decision, mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::ending::Occasion;
use super::replica::{Replica, Role, SavePurpose};
use crate::chapter::{Chapter, ChapterState, Term};
use crate::events::{Leaving, Output};
use crate::frame::StatusKind;

/// How much longer the secondary of the next rank waits before it begins a term.
pub(super) const FAILOVER_STEP: Duration = Duration::from_secs(1);

impl Replicator {
    /// Does the regular work for a replica, according to this node's role.
    pub(super) fn reconcile(&mut self, now: Moment, chapter: &Chapter) {
        self.give_up_comparisons(now, chapter);
        let replica = &mut self.replicas[chapter];
        replica.forget_refusals();
        let role = replica.role();
        self.homes.mark(&chapter.topic);
        let was_refused = replica.state_file().is_refused();
        let is_comparison_over = replica.ends_comparison(now);
        if was_refused {
            self.save(chapter, true);
        } else if is_comparison_over || replica.has_expired_records() {
            self.save_in_background(chapter, SavePurpose::Change, false);
        }
        self.sync_if_finished(now, chapter);
        self.repair(now, chapter);
        self.fetch_damaged(now, chapter);
        match role {
            Role::Secondary => self.reconcile_secondary(now, chapter),
            Role::Candidate => self.act_on_answers(now, chapter),
            Role::Primary => self.reconcile_primary(now, chapter),
        }
    }

    /// Acts on the answers that have arrived.
    pub(super) fn act_on_answers(&mut self, now: Moment, chapter: &Chapter) {
        match self.replicas[chapter].role() {
            Role::Candidate => self.promote_if_answered(now, chapter),
            Role::Primary => {
                if !self.forget_if_finished(now, chapter) {
                    self.hand_over(now, chapter);
                }
            }
            Role::Secondary => {}
        }
    }

    /// Whether another node seems to be the primary of a replica's chapter.
    pub(super) fn has_other_primary(&self, replica: &Replica) -> bool {
        let term = replica.term();
        !replica.is_vacant()
            && term.primary != self.me
            && self.expects(term.primary)
            && self.is_alive(term.primary, term.epoch)
    }

    pub(super) fn reconcile_secondary(&mut self, now: Moment, chapter: &Chapter) {
        let replica = &self.replicas[chapter];
        if replica.is_open() {
            return; // the caller has not ended it yet
        }
        if replica.is_stale() {
            let others = self.streams.keys().copied().collect();
            return self.ask(now, chapter, &others);
        }
        if self.may_take_over_as_home(chapter, replica) {
            let is_failover = replica.term().primary != self.me;
            let has_taken_over = self.take_over(now, chapter);
            self.metrics.failovers += u64::from(has_taken_over && is_failover);
            return;
        }
        let has_home = self.homes.has_home(&chapter.topic);
        self.take_retained_back(now, chapter);
        if !has_home && self.request_failback(now, chapter) {
            self.take_over(now, chapter);
            return;
        }
        let replica = &self.replicas[chapter];
        let term = replica.term();
        let keeps_crashing = self.liveness.crashes().is_in_loop(now, term.primary)
            && !self.streams.contains_key(&term.primary)
            && !has_home;
        if self.has_other_primary(replica) && !keeps_crashing {
            let mut asked = BTreeSet::from([term.primary]);
            // The primary may leave too. Then this node must learn that another one has it all.
            let is_needed = self.leaving != Leaving::No
                && (self.awaiting_replicas(chapter, replica, usize::MAX) > 0
                    || self.retained_lacking(chapter, replica, self.factor_of(chapter, replica))
                        > 0);
            let replica = &mut self.replicas[chapter];
            replica.note_primary_alive();
            if is_needed {
                asked.extend(&replica.state().replica_nodes);
                replica.ask_soon(now);
            }
            return self.ask(now, chapter, &asked);
        }
        // A node that stops delivers nothing more, and loses sight of primaries that are well.
        let stops = self.leaving == Leaving::Stops && !mutant!(StoppingNodeTakesOver);
        if stops && term.primary != self.me {
            return;
        }
        let timeout = self.failover_timeout(now, chapter, keeps_crashing);
        let gone_for = self.replicas[chapter].note_primary_gone(now);
        if gone_for >= timeout {
            let has_taken_over = self.take_over(now, chapter);
            self.metrics.failovers += u64::from(has_taken_over && term.primary != self.me);
        }
    }

    /// For how long a chapter must be without a primary before this node takes it over.
    fn failover_timeout(&self, now: Moment, chapter: &Chapter, keeps_crashing: bool) -> Duration {
        let replica = &self.replicas[chapter];
        let term = replica.term();
        let turn = self.failover_turn(chapter, replica);
        if self.homes.has_home(&chapter.topic) {
            // The home takes the chapter over. This node does so only for what the home cannot get.
            self.config.takeover_after + FAILOVER_STEP + turn
        } else if replica.is_vacant() {
            turn
        } else if term.primary == self.me {
            Duration::ZERO
        } else if self.liveness.crashes().has_crashed(term.primary) {
            sometimes!("failover_after_crash");
            turn
        } else if keeps_crashing {
            sometimes!("failover_in_crash_loop");
            turn
        } else if !self.expects(term.primary) || self.is_hanging(term.primary) {
            turn
        } else if self.leaving == Leaving::Drains && self.may_hand_over(now) {
            // This replica may be the last one, and only a primary can hand it over.
            self.config.takeover_after.min(FAILOVER_STEP) + turn
        } else if self.is_overdue(now, term.primary, turn) {
            // Gossip needs some time to correct a wrong verdict, for example after a stall here.
            self.config.takeover_after / 2 + turn
        } else {
            self.config.takeover_after + turn
        }
    }

    /// Whether `-takeover-after` has passed since a node failed, which gossip found only later.
    fn is_overdue(&self, now: Moment, node: NodeId, turn: Duration) -> bool {
        let timeout = self.config.takeover_after + turn;
        self.liveness.silent_for(now, node).is_some_and(|silence| silence >= timeout)
    }

    /// How much longer than the first replica this node waits. The last primary comes first, if it
    /// is back. The other replicas follow by rank.
    fn failover_turn(&self, chapter: &Chapter, replica: &Replica) -> Duration {
        let in_reach =
            replica.state().replica_nodes.iter().filter(|node| self.streams.contains_key(node));
        let rank = |node: NodeId| (rank(writer_seed(chapter), node), node);
        let before = in_reach.filter(|&&node| rank(node) < rank(self.me)).count();
        FAILOVER_STEP * before as u32
    }

    /// Begins a term for a chapter without a primary, unless this node's replica may be
    /// outdated. Returns whether it did.
    fn take_over(&mut self, now: Moment, chapter: &Chapter) -> bool {
        if self.is_leftover(chapter, &self.replicas[chapter]) {
            decision!(self.me, "chapter {chapter}: waits for the node that it was handed to");
            self.replicas[chapter].set_stale(true);
            return false;
        }
        self.begin_term(now, chapter, "its primary is gone");
        true
    }

    /// Begins a term with this node as the primary, and asks all known nodes about the chapter.
    pub(super) fn begin_term(&mut self, now: Moment, chapter: &Chapter, why: &str) {
        let replica = &self.replicas[chapter];
        // A term for this process may be an outdated one. A higher number would then take the
        // chapter from its primary, without a handover.
        let known = replica.term();
        let is_own = (known.primary, known.epoch) == (self.me, self.epoch) && !replica.is_vacant();
        // A primary that was killed begins the next term when it restarts, before it hears of any
        // failover. If that term won, the jobs that run since the failover would start again.
        let is_failover = known.primary != self.me && !replica.is_vacant();
        let number = known.number + if is_failover { 2 } else { u32::from(!is_own) };
        let term = Term { number, primary: self.me, epoch: self.epoch };
        decision!(self.me, "chapter {chapter}: begins term {}, because {why}", term.number);
        self.apply_updates(now, chapter, &ChapterState { term, ..ChapterState::default() }, None);
        self.become_candidate(now, chapter);
    }

    /// Outbids a greater term that has just arrived, while this node stays the primary.
    pub(super) fn renew_term(&mut self, now: Moment, chapter: &Chapter) {
        let known = self.replicas[chapter].term();
        if (known.primary, known.epoch) != (self.me, self.epoch) {
            let term = Term { number: known.number + 1, primary: self.me, epoch: self.epoch };
            decision!(
                self.me,
                "chapter {chapter}: begins term {} to stay the primary",
                term.number
            );
            let updates = ChapterState { term, ..ChapterState::default() };
            self.apply_updates(now, chapter, &updates, None);
        }
    }

    /// Notes that the caller delivers a chapter without an [`Output::StartDelivery`].
    pub(super) fn delivery_started(&mut self, chapter: &Chapter) {
        let replica = &mut self.replicas[chapter];
        if replica.is_primary() {
            replica.set_delivering(true);
        } else {
            self.outputs.push_back(Output::StopDelivery(chapter.clone()));
        }
    }

    /// Follows a new term of another process.
    pub(super) fn become_secondary(&mut self, now: Moment, chapter: &Chapter) {
        self.step_down(now, chapter);
        self.replicas[chapter].become_secondary(now);
    }

    /// Asks all nodes about a chapter, in a new term of this process.
    pub(super) fn become_candidate(&mut self, now: Moment, chapter: &Chapter) {
        self.step_down(now, chapter);
        self.replicas[chapter].become_candidate(now);
        for node in self.nodes_to_ask(chapter) {
            self.send_status(now, node, chapter, StatusKind::Ask);
        }
        self.act_on_answers(now, chapter);
    }

    /// Ends what this node did as the primary of the last term, if it was that.
    fn step_down(&mut self, now: Moment, chapter: &Chapter) {
        self.end_if_due(now, chapter, Occasion::NewTerm);
        if self.replicas[chapter].is_delivering() {
            self.outputs.push_back(Output::StopDelivery(chapter.clone()));
        }
    }

    /// The nodes that a candidate asks: all of them. The last primary may have made replicas that
    /// this node does not know.
    fn nodes_to_ask(&self, chapter: &Chapter) -> BTreeSet<NodeId> {
        let mut asked = BTreeSet::from_iter(self.liveness.member_ids());
        asked.extend(self.streams.keys());
        mutant!(
            AsksOnlyKnownReplicas,
            asked.retain(|node| self.replicas[chapter].state().replica_nodes.contains(node))
        );
        asked.remove(&self.me);
        asked
    }

    /// Makes a candidate the primary, once all other nodes have answered or are late.
    fn promote_if_answered(&mut self, now: Moment, chapter: &Chapter) {
        let asked = self.nodes_to_ask(chapter);
        if !self.replicas[chapter].promote(now, &asked, self.config.asking_max) {
            return;
        }
        decision!(
            self.me,
            "chapter {chapter}: is the primary, because the other nodes have answered or are late"
        );
        self.forget_failback_requests(chapter);
        self.replicas[chapter].resend_attempts();
        // The last primary may be about to leave for good, so this does not wait for a round.
        self.save_attempts(now, chapter);
        self.start_delivery(now, chapter);
        self.reconcile(now, chapter);
    }

    /// Starts to deliver a chapter whose primary is this node, if it has unfinished records.
    pub(super) fn start_delivery(&mut self, now: Moment, chapter: &Chapter) {
        let is_ordered = self.ordered_topics.contains(&chapter.topic);
        let order_timeout = is_ordered.then(|| self.repair_timeout());
        let replica = &mut self.replicas[chapter];
        if !replica.begins_delivery(now, order_timeout) {
            return;
        }
        self.outputs.push_back(Output::StartDelivery {
            chapter: chapter.clone(),
            channels: replica.state().channels.clone(),
            began_as_backlog: replica.state().began_as_backlog,
            prior_attempts: replica.prior_attempts().clone(),
        });
    }

    /// Asks `nodes` about a chapter, if that is due.
    pub(super) fn ask(&mut self, now: Moment, chapter: &Chapter, nodes: &BTreeSet<NodeId>) {
        if !self.replicas[chapter].begins_question(now) {
            return;
        }
        for &node in nodes {
            self.send_status(now, node, chapter, StatusKind::Ask);
        }
    }

    /// Fails over all chapters whose primary is `node`, which never returns according to an
    /// operator.
    pub(super) fn fail_over_from(&mut self, now: Moment, node: NodeId) {
        let me = self.me;
        let is_waiting = |replica: &Replica| {
            let is_of_node = replica.term().primary == node || node == me && replica.is_stale();
            replica.role() == Role::Secondary && !replica.is_open() && is_of_node
        };
        let of_node = self.replicas.iter().filter(|(_, replica)| is_waiting(replica));
        for chapter in Vec::from_iter(of_node.map(|(chapter, _)| chapter.clone())) {
            self.metrics.requested_failovers += 1;
            self.begin_term(now, &chapter, "an operator has given its primary up");
        }
    }
}

/// The rank of `node` in an order that depends on `seed`: rendezvous hashing.
pub(super) const fn rank(seed: u64, node: NodeId) -> u64 {
    mix(mix(seed) ^ node.0)
}

/// The seed for a chapter's [`rank`]s. All chapters of one topic and writer share it, so that one
/// node delivers them, in order.
pub(super) fn writer_seed(chapter: &Chapter) -> u64 {
    mix(chapter.writer.0) ^ hash_of(&chapter.topic)
}

/// The rank of `node` as the home of `topic`.
pub(super) fn rank_for_topic(topic: &TopicName, node: NodeId) -> u64 {
    rank(hash_of(topic), node)
}

pub(super) fn hash_of(topic: &TopicName) -> u64 {
    topic.bytes().fold(0, |sum: u64, byte| mix(sum ^ u64::from(byte)))
}

/// Mixes all bits of `x` (the last step of splitmix64).
const fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}
