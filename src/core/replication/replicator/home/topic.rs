//! What this node knows about the home of one topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};

use super::Review;
use super::follower::Follower;
use super::leader::Leader;
use super::wait::Wait;
use crate::chapter::Term;
use crate::frame::{HomeStatus, HomeStep, REPLICA_NODES_MAX};
use crate::home_role::{HomeChange, HomeProgress, HomeReport, HomeRole};

/// How far the message ids of a lost home may have risen since it reported them, while they were
/// ahead of the clock: by 262,144 messages. That puts the next home one more second ahead.
const UNREPORTED_IDS: u64 = 1 << 34;

/// The greatest claim for a topic, and what this node does about it.
#[derive(Debug)]
pub(super) struct Home {
    claim: Option<Term>,
    phase: Phase,
    /// Whether this node has the topic, and whether new messages get replicas.
    has_topic: bool,
    is_replicated: bool,
    /// The nodes without which a home has gone on. The next home inherits them.
    missing: BTreeMap<NodeId, Missing>,
    /// The earlier homes that are not known to have handed over. A new home waits for them, even if
    /// they are no members any more.
    earlier_homes: BTreeSet<NodeId>,
    /// Whether a home has confirmed an answer of this process. Its `missing` then replaces what the
    /// last process knew of the members.
    has_followed: bool,
    /// The highest message id that another node has reported.
    highest_id: u64,
    /// What the caller was last told, and what it has reported since.
    announced: Option<HomeChange>,
    progress: Option<HomeProgress>,
    /// Since when the topic's publishes or channels wait.
    waits_since: Option<Moment>,
    used_at: Moment,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// This node asks the others for their claim. `None`: it has no list of members yet.
    Asking(Option<Wait>),
    Following(Follower),
    Leading(Box<Leader>),
}

/// A node without which a home has gone on.
#[derive(Clone, Copy, Debug)]
struct Missing {
    since: Moment,
    /// Whether messages were delivered without it, and not only stored.
    is_passed_over: bool,
    /// The messages that it has sent since.
    late_messages: u64,
}

/// What an answer has ended.
pub(super) struct Answered {
    /// Whether the node was an earlier home.
    pub(super) was_home: bool,
    /// If the node was missing: the number of messages that it has sent late.
    pub(super) late_messages: Option<u64>,
}

impl Home {
    pub(super) const fn new(claim: Option<Term>, now: Moment) -> Self {
        Self {
            claim,
            phase: Phase::Asking(None),
            has_topic: false,
            is_replicated: false,
            missing: BTreeMap::new(),
            earlier_homes: BTreeSet::new(),
            has_followed: false,
            highest_id: 0,
            announced: None,
            progress: None,
            waits_since: None,
            used_at: now,
        }
    }

    pub(super) const fn claim(&self) -> Option<Term> {
        self.claim
    }

    pub(super) const fn phase(&self) -> &Phase {
        &self.phase
    }

    pub(super) fn leader(&self) -> Option<&Leader> {
        let Phase::Leading(leader) = &self.phase else { return None };
        Some(leader)
    }

    pub(super) fn leader_mut(&mut self) -> Option<&mut Leader> {
        let Phase::Leading(leader) = &mut self.phase else { return None };
        Some(leader)
    }

    pub(super) const fn follower_mut(&mut self) -> Option<&mut Follower> {
        let Phase::Following(follower) = &mut self.phase else { return None };
        Some(follower)
    }

    /// The wait for replies or answers, unless this node follows another one.
    pub(super) fn wait_mut(&mut self) -> Option<&mut Wait> {
        match &mut self.phase {
            Phase::Asking(wait) => wait.as_mut(),
            Phase::Leading(leader) => Some(leader.wait_mut()),
            Phase::Following(_) => None,
        }
    }

    pub(super) const fn has_topic(&self) -> bool {
        self.has_topic
    }

    pub(super) const fn is_replicated(&self) -> bool {
        self.is_replicated
    }

    pub(super) const fn has_followed(&self) -> bool {
        self.has_followed
    }

    pub(super) const fn note_topic(&mut self, is_replicated: bool) {
        self.has_topic = true;
        self.is_replicated = is_replicated;
    }

    pub(super) const fn note_deleted(&mut self, now: Moment) {
        self.has_topic = false;
        self.used_at = now;
    }

    pub(super) const fn note_used(&mut self, now: Moment) {
        self.used_at = now;
    }

    pub(super) fn unused_for(&self, now: Moment) -> Duration {
        now.since(self.used_at)
    }

    /// The role that the caller was last given.
    pub(super) fn role(&self) -> HomeRole {
        self.announced.map_or(HomeRole::Unknown, |change| change.role)
    }

