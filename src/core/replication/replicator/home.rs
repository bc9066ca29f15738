//! Gives a topic one home: the node that stores and delivers all its messages.
//!
//! A claim names the home, and the greatest claim wins. A new home works only when every node
//! within reach has *answered*: it has stopped storing and delivering, and has handed over its
//! messages and its dedup ids. So a claim at a wrong moment costs a pause, but never the order.
//!
//! ```text
//!  Asking --no node knows a living home--> Leading --a greater claim--> Following
//!     \--a node names the home--> Following --the home is gone, or names this node--> Leading
//! ```
//!
//! Each event only marks its topic. [`Replicator::review_homes`] then takes the steps that are due,
//! so no step depends on the order of events.
//!
//! One node has the whole topic, so that keys, ids, limits and dead letters stay under one lock.
//! Partitions by key would give a message's key and its id different nodes, and an MPUB several.
//! Claims are kept in the file `homes`, which is only a hint.
//!
//! - A node asks all others before its first claim. So a node that joins, or starts with an old
//!   file, moves no home.
//! - A claim that has replaced a lost home goes back to it, if nothing was stored or delivered
//!   since. Otherwise an idle node would collect all homes each time that it is cut off.
//! - A claim is remembered for as long as the cluster has the topic's name.
//! - Each request of a home has a number. So an answer from before a broken stream or a stall
//!   cannot count for a later wait.
//! - A follower's unreplicated messages become chapters, as in a drain, so that shipping, terms and
//!   recovery exist once. A chapter goes when its replicas agree, so no further frame lets a
//!   follower drop it.
//! - An old home acknowledges a publish only when the new one has it. So no fence is needed between
//!   the nodes: what got `OK` is where the order is kept.
//! - Dedup ids travel after their messages. An id without its message would turn a retry into a
//!   loss.
//! - Replicas keep dedup ids in memory, and the home sends all ids again when it loses such a node.
//!   So the ids of finished messages survive a second failover too, and replicas write no further
//!   file.
//! - A new home also waits for each earlier home that is not known to have handed over. One that
//!   crashed in the middle of a move still has messages, although its successor has answered.
//! - A node tells each new stream which nodes have left with nothing. A home that was down
//!   meanwhile would wait for them, and report them as missing.
//! - Publishes wait for all answers, at most `takeover_after`. Then the home stores, but still does
//!   not deliver. So a backlog that is still arriving comes first, and a large one does not stop
//!   publishers. With `once`, they also wait while an earlier home makes progress, since its ids
//!   come last.
//!
//! | file in `home/` | holds |
//! |---|---|
//! | `table` | the topics with homes, and which of them need a review |
//! | `nodes` | which nodes take part, and since when they are out of reach |
//! | `status` | the frames about claims |
//! | `choice` | which nodes can be a home, and which one becomes it |
//! | `wait` | the nodes that a home waits for |
//! | `lead` | the home's side: gathering, and going on without a node |
//! | `follow` | the other nodes' side: handing over, and replacing a home that is gone |
//! | `held_back` | the retained messages for which the home has no space |
//! | `relocate` | the planned move of a home that drains or stops |
//! | `ids` | sending dedup ids to the home, and to its replicas |
//! | `retries` | what goes with the ids, so that late messages give way to their retries |

mod choice;
mod follow;
mod held_back;
mod ids;
mod lead;
mod nodes;
mod relocate;
mod retries;
mod status;
mod table;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};

use self::follow::Follower;
pub use self::ids::DedupIds;
use self::lead::{Leader, Missing};
pub use self::relocate::{HOME_MOVE_MAX, MOVE_REST_BYTES_MAX};
pub(crate) use self::retries::StoredRecord;
pub(super) use self::table::Homes;
pub use self::table::{HomePolicy, HomePurpose, SavedHomes};
use self::wait::Wait;
use super::Replicator;
use super::capacities::As;
use super::failover::rank_for_topic;
use super::replica::Replica;
use crate::chapter::{Chapter, ChapterState, Term};
use crate::events::{Leaving, Output};
use crate::frame::{HomeStep, StatusKind};
use crate::home_role::{HomeChange, HomeProgress, HomeReport, HomeRole, PendingAction};

