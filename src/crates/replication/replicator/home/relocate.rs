//! Moves a home that drains or stops.
//!
//! The home first copies its messages to the next one, while it goes on storing. Then it stops
//! delivering, and waits for its consumers. Only then does it make a claim for the other node. So
//! publishers wait only for the small rest, and for some round trips.

use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::sometimes;
use grapevine_protocol::{Moment, TopicName};

use super::follow::is_quiet;
use super::{Home, Phase, Review, Target};
use crate::Replicator;
use crate::events::{Leaving, Member};
use crate::home_role::{HomeRole, PendingAction};
use crate::replicator::failover::rank_for_topic;

/// Longest time that a stop waits for its homes to move. A home that takes longer stays.
pub const HOME_MOVE_MAX: Duration = Duration::from_secs(3);

/// A home moves when the next one lacks at most this many bytes of its chapters, and at most as
/// many are not in chapters yet.
pub const MOVE_REST_BYTES_MAX: u64 = 4 << 20;

/// The planned move of a home.
#[derive(Clone, Copy, Debug)]
pub(super) struct Move {
    to: NodeId,
    /// Since when the home delivers nothing.
    suspended_at: Option<Moment>,
}

impl Replicator {
    /// Begins to move this node's homes, because it is about to stop.
    pub fn leave_homes(&mut self, now: Moment) {
        self.homes.begin_stop();
        self.announce_leaving();
        self.review_homes(now);
    }

    /// Whether this node is no home that could move, and each home within reach has all that this
    /// node had for it.
    pub fn has_left_homes(&self) -> bool {
        // A node that stays may be unable to take a home for a moment, if it has just started.
        let stays = |node: &NodeId| self.streams.get(node).is_some_and(|it| !it.is_leaving);
        let may_move = self.nodes_in_reach().iter().any(stays);
        // A node that has just started has no streams yet, and may turn out to be the home.
        let is_expected = |it: &Member| it.accepts_replicas && !self.is_connected(it.node);
        let expects_streams = self.members.as_ref().is_none_or(|all| all.values().any(is_expected));
        let has_left = |topic: &TopicName, home: &Home| match (&home.phase, home.claim) {
            (Phase::Leading(_), _) => !self.has_anything_of(topic, home) || !may_move,
            (Phase::Following(follower), Some(claim)) if self.is_connected(claim.primary) => {
                follower.is_confirmed() && self.has_handed_over(topic, home)
            }
            (Phase::Asking(_), _) => !may_move && !expects_streams,
            (Phase::Following(_), _) => true,
        };
        self.homes.iter().all(|(topic, home)| has_left(topic, home))
    }

    /// Whether no home, present or future, needs anything of this node.
    pub(super) fn has_nothing_for_homes(&self) -> bool {
        self.homes.iter().all(|(topic, home)| {
            !self.has_anything_of(topic, home) || self.has_handed_over(topic, home)
        })
    }

    /// Whether another node is the home, and has all messages and ids of this one.
    fn has_handed_over(&self, topic: &TopicName, home: &Home) -> bool {
        let (Phase::Following(follower), Some(claim)) = (&home.phase, home.claim) else {
            return false;
        };
        follower.has_only_chapters() && self.bytes_for_home(topic, claim).is_none()
    }

    fn has_anything_of(&self, topic: &TopicName, home: &Home) -> bool {
        home.has_topic || self.chapters_of(topic).next().is_some()
    }

    /// How long the consumers of a node that ceases to be the home may keep their messages.
    pub(super) fn consumer_wait(&self) -> Duration {
        let wait = self.home_timeout() / 2;
        if self.homes.is_stopping() { wait.min(HOME_MOVE_MAX / 2) } else { wait }
    }

    /// The nodes that could be a home.
    fn next_homes(&self, now: Moment) -> Vec<NodeId> {
        let mut nodes = self.available_nodes(now);
        nodes.retain(|node| self.is_connected(*node) && !self.is_silent(*node));
        nodes
    }

    /// The bytes of a topic's chapters that a node lacks.
    fn bytes_lacking(&self, topic: &TopicName, node: NodeId) -> u64 {
        let unfinished = self.chapters_of(topic).filter(|(_, it)| it.is_needed());
        unfinished.map(|(_, replica)| replica.bytes_lacking_at(node)).sum()
    }

    /// Takes the next step of a move. `None`: the home stays.
    pub(super) fn review_move(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        // Once the stop has begun, there is no time left to hand the rest over.
        let moves = self.is_leaving() && self.leaving != Leaving::Stops;
        let nodes = if moves { self.next_homes(now) } else { Vec::new() };
        let known = self.leader_mut(topic)?.planned_move().take();
        let kept = known.filter(|it| nodes.contains(&it.to));
        if known.is_some() && kept.is_none() {
            self.clear_targets(topic);
        }
        let best = nodes.into_iter().min_by_key(|&node| {
            (self.bytes_lacking(topic, node), std::cmp::Reverse(rank_for_topic(topic, node)))
        });
        let Some(mut planned) = kept.or(best.map(|to| Move { to, suspended_at: None })) else {
            // A node that can take the home may come with time alone: its disk is free again.
            return moves.then_some(Review::waiting(HomeRole::Serves));
        };
        for chapter in self.chapter_names(topic) {
            if self.replicas[&chapter].is_needed() {
                self.send_to_target(now, &chapter, Target::NextHome(planned.to));
            }
        }
        let home = self.homes.get(topic)?;
        let progress = home.progress;
        let has_stopped = home.progress_as(HomeRole::StoresOnly).is_some_and(is_quiet);
        let is_close = progress.is_some_and(|it| it.unexported_bytes <= MOVE_REST_BYTES_MAX)
            && self.bytes_lacking(topic, planned.to) <= MOVE_REST_BYTES_MAX;
        match planned.suspended_at {
            None if is_close => planned.suspended_at = Some(now),
            Some(_) if is_close && has_stopped => {
                sometimes!("home_moved");
                let epoch = self.streams.get(&planned.to)?.epoch;
                self.claim_for(now, topic, planned.to, epoch);
                return Some(Review::waiting(HomeRole::Unknown));
            }
            // Publishers are faster than the copy, or the disk fails. Consumers must go on.
            Some(since) if now.since(since) >= self.home_timeout() => planned.suspended_at = None,
            Some(_) | None => {}
        }
        *self.leader_mut(topic)?.planned_move() = Some(planned);
        let (role, action) = match planned.suspended_at {
            None => (HomeRole::Serves, PendingAction::Copy { by: None }),
            Some(at) => {
                (HomeRole::StoresOnly, PendingAction::Copy { by: Some(at + self.consumer_wait()) })
            }
        };
        Some(Review { role, action, is_settled: false })
    }
}