    /// What the caller has reported since the last change.
    pub(super) const fn progress(&self) -> Option<HomeProgress> {
        self.progress
    }

    /// What the caller has reported since it was given this role.
    pub(super) fn progress_as(&self, role: HomeRole) -> Option<HomeProgress> {
        self.progress.filter(|_| self.role() == role)
    }

    pub(super) fn unexported_bytes(&self) -> u64 {
        self.progress.map_or(0, |progress| progress.unexported_bytes)
    }

    /// Takes the caller's report, unless it is about an earlier change. Returns whether it did.
    pub(super) fn note_progress(&mut self, progress: HomeProgress) -> bool {
        let is_current = self.announced.is_some_and(|change| change.number == progress.change);
        if is_current {
            self.progress = Some(progress);
        }
        is_current
    }

    /// Takes the result of a review. Returns the change for the caller, if there is one, with the
    /// number and the stalls of `next`.
    pub(super) fn conclude_review(
        &mut self,
        now: Moment,
        review: Review,
        unheard_since: Option<Moment>,
        next: HomeChange,
    ) -> Option<HomeChange> {
        let Review { role, action, is_overdue, .. } = review;
        let is_waiting = role.awaits_answers(action) || role == HomeRole::StoresOnly && is_overdue;
        self.waits_since = is_waiting.then(|| self.waits_since.unwrap_or(now));

        // The chapters of a node are delivered only some time after its answer.
        let is_gathering = role.is_home() && role != HomeRole::Serves;
        let before = self.announced.filter(|_| is_gathering).and_then(|it| it.missing_since);
        let missing = self.missing.values().map(|missing| missing.since);
        let missing_since = missing.chain(unheard_since).chain(before).max();

        let is_same = |it: HomeChange| {
            (it.role, it.action, it.stalls, it.missing_since)
                == (role, action, next.stalls, missing_since)
        };
        if self.announced.is_some_and(is_same) {
            return None;
        }

        let highest_id = self.highest_id;
        self.announced = Some(HomeChange { role, action, missing_since, highest_id, ..next });
        self.progress = None;
        self.announced
    }

    pub(super) fn report(&self, topic: &TopicName) -> HomeReport {
        let role = self.role();
        let awaited = match &self.phase {
            Phase::Asking(wait) => wait.iter().flat_map(Wait::nodes).collect(),
            Phase::Leading(leader) => leader.wait().nodes().collect(),
            Phase::Following(_) if role == HomeRole::Unknown => {
                self.claim.iter().map(|claim| claim.primary).collect()
            }
            Phase::Following(_) => Vec::new(),
        };
        let missing = self.missing.keys().copied().filter(|_| role.is_home()).collect();
        HomeReport { topic: topic.clone(), role, waits_since: self.waits_since, awaited, missing }
    }

    /// The content of a frame about the claim. `highest_id` is the highest one of all topics.
    pub(super) fn status(
        &self,
        step: HomeStep,
        members: Vec<NodeId>,
        highest_id: u64,
    ) -> HomeStatus {
        let own_id = self.progress.map_or(0, |progress| progress.highest_id);
        HomeStatus {
            claim: self.claim.map(Into::into),
            step,
            highest_id: own_id.max(highest_id),
            members,
            missing: self.missing.keys().copied().take(REPLICA_NODES_MAX).collect(),
        }
    }

    pub(super) fn begin_asking(&mut self, now: Moment, nodes: BTreeSet<NodeId>) {
        self.phase = Phase::Asking(Some(Wait::new(now, nodes, 0)));
    }

    /// Notes the reply to this node's question, which names the `members` that its sender knows.
    pub(super) fn note_reply(&mut self, now: Moment, me: NodeId, from: NodeId, members: &[NodeId]) {
        let Phase::Asking(Some(wait)) = &mut self.phase else { return };
        wait.end(from);
        for &node in members {
            if node != me && !wait.knows(node) && !mutant!(AwaitsOnlyOwnMembers) {
                wait.resume(now, node, 0);
            }
        }
    }

    /// Takes `claim` as the greatest one. If it names this process, the caller must
    /// [begin to lead](Self::begin_leading).
    pub(super) fn adopt(&mut self, now: Moment, me: NodeId, claim: Term) {
        let last = self.claim.replace(claim).map(|last| last.primary);
        self.earlier_homes.extend(last.filter(|node| *node != me));
        self.earlier_homes.remove(&claim.primary);

        if claim.primary != me {
            self.phase = Phase::Following(Follower::new(now));
        } else if !matches!(self.phase, Phase::Asking(_)) {
            // The claim may be that of an earlier process of this node.
            self.phase = Phase::Asking(None);
        }
    }