/// Shortest time for which a node is waited for. Streams to other nodes open within a second.
const HOME_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// How long a node remembers at least the home of a topic of which it has nothing.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// What this node knows about the home of one topic.
#[derive(Debug)]
struct Home {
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
enum Phase {
    /// This node asks the others for their claim. `None`: it has no list of members yet.
    Asking(Option<Wait>),
    Following(Follower),
    Leading(Box<Leader>),
}

/// A node that must get all records of a chapter, whatever the replication factor.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Target {
    /// The topic's home, which this node has followed since then.
    Home { node: NodeId, since: Moment },
    /// The node to which this home is about to move.
    NextHome(NodeId),
}

impl Target {
    pub(super) const fn node(self) -> NodeId {
        let (Self::Home { node, .. } | Self::NextHome(node)) = self;
        node
    }
}

/// What one review has found.
#[derive(Clone, Copy, Debug)]
struct Review {
    role: HomeRole,
    action: PendingAction,
    /// Whether nothing is due until the next event.
    is_settled: bool,
    /// Whether a planned move has held deliveries back for longer than is usual.
    is_overdue: bool,
}

impl Review {
    const fn waiting(role: HomeRole) -> Self {
        Self { role, action: PendingAction::None, is_settled: false, is_overdue: false }
    }
}

impl Home {
    fn new(claim: Option<Term>, now: Moment) -> Self {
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

    fn role(&self) -> HomeRole {
        self.announced.map_or(HomeRole::Unknown, |change| change.role)
    }

    /// What the caller has reported since it was given this role.
    fn progress_as(&self, role: HomeRole) -> Option<HomeProgress> {
        self.progress.filter(|_| self.role() == role)
    }
}

/// Whether `claim` wins against `known`. Of two simultaneous claims, the hash of the topic decides,
/// so that homes are spread over the nodes.
fn is_greater(topic: &TopicName, claim: Term, known: Option<Term>) -> bool {
    let key = |it: Term| (it.number, rank_for_topic(topic, it.primary), it);
    known.is_none_or(|known| key(claim) > key(known))
}

impl Replicator {
    /// Sets which topics need a home. The caller then [notes](Self::note_topic) those that it has.
    pub fn set_home_policy(&mut self, now: Moment, policy: HomePolicy) {
        for topic in self.homes.set_policy(policy) {
            self.clear_targets(&topic);
            let change = self.homes.next_change(HomeRole::NoHome);
            self.outputs.push_back(Output::HomeChanged { topic, change });
        }
        let mut topics = Vec::from_iter(self.replicas.keys().map(|it| it.topic.clone()));
        topics.dedup();
        for topic in &topics {
            self.homes.insert(topic, now);
        }
        self.review_homes(now);
    }

    /// Notes that this node has a topic, and whether its new messages get replicas.
    pub fn note_topic(&mut self, now: Moment, topic: &TopicName, is_replicated: bool) {
        if let Some(home) = self.homes.insert(topic, now) {
            home.has_topic = true;
            home.is_replicated = is_replicated;
            self.review_homes(now);
        }
    }

    /// Whether a topic has a home, or waits for one. Its chapters then go only to that node.
    pub(super) fn has_home(&self, topic: &TopicName) -> bool {
        self.homes.get(topic).is_some()
    }

    /// Whether this node hands the chapters of a topic over one writer at a time. Those of a topic
    /// with a home move with the home.
    pub(super) fn leaving_for(&self, topic: &TopicName) -> Leaving {
        if self.leaving == Leaving::No || self.has_home(topic) { Leaving::No } else { self.leaving }
    }

