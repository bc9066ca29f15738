//! The topics with homes, and which of them need a review. A topic whose home works costs nothing
//! until an event concerns it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

use super::Home;
use super::nodes::Absence;
use crate::Replicator;
use crate::chapter::Term;
use crate::home_role::{HomeChange, HomeRole};

/// Most topics whose homes a node keeps track of because other nodes name them.
const REMOTE_HOMES_MAX: usize = 1_000_000;

/// Most homes that take the last steps of a planned move at once.
const MOVING_MAX: usize = 48;

/// After this time such a home lets the next one begin. It may wait for a long job.
const TURN_MAX: Duration = Duration::from_secs(2);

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

/// All that a node knows about homes.
#[derive(Debug, Default)]
pub(crate) struct Homes {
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
    /// Since when this node is about to stop.
    stopping_since: Option<Moment>,
    /// Whether its disk refuses publishes.
    is_disk_full: bool,
    /// Whether the last reviews have found that it cannot serve as a home.
    is_unfit: bool,
    /// The homes that are in the last steps of a planned move, and since when.
    moving: BTreeMap<TopicName, Moment>,
    next_sweep: Moment,
}

impl Homes {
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

    pub(super) fn purpose(&self, topic: &TopicName) -> Option<HomePurpose> {
        let needs_home = self.policy.as_ref()?.0.as_ref()?;
        needs_home(topic)
    }

    pub(super) const fn highest_id(&self) -> u64 {
        self.highest_id
    }

    pub(super) fn note_id(&mut self, id: u64) {
        self.highest_id = self.highest_id.max(id);
    }

    pub(super) fn has_policy(&self) -> bool {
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
        home.used_at = now;
        Some(home)
    }

    /// The same for a topic that another node names.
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

    /// The same for an event that matters only while something is under way.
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

    /// Notes that the claim of a topic has changed.
    pub(super) fn note_change(&mut self, topic: &TopicName) {
        self.mark(topic);
        self.is_unsaved = true;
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

    pub(super) fn set_settled(&mut self, topic: &TopicName, is_settled: bool) {
        if is_settled {
            self.unsettled.remove(topic);
        } else if !self.unsettled.contains(topic) {
            self.unsettled.insert(topic.clone());
        }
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

    pub(super) const fn stalls(&self) -> u64 {
        self.stalls
    }

    /// A process that has stood still knows nothing of how long others have been away.
    pub(super) fn note_stall(&mut self, now: Moment, stalls: u64) {
        self.stalls = stalls;
        for absence in self.absent.values_mut() {
            absence.restart(now);
        }
        self.mark_all();
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    pub(super) const fn stopping_since(&self) -> Option<Moment> {
        self.stopping_since
    }

    pub(super) fn begin_stop(&mut self, now: Moment) {
        self.stopping_since.get_or_insert(now);
    }

    pub(super) const fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    pub(super) const fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    /// Notes whether this node can serve as a home. After a change, its homes may move or stay.
    pub(super) fn note_fitness(&mut self, can_serve: bool) {
        if std::mem::replace(&mut self.is_unfit, !can_serve) == can_serve {
            self.mark_all();
        }
    }

    /// Returns whether a home may take the last steps of its move now. Its clients wait during
    /// those, and would wait for all other topics too if these moved at once.
    pub(super) fn begins_move(&mut self, now: Moment, topic: &TopicName) -> bool {
        self.moving.retain(|_, since| now.since(*since) < TURN_MAX);
        let has_turn = self.moving.len() < MOVING_MAX;
        if has_turn {
            self.moving.insert(topic.clone(), now);
        }
        has_turn
    }

    /// Notes that the next home has all of a topic.
    pub(super) fn end_move(&mut self, topic: &TopicName) {
        self.moving.remove(topic);
    }

    /// Returns `true` once in each `period`.
    pub(super) fn is_sweep_due(&mut self, now: Moment, period: Duration) -> bool {
        let is_due = self.next_sweep <= now;
        if is_due {
            self.next_sweep = now + period;
        }
        is_due
    }

    /// What is known of a node that is out of reach. Its absence begins now at the latest.
    pub(super) fn absence(&mut self, node: NodeId, now: Moment) -> &mut Absence {
        self.absent.entry(node).or_insert_with(|| Absence::new(now))
    }

    pub(super) const fn absences(&self) -> &BTreeMap<NodeId, Absence> {
        &self.absent
    }

    pub(super) fn end_absence(&mut self, node: NodeId) {
        self.absent.remove(&node);
    }

    pub(super) fn forget_absent_nodes(&mut self, now: Moment, after: Duration) {
        self.absent.retain(|_, absence| absence.duration(now) < after);
    }

    /// The members of the last process, as long as they are worth waiting for.
    pub(super) const fn restored_members(&self) -> &BTreeSet<NodeId> {
        &self.restored.members
    }

    /// Notes that this process has newer knowledge of a node. Returns whether it was such a member.
    pub(super) fn forget_restored_member(&mut self, node: NodeId) -> bool {
        self.restored.members.remove(&node)
    }

    pub(super) fn forget_restored_members(&mut self) {
        self.is_unsaved |= !std::mem::take(&mut self.restored.members).is_empty();
    }

    pub(super) fn note_change_of_members(&mut self) {
        self.is_unsaved |= !self.is_empty();
        self.mark_all();
    }
}

impl Replicator {
    /// Takes what the last process has saved. Call this before the policy is set.
    pub fn restore_homes(&mut self, saved: SavedHomes) {
        self.homes.restored = saved;
    }

    /// What to save for the next process, if that has changed since the last call.
    pub fn take_unsaved_homes(&mut self) -> Option<SavedHomes> {
        let members = self.members.as_ref()?;
        if !std::mem::take(&mut self.homes.is_unsaved) {
            return None;
        }
        let claims = self.homes.iter().filter_map(|(topic, it)| Some((topic.clone(), it.claim?)));
        let members = members.keys().chain(self.homes.restored_members()).copied();
        Some(SavedHomes { claims: claims.collect(), members: members.collect() })
    }

    /// Has the claims saved again, because damage has destroyed their file.
    pub const fn homes_not_saved(&mut self) {
        self.homes.is_unsaved = true;
    }
}
