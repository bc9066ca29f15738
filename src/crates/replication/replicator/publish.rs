//! The writer's side of a chapter: it begins the chapter, and decides when publishes are
//! acknowledged.
//!
//! [`Replicator::acknowledge`] waits until the in-sync replicas have stored the records, or are
//! late. Then it reports how many nodes have them, and the caller answers the publisher.
//!
//! A new channel joins the open chapter at the next publish, and each replica syncs it before any
//! later record. Builds that speak version 2 do not. While one of them is a member, a new channel
//! ends the chapter.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Position, Ranges};

use super::Replicator;
use super::home::Target;
use super::replica::{Replica, Role};
use crate::chapter::{Chapter, ChapterState, Term};
use crate::events::{Leaving, Output};

/// How many replicas each message should get, and how many it must get.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReplicaTarget {
    /// `-replicas`.
    pub factor: u8,
    /// `-min-replicas`: with fewer, a publish is refused.
    pub min: u8,
}

/// Too few nodes are within reach to begin a chapter.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("not enough replicas")]
pub struct TooFew;

/// The records below `through` are on `stored` other nodes.
#[derive(Clone, Copy, Debug)]
struct Stored {
    through: u64,
    stored: usize,
}

/// Shortest time before a chapter ends to get other in-sync replicas. So a node that comes and goes
/// costs at most one chapter a second.
const LIFE_MIN: Duration = Duration::from_secs(1);

/// An in-sync replica that gossip reaches is replaced after this many `-replication-timeout`s
/// without progress. New chapters cost syncs, so replacing an in-sync replica that is only late
/// makes others late too.
const LATE_TIMEOUTS_MAX: u32 = 5;

impl Replicator {
    /// Begins a chapter of `topic`, to which this node writes from now on. `channels` get it,
    /// without ephemeral ones. `began_as_backlog`: see [`ChapterState::began_as_backlog`].
    ///
    /// # Errors
    ///
    /// [`TooFew`] if there would be fewer than `target.min` replicas.
    pub fn begin(
        &mut self,
        now: Moment,
        topic: &TopicName,
        channels: &BTreeSet<ChannelName>,
        began_as_backlog: bool,
        target: ReplicaTarget,
    ) -> Result<Chapter, TooFew> {
        let others = usize::from(target.factor.saturating_sub(1));
        let mut in_sync = self.available_nodes(now);
        if in_sync.len().min(others) + 1 < usize::from(target.min) {
            return Err(TooFew);
        }
        let chapter = self.next_chapter(topic);
        let epoch = self.epoch;
        let followed = self.replicas_to_follow(now, &chapter, target.factor.into());
        in_sync.sort_by_key(|&node| {
            let rank = self.rank_of_topic(topic, node);
            (self.is_silent(node), !followed.contains(&node), self.is_same_zone(node), rank)
        });
        in_sync.truncate(others);
        let state = ChapterState {
            channels: channels.iter().map(|channel| (channel.clone(), Ranges::new())).collect(),
            began_as_backlog,
            replica_nodes: in_sync.iter().copied().chain([self.me]).collect(),
            term: Term { number: 0, primary: self.me, epoch },
            factor: target.factor,
            is_deleted: false,
        };
        let mut replica = Replica::new(state, Position::default(), now);
        replica.role = Role::Primary;
        replica.is_open = true;
        replica.is_delivering = true;
        replica.min = target.min;
        replica.sent_end = Some(0);
        replica.is_at_home = self.has_home(topic);
        self.note_id_replicas(topic, &in_sync);
        for &node in &in_sync {
            let peer = replica.peer(node);
            peer.has = Some(Position::default());
            peer.is_compared = true; // the chapter is new
            peer.is_from_start = true;
        }
        replica.in_sync = in_sync;
        self.replicas.insert(chapter.clone(), replica);
        self.open.insert(chapter.clone());
        self.active.insert(&chapter);
        self.save(&chapter, true);
        Ok(chapter)
    }

