//! The topics with homes, and which of them need a review. A topic whose home works costs nothing
//! until an event concerns it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::follower::Follower;
use super::leader::Leader;
use super::moves::Moves;
use super::topic::Home;
use super::wait::Wait;
use super::{Review, UNUSED_MAX};
use crate::chapter::Term;
use crate::home_role::{HomeChange, HomeProgress, HomeRole};
use crate::replicator::liveness::{Liveness, MemberChange};

/// Most topics whose homes a node keeps track of because other nodes name them.
const REMOTE_HOMES_MAX: usize = 1_000_000;

/// Decides which topics need a home.
pub struct HomePolicy(Option<NeedsHome>);

type NeedsHome = Box<dyn Fn(&TopicName) -> Option<HomePurpose> + Send>;

/// What a topic needs its home for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HomePurpose {
    /// Only `in_order` or a limit on deliveries. A new home can store messages before it has the
    /// older ones.
    Ordering,
    /// `once`, with or without `in_order`. A new home needs the ids of the last one for that.
    Deduplication,
}

impl HomePolicy {
    /// A policy that gives a home to the topics for which `needs_home` returns a purpose.
    pub fn new(needs_home: impl Fn(&TopicName) -> Option<HomePurpose> + Send + 'static) -> Self {
        Self(Some(Box::new(needs_home)))
    }

    /// The policy that gives no topic a home.
    pub const fn none() -> Self {
        Self(None)
    }
}

impl fmt::Debug for HomePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HomePolicy")
    }
}

/// What the next process of a node must know about homes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SavedHomes {
    /// The greatest claim of each topic.
    pub claims: BTreeMap<TopicName, Term>,
    /// The other members. One of them may become a home while this node is away, and gossip may not
    /// list it at once after a start.
    pub members: BTreeSet<NodeId>,
}

/// A node to which there is no stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    pub(super) since: Moment,
    /// Whether gossip has reported that it is gone. A node that gossip has never listed may run.
    pub(super) is_down: bool,
    /// Whether it had said that it stops, and has nothing left that a home lacks.
    pub(super) has_left: bool,
}

/// All that a node knows about homes.
#[derive(Debug, Default)]
pub struct Homes {
    policy: Option<HomePolicy>,
    by_topic: BTreeMap<TopicName, Home>,
    /// The topics for which something is under way, or due by time.
    unsettled: BTreeSet<TopicName>,
    /// The topics that the next review visits.
    marked: BTreeSet<TopicName>,
    /// What the last process has saved, as far as it is not used yet.
    restored: SavedHomes,
    is_unsaved: bool,
    /// The nodes that are out of reach.
    absent: BTreeMap<NodeId, Absence>,
    /// How often the process has stood still.
    stalls: u64,
    /// The last number that a change or a request has got.
    last_number: u64,
    /// The highest message id that this node has begun with, or that another one has reported.
    highest_id: u64,
    /// Whether this node's disk refuses publishes.
    is_disk_full: bool,
    /// Whether the last reviews have found that it cannot serve as a home.
    is_unfit: bool,
    moves: Moves,
    next_sweep: Moment,
}

impl Homes {
    pub(super) fn restore(&mut self, saved: SavedHomes) {
        self.restored = saved;
    }

    /// What to save for the next process, if that has changed and the members are known.
    pub(super) fn take_unsaved(&mut self, liveness: &Liveness) -> Option<SavedHomes> {
        if !self.is_unsaved || !liveness.has_list() {
            return None;
        }
        self.is_unsaved = false;

        let claims = self.iter().filter_map(|(topic, it)| Some((topic.clone(), it.claim()?)));
        let members = liveness.member_ids().chain(self.restored.members.iter().copied());
        Some(SavedHomes { claims: claims.collect(), members: members.collect() })
    }

    /// Has the claims saved again, because damage has destroyed their file.
    pub const fn note_not_saved(&mut self) {
        self.is_unsaved = true;
    }

    /// Returns the topics that have no home any more.
    pub(super) fn set_policy(&mut self, policy: HomePolicy) -> Vec<TopicName> {
        self.policy = Some(policy);
        let ended = Vec::from_iter(self.by_topic.keys().filter(|it| !self.needs_home(it)).cloned());
        for topic in &ended {
            self.remove(topic);
        }
        ended
    }

