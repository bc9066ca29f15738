//! One replay: which messages it includes, and which nodes know of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::Published;
use crate::broker::LocalTopic;

/// Longest time from the moment at which a node learns of a replay until it has applied it to the
/// chapters that it delivers, in ns.
const APPLY_NS_MAX: u64 = 2_000_000_000;

/// A replay that a node has accepted. Times are in ns of the run.
#[derive(Debug)]
pub(crate) struct Replay {
    /// The topic at the node that has got the request.
    at: LocalTopic,
    channel: u32,
    /// The wall time from which it replays. `None` stands for the oldest message.
    from: Option<i64>,
    requested: u64,
    /// Since when each node has the request.
    known: BTreeMap<usize, u64>,
    /// Since when all nodes have had it.
    known_everywhere: Option<u64>,
    node_count: usize,
    /// When the cluster has been whole for long enough to apply it to all messages.
    settled: Option<u64>,
    /// The messages that the channel has got since the request.
    delivered: BTreeSet<u64>,
    spared: BTreeSet<u64>,
    /// The messages whose FIN it has undone.
    reopened: BTreeSet<u64>,
    /// The messages that each node has begun anew, with their first attempt.
    restarted: BTreeSet<(usize, u64)>,
}

impl Replay {
    pub(crate) fn new(
        at: LocalTopic,
        channel: u32,
        from: Option<i64>,
        node_count: usize,
        now: u64,
    ) -> Self {
        let mut replay = Self {
            at,
            channel,
            from,
            requested: now,
            known: BTreeMap::new(),
            known_everywhere: None,
            node_count,
            settled: None,
            delivered: BTreeSet::new(),
            spared: BTreeSet::new(),
            reopened: BTreeSet::new(),
            restarted: BTreeSet::new(),
        };
        replay.note_known(at.node, now);
        replay
    }

    /// The topic and the channel.
    pub(super) const fn queue(&self) -> (u32, u32) {
        (self.at.topic, self.channel)
    }

    pub(super) fn is_of(&self, topic: u32, channel: u32) -> bool {
        self.queue() == (topic, channel)
    }

    pub(super) const fn requested_at_node(&self) -> usize {
        self.at.node
    }

    /// Notes that a worker has finished a job which the replay has left with it.
    pub(super) fn note_spared(&mut self, number: u64) {
        self.spared.insert(number);
    }

    pub(super) fn has_spared(&self, number: u64) -> bool {
        self.spared.contains(&number)
    }

    pub(super) fn is_known_at(&self, node: usize) -> bool {
        self.known.contains_key(&node)
    }

    pub(super) fn note_known(&mut self, node: usize, now: u64) {
        self.known.entry(node).or_insert(now);
        if self.known.len() == self.node_count {
            self.known_everywhere.get_or_insert(now);
        }
    }

    pub(super) fn note_forgotten(&mut self, node: usize) {
        self.known.remove(&node);
        self.restarted.retain(|(at, _)| *at != node);
    }

    /// Notes that the cluster has been whole from `until` or earlier up to `now`.
    pub(super) fn settle_if_before(&mut self, until: u64, now: u64) {
        if self.requested <= until {
            self.settled.get_or_insert(now);
        }
    }

    /// Whether the replay may take a message in flight from the consumers of a channel. It does so
    /// also with those from before its target.
    pub(super) fn interrupts(&self, message: &Published, channel: u32) -> bool {
        // A node that hears of the request late rewinds over what it has stored meanwhile.
        let is_too_new = self.known_everywhere.is_some_and(|at| at + APPLY_NS_MAX < message.at);
        self.is_of(message.topic, channel) && !is_too_new
    }

    /// Whether the replay may bring a message to a channel.
    pub(super) fn covers(&self, message: &Published, channel: u32) -> bool {
        // A channel that has yet to read up to the target finds all deferred publishes anew.
        let is_included = message.is_deferred || self.from.is_none_or(|from| from <= message.wall);
        is_included && self.interrupts(message, channel)
    }

    /// Whether the replay must bring a message to its channel, if the message still exists.
    pub(super) fn owes(&self, message: &Published, now: u64) -> bool {
        // The request is gone with the disks of all nodes that had it.
        if self.known.is_empty() {
            return false;
        }

        // Retention goes on while a fault keeps the request from the message.
        let applied_by = self.settled.unwrap_or(now);
        message.topic == self.at.topic
            && message.at < self.requested
            && self.from.is_none_or(|from| from <= message.wall)
            && message.retained_until.is_some_and(|until| applied_by < until)
    }

    /// Whether a node may have applied the replay after this time.
    pub(super) fn may_apply_after(&self, node: usize, time: u64) -> bool {
        self.known.get(&node).is_some_and(|since| time <= since + APPLY_NS_MAX)
    }

    pub(super) fn note_delivered(&mut self, number: u64) {
        self.delivered.insert(number);
    }

    pub(super) fn has_delivered(&self, number: u64) -> bool {
        self.delivered.contains(&number)
    }

    pub(super) fn may_reopen(&self, number: u64) -> bool {
        !self.reopened.contains(&number)
    }

    pub(super) fn note_reopened(&mut self, number: u64) {
        self.reopened.insert(number);
    }

    pub(super) fn may_restart(&self, node: usize, number: u64) -> bool {
        !self.restarted.contains(&(node, number))
    }

    pub(super) fn note_restarted(&mut self, node: usize, number: u64) {
        self.restarted.insert((node, number));
    }
}

impl fmt::Display for Replay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (topic, channel) = self.queue();
        let to = if self.from.is_some() { "time" } else { "oldest" };
        let requested = self.requested / 1_000_000;
        write!(f, "topic=m{topic:03} channel=c{channel} to={to} requested={requested}ms")
    }
}
