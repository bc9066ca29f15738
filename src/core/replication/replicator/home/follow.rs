//! The side of a node that is not the home: it hands over all that it has, and claims the home when
//! that is gone.
//!
//! An answer comes in this order: consumers answer what they hold, the home gets the records and
//! becomes their primary, then it gets the dedup ids. So no id arrives without its message.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::{Moment, TopicName};

use super::lead::Missing;
use super::{MOVE_REST_BYTES_MAX, Phase, Review, Target, about};
use crate::Replicator;
use crate::chapter::{Chapter, Term};
use crate::frame::{HomeStatus, HomeStep, Payload, StatusKind};
use crate::home_role::{HomeProgress, HomeRole, PendingAction};
use crate::replicator::ending::Occasion;
use crate::replicator::failover::{FAILOVER_STEP, rank_for_topic};
use crate::replicator::replica::{Replica, Role};

/// Time between two reports to a home that waits.
const REPORT_PERIOD: Duration = Duration::from_millis(500);

/// Most steps by which a node delays its claim for others. They may not have the topic.
const CLAIM_STEPS_MAX: usize = 2;

/// The state of a node that follows another's claim.
#[derive(Debug)]
pub(super) struct Follower {
    since: Moment,
    /// The home's request that this node has yet to answer.
    request: Option<u64>,
    reported_at: Option<Moment>,
    ids: IdsSent,
    /// Whether the home has confirmed the answer, on the present stream.
    is_confirmed: bool,
    /// Whether the caller has last reported that all messages are in chapters. It reports nothing
    /// while the home is gone.
    is_exported: bool,
    /// Since when the home seems to be gone.
    gone_since: Option<Moment>,
}

/// How far the dedup ids have got on their way to the home.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum IdsSent {
    No,
    /// The caller is reading them.
    Reading,
    Sent,
    /// The home has saved them, so a later request of the same claim needs none.
    Confirmed,
}

impl Follower {
    pub(super) const fn new(now: Moment) -> Self {
        Self {
            since: now,
            request: None,
            reported_at: None,
            ids: IdsSent::No,
            is_confirmed: false,
            is_exported: false,
            gone_since: None,
        }
    }

    pub(super) const fn begin_wait(&mut self, since: Moment) {
        self.gone_since = Some(since);
    }

    pub(super) const fn restart_wait(&mut self) {
        self.gone_since = None;
    }

    pub(super) fn lose_stream(&mut self) {
        self.request = None;
        self.is_confirmed = false;
        if self.ids != IdsSent::Confirmed {
            self.ids = IdsSent::No;
        }
    }

    pub(super) const fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Whether this node has nothing for the home, except perhaps in chapters.
    pub(super) fn has_only_chapters(&self) -> bool {
        self.ids == IdsSent::Confirmed && self.is_exported
    }

    pub(super) const fn ids(&mut self) -> &mut IdsSent {
        &mut self.ids
    }
}

impl Replicator {
    pub(super) fn follower_mut(&mut self, topic: &TopicName) -> Option<&mut Follower> {
        match &mut self.homes.get_mut(topic)?.phase {
            Phase::Following(follower) => Some(follower),
            Phase::Asking(_) | Phase::Leading(_) => None,
        }
    }

    /// Handles a status of the home.
    pub(super) fn note_request(&mut self, now: Moment, topic: &TopicName, status: &HomeStatus) {
        let Some(home) = self.homes.get_mut(topic) else { return };
        let Phase::Following(follower) = &mut home.phase else { return };
        home.missing.retain(|node, _| status.missing.contains(node));
        for &node in &status.missing {
            home.missing.entry(node).or_insert(Missing::passed_over(now));
        }
        match status.step {
            HomeStep::Gathers { request } => {
                follower.request = Some(request);
                follower.reported_at = None;
                follower.is_confirmed = false;
            }
            HomeStep::Confirms if follower.request.is_none() => {
                follower.is_confirmed = true;
                follower.ids = IdsSent::Confirmed;
                home.has_followed = true;
            }
            _ => {}
        }
        // By now the home waits for all nodes that this one has named.
        if follower.is_confirmed {
            home.earlier_homes.retain(|node| status.members.contains(node));
        }
        match status.step {
            HomeStep::Gathers { .. } => {
                for &node in &status.members {
                    self.tell(now, topic, node, HomeStep::Tells);
                }
            }
            HomeStep::Confirms => self.homes.end_move(topic),
            _ => {}
        }
    }

