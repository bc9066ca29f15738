//! Keeps the table of [leases](grapevine_leases) the same on all nodes.
//!
//! A node sends each state that arises there to all others, and its whole table on a new stream. A
//! lease goes out before the handover of its message, on the same stream.

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_leases::{
    Answer, Disconnect, JobLease, LeaseTable, Merged, Outcome, Owner, WireLease,
};
use grapevine_protocol::{ChannelName, Moment, TopicName};

use super::Replicator;
use super::home::about;
use crate::events::{Leaving, Output};
use crate::frame::{FrameError, Payload};

/// Most leases in one frame. A longer one ends its stream.
const FRAME_LEASES_MAX: usize = 500;

impl Replicator {
    /// Whether another node is within reach, which can keep the leases.
    pub fn can_lease(&self) -> bool {
        mutant!(MovesWaitForJobs, return false);
        self.streams.keys().any(|node| self.is_connected(*node))
    }

    /// Whether each member has greeted this node, so that leases reach all of them.
    pub fn is_connected_to_all(&self) -> bool {
        self.liveness.has_list() && self.liveness.members().all(|it| self.is_connected(it.node))
    }

    /// The leases that this node knows.
    pub const fn leases(&self) -> &LeaseTable {
        &self.leases
    }

    /// Takes states of leases that have arisen at this node, and sends them to all others.
    pub fn report_leases(
        &mut self,
        now: Moment,
        topic: &TopicName,
        channel: &ChannelName,
        leases: &[JobLease],
    ) {
        let me = Owner::Node { id: self.me.0, epoch: self.epoch };
        let named = |it: &JobLease| if it.owner() == Owner::Here { it.with_owner(me) } else { *it };
        let leases = &Vec::from_iter(leases.iter().map(named));
        for node in Vec::from_iter(self.streams.keys().copied()) {
            self.send_leases(now, node, topic, channel, leases);
        }
        // A node that leaves moves its messages only to the partners that it has.
        if self.leaving == Leaving::No {
            self.partners.note_answer();
        }
        self.merge_leases(topic, channel, leases);
    }

    /// Forgets old leases, and ends those whose workers have lost their node. Such a job then comes
    /// again as after any crash, and not only at its deadline.
    pub(super) fn review_leases(&mut self, now: Moment) {
        self.leases.forget_old(now);
        for topic in self.leases.topics() {
            for (channel, mut leases) in self.leases.of_topic(&topic) {
                leases.retain(|lease| lease.is_running(now) && self.is_owner_lost(lease.owner()));
                for lease in &mut leases {
                    lease.answer(Answer::End(Outcome::Lost(Disconnect::Stop)), now);
                }
                self.merge_leases(&topic, &channel, &leases);
            }
        }
    }

    fn is_owner_lost(&self, owner: Owner) -> bool {
        let Owner::Node { id, epoch } = owner else { return false };
        match self.streams.get(&NodeId(id)) {
            Some(stream) => stream.epoch > epoch,
            None if NodeId(id) == self.me => self.epoch > epoch,
            None => self.liveness.is_down(NodeId(id)),
        }
    }

    pub(super) fn send_all_leases(&mut self, now: Moment, to: NodeId) {
        for topic in self.leases.topics() {
            for (channel, leases) in self.leases.of_topic(&topic) {
                self.send_leases(now, to, &topic, &channel, &leases);
            }
        }
    }

    fn send_leases(
        &mut self,
        now: Moment,
        to: NodeId,
        topic: &TopicName,
        channel: &str,
        leases: &[JobLease],
    ) {
        // The node gets all leases when its greeting arrives.
        if !self.is_connected(to) {
            return;
        }
        for some in leases.chunks(FRAME_LEASES_MAX) {
            let states = some.iter().map(|lease| (lease.encode(now), lease.timestamp()));
            self.send(to, &about(topic), Payload::Leases { channel, leases: states.collect() });
        }
    }

    pub(super) fn receive_leases(
        &mut self,
        now: Moment,
        topic: &TopicName,
        channel: &str,
        leases: Vec<(WireLease, Option<i64>)>,
    ) -> Result<(), FrameError> {
        let channel = ChannelName::new(channel).map_err(|_| FrameError::Name)?;
        if leases.len() > FRAME_LEASES_MAX {
            return Err(FrameError::TooLong);
        }
        let leases = leases.into_iter().map(|(numbers, timestamp)| {
            Some(JobLease::decode(numbers, now)?.with_timestamp(timestamp))
        });
        let leases: Option<Vec<_>> = leases.collect();
        self.merge_leases(topic, &channel, &leases.ok_or(FrameError::TooLong)?);
        Ok(())
    }

    fn merge_leases(&mut self, topic: &TopicName, channel: &ChannelName, leases: &[JobLease]) {
        let mut ids = Vec::new();
        let mut has_new = false;
        for lease in leases {
            let merged = self.leases.merge(topic, channel, *lease);
            has_new |= merged == Merged::New;
            if merged != Merged::Known {
                ids.push(lease.id());
            }
        }
        if !ids.is_empty() {
            let topic = topic.clone();
            let channel = channel.clone();
            self.outputs.push_back(Output::LeasesChanged { topic, channel, ids, has_new });
        }
    }
}