    /// The name for a new chapter of this process.
    pub(super) fn next_chapter(&mut self, topic: &TopicName) -> Chapter {
        self.chapters_begun = self.chapters_begun.wrapping_add(1);
        let writer = self.me;
        let epoch = self.epoch;
        let number = self.chapters_begun;
        Chapter { topic: topic.clone(), writer, epoch, number }
    }

    /// Adds a channel to a chapter that this node writes, for the records from `first` on. Returns
    /// `false` while a member is an older build, which may store records before a new channel.
    pub fn add_channel(
        &mut self,
        now: Moment,
        of: &Chapter,
        channel: &ChannelName,
        first: u64,
    ) -> bool {
        let is_safe = self.all_speak_version_3();
        let is_open = |replica: &&mut Replica| replica.is_open && replica.role == Role::Primary;
        let Some(replica) = self.replicas.get_mut(of).filter(is_open) else { return false };
        if !is_safe || replica.state.channels.contains_key(channel) {
            return false;
        }
        self.active.insert(of);
        // This replica counts again when its file has the channel.
        replica.state_file.set_on_disk(false);
        let channels = [(channel.clone(), Ranges::below(first))].into();
        self.apply_updates(now, of, &ChapterState { channels, ..ChapterState::default() }, None);
        true
    }

    /// The chapters to which this node writes.
    pub fn open_chapters(&self) -> impl Iterator<Item = &Chapter> {
        self.open.iter()
    }

    /// Whether all members [speak version 3](crate::Member::speaks_version_3).
    pub fn all_speak_version_3(&self) -> bool {
        self.members.as_ref().is_some_and(|all| all.values().all(crate::Member::speaks_version_3))
    }

    /// Whether a member is known not to speak version 3. Before the first list of members, the
    /// answer is `false`.
    pub fn has_older_member(&self) -> bool {
        self.members.iter().flatten().any(|(_, member)| !member.speaks_version_3())
    }

    /// Whether the records of a chapter in `seqs` are as safe as an `OK` promises: `min` nodes have
    /// them, or no channel needs them any more.
    pub fn is_durable(&self, chapter: &Chapter, seqs: Range<u64>, min: usize) -> bool {
        let is_finished =
            |replica: &Replica| replica.state.first_needed(seqs.start, seqs.end) >= seqs.end;
        self.replicas.get(chapter).is_some_and(is_finished)
            || self.replica_count(chapter, seqs.end).is_none_or(|replicas| replicas >= min)
    }

    /// Nodes that can take replicas now.
    pub fn available_nodes(&self, now: Moment) -> Vec<NodeId> {
        let members = self.members.iter().flatten();
        let taking = members.filter(|(_, member)| member.accepts_replicas).map(|(&node, _)| node);
        // A stream tells of a drain or a stop sooner than gossip does.
        let stays = |node: &NodeId| self.streams.get(node).is_some_and(|it| !it.is_leaving);
        taking.filter(|node| !self.is_lost(now, *node) && stays(node)).collect()
    }

    /// Whether a node cannot take records now: there is no stream to it, or its disk is full.
    pub(super) fn is_lost(&self, now: Moment, node: NodeId) -> bool {
        self.streams.get(&node).is_none_or(|stream| stream.is_full(now))
    }

    pub(super) fn is_same_zone(&self, node: NodeId) -> bool {
        let member = self.members.as_ref().and_then(|members| members.get(&node));
        member.is_some_and(|member| member.is_same_zone)
    }

    /// Whether `node` is in another zone, and seems to work.
    pub(super) fn is_healthy_elsewhere(&self, node: NodeId) -> bool {
        let member = self.members.as_ref().and_then(|members| members.get(&node));
        member.is_some_and(|it| !it.is_same_zone && !it.is_suspect) && !self.is_silent(node)
    }

