//! Moves a home that drains or stops, or cannot serve, or that an operator wants elsewhere.
//!
//! The home first copies its messages to the next one, while it goes on storing. Then it stops
//! delivering, and gives its consumers leases. Only then does it make a claim for the other node.
//! So publishers wait only for the small rest, and for some round trips.

use grapevine_gossip::NodeId;
use grapevine_hooks::sometimes;
use grapevine_protocol::{Moment, TopicName};

use super::follow::is_quiet;
use super::moves::Move;
use super::topic::{Home, Phase};
use super::{Review, Target};
use crate::Replicator;
use crate::events::{Leaving, Member};
use crate::home_role::{HomeProgress, HomeRole, PendingAction};

/// A home moves when the next one lacks at most this many bytes of its chapters, and at most as
/// many are not in chapters yet.
pub const MOVE_REST_BYTES_MAX: u64 = 4 << 20;

/// Why a home does not move on request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MoveRefusal {
    /// This node is not the home.
    NotHome,
    /// The home is moving to another node already.
    Moving,
    /// The other node is out of reach, leaves, or is short of disk space.
    Unsuited,
}

impl Replicator {
    /// Begins to move a home to the node `to`. It stays here if that node fails meanwhile.
    ///
    /// # Errors
    ///
    /// [`MoveRefusal`]; nothing has changed.
    pub fn move_home(
        &mut self,
        now: Moment,
        topic: &TopicName,
        to: NodeId,
    ) -> Result<(), MoveRefusal> {
        let is_suited =
            self.possible_homes(now).contains(&to) && self.shortage(topic, to) == (false, false);
        let planned = self.homes.leader_mut(topic).ok_or(MoveRefusal::NotHome)?.planned_move();
        match planned {
            Some(known) if known.to == to => {}
            Some(_) => return Err(MoveRefusal::Moving),
            None if !is_suited => return Err(MoveRefusal::Unsuited),
            None => *planned = Some(Move { to, suspended_at: None, is_requested: true }),
        }
        self.homes.mark(topic);
        self.review_homes(now);
        Ok(())
    }

    fn has_requested_move(&self, topic: &TopicName) -> bool {
        let phase = self.homes.get(topic).map(Home::phase);
        matches!(phase, Some(Phase::Leading(leader)) if leader.has_requested_move())
    }

    /// Begins to move this node's homes, because it is about to stop.
    pub fn leave_homes(&mut self, now: Moment) {
        self.homes.moves_mut().begin_stop(now);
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
        let expects_streams = !self.liveness.has_list() || self.liveness.members().any(is_expected);

        let has_left = |topic: &TopicName, home: &Home| match (home.phase(), home.claim()) {
            (Phase::Leading(_), _) => !self.has_anything_of(topic, home) || !may_move,
            (Phase::Following(follower), Some(claim)) if self.is_connected(claim.primary) => {
                follower.is_confirmed() && self.has_handed_over(topic, home)
            }
            (Phase::Asking(_), _) => !may_move && !expects_streams,
            (Phase::Following(_), _) => true,
        };
        self.homes.iter().all(|(topic, home)| has_left(topic, home))
    }

    /// A number that changes while this node makes progress in leaving its homes.
    pub fn progress_in_leaving_homes(&self) -> u64 {
        let left = |(topic, home): (&TopicName, &Home)| {
            let to = match home.phase() {
                Phase::Leading(leader) => leader.next_home(),
                Phase::Following(follower)
                    if follower.is_confirmed() && self.has_handed_over(topic, home) =>
                {
                    return 0;
                }
                Phase::Following(_) | Phase::Asking(_) => home.claim().map(|claim| claim.primary),
            };
            1 + home.unexported_bytes() + to.map_or(0, |node| self.bytes_lacking(topic, node, true))
        };
        self.homes.iter().map(left).sum()
    }

    /// Whether no home, present or future, needs anything of this node.
    pub fn has_nothing_for_homes(&self) -> bool {
        self.homes.iter().all(|(topic, home)| {
            !self.has_anything_of(topic, home) || self.has_handed_over(topic, home)
        })
    }

    /// Whether a home needs something of this node, and a node that stays could take it, even if
    /// none is within reach now.
    pub fn has_something_for_staying_nodes(&self, now: Moment) -> bool {
        !self.has_nothing_for_homes() && self.may_hand_over(now)
    }

    /// Whether another node is the home, and has all messages and ids of this one.
    fn has_handed_over(&self, topic: &TopicName, home: &Home) -> bool {
        let (Phase::Following(follower), Some(claim)) = (home.phase(), home.claim()) else {
            return false;
        };
        follower.has_only_chapters()
            && self.bytes_for_home(topic, claim).is_none()
            && !self.has_retained_for_home(topic, claim)
    }

    pub(super) fn has_anything_of(&self, topic: &TopicName, home: &Home) -> bool {
        home.has_topic() || self.chapters_of(topic).next().is_some()
    }

