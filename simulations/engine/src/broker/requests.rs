//! The requests of operators to the whole cluster, and what follows from them for queues and
//! messages. The rules R15 and R16 compare the nodes with this.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_executor::Request;

use super::LocalTopic;

/// The topic whose clients come and go with the requests. It has no consumers while requests are
/// made, and no publishers between its deletion and the creation of a channel.
pub(crate) const QUIET_TOPIC: u32 = 0;

/// Most that two wall clocks differ in these runs, in ns.
pub(crate) const SKEW_NS_MAX: u64 = 250_000_000;

/// For how long after a request its nodes may drop new messages, in ns. A real node answers only
/// then, or when all have applied it.
pub(crate) const UNANSWERED_NS: u64 = grapevine_executor::DROP_WAIT.as_nanos() as u64;

/// One request.
#[derive(Clone, Copy, Debug)]
struct Made {
    /// When it was made, in ns of the run.
    at: u64,
    /// The node that got it.
    node: usize,
    topic: u32,
    channel: Option<u32>,
    request: Request,
}

impl Made {
    /// Whether it is about this queue, or deletes its topic.
    fn reaches(&self, topic: u32, channel: Option<u32>) -> bool {
        let deletes_topic = self.request == Request::Delete && self.channel.is_none();
        self.topic == topic && (self.channel == channel || deletes_topic)
    }
}

/// A message as it was stored.
#[derive(Debug)]
struct Stored {
    at: u64,
    node: usize,
    topic: u32,
    /// Whether its topic was paused or had no channel.
    is_backlog: bool,
    /// The channels that its node had, although the cluster had deleted them.
    outlived: BTreeSet<u32>,
    /// When the last machine has started that has drained it, and was not there from the beginning.
    later_machine_since: u64,
}

/// The requests of a run.
#[derive(Debug, Default)]
pub(crate) struct RequestLedger {
    made: Vec<Made>,
    messages: BTreeMap<u64, Stored>,
    /// When each node last created each topic.
    topics_created_at: BTreeMap<LocalTopic, u64>,
    /// The deletions of channels that each node has not learned yet: node, topic, channel.
    unlearned: BTreeSet<(usize, u32, u32)>,
    /// When each channel was last deleted at a node's own port.
    local_deletions: BTreeMap<(LocalTopic, u32), u64>,
    /// The topics and channels that consumers have named at gateways.
    at_gateways: BTreeSet<(u32, u32)>,
    /// The nodes that have compared their settings with another one.
    members: BTreeSet<usize>,
    factors: BTreeMap<u32, u8>,
    /// The topics that were deleted after their last factor was set.
    deleted_since_factor: BTreeSet<u32>,
    policies: Option<String>,
    /// Whether the nodes have been compared with the requests. All consumers work from then on.
    is_checked: bool,
}

impl RequestLedger {
    /// Notes a request. `nodes` is their number.
    pub(crate) fn made(
        &mut self,
        at: u64,
        (LocalTopic { node, topic }, channel): (LocalTopic, Option<u32>),
        request: Request,
        nodes: usize,
    ) {
        self.made.push(Made { at, node, topic, channel, request });
        if request == Request::Delete && channel.is_none() {
            self.deleted_since_factor.insert(topic);
        }
        if let (Request::Delete, Some(channel)) = (request, channel) {
            self.unlearned.extend((0..nodes).map(|node| (node, topic, channel)));
        }
    }

    /// Notes that a node has deleted a channel.
    pub(crate) fn channel_deleted(&mut self, at: LocalTopic, channel: u32) {
        self.unlearned.remove(&(at.node, at.topic, channel));
        // The deletion of a topic spares a channel with newer messages, but a backlog is in none.
        let Some(deletion) = self.last(at.topic, None, &[Request::Delete]).copied() else { return };
        for message in self.messages.values_mut() {
            let is_here = message.node == at.node && message.topic == at.topic;
            if is_here && message.is_backlog && message.at >= deletion.at {
                message.outlived.insert(channel);
            }
        }
    }