    /// Whether this node has the greatest claim that it knows for a topic.
    pub(super) fn is_home(&self, topic: &TopicName) -> bool {
        self.homes.get(topic).is_some_and(|home| matches!(home.phase, Phase::Leading(_)))
    }

    /// A report on each topic whose home this node knows or waits for.
    pub fn home_reports(&self) -> Vec<HomeReport> {
        if self.has_stepped_down() {
            return Vec::new(); // other nodes are the homes now
        }
        let reports = self.homes.iter().map(|(topic, home)| HomeReport {
            topic: topic.clone(),
            role: home.role(),
            waits_since: home.waits_since,
            awaited: match &home.phase {
                Phase::Asking(wait) => wait.iter().flat_map(Wait::nodes).collect(),
                Phase::Leading(leader) => leader.awaited().collect(),
                Phase::Following(_) if home.role() == HomeRole::Unknown => {
                    home.claim.iter().map(|claim| claim.primary).collect()
                }
                Phase::Following(_) => Vec::new(),
            },
            missing: home.missing.keys().copied().filter(|_| home.role().is_home()).collect(),
        });
        reports.collect()
    }

    /// How long a node that is out of reach, or makes no progress, is waited for.
    fn home_timeout(&self) -> Duration {
        self.config.takeover_after.max(HOME_TIMEOUT_MIN)
    }

    /// Takes the steps that are due for the topics that events have marked.
    pub(super) fn review_homes(&mut self, now: Moment) {
        for topic in self.homes.take_marked() {
            let Some(mut review) = self.review_home(now, &topic) else { continue };
            // A node that has just made a claim takes its first steps in the new role at once.
            if self.homes.take_mark(&topic) {
                review = self.review_home(now, &topic).unwrap_or(review);
            }
            self.announce(now, &topic, review);
        }
    }

    fn review_home(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        Some(match self.homes.get(topic)?.phase {
            Phase::Asking(_) => self.review_asking(now, topic)?,
            Phase::Following(_) => self.review_following(now, topic)?,
            Phase::Leading(_) => self.review_leading(now, topic)?,
        })
    }

    /// Asks all nodes before a claim, so that a node which starts or joins moves no home.
    fn review_asking(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        let claim = self.homes.get(topic)?.claim;
        if self.members.is_none() || self.has_stepped_down() {
            return Some(Review::waiting(HomeRole::Unknown));
        }
        if matches!(self.homes.get(topic)?.phase, Phase::Asking(None)) {
            let wait = Wait::new(now, self.nodes_to_await(now, topic), 0);
            self.homes.get_mut(topic)?.phase = Phase::Asking(Some(wait));
            self.tell_all(now, topic, HomeStep::Asks);
        }
        self.end_hopeless_waits(now, topic);
        let Phase::Asking(Some(wait)) = &self.homes.get(topic)?.phase else { return None };
        let (is_over, asked_at) = (wait.is_over(), wait.since());
        if !is_over {
            return Some(Review::waiting(HomeRole::Unknown));
        }
        match claim.filter(|claim| claim.primary != self.me) {
            Some(claim) => {
                self.adopt(now, topic, claim);
                // That home has not replied, so its time to return has already begun.
                self.follower_mut(topic)?.begin_wait(asked_at);
                if !self.is_alive(claim.primary, claim.epoch) && !self.is_connected(claim.primary) {
                    self.homes.absence(claim.primary, asked_at);
                }
            }
            // The messages of the last process are here.
            None if claim.is_some() => self.claim_for(now, topic, self.me),
            None => {
                let first = self.new_home(now, topic);
                self.claim_for(now, topic, first);
            }
        }
        Some(Review::waiting(HomeRole::Unknown))
    }