    /// Handles a status of the home, if this node follows it.
    pub(super) fn note_request(&mut self, now: Moment, status: &HomeStatus) {
        let Phase::Following(follower) = &mut self.phase else { return };
        self.missing.retain(|node, _| status.missing.contains(node));
        for &node in &status.missing {
            let missing = Missing { since: now, is_passed_over: true, late_messages: 0 };
            self.missing.entry(node).or_insert(missing);
        }

        follower.note_step(status.step);
        if follower.is_confirmed() {
            self.has_followed = true;
            // By now the home waits for all nodes that this one has named.
            self.earlier_homes.retain(|node| status.members.contains(node));
        }
    }

    /// Becomes the home, and waits for the `awaited` nodes and for all earlier homes.
    pub(super) fn begin_leading(&mut self, now: Moment, me: NodeId, mut awaited: BTreeSet<NodeId>) {
        awaited.extend(&self.earlier_homes);
        self.missing.remove(&me);
        self.phase = Phase::Leading(Box::new(Leader::new(Wait::new(now, awaited, 0))));
    }

    /// Handles the report or the answer of a follower. Returns whether it is about the last request
    /// of this home.
    pub(super) fn note_work(
        &mut self,
        now: Moment,
        me: NodeId,
        from: NodeId,
        status: &HomeStatus,
    ) -> bool {
        let Some(leader) = self.leader_mut() else { return false };
        let is_current = leader.note_work(now, me, from, status);
        if is_current && !mutant!(HomeKeepsOwnMessageIds) {
            self.highest_id = self.highest_id.max(status.highest_id);
        }
        is_current
    }

    /// Notes that a follower has handed over all that it had.
    pub(super) fn note_answer(&mut self, from: NodeId) -> Option<Answered> {
        self.leader_mut()?.note_answer(from);
        Some(Answered {
            was_home: self.earlier_homes.remove(&from),
            late_messages: self.missing.remove(&from).map(|missing| missing.late_messages),
        })
    }

    pub(super) fn forget_earlier_home(&mut self, node: NodeId) {
        self.earlier_homes.remove(&node);
    }

    /// Whether this home waits for an earlier one that makes progress, and has not gone on without
    /// it.
    pub(super) fn awaits_earlier_home(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let is_handing_over =
            |node: &NodeId| leader.wait().is_advancing(*node) && !self.missing.contains_key(node);
        self.earlier_homes.iter().any(is_handing_over)
    }

    /// Notes that this home stores, or also delivers, although a node has not answered. Returns
    /// whether the node is newly missing. `reported_id` is the highest id that any node has
    /// reported.
    pub(super) fn note_missing(
        &mut self,
        now: Moment,
        node: NodeId,
        is_passed_over: bool,
        reported_id: u64,
    ) -> bool {
        if let Some(missing) = self.missing.get_mut(&node) {
            missing.is_passed_over |= is_passed_over;
            return false;
        }

        self.missing.insert(node, Missing { since: now, is_passed_over, late_messages: 0 });
        // Late messages are sorted by id, so new ones must come after them.
        self.highest_id = self.highest_id.max(reported_id.saturating_add(UNREPORTED_IDS));
        true
    }

    pub(super) fn is_missing(&self, node: NodeId) -> bool {
        self.missing.contains_key(&node)
    }

    /// Keeps only the missing nodes for which `is_kept` holds. It also gets since when each is
    /// missing.
    pub(super) fn retain_missing(&mut self, is_kept: impl Fn(NodeId, Moment) -> bool) {
        self.missing.retain(|node, missing| is_kept(*node, missing.since));
    }

    /// Counts the messages that a node sends after this home has delivered without it. Returns how
    /// many of `count` are late.
    pub(super) fn count_late(&mut self, from: NodeId, count: u64) -> u64 {
        let is_home = self.role().is_home();
        match self.missing.get_mut(&from) {
            Some(missing) if is_home && missing.is_passed_over => {
                missing.late_messages += count;
                count
            }
            Some(_) | None => 0,
        }
    }

    /// Notes that the stream to a node has ended.
    pub(super) fn lose_node(&mut self, node: NodeId) {
        let is_home = self.claim.is_some_and(|claim| claim.primary == node);
        match &mut self.phase {
            Phase::Following(follower) if is_home => follower.lose_stream(),
            Phase::Leading(leader) => leader.lose_node(node),
            Phase::Following(_) | Phase::Asking(_) => {}
        }
    }

    /// Lets a wait begin again, because the process has stood still. A home gathers anew instead.
    pub(super) fn restart_wait(&mut self) {
        match &mut self.phase {
            Phase::Following(follower) => follower.restart_wait(),
            Phase::Asking(wait) => *wait = None,
            Phase::Leading(_) => {}
        }
    }
}
