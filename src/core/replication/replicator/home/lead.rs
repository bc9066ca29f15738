//! The home's side: it waits for the answers of all nodes, takes their chapters over, and goes on
//! without those that are out of reach.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};

use super::ids::IdReplicas;
use super::relocate::Move;
use super::wait::Wait;
use super::{HOME_TIMEOUT_MIN, HomePurpose, Phase, Review};
use crate::Replicator;
use crate::chapter::{Chapter, Term};
use crate::events::Output;
use crate::frame::{HomeStatus, HomeStep};
use crate::home_role::{HomeRole, PendingAction};
use crate::known_nodes::NodeStatus;
use crate::replicator::replica::{Replica, Role};

/// How far the message ids of a lost home may have risen since it reported them, while they were
/// ahead of the clock: by 262,144 messages. That puts the next home one more second ahead.
const UNREPORTED_IDS: u64 = 1 << 34;

/// The state of a home.
#[derive(Debug)]
pub(super) struct Leader {
    wait: Wait,
    /// The last request to each node, and what the node has last reported to have left.
    requests: BTreeMap<NodeId, Request>,
    /// Since when the answers are complete while chapters are not; `None` while answers lack.
    answered_at: Option<Moment>,
    /// A home that has stood still, and knows no other node, waits for gossip until then.
    waits_until: Option<Moment>,
    is_serving: bool,
    planned_move: Option<Move>,
    /// The claim of the lost home that this one has replaced, until anything is stored or
    /// delivered.
    replaced: Option<Term>,
    id_replicas: IdReplicas,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    number: u64,
    left: Option<u64>,
}

/// A node without which a home has gone on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Missing {
    since: Moment,
    /// Whether messages were delivered without it, and not only stored.
    is_passed_over: bool,
    /// The messages that it has sent since.
    late_messages: u64,
}

impl Missing {
    pub(super) const fn passed_over(since: Moment) -> Self {
        Self { since, is_passed_over: true, late_messages: 0 }
    }

    pub(super) const fn since(&self) -> Moment {
        self.since
    }
}

impl Leader {
    pub(super) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.wait.nodes()
    }

    /// Whether this home has asked a node for its answer.
    pub(super) fn has_asked(&self, node: NodeId) -> bool {
        self.wait.knows(node)
    }

    pub(super) const fn wait_mut(&mut self) -> &mut Wait {
        &mut self.wait
    }

    pub(super) const fn planned_move(&mut self) -> &mut Option<Move> {
        &mut self.planned_move
    }

    pub(super) fn next_home(&self) -> Option<NodeId> {
        self.planned_move.map(Move::to)
    }

    pub(super) const fn id_replicas(&mut self) -> &mut IdReplicas {
        &mut self.id_replicas
    }

    pub(super) const fn note_replaced(&mut self, claim: Term) {
        self.replaced = Some(claim);
    }

    pub(super) fn lose_node(&mut self, node: NodeId) {
        self.requests.remove(&node);
        self.id_replicas.lose(node);
    }

    const fn stop_serving(&mut self) {
        self.is_serving = false;
        self.answered_at = None;
    }
}

impl Replicator {
    pub(super) fn leader_mut(&mut self, topic: &TopicName) -> Option<&mut Leader> {
        match &mut self.homes.get_mut(topic)?.phase {
            Phase::Leading(leader) => Some(leader),
            Phase::Asking(_) | Phase::Following(_) => None,
        }
    }

    /// Asks all nodes for their answer.
    pub(super) fn begin_leading(&mut self, now: Moment, topic: &TopicName) {
        self.clear_targets(topic);
        let mut awaited = self.nodes_to_await(now, topic);
        let Some(home) = self.homes.get_mut(topic) else { return };
        awaited.extend(&home.earlier_homes);
        let wait = Wait::new(now, awaited, 0);
        home.missing.remove(&self.me);
        home.phase = Phase::Leading(Box::new(Leader {
            wait,
            requests: BTreeMap::new(),
            answered_at: None,
            waits_until: None,
            is_serving: false,
            planned_move: None,
            replaced: None,
            id_replicas: IdReplicas::default(),
        }));
        for node in self.nodes_in_reach() {
            self.request_answer(now, topic, node);
        }
    }

    /// Asks all nodes again after a stall. Nodes that were gone before it may have come back, and
    /// made a claim. If no other node could tell of that, gossip gets time to find them.
    pub(super) fn lead_after_stall(&mut self, now: Moment, topic: &TopicName) {
        sometimes!("home_stalled");
        self.begin_leading(now, topic);
        let is_alone = !self.homes.absences().is_empty() && self.nodes_in_reach().is_empty();
        if let Some(leader) = self.leader_mut(topic) {
            leader.waits_until = is_alone.then_some(now + HOME_TIMEOUT_MIN);
        }
    }