    /// Makes a claim above the last one, for this node or one in reach, and tells all nodes.
    fn claim_for(&mut self, now: Moment, topic: &TopicName, node: NodeId) {
        let epoch = if node == self.me { self.epoch } else { self.streams[&node].epoch };
        let last = self.homes.get(topic).and_then(|home| home.claim);
        let number = last.map_or(1, |last| last.number.saturating_add(1));
        self.adopt(now, topic, Term { number, primary: node, epoch });
        if node != self.me {
            self.tell_all(now, topic, HomeStep::Tells);
        }
    }

    /// Takes `claim` as the greatest one.
    fn adopt(&mut self, now: Moment, topic: &TopicName, claim: Term) {
        self.clear_targets(topic);
        self.homes.note_change(topic);
        let Some(home) = self.homes.get_mut(topic) else { return };
        let last = home.claim.replace(claim).map(|last| last.primary);
        home.earlier_homes.extend(last.filter(|node| *node != self.me));
        home.earlier_homes.remove(&claim.primary);
        if claim.primary != self.me {
            home.phase = Phase::Following(Follower::new(now));
            // The claim may be newer than what this node knows of the other one's absence.
            self.homes.end_absence(claim.primary);
        } else if claim.epoch == self.epoch {
            self.begin_leading(now, topic);
        } else if !matches!(home.phase, Phase::Asking(_)) {
            // An earlier process of this node was the home.
            home.phase = Phase::Asking(None);
        }
    }

    /// Tells the caller of a new role or pending action.
    fn announce(&mut self, now: Moment, topic: &TopicName, review: Review) {
        let Review { role, action, is_settled, is_overdue } = review;
        self.homes.set_settled(topic, is_settled);
        let stalls = self.homes.stalls();
        let unheard_since = self.unheard_since(now, topic);
        let Some(home) = self.homes.get_mut(topic) else { return };
        let is_waiting = role.awaits_answers(action) || role == HomeRole::StoresOnly && is_overdue;
        home.waits_since = is_waiting.then(|| home.waits_since.unwrap_or(now));
        // The chapters of a node are delivered only some time after its answer.
        let is_gathering = role.is_home() && role != HomeRole::Serves;
        let before = home.announced.filter(|_| is_gathering).and_then(|it| it.missing_since);
        let missing_since =
            home.missing.values().map(Missing::since).max().max(unheard_since).max(before);
        let is_same = |it: HomeChange| {
            (it.role, it.action, it.stalls, it.missing_since)
                == (role, action, stalls, missing_since)
        };
        if home.announced.is_some_and(is_same) {
            return;
        }
        let highest_id = home.highest_id;
        let change =
            HomeChange { action, missing_since, highest_id, ..self.homes.next_change(role) };
        if let Some(home) = self.homes.get_mut(topic) {
            home.announced = Some(change);
            home.progress = None;
        }
        self.outputs.push_back(Output::HomeChanged { topic: topic.clone(), change });
    }

    /// Takes the caller's report, unless it is about an earlier role.
    pub(super) fn note_progress(&mut self, topic: &TopicName, progress: HomeProgress) {
        let is_current = |home: &&mut Home| {
            home.announced.is_some_and(|change| change.number == progress.change)
        };
        if let Some(home) = self.homes.get_mut(topic).filter(is_current) {
            home.progress = Some(progress);
            self.homes.mark(topic);
        }
    }

    /// This process has stood still, so another node may be the home by now.
    pub(super) fn stalled(&mut self, now: Moment, stalls: u64) {
        self.homes.note_stall(now, stalls);
        for topic in self.homes.topics() {
            match self.homes.get_mut(&topic).map(|home| &mut home.phase) {
                Some(Phase::Leading(_)) if mutant!(ServesOnAfterStall) => {}
                Some(Phase::Leading(_)) => self.lead_after_stall(now, &topic),
                Some(Phase::Following(follower)) => follower.restart_wait(),
                Some(Phase::Asking(wait)) => *wait = None,
                None => {}
            }
        }
    }

    /// Notes that a topic was deleted here.
    pub(super) fn topic_deleted(&mut self, now: Moment, topic: &TopicName) {
        self.forget_ids_everywhere(topic);
        if let Some(home) = self.homes.get_mut(topic) {
            home.has_topic = false;
            home.used_at = now;
        }
    }

