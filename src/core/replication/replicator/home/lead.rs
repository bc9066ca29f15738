//! The home's side: it waits for the answers of all nodes, takes their chapters over, and goes on
//! without those that are out of reach.

use std::collections::BTreeSet;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};

use super::topic::Answered;
use super::{HOME_TIMEOUT_MIN, Review};
use crate::Replicator;
use crate::chapter::Chapter;
use crate::events::Output;
use crate::frame::{HomeStatus, HomeStep};
use crate::home_role::HomeRole;
use crate::known_nodes::NodeStatus;
use crate::replicator::replica::{Replica, Role};

impl Replicator {
    /// Asks all nodes for their answer.
    pub(super) fn begin_leading(&mut self, now: Moment, topic: &TopicName) {
        self.clear_targets(topic);
        let awaited = self.nodes_to_await(now, topic);
        let Some(home) = self.homes.get_mut(topic) else { return };
        home.begin_leading(now, self.me, awaited);

        for node in self.nodes_in_reach() {
            self.request_answer(now, topic, node);
        }
    }

    /// Notes that this process has stood still. Its homes ask all nodes again, because nodes that
    /// were gone before may have come back, and made a claim.
    pub(in crate::replicator) fn lead_anew(&mut self, now: Moment, stalls: u64) {
        self.homes.note_stall(now, stalls);
        mutant!(ServesOnAfterStall, return);

        for topic in Vec::from_iter(self.homes.led_topics().cloned()) {
            sometimes!("home_stalled");
            self.begin_leading(now, &topic);

            // No other node could tell of such a claim, so gossip gets time to find those nodes.
            let is_alone = !self.homes.absences().is_empty() && self.nodes_in_reach().is_empty();
            if is_alone && let Some(leader) = self.homes.leader_mut(&topic) {
                leader.wait_for_gossip(now + HOME_TIMEOUT_MIN);
            }
        }
    }

    /// Waits for a node that has joined or come back. It may have been the home of another side of
    /// a partition, and this node cannot tell that before the answer.
    pub(super) fn await_returning(&mut self, now: Moment, topic: &TopicName, node: NodeId) {
        let was_awaited = self.homes.leader(topic).is_some_and(|it| it.wait().is_awaited(node));
        self.request_answer(now, topic, node);
        if let Some(leader) = self.homes.leader_mut(topic) {
            mutant!(IgnoresReturningNode && !was_awaited, leader.wait_mut().end(node); return);
            leader.stop_serving();
        }
    }

    /// Tells the claim to a node that has nothing of the topic. The home goes on meanwhile, unless
    /// the node reports messages after all.
    pub(super) fn ask_without_waiting(&mut self, now: Moment, topic: &TopicName, node: NodeId) {
        let was_awaited = self.homes.leader(topic).is_some_and(|it| it.wait().is_awaited(node));
        self.request_answer(now, topic, node);
        if !was_awaited && let Some(leader) = self.homes.leader_mut(topic) {
            leader.expect_nothing_of(node);
        }
    }

    /// The node that was the home before an unused claim of this one, if it is back in reach.
    fn home_to_yield_to(&self, topic: &TopicName) -> Option<NodeId> {
        let last = self.homes.leader(topic)?.replaced()?;
        let is_back = self.is_connected(last.primary) && self.is_alive(last.primary, last.epoch);
        is_back.then_some(last.primary)
    }

    fn request_answer(&mut self, now: Moment, topic: &TopicName, node: NodeId) {
        let number = self.homes.next_number();
        let Some(leader) = self.homes.leader_mut(topic) else { return };
        leader.request(now, node, number);
        self.tell(now, topic, node, HomeStep::Gathers { request: number });
    }

    /// Handles the report or the answer of a node that follows this claim.
    pub(super) fn note_work(
        &mut self,
        now: Moment,
        topic: &TopicName,
        from: NodeId,
        status: &HomeStatus,
    ) {
        let Some(home) = self.homes.get_mut(topic) else { return };
        let is_current = home.note_work(now, self.me, from, status);
        if !is_current || !matches!(status.step, HomeStep::Answers { .. }) {
            return;
        }
        let Some(Answered { was_home, late_messages }) = home.note_answer(from) else { return };

        // The node may leave for good once it has the confirmation.
        self.outputs.push_back(Output::SaveIds(topic.clone()));
        if was_home || late_messages.is_some() {
            self.tell_all(now, topic, HomeStep::Tells);
        }
        if let Some(late_messages) = late_messages {
            sometimes!("home_regains_node");
            let topic = topic.clone();
            self.outputs.push_back(Output::NodeReturned { topic, node: from, late_messages });
        }
        self.tell(now, topic, from, HomeStep::Confirms);
    }

    pub(super) fn review_leading(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        if self.has_stepped_down() {
            return Some(Review::waiting(HomeRole::Gathers));
        }
        if let Some(last) = self.home_to_yield_to(topic) {
            sometimes!("home_yields");
            self.claim_for(now, topic, last, "this node yields to the last home");
            return Some(Review::waiting(HomeRole::Unknown));
        }

        let role = self.gather(now, topic)?;
        if role != HomeRole::Serves {
            return Some(Review::waiting(role));
        }

        let are_ids_replicated = self.replicate_ids(now, topic);
        let delivers_all = !self.chapters_of(topic).any(|(_, it)| it.awaits_delivery(now));
        let serving =
            Review { is_settled: are_ids_replicated && delivers_all, ..Review::waiting(role) };
        Some(self.review_move(now, topic).unwrap_or(serving))
    }

