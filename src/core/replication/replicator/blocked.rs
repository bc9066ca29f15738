//! Topics whose disk work hangs. They must not hold up the other topics of this node or of others.
//!
//! Only the outputs and frames of one topic rely on their order. So while a topic is blocked, these
//! wait apart, and those of other topics pass them. Two counts of a stream need care for that:
//!
//! - Each frame has a number, and an answer counts only if its sender has processed the request's
//!   number. An empty frame takes the number of each frame that waits. The topic's requests count
//!   as unanswered until it goes on, and its frames then get new numbers.
//! - A sender stops while the receiver has not processed its last records. So records of a blocked
//!   topic count as processed on arrival, in all frames except those about that topic.

use std::collections::{BTreeMap, VecDeque};

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};

use super::Replicator;
use super::replicate::BYTES_UNDER_WAY_MAX;
use super::stream::Stream;
use crate::events::Output;
use crate::frame::{Frame, Payload};

/// Most bytes of one topic from one node that wait for a hanging write. With more, that node's
/// whole stream waits.
const BLOCKED_BYTES_MAX: usize = 8 * BYTES_UNDER_WAY_MAX;

/// Stands for the number of a frame that waits with its topic. No node has processed it.
const UNSENT: u64 = u64::MAX;

/// The records of other nodes that are not written yet, also those from streams that have ended.
#[derive(Debug, Default)]
pub(super) struct Unwritten(BTreeMap<NodeId, BTreeMap<TopicName, VecDeque<usize>>>);

impl Unwritten {
    pub(super) fn begin(&mut self, from: NodeId, topic: &TopicName, bytes: usize) {
        self.0.entry(from).or_default().entry(topic.clone()).or_default().push_back(bytes);
    }

    /// Notes that a write has ended, successful or not.
    pub(super) fn end(&mut self, from: NodeId, topic: &TopicName) {
        let Some(topics) = self.0.get_mut(&from) else { return };
        if let Some(writes) = topics.get_mut(topic) {
            writes.pop_front();
            if writes.is_empty() {
                topics.remove(topic);
            }
        }
    }

    pub(super) fn forget_idle_nodes(&mut self) {
        self.0.retain(|_, topics| !topics.is_empty());
    }

    /// The nodes that have sent such records of a topic.
    fn senders(&self, topic: &TopicName) -> Vec<NodeId> {
        self.0.iter().filter(|(_, it)| it.contains_key(topic)).map(|(&node, _)| node).collect()
    }

    /// The topics of which a node has sent such records, with the size of each write.
    fn of(&self, from: NodeId) -> impl Iterator<Item = (&TopicName, &VecDeque<usize>)> {
        self.0.get(&from).into_iter().flatten()
    }
}

impl Replicator {
    /// Lets other topics pass a topic for which the caller still carries out an output.
    /// [`poll`](Self::poll) returns nothing of it until [`unblock_topic`](Self::unblock_topic).
    pub fn block_topic(&mut self, now: Moment, topic: &TopicName) {
        if self.is_blocked(topic) {
            return;
        }
        let mut waiting = VecDeque::new();
        for output in std::mem::take(self.outputs.ready_mut()) {
            match &output {
                Output::Send { to, frame } if Frame::is_about(frame, topic) => {
                    let frame = Frame::empty(0);
                    self.outputs.push_back(Output::Send { to: *to, frame });
                    waiting.push_back(output);
                }
                _ if output.topic() == Some(topic) => waiting.push_back(output),
                _ => self.outputs.push_back(output),
            }
        }
        self.outputs.block(topic, waiting);
        for chapter in self.chapter_names(topic) {
            self.replicas[&chapter].renumber_requests(now, |_| UNSENT);
        }
        for node in self.unwritten.senders(topic) {
            self.confirm_arrival(node);
        }
        // The groups that are under way may never end, because they have records of this topic.
        self.streams.values_mut().for_each(Stream::forget_groups);
        for node in Vec::from_iter(self.streams.keys().copied()) {
            self.send_queued(now, node);
        }
    }

    /// Lets a blocked topic go on, because the caller has carried out all of it that it had taken.
    pub fn unblock_topic(&mut self, now: Moment, topic: &TopicName) {
        let Some(waiting) = self.outputs.unblock(topic) else { return };
        for output in waiting {
            if let Output::Send { to, .. } = &output {
                self.streams.get_mut(to).expect("frames end with their stream").sent += 1;
            }
            self.outputs.push_back(output);
        }
        for chapter in self.chapter_names(topic) {
            let last_frame = |node| self.streams.get(&node).map_or(0, |stream| stream.sent);
            self.replicas[&chapter].renumber_requests(now, last_frame);
            self.replicas[&chapter].restart_lateness(now);
            self.active.insert(&chapter);
        }
        // Frames about this topic must not count its unwritten records.
        for node in self.unwritten.senders(topic) {
            if let Some(stream) = self.streams.get_mut(&node) {
                stream.processed = 0;
            }
        }
    }

    /// Whether the outputs of a topic wait for disk work that hangs.
    pub fn is_blocked(&self, topic: &TopicName) -> bool {
        self.outputs.is_blocked(topic)
    }

    /// The number of the last frame about a topic that was sent to a node, or a higher one.
    pub(super) fn last_frame(&self, to: NodeId, topic: &TopicName) -> u64 {
        let sent = self.streams.get(&to).map_or(0, |stream| stream.sent);
        if self.is_blocked(topic) { UNSENT } else { sent }
    }

    /// Counts all frames of a node as processed, unless its stream must wait for a write.
    pub(super) fn count_as_processed(&mut self, node: NodeId) {
        let may_pass = |(topic, writes): (&TopicName, &VecDeque<usize>)| {
            self.outputs.is_blocked(topic)
                && writes.iter().sum::<usize>() <= BLOCKED_BYTES_MAX
                && !mutant!(StreamWaitsForBlockedTopic)
        };
        if self.unwritten.of(node).all(may_pass)
            && let Some(stream) = self.streams.get_mut(&node)
        {
            stream.processed = stream.read;
        }
    }

    /// Tells a node that it may go on with other topics, although its records are not written.
    pub(super) fn confirm_arrival(&mut self, node: NodeId) {
        self.count_as_processed(node);
        self.send_about_node(node, Payload::NoReplica);
    }
}