    /// The bytes of a topic's chapters that a node lacks.
    pub(super) fn bytes_lacking(
        &self,
        topic: &TopicName,
        node: NodeId,
        with_retained: bool,
    ) -> u64 {
        let needed = self.chapters_of(topic).map(|(_, replica)| replica);
        let counted =
            needed.filter(|it| it.is_needed() && (with_retained || !it.is_only_retained()));
        counted.map(|replica| replica.bytes_lacking_at(node)).sum()
    }

    /// Whether a home moves however large its backlog is. One that has filled this disk would fill
    /// the next one too, so a full disk alone is no such reason.
    fn takes_backlog_along(&self, topic: &TopicName) -> bool {
        self.is_leaving() || self.takes_no_connections() || self.has_requested_move(topic)
    }

    /// The nodes to which a home may move now.
    fn destinations(&self, now: Moment, topic: &TopicName) -> Vec<NodeId> {
        let mut nodes = self.possible_homes(now);
        if !self.takes_backlog_along(topic) {
            let unexported = self.homes.get(topic).map_or(0, Home::unexported_bytes);
            nodes.retain(|it| {
                unexported + self.bytes_lacking(topic, *it, false) <= MOVE_REST_BYTES_MAX
            });
        }
        nodes
    }

    /// Takes the planned move of a home, if its destination is still possible, or plans a new one.
    fn plan_move(&mut self, now: Moment, topic: &TopicName, should_move: bool) -> Option<Move> {
        let nodes = if should_move { self.destinations(now, topic) } else { Vec::new() };
        if let Some(known) = self.homes.leader_mut(topic)?.planned_move().take() {
            // A node that leaves has no time for a long copy, if another one has the messages.
            let gives_way = known.is_requested && known.suspended_at.is_none() && self.is_leaving();
            if nodes.contains(&known.to) && !gives_way {
                return Some(known);
            }
            self.clear_targets(topic);
            if known.is_requested {
                return None; // the next review finds any other reason to move
            }
        }
        Some(Move { to: self.next_home(topic, &nodes)?, suspended_at: None, is_requested: false })
    }

    /// Takes the next step of a move. `None`: the home stays.
    pub(super) fn review_move(&mut self, now: Moment, topic: &TopicName) -> Option<Review> {
        let has_reason = self.is_leaving() || !self.can_serve() || self.has_requested_move(topic);
        // Once the stop has begun, there is no time left to hand the rest over.
        let moves = has_reason && self.leaving != Leaving::Stops;
        let exports = self.takes_backlog_along(topic);
        let serving = Review {
            action: PendingAction::Copy { exports, by: None },
            ..Review::waiting(HomeRole::Serves)
        };

        let planned = self.plan_move(now, topic, moves);
        let Some(mut planned) = planned else {
            // A node that can take the home may come with time alone: its disk is free again. And
            // the reports tell when the backlog on a full disk has become small.
            return moves.then_some(if exports {
                Review::waiting(HomeRole::Serves)
            } else {
                serving
            });
        };
        for chapter in self.chapter_names(topic) {
            if self.replicas[&chapter].is_needed() && !self.is_held_back(&chapter, planned.to) {
                self.send_to_target(now, &chapter, Target::NextHome(planned.to));
            }
        }

        let timeout = self.config.home_timeout();
        let home = self.homes.get(topic)?;
        let has_stopped = home.progress_as(HomeRole::StoresOnly).is_some_and(is_quiet);
        // A full disk exports in small steps, which need the next home to take each.
        let is_exported = |it: HomeProgress| {
            it.unexported_bytes <= MOVE_REST_BYTES_MAX || exports && !it.can_export
        };
        let has_report = home.progress().is_some();
        let is_close = home.progress().is_some_and(is_exported)
            && self.bytes_lacking(topic, planned.to, false) <= MOVE_REST_BYTES_MAX;

        match planned.suspended_at {
            None if is_close => {
                let has_turn = self.homes.moves_mut().take_turn(now, topic);
                planned.suspended_at = has_turn.then_some(now);
            }
            Some(_) if is_close && has_stopped => {
                sometimes!("home_moved");
                self.claim_for(now, topic, planned.to, "the home moves as planned");
                return Some(Review::waiting(HomeRole::Unknown));
            }
            // Publishers are faster than the copy, or the disk fails. Consumers must go on.
            Some(since) if has_report && !is_close && now.since(since) >= timeout => {
                planned.suspended_at = None;
            }
            Some(_) | None => {}
        }
        *self.homes.leader_mut(topic)?.planned_move() = Some(planned);

        let Some(at) = planned.suspended_at else { return Some(serving) };
        Some(Review {
            action: PendingAction::Copy {
                exports,
                by: Some(at + self.homes.moves().consumer_wait(timeout)),
            },
            is_overdue: now.since(at) >= timeout,
            ..Review::waiting(HomeRole::StoresOnly)
        })
    }
}