    /// Waits for a node that has joined or come back. It may have been the home of another side of
    /// a partition, and this node cannot tell that before the answer.
    pub(super) fn await_returning(&mut self, now: Moment, topic: &TopicName, node: NodeId) {
        let was_awaited = self.leader_mut(topic).is_some_and(|it| it.wait.is_awaited(node));
        self.request_answer(now, topic, node);
        if let Some(leader) = self.leader_mut(topic) {
            mutant!(IgnoresReturningNode && !was_awaited, leader.wait.end(node); return);
            leader.stop_serving();
        }
    }

    /// Tells the claim to a node that has nothing of the topic. The home goes on meanwhile, unless
    /// the node reports messages after all.
    pub(super) fn ask_without_waiting(&mut self, now: Moment, topic: &TopicName, node: NodeId) {
        let was_awaited = self.leader_mut(topic).is_some_and(|it| it.wait.is_awaited(node));
        self.request_answer(now, topic, node);
        if let Some(leader) = self.leader_mut(topic).filter(|_| !was_awaited) {
            leader.wait.end(node);
            leader.requests.entry(node).and_modify(|request| request.left = Some(0));
        }
    }

    /// Notes that this node has stored or delivered messages as the home of a topic.
    pub fn note_home_used(&mut self, topic: &TopicName) {
        if let Some(leader) = self.leader_mut(topic) {
            leader.replaced = None;
        }
    }

    /// The node that was the home before an unused claim of this one, if it is back in reach.
    fn home_to_yield_to(&mut self, topic: &TopicName) -> Option<NodeId> {
        let last = self.leader_mut(topic)?.replaced?;
        let is_back = self.is_connected(last.primary) && self.is_alive(last.primary, last.epoch);
        is_back.then_some(last.primary)
    }

    fn request_answer(&mut self, now: Moment, topic: &TopicName, node: NodeId) {
        let number = self.homes.next_number();
        let Some(leader) = self.leader_mut(topic) else { return };
        leader.requests.insert(node, Request { number, left: None });
        leader.wait.insert(now, node, number);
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
        let (HomeStep::Works { request, .. } | HomeStep::Answers { request }) = status.step else {
            return;
        };
        let me = self.me;
        let Some(home) = self.homes.get_mut(topic) else { return };
        let Phase::Leading(leader) = &mut home.phase else { return };
        let is_current = |it: &&mut Request| it.number == request || mutant!(CountsOldAnswer);
        let Some(known) = leader.requests.get_mut(&from).filter(is_current) else { return };
        if !mutant!(HomeKeepsOwnMessageIds) {
            home.highest_id = home.highest_id.max(status.highest_id);
        }
        if let HomeStep::Works { left, .. } = status.step {
            // A node that was given up is worth waiting for again once it makes progress.
            if known.left.replace(left) != Some(left) && !leader.wait.is_awaited(from) {
                mutant!(IgnoresReturningNode, return);
                leader.wait.resume(now, from, request);
                leader.stop_serving();
            }
            leader.wait.note_left(now, from, request, left);
        }
        for &node in &status.members {
            if node != me && !leader.wait.knows(node) && !mutant!(AwaitsOnlyOwnMembers) {
                leader.wait.insert(now, node, 0);
                leader.stop_serving();
            }
        }
        if matches!(status.step, HomeStep::Answers { .. }) {
            self.take_answer(now, topic, from);
        }
    }