    /// Whether all of `nodes` are in this node's zone, although a healthy node of another zone
    /// could have a replica.
    pub(super) fn lack_other_zone(&self, now: Moment, nodes: &[NodeId]) -> bool {
        !nodes.is_empty()
            && nodes.iter().all(|node| self.is_same_zone(*node))
            && self.available_nodes(now).iter().any(|node| self.is_healthy_elsewhere(*node))
    }

    /// Whether a chapter with the other replicas `nodes` should get one in another zone. Without a
    /// home, the chapters of an ordered topic must stay together instead.
    pub(super) fn should_leave_zone(
        &self,
        now: Moment,
        chapter: &Chapter,
        nodes: &[NodeId],
    ) -> bool {
        self.lack_other_zone(now, nodes)
            && (!self.ordered_topics.contains(&chapter.topic) || self.has_home(&chapter.topic))
    }

    pub(super) fn appended(&mut self, now: Moment, chapter: &Chapter, end: Position) {
        if let Some(replica) = self.replicas.get_mut(chapter) {
            replica.end = replica.end.max(end);
            replica.next = replica.end;
            if !self.awaiting_durability.contains(chapter) {
                self.awaiting_durability.insert(chapter.clone());
            }
            self.replicate_to_all(now, chapter);
            self.acknowledge(now, chapter);
        }
    }

    pub(super) fn ended(&mut self, now: Moment, chapter: &Chapter, end: Position) {
        self.appended(now, chapter, end);
        if let Some(replica) = self.replicas.get_mut(chapter) {
            replica.is_open = false;
            replica.ask_soon(now);
        }
        self.open.remove(chapter);
        self.sync_if_finished(chapter);
        self.reconcile(now, chapter);
    }

    /// Acknowledges what has become durable in all chapters for which publishers may wait.
    pub(super) fn acknowledge_all(&mut self, now: Moment) {
        let replicas = &self.replicas;
        self.awaiting_durability.retain(|chapter| {
            replicas.get(chapter).is_some_and(|replica| replica.acknowledged < replica.end.seq)
        });
        let chapters = Vec::from_iter(self.awaiting_durability.iter().cloned());
        let peers =
            chapters.iter().filter_map(|chapter| replicas.get(chapter)).flat_map(|it| &it.peers);
        for (node, peer) in peers {
            if let (Some(since), Some(stream)) = (peer.late_since, self.streams.get_mut(node))
                && peer.has.is_some_and(|has| has < peer.sent)
            {
                let waited = now.since(since.max(stream.received_at));
                if !stream.is_silent && waited >= self.config.replication_timeout {
                    stream.is_silent = true;
                    self.active.insert_all();
                }
            }
        }
        for chapter in chapters.iter() {
            self.acknowledge(now, chapter);
        }
    }

