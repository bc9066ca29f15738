//! The topics that regular work must visit. Idle ones are left out, so they cost nothing.
//!
//! Checkpoints, syncs, dead letters and sums visit the active topics. A topic is active from any
//! change until ten rounds had nothing to do. All topics are still visited each minute, for
//! messages and files that have become too old, and in each round while the disk is full.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::topic::Topic;

/// What topics add to the statistics of the whole node.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Usage {
    /// Unfinished messages.
    pub(super) unfinished: u64,
    /// Those of them in logs without replicas.
    pub(super) only_here: u64,
    /// Bytes of segments.
    pub(super) disk_bytes: u64,
    /// Those of them that only retention keeps.
    pub(super) retained_bytes: u64,
}

impl Usage {
    fn of(topic: &Topic) -> Self {
        let backlog = topic.gauges().backlog();
        Self {
            unfinished: backlog.unfinished,
            only_here: backlog.only_here,
            disk_bytes: topic.storage().disk_bytes(),
            retained_bytes: topic.storage().retained_bytes(),
        }
    }

    const fn add(&mut self, other: Self) {
        self.unfinished += other.unfinished;
        self.only_here += other.only_here;
        self.disk_bytes += other.disk_bytes;
        self.retained_bytes += other.retained_bytes;
    }

    const fn subtract(&mut self, other: Self) {
        self.unfinished -= other.unfinished;
        self.only_here -= other.only_here;
        self.disk_bytes -= other.disk_bytes;
        self.retained_bytes -= other.retained_bytes;
    }
}

/// Each topic of the node is either active or idle. An idle topic becomes active by itself when
/// anything happens to it, and the round of checkpoints makes it idle again.
#[derive(Default)]
pub(super) struct ActiveTopics(Mutex<State>);

/// Topics are known by their numbers, since a deleted one may have the name of a new one.
#[derive(Default)]
struct State {
    active: BTreeMap<u64, Weak<Topic>>,
    /// The usage of each idle topic, which does not change, and the sum.
    idle: BTreeMap<u64, Usage>,
    idle_usage: Usage,
}

impl State {
    fn remove_idle(&mut self, topic: &Topic) {
        if let Some(usage) = self.idle.remove(&topic.number()) {
            self.idle_usage.subtract(usage);
        }
    }
}

impl ActiveTopics {
    /// Makes a topic active. Returns whether it was not.
    pub(super) fn insert(&self, topic: &Arc<Topic>) -> bool {
        let mut state = self.0.lock();
        if topic.is_exiting() {
            return false;
        }
        state.remove_idle(topic);
        state.active.insert(topic.number(), Arc::downgrade(topic)).is_none()
    }

    /// Makes a topic idle, unless something has happened to it since its round.
    pub(super) fn set_idle(&self, topic: &Topic) {
        let usage = Usage::of(topic);
        let mut state = self.0.lock();
        // Activity marks the topic first, and then takes this lock. So none is missed.
        if topic.storage().is_idle() && state.active.remove(&topic.number()).is_some() {
            state.idle.insert(topic.number(), usage);
            state.idle_usage.add(usage);
        }
    }

    /// Forgets a topic that is deleted.
    pub(super) fn remove(&self, topic: &Topic) {
        let mut state = self.0.lock();
        state.active.remove(&topic.number());
        state.remove_idle(topic);
    }

    /// The active topics, oldest first.
    pub(super) fn list(&self) -> Vec<Arc<Topic>> {
        self.with_idle_usage().0
    }

    /// The active topics, and the usage of all other topics together.
    pub(super) fn with_idle_usage(&self) -> (Vec<Arc<Topic>>, Usage) {
        let state = self.0.lock();
        (state.active.values().filter_map(Weak::upgrade).collect(), state.idle_usage)
    }
}
