//! The policies of a topic, and what their limits have refused or dropped.
//!
//! `topic::limits` applies the limits to the queues.

mod cut;
mod waiting;

use std::sync::Arc;

use grapevine_protocol::{ChannelName, TopicName};

pub(crate) use self::cut::{Cut, Head};
pub(crate) use self::waiting::Waiting;
use crate::policy::{Policies, Rules};

/// Messages that policies have dropped, since the start of the process.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Dropped {
    /// Dropped because a queue was full.
    pub overflow: u64,
    /// Dropped because they were too old.
    pub expired: u64,
}

impl Dropped {
    pub(crate) const fn add(&mut self, more: Self) {
        self.overflow += more.overflow;
        self.expired += more.expired;
    }

    pub(crate) const fn is_some(self) -> bool {
        self.overflow > 0 || self.expired > 0
    }
}

/// The policies of a topic, and counters of their effects.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    policies: Arc<Policies>,
    /// The rules of the topic itself.
    rules: Rules,
    /// Whether any of the topic's queues has limits.
    are_used: bool,
    /// Whether the policies give the topic a home.
    needs_home: bool,
    /// Whether a change of the policies has lowered a limit that drops, and messages beyond it may
    /// be left.
    is_lowered: bool,
    rejected: u64,
    /// The size of the last publish, if it was refused.
    refused: Option<Waiting>,
    /// The messages that were dropped from the topic's backlog.
    dropped: Dropped,
    /// Whether it was reported to the owner that messages were refused or dropped.
    is_reported: bool,
}

impl Limits {
    pub(crate) fn policies(&self) -> &Policies {
        &self.policies
    }

    /// The new policies take effect at the next [`apply_to_topic`](Self::apply_to_topic).
    pub(crate) fn set_policies(&mut self, policies: &Arc<Policies>) {
        self.policies = Arc::clone(policies);
    }

    /// Looks up the rules of the topic itself. Call [`apply_to_channel`](Self::apply_to_channel)
    /// for each of its channels afterwards.
    pub(crate) fn apply_to_topic(&mut self, topic: &TopicName) {
        self.rules = self.policies.rules(topic, None);
        self.are_used = self.rules.has_limits();
        self.needs_home = self.policies.needs_home(topic);
    }

    /// Whether a backlog from other nodes may keep a queue above its limit.
    pub(crate) const fn spares_gathered(&self) -> bool {
        self.needs_home && !self.is_lowered
    }

    pub(crate) const fn set_lowered(&mut self, is_lowered: bool) {
        self.is_lowered = is_lowered;
    }

    /// Returns the rules of a channel, and notes whether they have limits.
    pub(crate) fn apply_to_channel(&mut self, topic: &TopicName, channel: &ChannelName) -> Rules {
        let rules = self.policies.rules(topic, Some(channel));
        self.are_used |= rules.has_limits();
        rules
    }

    /// The rules of the topic itself.
    pub(crate) const fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Whether any of the topic's queues has limits. If not, publishes and pulls skip all checks.
    pub(crate) const fn are_used(&self) -> bool {
        self.are_used
    }

    /// Whether a queue refuses even a small message, or still lacks capacity for the last refused
    /// publish.
    pub(crate) fn refuses(&self, rules: &Rules, waiting: Waiting) -> bool {
        waiting.messages() > 0 && waiting.refuses(self.refused.unwrap_or(Waiting::one(1)), rules)
    }

    /// Notes the size of a publish that was refused, or `None` for one that was accepted.
    pub(crate) const fn set_refused(&mut self, size: Option<Waiting>) {
        self.refused = size;
    }

    pub(crate) const fn count_rejected(&mut self, messages: u64) {
        self.rejected += messages;
    }

    pub(crate) const fn count_dropped(&mut self, dropped: Dropped) {
        self.dropped.add(dropped);
    }

    pub(crate) const fn rejected(&self) -> u64 {
        self.rejected
    }

    pub(crate) const fn dropped(&self) -> Dropped {
        self.dropped
    }

    /// Returns `true` only the first time, so that the node logs one line and not one in each
    /// round.
    pub(crate) const fn is_first_report(&mut self) -> bool {
        !std::mem::replace(&mut self.is_reported, true)
    }
}