    fn take_answer(&mut self, now: Moment, topic: &TopicName, from: NodeId) {
        let Some(home) = self.homes.get_mut(topic) else { return };
        let Phase::Leading(leader) = &mut home.phase else { return };
        leader.wait.end(from);
        leader.requests.remove(&from);
        let missing = home.missing.remove(&from);
        let was_home = home.earlier_homes.remove(&from);
        // The node may leave for good once it has the confirmation.
        self.outputs.push_back(Output::SaveIds(topic.clone()));
        if was_home || missing.is_some() {
            self.tell_all(now, topic, HomeStep::Tells);
        }
        if let Some(Missing { late_messages, .. }) = missing {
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
            self.claim_for(now, topic, last);
            return Some(Review::waiting(HomeRole::Unknown));
        }
        for node in self.end_hopeless_waits(now, topic) {
            self.homes.get_mut(topic)?.earlier_homes.remove(&node);
            let is_excused = self.has_left(node) || !self.expects(node);
            if !is_excused {
                self.note_missing(now, topic, node, true);
            } else if self.nodes.status(node) == NodeStatus::Replaced {
                // Nobody has chosen to give up what only that node had, so the log must say it.
                self.outputs.push_back(Output::NodeMissing { topic: topic.clone(), node });
            }
        }
        let has_chapters = self.take_chapters_over(now, topic);
        let timeout = self.home_timeout();
        let awaits_ids = self.awaits_ids_of_earlier_home(topic);
        let leader = self.leader_mut(topic)?;
        if leader.waits_until.is_some_and(|until| now < until) {
            return Some(Review::waiting(HomeRole::Gathers));
        }
        if !leader.wait.is_over() && !mutant!(HomeWorksWithoutAnswers) {
            if leader.wait.duration(now) < timeout || awaits_ids {
                return Some(Review::waiting(HomeRole::Gathers));
            }
            for node in Vec::from_iter(leader.wait.nodes()) {
                self.note_missing(now, topic, node, false);
            }
            return Some(Review::waiting(HomeRole::StoresOnly));
        }
        if !leader.is_serving {
            let answered_at = *leader.answered_at.get_or_insert(now);
            // Such a chapter has its own timeout, which may end a moment after this one.
            let is_catching_up = self
                .chapters_of(topic)
                .any(|(_, it)| it.awaits_delivery(now) && it.is_catching_up());
            if !has_chapters
                && (now.since(answered_at) < timeout
                    || is_catching_up
                    || self.give_up_on_primaries(now, topic))
            {
                let stores = self.homes.get(topic)?.role() == HomeRole::StoresOnly;
                let role = if stores { HomeRole::StoresOnly } else { HomeRole::Gathers };
                return Some(Review::waiting(role));
            }
            self.leader_mut(topic)?.is_serving = true;
            self.outputs.push_back(Output::SaveIds(topic.clone()));
        }
        let are_ids_replicated = self.replicate_ids(now, topic);
        let delivers_all =
            !self.chapters_of(topic).any(|(_, replica)| replica.awaits_delivery(now));
        Some(self.review_move(now, topic).unwrap_or(Review {
            role: HomeRole::Serves,
            action: PendingAction::None,
            is_settled: are_ids_replicated && delivers_all,
            is_overdue: false,
        }))
    }

    /// Whether the dedup ids of an earlier home are on their way, behind its backlog. Publishers do
    /// not wait again for a node without which messages were stored already.
    fn awaits_ids_of_earlier_home(&self, topic: &TopicName) -> bool {
        let Some(home) = self.homes.get(topic) else { return false };
        let Phase::Leading(leader) = &home.phase else { return false };
        let is_handing_over =
            |node: &NodeId| leader.wait.is_advancing(*node) && !home.missing.contains_key(node);
        home.earlier_homes.iter().any(is_handing_over)
            && self.homes.purpose(topic) == Some(HomePurpose::Deduplication)
    }

    /// Goes on without the nodes that have become the primary of a chapter after their answer, and
    /// do not hand it over. Returns whether there are any. Their chapters then get more time.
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
            if let Some(leader) = self.leader_mut(topic) {
                leader.wait.end(node);
                leader.answered_at = Some(now);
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
        if let Some(missing) = home.missing.get_mut(&node) {
            missing.is_passed_over |= is_passed_over;
            return;
        }
        sometimes!("home_lacks_node");
        home.missing.insert(node, Missing { since: now, is_passed_over, late_messages: 0 });
        // Late messages are sorted by id, so new ones must come after them.
        home.highest_id = home.highest_id.max(reported_id.saturating_add(UNREPORTED_IDS));
        self.outputs.push_back(Output::NodeMissing { topic: topic.clone(), node });
        self.tell_all(now, topic, HomeStep::Tells);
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
        let Phase::Leading(leader) = &home.phase else { return false };
        let primary = replica.term().primary;
        let is_given_up = home.missing.contains_key(&primary) && !leader.wait.is_awaited(primary);
        leader.wait.are_all_heard() && (is_given_up || !self.has_other_primary(replica))
    }

    /// Counts the messages that a node sends after the home has delivered without it.
    pub(in crate::replicator) fn count_late(
        &mut self,
        topic: &TopicName,
        from: NodeId,
        count: u64,
    ) {
        let home = self.homes.get_mut(topic).filter(|home| home.role().is_home());
        let missing = home.and_then(|home| home.missing.get_mut(&from));
        if let Some(missing) = missing.filter(|missing| missing.is_passed_over) {
            missing.late_messages += count;
            self.metrics.late_messages += count;
        }
    }
}