    /// Now and then, returns the topics of which this node has had nothing for a while. It also
    /// forgets the nodes that have been missing for `-forget-after`.
    pub fn sweep_homes(&mut self, now: Moment) -> Vec<TopicName> {
        if !self.homes.is_sweep_due(now, UNUSED_MAX) {
            return Vec::new();
        }
        let forget_after = self.config.forget_after;
        self.homes.forget_absent_nodes(now, forget_after);
        // A home passes its missing nodes on, and each new process would count from its start.
        let known = self.nodes.iter().map(|(node, _)| node);
        let forgotten = Vec::from_iter(known.filter(|node| self.is_forgotten(now, *node)));
        let mut topics = self.homes.topics();
        for topic in &topics {
            if let Some(home) = self.homes.get_mut(topic) {
                home.missing.retain(|node, missing| {
                    now.since(missing.since()) < forget_after && !forgotten.contains(node)
                });
            }
        }
        topics.retain(|topic| self.is_home_unused(now, topic));
        topics
    }

    fn is_home_unused(&self, now: Moment, topic: &TopicName) -> bool {
        self.homes.get(topic).is_some_and(|home| {
            !self.has_anything_of(topic, home) && now.since(home.used_at) >= UNUSED_MAX
        })
    }

    /// Forgets the home of such a topic, because the cluster has its name no more.
    pub fn forget_home(&mut self, now: Moment, topic: &TopicName) {
        if self.is_home_unused(now, topic) {
            self.homes.remove(topic);
            let change = self.homes.next_change(HomeRole::Unknown);
            self.outputs.push_back(Output::HomeChanged { topic: topic.clone(), change });
        }
    }

    /// This node's replicas of a topic.
    pub(super) fn chapters_of<'a>(
        &'a self,
        topic: &'a TopicName,
    ) -> impl Iterator<Item = (&'a Chapter, &'a Replica)> {
        self.replicas.range(about(topic)..).take_while(move |(it, _)| it.topic == *topic)
    }

    /// The names of this node's replicas of a topic.
    pub fn chapter_names(&self, topic: &TopicName) -> Vec<Chapter> {
        self.chapters_of(topic).map(|(chapter, _)| chapter.clone()).collect()
    }

    /// Whether the messages of a topic have replicas, so that a node which is down has nothing that
    /// others lack.
    fn is_replicated(&self, topic: &TopicName) -> bool {
        self.homes.get(topic).is_some_and(|home| home.is_replicated)
            || self.chapters_of(topic).any(|(it, replica)| self.factor_of(it, replica) > 1)
    }

    /// Sends a node all records of a chapter that it lacks, from now on.
    fn send_to_target(&mut self, now: Moment, chapter: &Chapter, target: Target) {
        let node = target.node();
        let is_in_reach = self.streams.contains_key(&node);
        self.reserve(now, chapter, node, As::Primary);
        if self.replicas[chapter].set_target(target, is_in_reach) {
            // The state names the node before it gets records.
            let updates = ChapterState { replica_nodes: [node].into(), ..ChapterState::default() };
            self.apply_updates(now, chapter, &updates, None);
            self.send_status(now, node, chapter, StatusKind::Ask);
        }
        if is_in_reach {
            self.active.insert(chapter);
            self.replicate(now, chapter, node);
        }
    }

    fn clear_targets(&mut self, topic: &TopicName) {
        for chapter in self.chapter_names(topic) {
            self.active.insert(&chapter);
            self.replicas[&chapter].clear_target();
        }
    }
}

/// The chapter that a frame about a whole topic names. It sorts before the topic's real ones.
pub(super) fn about(topic: &TopicName) -> Chapter {
    Chapter { topic: topic.clone(), writer: NodeId(0), epoch: 0, number: 0 }
}
