//! The side of a node that is not the home: it hands over all that it has, and claims the home when
//! that is gone.
//!
//! An answer comes in this order: consumers answer what they hold, the home gets the records and
//! becomes their primary, then it gets the dedup ids. So no id arrives without its message.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};

use super::follower::REPORT_PERIOD;
use super::topic::Phase;
use super::{MOVE_REST_BYTES_MAX, Review, Target, about};
use crate::Replicator;
use crate::chapter::{Chapter, Term};
use crate::frame::{HomeStatus, HomeStep, Payload, StatusKind};
use crate::home_role::{HomeProgress, HomeRole, PendingAction};
use crate::replicator::ending::Occasion;
use crate::replicator::failover::{FAILOVER_STEP, rank_for_topic};
use crate::replicator::replica::{Replica, Role};

/// Most steps by which a node delays its claim for others. They may not have the topic.
const CLAIM_STEPS_MAX: usize = 2;

impl Replicator {
    /// Handles a status of the home.
    pub(super) fn note_request(&mut self, now: Moment, topic: &TopicName, status: &HomeStatus) {
        let Some(home) = self.homes.get_mut(topic) else { return };
        if !matches!(home.phase(), Phase::Following(_)) {
            return;
        }
        home.note_request(now, status);

        match status.step {
            // The request names the nodes that the home cannot reach.
            HomeStep::Gathers { .. } => {
                for &node in &status.members {
                    self.tell(now, topic, node, HomeStep::Tells);
                }
            }
            HomeStep::Confirms => self.homes.moves_mut().end_turn(topic),
            _ => {}
        }
    }

    pub(super) fn review_following(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        let claim = self.homes.claim(topic)?;
        let home = claim.primary;
        if self.liveness.has_list() && !self.is_alive(home, claim.epoch) {
            return self.replace_home(now, topic, claim);
        }

        let is_listed = self.probe_unlisted(now, topic, home);
        let follower = self.homes.follower_mut(topic)?;
        follower.restart_wait();
        let since = follower.since();

        let role = HomeRole::Follows(home);
        let progress = self.homes.get(topic)?.progress_as(role);
        let is_quiet = progress.is_some_and(is_quiet);
        for chapter in self.chapter_names(topic) {
            self.hand_to_home(now, &chapter, Target::Home { node: home, since }, progress);
        }
        self.announce_retained(topic, home);

        let bytes_left = self.bytes_for_home(topic, claim);
        let is_exported = progress.is_some_and(|progress| progress.unexported_bytes == 0);
        self.homes.follower_mut(topic)?.set_exported(is_exported);
        let is_done = is_quiet && is_exported && bytes_left.is_none();
        if is_done || mutant!(SendsDedupIdsFirst) {
            self.read_ids_for_home(topic);
        }
        let left = bytes_left.unwrap_or(0) + progress.map_or(0, |it| it.unexported_bytes);
        self.report_to_home(now, topic, home, (!is_done).then_some(left));

        let has_retained = self.has_retained_for_home(topic, claim);
        let owes_answer = self.homes.follower_mut(topic)?.owes_answer();
        let lacks_request = self.is_leaving() && !self.ask_for_request(now, topic, home);
        let is_settled = is_done && !has_retained && is_listed && !owes_answer && !lacks_request;
        let consumer_wait = self.homes.moves().consumer_wait(self.config.home_timeout());
        Some(Review {
            role,
            action: PendingAction::HandOver { by: since + consumer_wait },
            is_settled,
            is_overdue: false,
        })
    }

    /// A node may leave only when the home has confirmed its answer. But the home's request may
    /// have come before the policy that gives the topic a home, and the claim later from a third
    /// node. Returns whether a request has come, or will come.
    fn ask_for_request(&mut self, now: Moment, topic: &TopicName, home: NodeId) -> bool {
        let (is_connected, timeout) = (self.is_connected(home), self.config.home_timeout());
        let Some(follower) = self.homes.follower_mut(topic) else { return true };
        if follower.is_known_to_home() {
            return true;
        }
        // The request of a new home is usually on its way.
        if !is_connected || now.since(follower.since()) < timeout {
            return false;
        }
        follower.note_question();
        self.tell(now, topic, home, HomeStep::Asks);
        true
    }

    /// Answers the home's request, or reports what is `left` to do.
    fn report_to_home(&mut self, now: Moment, topic: &TopicName, to: NodeId, left: Option<u64>) {
        let Some(follower) = self.homes.follower_mut(topic) else { return };
        let Some(step) = follower.take_report(now, left) else { return };

        // The home must know what is finished before it delivers.
        if matches!(step, HomeStep::Answers { .. }) {
            for chapter in self.chapter_names(topic) {
                if self.replicas[&chapter].has_peer(to) {
                    self.send_status(now, to, &chapter, StatusKind::Update);
                }
            }
        }
        self.tell(now, topic, to, step);
    }

    /// Takes the next step towards the home having a chapter, and being its primary. `progress` is
    /// `None` while the caller may still store messages.
    fn hand_to_home(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        target: Target,
        progress: Option<HomeProgress>,
    ) {
        let home = target.node();
        if self.is_held_back(chapter, home) {
            // Only a chapter that has ended gets other replicas.
            if progress.is_some() {
                self.end_if_due(now, chapter, Occasion::HomeElsewhere);
            }
            return self.replicas[chapter].clear_target();
        }
        if !self.concerns_home(chapter, &self.replicas[chapter], home) {
            return;
        }
        self.send_to_target(now, chapter, target);
        let Some(is_quiet) = progress.map(is_quiet) else { return };
        self.end_if_due(now, chapter, Occasion::HomeElsewhere);
        let replica = &self.replicas[chapter];
        let has_publishers =
            replica.is_original() && (replica.is_open() || replica.has_waiting_publishers());
        match replica.role() {
            Role::Primary if is_quiet && !has_publishers && replica.is_complete_at(home) => {
                self.hand_over_to(now, chapter, home, "that node is the home");
            }
            Role::Candidate => self.act_on_answers(now, chapter),
            Role::Primary | Role::Secondary => {}
        }
    }