    pub(crate) fn deleted_at_node(&mut self, topic: LocalTopic, channel: u32, at: u64) {
        self.local_deletions.insert((topic, channel), at);
    }

    pub(crate) fn subscribed_at_gateway(&mut self, topic: u32, channel: u32) {
        self.at_gateways.insert((topic, channel));
    }

    /// Whether anybody has ever made a channel for the whole cluster.
    pub(crate) fn is_for_cluster(&self, topic: u32, channel: u32) -> bool {
        self.at_gateways.contains(&(topic, channel))
            || self.last(topic, Some(channel), &[Request::Create]).is_some()
    }

    /// Whether a request at this node has emptied or deleted the whole topic of a message.
    pub(crate) fn was_emptied_at(&self, node: usize, number: u64) -> bool {
        let Some(message) = self.messages.get(&number) else { return false };
        self.made.iter().any(|made| {
            matches!(made.request, Request::Empty | Request::Delete)
                && made.node == node
                && made.reaches(message.topic, None)
                && message.at < made.at
        })
    }

    pub(crate) fn joined(&mut self, node: usize) {
        self.members.insert(node);
    }

    /// Notes that a new node will take this place, and has yet to join.
    pub(crate) fn machine_removed(&mut self, node: usize) {
        self.members.remove(&node);
    }

    /// When the first deletion was requested (ns of the run).
    pub(crate) fn first_deletion_at(&self) -> Option<u64> {
        self.made.iter().find(|it| it.request == Request::Delete).map(|it| it.at)
    }