    /// Ends the open chapters whose replicas are lost, so that the next publish gets others.
    pub(super) fn review_replicas(&mut self, now: Moment) {
        for chapter in Vec::from_iter(self.open.iter().cloned()) {
            self.acknowledge(now, &chapter);
        }
    }

    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.streams.get(&node).is_some_and(|stream| stream.is_silent)
    }

    /// Whether an in-sync replica that publishers do not wait for is worth keeping all the same.
    fn is_only_late(&self, now: Moment, replica: &Replica, node: NodeId) -> bool {
        let member = self.members.as_ref().and_then(|members| members.get(&node));
        let timeout = self.config.replication_timeout * LATE_TIMEOUTS_MAX;
        let peer = replica.peers.get(&node).filter(|peer| peer.has.is_some() && !peer.has_refused);
        !self.is_lost(now, node)
            && member.is_some_and(|member| !member.is_suspect)
            && peer
                .is_some_and(|peer| peer.late_since.is_none_or(|since| now.since(since) < timeout))
    }

    /// How far the nodes that publishers wait for, `there`, have a chapter. After a new claim they
    /// wait for the home too: it may not ask the other replicas again, so these count only with it.
    fn stored(&self, now: Moment, replica: &Replica, there: &[NodeId]) -> Stored {
        let has = |node: &NodeId| {
            let peer = replica.peers.get(node);
            peer.and_then(|peer| peer.has).unwrap_or_default().seq
        };
        let mut through = there.iter().map(has).fold(replica.end.seq, u64::min);
        let count = |through| replica.in_sync.iter().filter(|node| has(node) >= through).count();
        let target = replica.target.filter(|_| !mutant!(AcksWithoutNewHome));
        let Some(Target::Home { node: home, since }) = target else {
            return Stored { through, stored: count(through) };
        };
        if !self.is_lost(now, home) && now.since(since) < self.config.replication_timeout {
            through = through.min(has(&home));
        }
        let at_home = usize::from(!replica.in_sync.contains(&home));
        Stored { through, stored: if has(&home) >= through { count(through) + at_home } else { 0 } }
    }

    /// Tells publishers how many replicas there are, without waiting for lost or late in-sync
    /// replicas. Ends the chapter if other in-sync replicas would be better.
    pub(super) fn acknowledge(&mut self, now: Moment, chapter: &Chapter) {
        let Some(replica) = self.replicas.get(chapter) else { return };
        // Its state is being saved.
        let is_beginning = !replica.state_file.is_on_disk() && !replica.state_file.is_refused();
        if replica.acknowledged >= replica.end.seq && !replica.is_open || is_beginning {
            return;
        }
        let timeout = self.config.replication_timeout;
        let is_late = |node: &NodeId| {
            let peer = replica.peers.get(node);
            let since = peer.and_then(|peer| peer.late_since);
            peer.is_none_or(|peer| peer.has.is_none())
                || since.is_some_and(|since| now.since(since) >= timeout)
        };

        let (lost, there): (Vec<NodeId>, Vec<NodeId>) = replica
            .in_sync
            .iter()
            .partition(|node| self.is_lost(now, **node) || is_late(node) || self.is_silent(**node));
        let Stored { through, stored } = self.stored(now, replica, &there);
        let leaving = self.leaving_for(&chapter.topic);
        let own = usize::from(replica.state_file.is_on_disk());
        // What is finished needs no replicas.
        let replicas =
            if replica.is_finished() { usize::from(replica.state.factor) } else { own + stored };
        let late = lost.iter().filter(|node| self.is_only_late(now, replica, **node)).count();
        let is_short = there.len() + late + 1 < self.factor_of(chapter, replica);
        let available = self.available_nodes(now);
        let is_left = replica.in_sync.iter().any(|node| !available.contains(node));
        let has_better = available.iter().any(|node| !replica.in_sync.contains(node));
        // A drain cannot end while its node gets new records.
        let holds_up_drain = is_left
            && available.len() + 1 >= usize::from(replica.min).max(2)
            && replica.in_sync.iter().any(|node| self.is_draining_member(*node));
        let is_due = now.since(replica.began) >= LIFE_MIN && has_better
            || holds_up_drain
            || there.len() + 1 < usize::from(replica.min)
            || leaving != Leaving::No;
        let ends = replica.is_open
            && !replica.is_ending
            && is_due
            && (is_short
                || is_left
                || self.breaks_colocation(now, chapter, replica)
                || self.should_leave_zone(now, chapter, &replica.in_sync)
                || lost.len() > late
                || there.len() + 1 < usize::from(replica.min));
        let ends = ends || replica.is_open && !replica.is_ending && leaving != Leaving::No;
        let Some(replica) = self.replicas.get_mut(chapter) else { return };
        if through > replica.acknowledged {
            replica.acknowledged = through;
            self.outputs.push_back(Output::Acknowledge {
                chapter: chapter.clone(),
                through,
                replicas,
            });
        }
        if ends {
            replica.is_ending = true;
            self.outputs.push_back(Output::End(chapter.clone()));
        }
    }
}
