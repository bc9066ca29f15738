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
//! | `topic` | the claim for one topic, and the nodes that its home misses |
//! | `leader`, `follower` | the state of a home, and of another node |
//! | `moves` | when homes take the last steps of a move |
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

mod arrivals;
mod choice;
mod follow;
mod follower;
mod held_back;
mod ids;
mod lead;
mod leader;
mod moves;
mod nodes;
mod relocate;
mod retries;
mod status;
mod table;
mod topic;
mod wait;

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::decision;
use grapevine_protocol::{Moment, TopicName};

pub use self::ids::DedupIds;
pub use self::moves::HOME_MOVE_MAX;
pub use self::relocate::{MOVE_REST_BYTES_MAX, MoveRefusal};
pub(crate) use self::retries::{StoredRecord, decode_retries};
pub use self::table::{HomePolicy, HomePurpose, Homes, SavedHomes};
use self::topic::Phase;
use super::Replicator;
use super::capacities::As;
use super::failover::rank_for_topic;
use super::replica::Replica;
use crate::chapter::{Chapter, ChapterState, Term};
use crate::events::{Config, Leaving, Output};
use crate::frame::{HomeStep, StatusKind};
use crate::home_role::{HomeReport, HomeRole, PendingAction};

/// Shortest time for which a node is waited for. Streams to other nodes open within a second.
const HOME_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// How long a node remembers at least the home of a topic of which it has nothing.
const UNUSED_MAX: Duration = Duration::from_secs(60);

impl Config {
    /// How long a home waits for a node that is out of reach, or makes no progress.
    pub(super) fn home_timeout(&self) -> Duration {
        self.takeover_after.max(HOME_TIMEOUT_MIN)
    }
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

/// Whether `claim` wins against `known`. Of two simultaneous claims, the hash of the topic decides,
/// so that homes are spread over the nodes.
fn is_greater(topic: &TopicName, claim: Term, known: Option<Term>) -> bool {
    let key = |it: Term| (it.number, rank_for_topic(topic, it.primary), it);
    known.is_none_or(|known| key(claim) > key(known))
}

impl Replicator {
    /// Takes what the last process has saved. Call this before the policy is set.
    pub fn restore_homes(&mut self, saved: SavedHomes) {
        self.homes.restore(saved);
    }