    /// Whether a replica may have something that the home lacks.
    fn concerns_home(&self, chapter: &Chapter, replica: &Replica, home: NodeId) -> bool {
        let term = replica.term();
        let is_written_there = chapter.writer == home
            && term == Term { number: 0, primary: home, epoch: chapter.epoch }
            && self.is_alive(home, chapter.epoch);
        // A home takes the chapter of an earlier process over before it has all its records.
        let is_outdated = if self.is_leftover(chapter, replica) {
            term.primary != home
        } else {
            replica.is_stale()
        };
        !is_written_there
            && !replica.is_finished()
            && !is_outdated
            && !self.is_held_back(chapter, home)
    }

    /// This node's replicas of which the home lacks records, or is not the primary yet.
    fn left_for_home<'a>(
        &'a self,
        topic: &'a TopicName,
        home: NodeId,
    ) -> impl Iterator<Item = &'a Replica> {
        let concerned = self.chapters_of(topic);
        let concerned =
            concerned.filter(move |(it, replica)| self.concerns_home(it, replica, home));
        concerned.map(|(_, replica)| replica).filter(move |replica| {
            replica.role() != Role::Secondary
                || !replica.is_at_rest()
                || !replica.is_complete_at(home)
        })
    }

    /// The bytes of this node's replicas that the home waits for; `None` if it waits for none. It
    /// does not wait for a long copy of retained messages.
    pub(super) fn bytes_for_home(&self, topic: &TopicName, claim: Term) -> Option<u64> {
        let home = claim.primary;
        let left = self.left_for_home(topic, home);
        let lacking = left.map(|replica| (replica, replica.bytes_lacking_at(home)));
        let awaited =
            lacking.filter(|(it, bytes)| !it.is_only_retained() || *bytes <= MOVE_REST_BYTES_MAX);
        awaited.map(|(_, bytes)| bytes).reduce(|a, b| a + b)
    }

    /// Whether this node has retained messages that the home cannot replay yet.
    pub(super) fn has_retained_for_home(&self, topic: &TopicName, claim: Term) -> bool {
        self.left_for_home(topic, claim.primary).any(Replica::is_only_retained)
    }

    /// Asks a home that gossip has lost for any answer, so that a silent stream is closed. Returns
    /// whether gossip lists the node.
    fn probe_unlisted(&mut self, now: Moment, topic: &TopicName, home: NodeId) -> bool {
        if self.liveness.is_member(home) {
            return true;
        }
        let is_due = |since: Moment| now.since(since) >= REPORT_PERIOD;
        if let Some(stream) = self.streams.get_mut(&home)
            && stream.asked_since.is_none()
            && is_due(stream.received_at)
        {
            stream.asked_since = Some(now);
            let ask =
                Payload::Status { kind: StatusKind::Ask, end: <_>::default(), finished_mark: 0 };
            self.send(home, &about(topic), ask);
        }
        false
    }

    /// Claims a home that is gone. A node with replicas does so at once. Without replicas, a home
    /// that has crashed gets time to return.
    fn replace_home(&mut self, now: Moment, topic: &TopicName, claim: Term) -> Option<Review> {
        let waiting = Review::waiting(HomeRole::Unknown);
        let has_replica = self.chapters_of(topic).next().is_some();
        if !has_replica && !self.homes.get(topic)?.has_topic() || self.homes.moves().is_stopping() {
            return Some(Review { is_settled: true, ..waiting });
        }
        if self.has_stepped_down() {
            return Some(waiting);
        }

        let rank = |node| rank_for_topic(topic, node);
        let before = self.nodes_in_reach().into_iter().filter(|node| rank(*node) > rank(self.me));
        let delay = FAILOVER_STEP * before.count().min(CLAIM_STEPS_MAX) as u32;
        let is_restarted =
            self.streams.contains_key(&claim.primary) || self.liveness.is_member(claim.primary);
        let absence = self.homes.note_absent(claim.primary, now);
        // Gossip may not list a home yet that has just started, or just after this node has.
        let may_run = !absence.is_down && !absence.has_left;
        let timeout = if !self.expects(claim.primary) {
            delay
        } else if is_restarted || may_run {
            self.config.home_timeout() + delay // a home that is back claims the topic itself
        } else if !self.is_replicated(topic) {
            // A node whose disk hangs has used up that time before it stepped down.
            if self.is_hanging(claim.primary) { delay } else { self.config.takeover_after + delay }
        } else if has_replica {
            Duration::ZERO
        } else {
            FAILOVER_STEP + delay
        };

        let gone_for = self.homes.follower_mut(topic)?.note_home_gone(now);
        if gone_for >= timeout {
            sometimes!("home_failed_over");
            let next = self.new_home(now, topic);
            self.claim_for(now, topic, next, "the last home is gone");
            if let Some(leader) = self.homes.leader_mut(topic) {
                leader.set_replaced(Some(claim));
            }
        }
        Some(waiting)
    }
}

/// Whether no consumer holds a message.
pub(super) fn is_quiet(progress: HomeProgress) -> bool {
    !progress.has_in_flight || mutant!(AnswersWithInFlight)
}
