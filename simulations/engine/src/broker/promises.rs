//! What the first subscription of a channel promises, for the rule M4.
//!
//! A durable channel must get each message from a second after that subscription. The other ledgers
//! follow the channels that a node has. This one follows the messages that a node has stored while
//! it lacked such a channel. Times are in ns of the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::LocalTopic;
use crate::world::nanos;

/// Time from a first subscription until its channel must get all messages.
pub(crate) const PROMISED_AFTER: Duration = Duration::from_secs(1);

/// A node's place, and the number of the machine there.
pub(crate) type MachineAt = (usize, u32);

#[derive(Debug)]
struct Promise {
    subscribed_at: u64,
    /// No earlier message is promised. An emptying makes this later.
    covers_from: u64,
    /// The running machines that the first consumer has left out, as that of a shard does.
    left_out: BTreeSet<MachineAt>,
    /// The nodes that have created the channel in its first second, and still know when.
    first_nodes: BTreeSet<usize>,
}

/// A message that a node has stored without a channel which must get it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gap {
    pub(crate) number: u64,
    pub(crate) at: LocalTopic,
    pub(crate) channel: u32,
    pub(crate) subscribed_at: u64,
    pub(crate) stored_at: u64,
    /// Whether its topic may get a home, or its node has begun to leave in a partition.
    pub(crate) may_have_moved: bool,
    /// Whether its node lacked a running member then.
    pub(crate) was_apart: bool,
    /// When it was first missing from the disk of its node.
    pub(crate) removed_at: Option<u64>,
}

/// The promises of a run, by topic and channel.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    promises: BTreeMap<(u32, u32), Promise>,
    gaps: Vec<Gap>,
    /// The topics, and the channels, that any node has ever had.
    created: BTreeSet<(u32, Option<u32>)>,
    /// Those that anybody has deleted anywhere.
    deleted: BTreeSet<(u32, Option<u32>)>,
}

impl Promises {
    /// Notes that a consumer asks for a channel. That promises something only if it is the first.
    pub(crate) fn subscribed(
        &mut self,
        (topic, channel): (u32, u32),
        left_out: BTreeSet<MachineAt>,
        now: u64,
    ) {
        if !self.has_existed(topic, Some(channel)) && !self.was_deleted(topic, channel) {
            let covers_from = now + nanos(PROMISED_AFTER);
            let promise =
                Promise { subscribed_at: now, covers_from, left_out, first_nodes: BTreeSet::new() };
            self.promises.entry((topic, channel)).or_insert(promise);
        }
    }

    pub(crate) fn topic_created(&mut self, topic: u32) {
        self.created.insert((topic, None));
    }

    pub(crate) fn channel_created(&mut self, at: LocalTopic, channel: u32, now: u64) {
        self.created.insert((at.topic, Some(channel)));
        if let Some(promise) = self.promises.get_mut(&(at.topic, channel))
            && now < promise.subscribed_at + nanos(PROMISED_AFTER)
        {
            promise.first_nodes.insert(at.node);
        }
    }

    /// Notes a fault that may take the times of its channels from a node. A promise ends with the
    /// last such time. Other nodes still have the times of the `known` channels.
    pub(crate) fn may_forget_times(&mut self, node: usize, known: &BTreeSet<(u32, u32)>) {
        let mut ended = BTreeSet::new();
        for (&queue, promise) in &mut self.promises {
            promise.first_nodes.remove(&node);
            if promise.first_nodes.is_empty() && !known.contains(&queue) {
                ended.insert(queue);
            }
        }
        self.end(|topic, channel| ended.contains(&(topic, channel)));
    }

    pub(crate) fn has_existed(&self, topic: u32, channel: Option<u32>) -> bool {
        self.created.contains(&(topic, channel))
    }

    /// Notes the deletion of a channel, or of a topic with all its channels.
    pub(crate) fn deleted(&mut self, topic: u32, channel: Option<u32>) {
        self.deleted.insert((topic, channel));
        self.end(|of, it| of == topic && channel.is_none_or(|channel| channel == it));
    }

    pub(crate) fn was_deleted(&self, topic: u32, channel: u32) -> bool {
        self.deleted.contains(&(topic, None)) || self.deleted.contains(&(topic, Some(channel)))
    }

    /// Notes an emptying that may drop the messages which are stored before `until`.
    pub(crate) fn emptied(&mut self, topic: u32, channel: Option<u32>, until: u64) {
        let is_meant = |of: u32, it: u32| of == topic && channel.is_none_or(|it_is| it_is == it);
        self.gaps.retain(|gap| !is_meant(gap.at.topic, gap.channel));
        for (_, promise) in self.promises.iter_mut().filter(|((of, it), _)| is_meant(*of, *it)) {
            promise.covers_from = promise.covers_from.max(until);
        }
    }

    /// Ends the promises of the topics and channels that `is_selected` selects.
    pub(crate) fn end(&mut self, is_selected: impl Fn(u32, u32) -> bool) {
        self.promises.retain(|&(topic, channel), _| !is_selected(topic, channel));
        self.gaps.retain(|gap| !is_selected(gap.at.topic, gap.channel));
    }

    /// The topics and channels with a promise, each with the time of its first subscription.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u32, u32, u64)> {
        self.promises.iter().map(|(&(topic, channel), it)| (topic, channel, it.subscribed_at))
    }

    /// The promised channels that a machine lacks for a message of this moment, each with the time
    /// of its first subscription.
    pub(crate) fn lacking(
        &self,
        machine: MachineAt,
        topic: u32,
        channels: &[u32],
        now: u64,
    ) -> Vec<(u32, u64)> {
        let of_topic = self.promises.range((topic, 0)..=(topic, u32::MAX));
        let lacking = of_topic.filter(|((_, channel), promise)| {
            promise.covers_from <= now
                && !promise.left_out.contains(&machine)
                && !channels.contains(channel)
        });
        lacking.map(|(&(_, channel), promise)| (channel, promise.subscribed_at)).collect()
    }

    pub(crate) fn add_gap(&mut self, gap: Gap) {
        self.gaps.push(gap);
    }

    pub(crate) fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// Lets `keeps` change each gap, and forgets those for which it returns false.
    pub(crate) fn review_gaps(&mut self, keeps: impl FnMut(&mut Gap) -> bool) {
        self.gaps.retain_mut(keeps);
    }

    /// Notes that some node has delivered a message. Returns whether that has closed a gap.
    pub(crate) fn delivered(&mut self, number: u64, channel: u32) -> bool {
        let before = self.gaps.len();
        self.gaps.retain(|gap| (gap.number, gap.channel) != (number, channel));
        self.gaps.len() < before
    }

    /// Notes a fault that may take messages or channels from the disk of a node.
    pub(crate) fn may_lose_data(&mut self, node: usize) {
        self.gaps.retain(|gap| gap.at.node != node);
    }
}
