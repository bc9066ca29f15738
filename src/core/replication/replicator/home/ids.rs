//! Sends the dedup ids of a topic to its home, and from the home to its replicas.
//!
//! A replica notes the ids of the records that it writes. It keeps them in memory, so the home
//! sends all its ids to another node whenever one that had some is lost. An id must never be where
//! its message is not safe: the retry of a publish would be dropped, and the message lost.

use std::collections::BTreeSet;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};
use grapevine_storage::Retries;

use super::about;
use super::topic::Home;
use crate::Replicator;
use crate::chapter::Chapter;
use crate::events::Output;
use crate::frame::{FrameError, PIECE_BYTES_MAX, Payload};

const ID_BYTES: usize = size_of::<u128>();

/// Dedup ids of about the same age. Ages, unlike times, mean the same on every clock.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct DedupIds {
    /// No message with one of the ids is older.
    pub oldest: Duration,
    /// None is younger.
    pub youngest: Duration,
    /// The ids.
    pub ids: Vec<u128>,
}

impl DedupIds {
    /// Reads the fields of a [`Payload::DedupIds`].
    pub(crate) fn decode(oldest: u64, youngest: u64, bytes: &[u8]) -> Result<Self, FrameError> {
        let (ids, rest) = bytes.as_chunks::<ID_BYTES>();
        if !rest.is_empty() || youngest > oldest {
            return Err(FrameError::OutOfSequence);
        }
        Ok(Self {
            oldest: Duration::from_nanos(oldest),
            youngest: Duration::from_nanos(youngest),
            ids: ids.iter().map(|id| u128::from_le_bytes(*id)).collect(),
        })
    }
}

/// Which nodes have the ids of a home.
#[derive(Debug, Default)]
pub(super) struct IdReplicas {
    /// The nodes that have all ids between them.
    nodes: BTreeSet<NodeId>,
    repair: Repair,
    /// Those nodes have the [retries](super::retries) below this message id.
    retries_end: u64,
}

#[derive(Debug, Default)]
enum Repair {
    #[default]
    Needed,
    /// The caller is reading the ids.
    Reading,
    /// The ids wait until the records up to these ends have a second replica.
    Waiting {
        ids: Vec<DedupIds>,
        read_at: Moment,
        ends: Vec<(Chapter, u64)>,
    },
    Done,
}

impl IdReplicas {
    pub(super) const fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.nodes
    }

    pub(super) const fn retries_end(&mut self) -> &mut u64 {
        &mut self.retries_end
    }

    /// Notes that these nodes get the records of a new chapter, and so their ids.
    pub(super) fn note_chapter(&mut self, nodes: &[NodeId]) {
        self.add(nodes.iter().copied());
        if nodes.is_empty() {
            self.repair = Repair::Needed;
        }
    }

    fn add(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        for node in nodes {
            if self.nodes.insert(node) {
                self.retries_end = 0;
            }
        }
    }

    pub(super) fn lose(&mut self, node: NodeId) {
        if self.nodes.remove(&node) {
            self.repair = Repair::Needed;
        }
    }
}

impl Replicator {
    /// Has the caller read the ids for this node's answer.
    pub(super) fn read_ids_for_home(&mut self, topic: &TopicName) {
        let is_in_reach = self.homes.claim(topic).is_some_and(|it| self.is_connected(it.primary));
        let Some(follower) = self.homes.follower_mut(topic) else { return };
        if is_in_reach && follower.needs_ids() {
            follower.begin_reading_ids();
            self.outputs.push_back(Output::ReadIds(topic.clone()));
        }
    }