    fn needs_home(&self, topic: &TopicName) -> bool {
        self.purpose(topic).is_some()
    }

    fn purpose(&self, topic: &TopicName) -> Option<HomePurpose> {
        let needs_home = self.policy.as_ref()?.0.as_ref()?;
        needs_home(topic)
    }

    pub(super) const fn highest_id(&self) -> u64 {
        self.highest_id
    }

    /// Notes a message id of another node, or the first one of this process. After a restart that
    /// is ahead of the clock, and the next home must know it even if this one is lost.
    pub fn note_id(&mut self, id: u64) {
        self.highest_id = self.highest_id.max(id);
    }

    /// Whether any topic has a home, or could have one.
    pub fn has_policy(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.0.is_some())
    }

    /// Whether this process or the last one has heard of a topic's home.
    pub(super) fn knows(&self, topic: &TopicName) -> bool {
        self.by_topic.contains_key(topic) || self.restored.claims.contains_key(topic)
    }

    /// The entry of a topic, which is made if need be. `None`: the topic needs no home.
    pub(super) fn insert(&mut self, topic: &TopicName, now: Moment) -> Option<&mut Home> {
        if !self.by_topic.contains_key(topic) && self.needs_home(topic) {
            let claim = self.restored.claims.remove(topic);
            self.by_topic.insert(topic.clone(), Home::new(claim, now));
        }
        self.mark(topic);
        let home = self.by_topic.get_mut(topic)?;
        home.note_used(now);
        Some(home)
    }

    /// The entry of a topic that another node names, which is made unless there are too many.
    pub(super) fn insert_remote(&mut self, topic: &TopicName, now: Moment) -> Option<&mut Home> {
        let has_capacity =
            self.by_topic.len() < REMOTE_HOMES_MAX || self.by_topic.contains_key(topic);
        if has_capacity { self.insert(topic, now) } else { None }
    }

    pub(super) fn remove(&mut self, topic: &TopicName) {
        self.by_topic.remove(topic);
        self.unsettled.remove(topic);
        self.is_unsaved = true;
    }

    pub(super) fn get(&self, topic: &TopicName) -> Option<&Home> {
        self.by_topic.get(topic)
    }

    pub(super) fn get_mut(&mut self, topic: &TopicName) -> Option<&mut Home> {
        self.by_topic.get_mut(topic)
    }

    /// Whether a topic has a home, or waits for one. Its chapters then go only to that node.
    pub(crate) fn has_home(&self, topic: &TopicName) -> bool {
        self.by_topic.contains_key(topic)
    }

    /// Whether this node has the greatest claim that it knows for a topic.
    pub(crate) fn is_home(&self, topic: &TopicName) -> bool {
        self.leader(topic).is_some()
    }

    pub(super) fn claim(&self, topic: &TopicName) -> Option<Term> {
        self.get(topic)?.claim()
    }

    pub(super) fn leader(&self, topic: &TopicName) -> Option<&Leader> {
        self.get(topic)?.leader()
    }

    pub(super) fn leader_mut(&mut self, topic: &TopicName) -> Option<&mut Leader> {
        self.get_mut(topic)?.leader_mut()
    }

    pub(super) fn follower_mut(&mut self, topic: &TopicName) -> Option<&mut Follower> {
        self.get_mut(topic)?.follower_mut()
    }

    pub(super) fn wait_mut(&mut self, topic: &TopicName) -> Option<&mut Wait> {
        self.get_mut(topic)?.wait_mut()
    }

    /// The topics whose home this node is.
    pub(super) fn led_topics(&self) -> impl Iterator<Item = &TopicName> {
        self.iter().filter(|(_, home)| home.leader().is_some()).map(|(topic, _)| topic)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TopicName, &Home)> {
        self.by_topic.iter()
    }

    pub(super) fn topics(&self) -> Vec<TopicName> {
        self.by_topic.keys().cloned().collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_topic.is_empty()
    }

    /// Lets the next review visit a topic, if it has a home.
    pub(crate) fn mark(&mut self, topic: &TopicName) {
        if self.by_topic.contains_key(topic) && !self.marked.contains(topic) {
            self.marked.insert(topic.clone());
        }
    }

    /// Lets the next review visit a topic, if something is under way for it.
    pub(crate) fn mark_if_unsettled(&mut self, topic: &TopicName) {
        if self.unsettled.contains(topic) {
            self.mark(topic);
        }
    }

    pub(crate) fn mark_unsettled(&mut self) {
        self.marked.extend(self.unsettled.iter().cloned());
    }

    pub(crate) fn mark_all(&mut self) {
        self.marked.extend(self.by_topic.keys().cloned());
    }

    /// Takes `claim` as the greatest one of a topic.
    pub(super) fn adopt(&mut self, now: Moment, topic: &TopicName, me: NodeId, claim: Term) {
        self.mark(topic);
        self.is_unsaved = true;
        if let Some(home) = self.get_mut(topic) {
            home.adopt(now, me, claim);
        }
        if claim.primary != me {
            // The claim may be newer than what this node knows of the other one's absence.
            self.end_absence(claim.primary);
        }
    }

    pub(super) fn take_marked(&mut self) -> BTreeSet<TopicName> {
        std::mem::take(&mut self.marked)
    }

    pub(super) fn take_mark(&mut self, topic: &TopicName) -> bool {
        self.marked.remove(topic)
    }

    pub(crate) fn has_marked(&self) -> bool {
        !self.marked.is_empty()
    }

    /// Whether any topic needs another review soon.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_marked() || !self.unsettled.is_empty()
    }

    /// Takes the result of a review. Returns the change for the caller, if there is one.
    pub(super) fn conclude_review(
        &mut self,
        now: Moment,
        topic: &TopicName,
        review: Review,
        unheard_since: Option<Moment>,
    ) -> Option<HomeChange> {
        if review.is_settled {
            self.unsettled.remove(topic);
        } else if !self.unsettled.contains(topic) {
            self.unsettled.insert(topic.clone());
        }

        let number = self.last_number + 1;
        let next = HomeChange { number, stalls: self.stalls, ..HomeChange::FIRST };
        let change = self.get_mut(topic)?.conclude_review(now, review, unheard_since, next)?;
        self.last_number = number;
        Some(change)
    }

    /// Takes the caller's report, unless it is about an earlier role.
    pub(crate) fn note_progress(&mut self, topic: &TopicName, progress: HomeProgress) {
        let Some(home) = self.get_mut(topic) else { return };
        let is_current = home.note_progress(progress);
        if is_current {
            self.mark(topic);
        }
    }

    /// Notes that this node has stored or delivered messages as the home of a topic.
    pub fn note_used(&mut self, topic: &TopicName) {
        if let Some(leader) = self.leader_mut(topic) {
            leader.set_replaced(None);
        }
    }

    /// Notes that these nodes get the records of a new chapter, and so their ids.
    pub(crate) fn note_id_replicas(&mut self, topic: &TopicName, nodes: &[NodeId]) {
        if let Some(leader) = self.leader_mut(topic) {
            leader.id_replicas().note_chapter(nodes);
            self.mark(topic);
        }
    }

    /// The message id from which on the replicas of this home lack its retries; `None` without
    /// replicas.
    pub fn first_unreplicated_retry(&mut self, topic: &TopicName) -> Option<u64> {
        let replicas = self.leader_mut(topic)?.id_replicas();
        (!replicas.nodes().is_empty()).then_some(*replicas.retries_end())
    }

    /// Whether the dedup ids of an earlier home are on their way, behind its backlog. Publishers do
    /// not wait again for a node without which messages were stored already.
    pub(super) fn awaits_ids_of_earlier_home(&self, topic: &TopicName) -> bool {
        self.get(topic).is_some_and(Home::awaits_earlier_home)
            && self.purpose(topic) == Some(HomePurpose::Deduplication)
    }

    /// Counts the messages that a node sends after the home has delivered without it. Returns how
    /// many of `count` are late.
    pub(crate) fn count_late(&mut self, topic: &TopicName, from: NodeId, count: u64) -> u64 {
        self.get_mut(topic).map_or(0, |home| home.count_late(from, count))
    }

    /// A number that this process has not used for a change or a request.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// A change to `role`, with nothing else to do.
    pub(super) const fn next_change(&mut self, role: HomeRole) -> HomeChange {
        HomeChange { number: self.next_number(), role, stalls: self.stalls, ..HomeChange::FIRST }
    }

    /// A process that has stood still knows nothing of how long others have been away.
    pub(super) fn note_stall(&mut self, now: Moment, stalls: u64) {
        self.stalls = stalls;
        for absence in self.absent.values_mut() {
            absence.since = now;
        }
        for home in self.by_topic.values_mut() {
            home.restart_wait();
        }
        self.mark_all();
    }

    pub(super) const fn moves(&self) -> &Moves {
        &self.moves
    }

    pub(super) const fn moves_mut(&mut self) -> &mut Moves {
        &mut self.moves
    }

    pub(super) const fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    pub(super) const fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    /// Notes whether this node can serve as a home. After a change, its homes may move or stay.
    pub(super) fn note_fitness(&mut self, can_serve: bool) {
        let could_serve = !self.is_unfit;
        if can_serve != could_serve {
            self.is_unfit = !can_serve;
            self.mark_all();
        }
    }

    pub(super) fn is_sweep_due(&self, now: Moment) -> bool {
        self.next_sweep <= now
    }

    /// Forgets the nodes that have been absent or missing for their `forget_after`. It also stops
    /// waiting for the nodes that are `forgotten`.
    pub(super) fn sweep(
        &mut self,
        now: Moment,
        forget_after: impl Fn(NodeId) -> Duration,
        forgotten: &[NodeId],
    ) {
        self.next_sweep = now + UNUSED_MAX;
        let is_recent = |node, since| now.since(since) < forget_after(node);
        self.absent.retain(|node, absence| is_recent(*node, absence.since));
        for home in self.by_topic.values_mut() {
            home.retain_missing(|node, since| is_recent(node, since) && !forgotten.contains(&node));
        }
    }

    /// A node that is not expected any more is not missing either.
    pub(crate) fn end_warnings_about(&mut self, node: NodeId) {
        for home in self.by_topic.values_mut() {
            home.retain_missing(|missing, _| missing != node);
        }
        self.mark_all();
    }

    /// Notes that a node is out of reach, since `now` at the latest. Returns what is known of it.
    pub(super) fn note_absent(&mut self, node: NodeId, now: Moment) -> Absence {
        *self.absence_mut(node, now)
    }

    fn absence_mut(&mut self, node: NodeId, now: Moment) -> &mut Absence {
        self.absent.entry(node).or_insert(Absence { since: now, is_down: false, has_left: false })
    }

    pub(super) const fn absences(&self) -> &BTreeMap<NodeId, Absence> {
        &self.absent
    }

    pub(super) fn end_absence(&mut self, node: NodeId) {
        self.absent.remove(&node);
    }

    /// Notes that the stream to a node has ended, before `liveness` does. `has_left`: the node had
    /// said that it stops, and has nothing left that a home lacks.
    pub(in crate::replicator) fn note_stream_lost(
        &mut self,
        now: Moment,
        liveness: &Liveness,
        node: NodeId,
        has_left: bool,
    ) {
        self.absent.insert(node, Absence { since: now, is_down: liveness.is_down(node), has_left });
        for home in self.by_topic.values_mut() {
            home.lose_node(node);
        }
        self.mark_all();
    }

    /// Follows a change of the members, which `liveness` has taken already.
    pub(in crate::replicator) fn note_members(
        &mut self,
        now: Moment,
        liveness: &Liveness,
        change: &MemberChange,
        has_stream: impl Fn(NodeId) -> bool,
    ) {
        for &node in change.departed.iter().filter(|node| !has_stream(**node)) {
            self.absence_mut(node, now).is_down = true;
        }
        for &node in &change.arrived {
            self.end_absence(node); // its stream is about to open
        }

        // This process now has newer knowledge of the members than the last one.
        self.restored.members.retain(|node| !liveness.is_member(*node));
        self.note_change_of_members();
    }

    /// The members of the last process, as long as they are worth waiting for.
    pub(super) const fn restored_members(&self) -> &BTreeSet<NodeId> {
        &self.restored.members
    }

    /// Stops waiting for a node that has left, if it is a member of the last process.
    pub(super) fn note_left(&mut self, now: Moment, node: NodeId) {
        let was_awaited = self.restored.members.remove(&node);
        if was_awaited {
            self.absence_mut(node, now).has_left = true;
            self.note_change_of_members();
        }
    }

    pub(crate) fn forget_restored_members(&mut self) {
        self.is_unsaved |= !self.restored.members.is_empty();
        self.restored.members.clear();
    }

    fn note_change_of_members(&mut self) {
        self.is_unsaved |= !self.is_empty();
        self.mark_all();
    }
}