    pub(super) fn review_following(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        let claim = self.homes.get(topic)?.claim?;
        let home = claim.primary;
        if self.members.is_some() && !self.is_alive(home, claim.epoch) {
            return self.replace_home(now, topic, claim);
        }
        let is_listed = self.probe_unlisted(now, topic, home);
        let consumer_wait = self.consumer_wait();
        let follower = self.follower_mut(topic)?;
        follower.gone_since = None;
        let since = follower.since;
        let role = HomeRole::Follows(home);
        let progress = self.homes.get(topic)?.progress_as(role);
        let is_quiet = progress.is_some_and(is_quiet);
        for chapter in self.chapter_names(topic) {
            self.hand_to_home(now, &chapter, Target::Home { node: home, since }, progress);
        }
        self.announce_has_history(topic, home);
        let bytes_left = self.bytes_for_home(topic, claim);
        let is_exported = progress.is_some_and(|progress| progress.unexported_bytes == 0);
        self.follower_mut(topic)?.is_exported = is_exported;
        let is_done = is_quiet && is_exported && bytes_left.is_none();
        if is_done || mutant!(SendsDedupIdsFirst) {
            self.read_ids_for_home(topic);
        }
        let left = bytes_left.unwrap_or(0) + progress.map_or(0, |it| it.unexported_bytes);
        self.report_to_home(now, topic, home, (!is_done).then_some(left));
        let has_retained = self.has_retained_for_home(topic, claim);
        let is_settled =
            is_done && !has_retained && is_listed && self.follower_mut(topic)?.request.is_none();
        Some(Review {
            role,
            action: PendingAction::HandOver { by: since + consumer_wait },
            is_settled,
            is_overdue: false,
        })
    }

    /// Answers the home's request, or reports what is `left` to do.
    fn report_to_home(&mut self, now: Moment, topic: &TopicName, to: NodeId, left: Option<u64>) {
        let Some(follower) = self.follower_mut(topic) else { return };
        let Some(request) = follower.request else { return };
        if left.is_none() && matches!(follower.ids, IdsSent::Sent | IdsSent::Confirmed) {
            follower.request = None;
            for chapter in self.chapter_names(topic) {
                // The home must know what is finished before it delivers.
                if self.replicas[&chapter].has_peer(to) {
                    self.send_status(now, to, &chapter, StatusKind::Update);
                }
            }
            self.tell(now, topic, to, HomeStep::Answers { request });
        } else if follower.reported_at.is_none_or(|at| now.since(at) >= REPORT_PERIOD) {
            follower.reported_at = Some(now);
            self.tell(now, topic, to, HomeStep::Works { request, left: left.unwrap_or(0) });
        }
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
                self.hand_over_to(now, chapter, home);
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

    /// The bytes of those that the home waits for; `None` if there are no such replicas. It does
    /// not wait for a long copy of retained messages.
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
        if self.members.as_ref().is_some_and(|members| members.contains_key(&home)) {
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
        if !has_replica && !self.homes.get(topic)?.has_topic || self.homes.is_stopping() {
            return Some(Review { is_settled: true, ..waiting });
        }
        if self.has_stepped_down() {
            return Some(waiting);
        }
        let rank = |node| rank_for_topic(topic, node);
        let before = self.nodes_in_reach().into_iter().filter(|node| rank(*node) > rank(self.me));
        let delay = FAILOVER_STEP * before.count().min(CLAIM_STEPS_MAX) as u32;
        let is_restarted = self.streams.contains_key(&claim.primary)
            || self.members.as_ref().is_some_and(|all| all.contains_key(&claim.primary));
        let absence = *self.homes.absence(claim.primary, now);
        // Gossip may not list a home yet that has just started, or just after this node has.
        let may_run = !absence.is_down() && !absence.has_left();
        let timeout = if !self.expects(claim.primary) {
            delay
        } else if is_restarted || may_run {
            self.home_timeout() + delay // a home that is back claims the topic itself
        } else if !self.is_replicated(topic) {
            // A node whose disk hangs has used up that time before it stepped down.
            if self.is_hanging(claim.primary) { delay } else { self.config.takeover_after + delay }
        } else if has_replica {
            Duration::ZERO
        } else {
            FAILOVER_STEP + delay
        };
        let since = *self.follower_mut(topic)?.gone_since.get_or_insert(now);
        if now.since(since) >= timeout {
            sometimes!("home_failed_over");
            let next = self.new_home(now, topic);
            self.claim_for(now, topic, next);
            if let Some(leader) = self.leader_mut(topic) {
                leader.note_replaced(claim);
            }
        }
        Some(waiting)
    }
}

/// Whether no consumer holds a message.
pub(super) fn is_quiet(progress: HomeProgress) -> bool {
    !progress.has_in_flight || mutant!(AnswersWithInFlight)
}