    /// Takes the next steps towards having the answers and the chapters of all nodes. Returns the
    /// role that this home may have now.
    fn gather(&mut self, now: Moment, topic: &TopicName) -> Option<HomeRole> {
        for node in self.end_hopeless_waits(now, topic) {
            self.homes.get_mut(topic)?.forget_earlier_home(node);
            let is_excused = self.has_left(node) || !self.expects(node);
            if !is_excused {
                self.note_missing(now, topic, node, true);
            } else if self.nodes.status(node) == NodeStatus::Replaced {
                // Nobody has chosen to give up what only that node had, so the log must say it.
                self.outputs.push_back(Output::NodeMissing { topic: topic.clone(), node });
            }
        }
        let has_chapters = self.take_chapters_over(now, topic);

        let timeout = self.config.home_timeout();
        let leader = self.homes.leader(topic)?;
        if leader.waits_for_gossip(now) {
            return Some(HomeRole::Gathers);
        }
        let wait = leader.wait();
        if !wait.is_over() && !mutant!(HomeWorksWithoutAnswers) {
            if wait.duration(now) < timeout || self.homes.awaits_ids_of_earlier_home(topic) {
                return Some(HomeRole::Gathers);
            }
            // Publishers have waited long enough. Consumers wait on, so that the order holds.
            for node in Vec::from_iter(wait.nodes()) {
                self.note_missing(now, topic, node, false);
            }
            return Some(HomeRole::StoresOnly);
        }
        if leader.is_serving() {
            return Some(HomeRole::Serves);
        }

        let answered_for = self.homes.leader_mut(topic)?.note_all_answered(now);
        if !has_chapters {
            let stores = self.homes.get(topic)?.role() == HomeRole::StoresOnly;
            let waiting = if stores { HomeRole::StoresOnly } else { HomeRole::Gathers };
            // Such a chapter has its own timeout, which may end a moment after this one.
            let is_catching_up = self
                .chapters_of(topic)
                .any(|(_, it)| it.awaits_delivery(now) && it.is_catching_up());
            if answered_for < timeout || is_catching_up {
                return Some(waiting);
            }

            // The chapters of these nodes now get time to fail over.
            let has_given_up = self.give_up_on_primaries(now, topic);
            if has_given_up {
                return Some(waiting);
            }
        }

        self.homes.leader_mut(topic)?.begin_serving();
        self.outputs.push_back(Output::SaveIds(topic.clone()));
        Some(HomeRole::Serves)
    }

    /// Goes on without the nodes that have become the primary of a chapter after their answer, and
    /// do not hand it over. Returns whether there are any.
    fn give_up_on_primaries(&mut self, now: Moment, topic: &TopicName) -> bool {
        let withheld = self.chapters_of(topic).filter(|(chapter, replica)| {
            replica.role() == Role::Secondary
                && replica.awaits_delivery(now)
                && !replica.is_only_retained()
                && !self.may_take_over_as_home(chapter, replica)
        });
        let primaries = BTreeSet::from_iter(withheld.map(|(_, it)| it.term().primary));

        for &node in &primaries {
            // Only an answer ends the warning.
            self.request_answer(now, topic, node);
            if let Some(leader) = self.homes.leader_mut(topic) {
                leader.give_up_on(now, node);
            }
            self.note_missing(now, topic, node, true);
        }
        self.take_chapters_over(now, topic);
        !primaries.is_empty()
    }

    /// Notes that the home stores, or also delivers, although a node has not answered.
    fn note_missing(&mut self, now: Moment, topic: &TopicName, node: NodeId, is_passed_over: bool) {
        let reported_id = self.homes.highest_id();
        let Some(home) = self.homes.get_mut(topic) else { return };
        let is_new = home.note_missing(now, node, is_passed_over, reported_id);
        if is_new {
            sometimes!("home_lacks_node");
            self.outputs.push_back(Output::NodeMissing { topic: topic.clone(), node });
            self.tell_all(now, topic, HomeStep::Tells);
        }
    }

    /// Takes the next step towards delivering each chapter of a topic. Returns whether all are
    /// delivered, except retained messages that another node is still handing over.
    fn take_chapters_over(&mut self, now: Moment, topic: &TopicName) -> bool {
        let pending = self.chapters_of(topic).filter(|(_, replica)| replica.awaits_delivery(now));
        for chapter in Vec::from_iter(pending.map(|(chapter, _)| chapter.clone())) {
            match self.replicas[&chapter].role() {
                Role::Secondary => self.take_over_or_ask(now, &chapter),
                Role::Candidate => self.act_on_answers(now, &chapter),
                Role::Primary => self.start_delivery(now, &chapter),
            }
        }
        let may_follow =
            |replica: &Replica| replica.is_only_retained() && self.has_other_primary(replica);
        self.chapters_of(topic).all(|(_, it)| !it.awaits_delivery(now) || may_follow(it))
    }

    /// Each frame may cause a review, so this must not ask sooner than a round would. The answer
    /// would cause the next question.
    fn take_over_or_ask(&mut self, now: Moment, chapter: &Chapter) {
        let replica = &self.replicas[chapter];
        if self.may_take_over_as_home(chapter, replica) {
            self.reconcile_secondary(now, chapter);
        } else {
            self.ask(now, chapter, &[replica.term().primary].into());
        }
    }

    /// Whether this node is the home of a chapter's topic, and need not wait for the chapter's
    /// primary to hand it over.
    pub(in crate::replicator) fn may_take_over_as_home(
        &self,
        chapter: &Chapter,
        replica: &Replica,
    ) -> bool {
        let Some(home) = self.homes.get(&chapter.topic) else { return false };
        let Some(leader) = home.leader() else { return false };
        let primary = replica.term().primary;
        let is_given_up = home.is_missing(primary) && !leader.wait().is_awaited(primary);
        leader.wait().are_all_heard() && (is_given_up || !self.has_other_primary(replica))
    }
}