    /// Takes the answer to [`Output::ReadIds`]. `ends`: where the records with these ids end, in
    /// the chapters that this node delivers. Those of `retries` that have had `min_replicas` go to
    /// the home with the ids.
    pub fn ids_read(
        &mut self,
        now: Moment,
        topic: &TopicName,
        ids: Vec<DedupIds>,
        ends: Vec<(Chapter, u64)>,
        retries: &[Retries],
        min_replicas: usize,
    ) {
        self.homes.mark(topic);
        if let Some(leader) = self.homes.leader_mut(topic) {
            let repair = &mut leader.id_replicas().repair;
            if matches!(repair, Repair::Reading) {
                *repair = Repair::Waiting { ids, read_at: now, ends };
            }
        } else if let Some(claim) = self.homes.claim(topic) {
            // Records may have arrived from an earlier home while the ids were read.
            let is_safe =
                self.bytes_for_home(topic, claim).is_none() || mutant!(SendsDedupIdsFirst);
            if let Some(follower) = self.homes.follower_mut(topic)
                && follower.is_reading_ids()
            {
                follower.end_reading_ids(is_safe);
                if is_safe && !mutant!(KeepsDedupIds) {
                    self.send_ids(claim.primary, topic, &ids, Duration::ZERO);
                    self.hand_over_retries(claim.primary, topic, retries, min_replicas);
                }
            }
        }
        self.review_homes(now);
    }

    /// Takes the next step towards other nodes having the ids of this home. Returns whether nothing
    /// is left to do for now.
    pub(super) fn replicate_ids(&mut self, now: Moment, topic: &TopicName) -> bool {
        let mut nodes = self.available_nodes(now);
        nodes.retain(|node| self.is_connected(*node));
        if nodes.is_empty() || !self.homes.get(topic).is_some_and(Home::is_replicated) {
            return true;
        }
        let Some(leader) = self.homes.leader_mut(topic) else { return true };
        let replicas = leader.id_replicas();
        let repair = match std::mem::take(&mut replicas.repair) {
            Repair::Needed => {
                self.outputs.push_back(Output::ReadIds(topic.clone()));
                Repair::Reading
            }
            Repair::Waiting { ids, read_at, ends }
                if ends.iter().all(|(chapter, end)| self.is_durable(chapter, 0..*end, 2)) =>
            {
                self.send_ids_to_replicas(topic, nodes, &ids, now.since(read_at));
                Repair::Done
            }
            other => other,
        };
        let is_done = matches!(repair, Repair::Done);
        if let Some(leader) = self.homes.leader_mut(topic) {
            leader.id_replicas().repair = repair;
        }
        is_done
    }

    /// Sends ids to the nodes that get the newest records, or else to the one that would.
    fn send_ids_to_replicas(
        &mut self,
        topic: &TopicName,
        available: Vec<NodeId>,
        ids: &[DedupIds],
        delay: Duration,
    ) {
        let open = self.chapters_of(topic).filter(|(_, replica)| replica.is_open());
        let mut nodes = BTreeSet::from_iter(open.flat_map(|(_, it)| it.in_sync().iter().copied()));
        nodes.retain(|node| available.contains(node));
        if nodes.is_empty() {
            nodes.extend(self.by_placement(topic, available, &[]).first());
        }
        for &node in &nodes {
            self.send_ids(node, topic, ids, delay);
        }
        if let Some(leader) = self.homes.leader_mut(topic) {
            leader.id_replicas().add(nodes);
        }
    }

    /// `delay`: how long ago the ids were read.
    fn send_ids(&mut self, to: NodeId, topic: &TopicName, all: &[DedupIds], delay: Duration) {
        let nanos = |age: Duration| u64::try_from((age + delay).as_nanos()).unwrap_or(u64::MAX);
        let chapter = about(topic);
        for DedupIds { oldest, youngest, ids } in all {
            for some in ids.chunks(PIECE_BYTES_MAX / ID_BYTES) {
                let bytes = Vec::from_iter(some.iter().flat_map(|id| id.to_le_bytes()));
                let oldest = nanos(*oldest);
                let youngest = nanos(*youngest);
                self.send(to, &chapter, Payload::DedupIds { oldest, youngest, bytes: &bytes });
            }
        }
    }

    /// If this node is the home of a topic that was emptied or deleted, lets all nodes forget its
    /// ids. They would bring them back with their next answer.
    pub fn forget_ids_everywhere(&mut self, topic: &TopicName) {
        let Some(leader) = self.homes.leader_mut(topic) else { return };
        leader.id_replicas().repair = Repair::Needed;
        for node in self.nodes_in_reach() {
            self.send(node, &about(topic), Payload::ForgetIds);
        }
    }
}
