//! When homes take the last steps of a planned move, and how long their consumers may take.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_protocol::{Moment, TopicName};

/// Longest time that a stop waits for homes whose moves make no progress. They stay then.
pub const HOME_MOVE_MAX: Duration = Duration::from_secs(3);

/// Most homes that take the last steps of a planned move at once.
const MOVING_MAX: usize = 48;

/// After this time such a home lets the next one begin.
const TURN_MAX: Duration = Duration::from_secs(2);

/// The planned move of a home.
#[derive(Clone, Copy, Debug)]
pub(super) struct Move {
    pub(super) to: NodeId,
    /// Since when the home delivers nothing.
    pub(super) suspended_at: Option<Moment>,
    /// Whether an operator has asked for it.
    pub(super) is_requested: bool,
}

/// What the moves of all homes of this node share.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// Since when this node is about to stop.
    stopping_since: Option<Moment>,
    /// The homes that are in the last steps of a planned move, and since when.
    moving: BTreeMap<TopicName, Moment>,
}

impl Moves {
    pub(super) const fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    pub(super) fn begin_stop(&mut self, now: Moment) {
        self.stopping_since.get_or_insert(now);
    }

    /// Returns whether a home may take the last steps of its move now. Its clients wait during
    /// those, and would wait for all other topics too if these moved at once.
    pub(super) fn take_turn(&mut self, now: Moment, topic: &TopicName) -> bool {
        self.moving.retain(|_, since| now.since(*since) < TURN_MAX);
        let has_turn = self.moving.len() < MOVING_MAX;
        if has_turn {
            self.moving.insert(topic.clone(), now);
        }
        has_turn
    }

    /// Notes that the next home has all of a topic.
    pub(super) fn end_turn(&mut self, topic: &TopicName) {
        self.moving.remove(topic);
    }

    /// How long the consumers of a node that ceases to be the home may keep the messages that
    /// get no leases.
    pub(super) fn consumer_wait(&self, home_timeout: Duration) -> Duration {
        let wait = home_timeout / 2;
        if self.is_stopping() { wait.min(HOME_MOVE_MAX / 2) } else { wait }
    }
}