    /// What to save for the next process, if that has changed since the last call.
    pub fn take_unsaved_homes(&mut self) -> Option<SavedHomes> {
        self.homes.take_unsaved(&self.liveness)
    }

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
            home.note_topic(is_replicated);
            self.review_homes(now);
        }
    }

    /// Whether this node hands the chapters of a topic over one writer at a time. Those of a topic
    /// with a home move with the home.
    pub(super) fn leaving_for(&self, topic: &TopicName) -> Leaving {
        if self.leaving == Leaving::No || self.homes.has_home(topic) {
            Leaving::No
        } else {
            self.leaving
        }
    }

    /// A report on each topic whose home this node knows or waits for.
    pub fn home_reports(&self) -> Vec<HomeReport> {
        if self.has_stepped_down() {
            return Vec::new(); // other nodes are the homes now
        }
        self.homes.iter().map(|(topic, home)| home.report(topic)).collect()
    }

    /// Takes the steps that are due for the topics that events have marked.
    pub(super) fn review_homes(&mut self, now: Moment) {
        for topic in self.homes.take_marked() {
            let Some(mut review) = self.review_home(now, &topic) else { continue };
            // A node that has just made a claim takes its first steps in the new role at once.
            let is_marked_again = self.homes.take_mark(&topic);
            if is_marked_again {
                review = self.review_home(now, &topic).unwrap_or(review);
            }

            let unheard_since = self.unheard_since(now, &topic);
            let change = self.homes.conclude_review(now, &topic, review, unheard_since);
            if let Some(change) = change {
                decision!(self.me, "topic {topic}: this node {change}");
                self.outputs.push_back(Output::HomeChanged { topic, change });
            }
        }
    }

    fn review_home(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        match self.homes.get(topic)?.phase() {
            Phase::Asking(_) => self.review_asking(now, topic),
            Phase::Following(_) => self.review_following(now, topic),
            Phase::Leading(_) => self.review_leading(now, topic),
        }
    }

    /// Asks all nodes before a claim, so that a node which starts or joins moves no home.
    fn review_asking(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        let waiting = Review::waiting(HomeRole::Unknown);
        if !self.liveness.has_list() || self.has_stepped_down() {
            return Some(waiting);
        }

        if matches!(self.homes.get(topic)?.phase(), Phase::Asking(None)) {
            let nodes = self.nodes_to_await(now, topic);
            self.homes.get_mut(topic)?.begin_asking(now, nodes);
            self.tell_all(now, topic, HomeStep::Asks);
        }
        self.end_hopeless_waits(now, topic);
        let wait = self.homes.wait_mut(topic)?;
        if !wait.is_over() {
            return Some(waiting);
        }

        let asked_at = wait.since();
        let claim = self.homes.claim(topic);
        match claim.filter(|claim| claim.primary != self.me) {
            Some(claim) => {
                self.adopt(now, topic, claim);
                // That home has not replied, so its time to return has already begun.
                self.homes.follower_mut(topic)?.begin_wait(asked_at);
                if !self.is_alive(claim.primary, claim.epoch) && !self.is_connected(claim.primary) {
                    self.homes.note_absent(claim.primary, asked_at);
                }
            }
            // The messages of the last process are here.
            None if claim.is_some() => {
                self.claim_for(now, topic, self.me, "it was the home before its restart")
            }
            None => {
                let first = self.new_home(now, topic);
                self.claim_for(now, topic, first, "the topic has had none");
            }
        }
        Some(waiting)
    }

    /// Makes a claim above the last one, for this node or one in reach, and tells all nodes.
    fn claim_for(&mut self, now: Moment, topic: &TopicName, node: NodeId, why: &str) {
        let epoch = if node == self.me { self.epoch } else { self.streams[&node].epoch };
        let number = self.homes.claim(topic).map_or(1, |last| last.number.saturating_add(1));
        decision!(self.me, "topic {topic}: claim {number} makes {node} the home, because {why}");
        self.adopt(now, topic, Term { number, primary: node, epoch });
        if node != self.me {
            self.tell_all(now, topic, HomeStep::Tells);
        }
    }

    /// Takes `claim` as the greatest one.
    fn adopt(&mut self, now: Moment, topic: &TopicName, claim: Term) {
        self.clear_targets(topic);
        self.homes.adopt(now, topic, self.me, claim);
        if (claim.primary, claim.epoch) == (self.me, self.epoch) {
            self.begin_leading(now, topic);
        }
    }

    /// Notes that a topic was deleted here.
    pub(super) fn topic_deleted(&mut self, now: Moment, topic: &TopicName) {
        self.forget_ids_everywhere(topic);
        if let Some(home) = self.homes.get_mut(topic) {
            home.note_deleted(now);
        }
    }

    /// Now and then, returns the topics of which this node has had nothing for a while. It also
    /// forgets the nodes that have been missing for `-forget-after`.
    pub fn sweep_homes(&mut self, now: Moment) -> Vec<TopicName> {
        if !self.homes.is_sweep_due(now) {
            return Vec::new();
        }

        // A home passes its missing nodes on, and each new process would count from its start.
        let known = self.nodes.iter().map(|(node, _)| node);
        let forgotten = Vec::from_iter(known.filter(|node| self.is_forgotten(now, *node)));
        let forget_after = |node| self.absences.limit_of(node, self.config.forget_after);
        self.homes.sweep(now, forget_after, &forgotten);

        let mut topics = self.homes.topics();
        topics.retain(|topic| self.is_home_unused(now, topic));
        topics
    }

    fn is_home_unused(&self, now: Moment, topic: &TopicName) -> bool {
        self.homes.get(topic).is_some_and(|home| {
            !self.has_anything_of(topic, home) && home.unused_for(now) >= UNUSED_MAX
        })
    }

    /// Forgets the home of an unused topic, because the cluster has its name no more.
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
        self.homes.get(topic).is_some_and(|home| home.is_replicated())
            || self.chapters_of(topic).any(|(it, replica)| self.factor_of(it, replica) > 1)
    }

    /// Sends a node all records of a chapter that it lacks, from now on.
    fn send_to_target(&mut self, now: Moment, chapter: &Chapter, target: Target) {
        let node = target.node();
        let is_in_reach = self.streams.contains_key(&node);
        self.reserve(now, chapter, node, As::Primary);
        let is_new = self.replicas[chapter].set_target(target, is_in_reach);
        if is_new {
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