    /// The number of nodes that have joined.
    pub(crate) fn members(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn topic_created(&mut self, topic: LocalTopic, at: u64) {
        self.topics_created_at.insert(topic, at);
    }

    pub(crate) fn factor_set(&mut self, topic: u32, factor: u8) {
        self.factors.insert(topic, factor);
        self.deleted_since_factor.remove(&topic);
    }

    pub(crate) fn policies_set(&mut self, text: String) {
        self.policies = Some(text);
    }

    /// Notes messages that a node has stored.
    pub(crate) fn stored(&mut self, numbers: &[u64], local: LocalTopic, at: u64, is_backlog: bool) {
        let LocalTopic { node, topic } = local;
        let unlearned = self.unlearned.range((node, topic, 0)..=(node, topic, u32::MAX));
        let outlived = BTreeSet::from_iter(unlearned.map(|(_, _, channel)| *channel));
        for &number in numbers {
            let outlived = outlived.clone();
            let stored = Stored { at, node, topic, is_backlog, outlived, later_machine_since: 0 };
            self.messages.insert(number, stored);
        }
    }

    /// Notes that a machine which has started `since` drains these messages.
    pub(crate) fn drained_by_later_machine(
        &mut self,
        numbers: impl Iterator<Item = u64>,
        since: u64,
    ) {
        for number in numbers {
            if let Some(message) = self.messages.get_mut(&number) {
                message.later_machine_since = message.later_machine_since.max(since);
            }
        }
    }

    /// The latest start of such a machine for a message, or 0.
    pub(crate) fn later_machine_since(&self, number: u64) -> u64 {
        self.messages.get(&number).map_or(0, |it| it.later_machine_since)
    }

    pub(crate) const fn is_checked(&self) -> bool {
        self.is_checked
    }

    pub(crate) const fn set_checked(&mut self) {
        self.is_checked = true;
    }

    /// The last of the requests of these kinds that reach a queue.
    fn last(&self, topic: u32, channel: Option<u32>, kinds: &[Request]) -> Option<&Made> {
        self.made.iter().rfind(|it| it.reaches(topic, channel) && kinds.contains(&it.request))
    }

    /// Whether a queue must be paused wherever it is.
    pub(crate) fn is_paused(&self, topic: u32, channel: Option<u32>) -> bool {
        let last = self.last(topic, channel, &[Request::Pause, Request::Resume, Request::Delete]);
        last.is_some_and(|it| it.request == Request::Pause)
    }

    /// Whether the quiet topic is deleted, and nobody has created a channel of it since.
    pub(crate) fn is_topic_gone(&self, topic: u32) -> bool {
        let last = self.made.iter().rfind(|it| match it.request {
            Request::Delete => it.topic == topic && it.channel.is_none(),
            Request::Create | Request::Replay(_) => it.topic == topic,
            Request::Pause | Request::Resume | Request::Empty => false,
        });
        topic == QUIET_TOPIC && last.is_some_and(|it| it.request == Request::Delete)
    }

    /// When a topic was last deleted (ns of the run); 0: never.
    pub(crate) fn deleted_at(&self, topic: u32) -> u64 {
        self.last(topic, None, &[Request::Delete]).map_or(0, |it| it.at)
    }

    /// Whether no node may have a topic. By the clocks, a message from just before its deletion may
    /// be a newer one.
    pub(crate) fn must_be_gone(&self, topic: u32) -> bool {
        let deleted_at = self.deleted_at(topic);
        let is_older = |it: &Stored| it.topic != topic || it.at + SKEW_NS_MAX < deleted_at;
        self.is_topic_gone(topic) && self.messages.values().all(is_older)
    }

    /// Whether a node must have a channel, or must lack it, if that has no consumers. `None`: no
    /// request says so, or a topic that was created after a deletion may have got the channel.
    pub(crate) fn must_have(&self, at: LocalTopic, channel: u32) -> Option<bool> {
        let last = self.last(at.topic, Some(channel), &[Request::Create, Request::Delete])?;
        let is_new = |topic: &LocalTopic| {
            self.topics_created_at.get(topic).is_some_and(|created| *created >= last.at)
        };
        let mut all = self.topics_created_at.keys().filter(|it| it.topic == at.topic);
        let is_deleted_here =
            self.local_deletions.get(&(at, channel)).is_some_and(|it| *it >= last.at);
        match last.request {
            Request::Create if !is_deleted_here => Some(true),
            Request::Delete if last.channel.is_some() && !all.any(is_new) => Some(false),
            _ => None,
        }
    }

    /// Whether a topic may have this factor. A deletion ends the last one, if its node knew of it.
    pub(crate) fn allows_factor(&self, topic: u32, factor: Option<u8>) -> bool {
        factor == self.factors.get(&topic).copied()
            || factor.is_none() && self.deleted_since_factor.contains(&topic)
    }

    pub(crate) fn policies(&self) -> Option<&str> {
        self.policies.as_deref()
    }

    /// The numbers of all messages.
    pub(crate) fn messages(&self) -> impl Iterator<Item = u64> {
        self.messages.keys().copied()
    }

    /// Whether a request may have dropped a message from a channel, or with `None` from the
    /// backlog.
    pub(crate) fn may_be_dropped(&self, number: u64, channel: Option<u32>) -> bool {
        let Some(message) = self.messages.get(&number) else { return false };
        let drops = |made: &Made| {
            let is_reached = made.reaches(message.topic, channel)
                || message.is_backlog && made.reaches(message.topic, None);
            matches!(made.request, Request::Empty | Request::Delete)
                && is_reached
                && message.at < made.at + UNANSWERED_NS
        };
        self.made.iter().any(drops) || channel.is_some_and(|it| message.outlived.contains(&it))
    }

    /// Whether a request has dropped a message from a channel for certain. In a partition, one side
    /// may release a backlog to
    /// channels that the other side, which deletes the topic, does not know. `is_missed` takes the
    /// node and the time of a request, and tells whether it may never have been applied.
    pub(crate) fn is_dropped(
        &self,
        number: u64,
        channel: u32,
        has_partition: bool,
        is_missed: impl Fn(usize, u64) -> bool,
    ) -> bool {
        let Some(message) = self.messages.get(&number) else { return false };
        self.made.iter().any(|made| {
            let covers = match (made.request, made.channel) {
                (Request::Delete, None) => !(message.is_backlog && has_partition),
                (Request::Delete | Request::Empty, Some(_)) => !message.is_backlog,
                _ => false,
            };
            covers
                && !is_missed(made.node, made.at)
                && made.reaches(message.topic, Some(channel))
                && message.at + SKEW_NS_MAX < made.at
        })
    }
}
