//! The writer's side of a chapter: it begins the chapter, and decides when publishes are
//! acknowledged.
//!
//! [`Replicator::acknowledge`] waits until the in-sync replicas have stored the records, or are
//! late. Then it reports how many nodes have them, and the caller answers the publisher.
//!
//! A new channel joins the open chapter at the next publish, and each replica syncs it before any
//! later record.

use std::ops::Range;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_protocol::{ChannelName, Moment, TopicName};
use grapevine_storage::{Finished, Position, Ranges, Reader};

use super::Replicator;
use super::ending::Occasion;
use super::home::Target;
use super::replica::{Promise, Replica};
use super::stream::Stream;
use crate::chapter::{Chapter, ChapterState, Term};
use crate::events::Output;
use crate::frame::StatusKind;

/// How long a publish waits for enough nodes before it is refused. That covers the start of a node,
/// and the copy to another one after a replica was lost.
pub const NODES_WAIT_MAX: Duration = Duration::from_secs(3);

/// For this long after a node was late with records, it does not replace another late one.
const LATENESS_REMEMBERED: Duration = Duration::from_secs(300);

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

/// The records below `through` are on `others` other nodes.
#[derive(Clone, Copy, Debug)]
struct Progress {
    through: u64,
    others: usize,
}

/// The in-sync replicas of a chapter, by whether publishers wait for them.
#[derive(Debug)]
pub(super) struct InSync {
    pub(super) awaited: Vec<NodeId>,
    /// Those that are lost, late or silent.
    pub(super) passed_over: Vec<NodeId>,
}

impl Replicator {
    /// Begins a chapter of `topic`, to which this node writes from now on. `readers` go into its
    /// first state. `began_as_backlog`: see [`ChapterState::began_as_backlog`].
    ///
    /// # Errors
    ///
    /// [`TooFew`] if there would be fewer than `target.min` replicas.
    pub fn begin(
        &mut self,
        now: Moment,
        topic: &TopicName,
        readers: Finished,
        began_as_backlog: bool,
        target: ReplicaTarget,
    ) -> Result<Chapter, TooFew> {
        let others = usize::from(target.factor.saturating_sub(1));
        let available = self.available_nodes(now);
        if available.len().min(others) + 1 < self.fitted(target.min.into()) {
            return Err(TooFew);
        }
        let chapter = self.next_chapter(topic);
        let epoch = self.epoch;
        let followed = self.replicas_to_follow(now, &chapter, target.factor.into());
        let mut in_sync = self.by_placement(topic, available, &followed);
        in_sync.truncate(others);
        let state = ChapterState {
            channels: readers,
            began_as_backlog,
            replica_nodes: in_sync.iter().copied().chain([self.me]).collect(),
            term: Term { number: 0, primary: self.me, epoch },
            factor: target.factor,
            is_deleted: false,
        };
        self.homes.note_id_replicas(topic, &in_sync);
        let promise = Promise::new(target.min.into(), self.replicas_possible());
        let replica = Replica::begun(now, state, in_sync, promise, self.homes.has_home(topic));
        self.replicas.insert(chapter.clone(), replica);
        self.open.insert(chapter.clone());
        self.active.insert(&chapter);
        self.save_first(&chapter);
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
    /// `false` if the chapter has that channel already, or another primary by now.
    pub fn add_channel(
        &mut self,
        now: Moment,
        of: &Chapter,
        channel: &ChannelName,
        first: u64,
    ) -> bool {
        let is_open = |replica: &&mut Replica| replica.is_open() && replica.is_primary();
        let Some(replica) = self.replicas.get_mut(of).filter(is_open) else { return false };
        if replica.state().channels.contains_key(&Reader::of(channel)) {
            return false;
        }
        self.active.insert(of);
        // This replica counts again when its file has the channel.
        replica.state_file_mut().set_on_disk(false);
        let listing = (Reader::of(channel), Ranges::below(first));
        let channels = [listing, Reader::beginning(channel, first)].into();
        self.apply_finished(now, of, channels);
        true
    }

    /// The chapters to which this node writes.
    pub fn open_chapters(&self) -> impl Iterator<Item = &Chapter> {
        self.open.iter()
    }

    /// Whether the records of a chapter in `seqs` are as safe as an `OK` promises: `min` nodes have
    /// them, or no channel needs them any more.
    pub fn is_durable(&self, chapter: &Chapter, seqs: Range<u64>, min: usize) -> bool {
        let is_finished =
            |replica: &Replica| replica.state().first_unfinished(seqs.start, seqs.end) >= seqs.end;
        self.replicas.get(chapter).is_some_and(is_finished)
            || self
                .replica_count(chapter, seqs.end)
                .is_none_or(|replicas| replicas >= self.fitted(min))
    }

    /// Nodes that can take replicas now.
    pub fn available_nodes(&self, now: Moment) -> Vec<NodeId> {
        let taking = self.liveness.members().filter(|it| it.accepts_replicas).map(|it| it.node);
        // A stream tells of a drain or a stop sooner than gossip does.
        let stays = |node: &NodeId| self.streams.get(node).is_some_and(|it| !it.is_leaving);
        taking.filter(|node| !self.is_lost(now, *node) && stays(node)).collect()
    }

    /// Whether a node cannot take records now: there is no stream to it, or its disk is full.
    pub(super) fn is_lost(&self, now: Moment, node: NodeId) -> bool {
        self.streams.get(&node).is_none_or(|stream| stream.is_full(now))
    }

    /// Whether `node` is in another zone, and seems to work.
    pub(super) fn is_healthy_elsewhere(&self, node: NodeId) -> bool {
        self.liveness.is_healthy(node)
            && !self.liveness.is_same_zone(node)
            && !self.streams.get(&node).is_some_and(Stream::is_partly_silent)
    }

    /// Whether all of `nodes` are in this node's zone, although a healthy node of another zone
    /// could have a replica.
    pub(super) fn lack_other_zone(&self, now: Moment, nodes: &[NodeId]) -> bool {
        !nodes.is_empty()
            && nodes.iter().all(|node| self.liveness.is_same_zone(*node))
            && self.available_nodes(now).iter().any(|node| self.is_healthy_elsewhere(*node))
    }

    /// Whether a chapter with the other replicas `nodes` should get one in another zone.
    pub(super) fn should_leave_zone(
        &self,
        now: Moment,
        chapter: &Chapter,
        nodes: &[NodeId],
    ) -> bool {
        self.lack_other_zone(now, nodes) && self.may_leave_zone(&chapter.topic)
    }

    /// Without a home, the chapters of an ordered topic must stay together instead.
    pub(super) fn may_leave_zone(&self, topic: &TopicName) -> bool {
        !self.ordered_topics.contains(topic) || self.homes.has_home(topic)
    }

    pub(super) fn appended(&mut self, now: Moment, chapter: &Chapter, end: Position) {
        self.replicas[chapter].note_appended(end);
        if !self.awaiting_durability.contains(chapter) {
            self.awaiting_durability.insert(chapter.clone());
        }
        self.replicate_to_all(now, chapter);
        self.acknowledge(now, chapter);
    }

    pub(super) fn ended(&mut self, now: Moment, chapter: &Chapter, end: Position) {
        self.appended(now, chapter, end);
        self.replicas[chapter].note_ended(now);
        self.open.remove(chapter);
        self.sync_if_finished(now, chapter);
        self.reconcile(now, chapter);
    }

    /// Acknowledges what has become durable in all chapters for which publishers may wait.
    pub(super) fn acknowledge_all(&mut self, now: Moment) {
        let replicas = &self.replicas;
        self.awaiting_durability
            .retain(|chapter| replicas.get(chapter).is_some_and(Replica::has_waiting_publishers));
        let chapters = Vec::from_iter(self.awaiting_durability.iter().cloned());
        for chapter in chapters.iter() {
            let has_silent = self.note_silent_nodes(now, chapter);
            let has_stalled = self.note_stalled_streams(now, chapter);
            if has_silent || has_stalled {
                self.active.insert_all();
                self.probe_quiet_nodes(now, chapter);
            }
        }
        for chapter in chapters.iter() {
            self.acknowledge(now, chapter);
        }
    }

    /// Notes the nodes that are late with the records of a chapter, and have fallen silent. One
    /// that has confirmed their arrival is silent only about this topic. Returns whether
    /// any is new.
    fn note_silent_nodes(&mut self, now: Moment, chapter: &Chapter) -> bool {
        if self.is_blocked(&chapter.topic) {
            return false; // the records have not left this node
        }
        let mut has_news = false;
        let is_long = |since| now.since(since) >= self.config.replication_timeout;
        for (node, frame, since) in self.replicas[chapter].late_peers() {
            let Some(stream) = self.streams.get_mut(&node).filter(|_| is_long(since)) else {
                continue;
            };
            stream.late_at = Some(now);
            let is_new = if stream.peer_processed < frame {
                is_long(stream.received_at) && !std::mem::replace(&mut stream.is_silent, true)
            } else {
                frame > 0 && stream.silent_topics.insert(chapter.topic.clone())
            };
            has_news |= is_new;
        }
        has_news
    }

    /// Notes the silent nodes to which a chapter's records cannot even be sent, because they have
    /// not confirmed those of other chapters. If these are finished, no publisher of theirs notices
    /// the silence. Returns whether there are any.
    fn note_stalled_streams(&mut self, now: Moment, chapter: &Chapter) -> bool {
        let mut has_news = false;
        let timeout = self.config.replication_timeout;
        let replica = &self.replicas[chapter];
        for &node in replica.in_sync() {
            let is_late = replica.end_at(node).is_some() && replica.is_late_at(now, node, timeout);
            let Some(stream) = self.streams.get_mut(&node).filter(|_| is_late) else { continue };
            let is_quiet = now.since(stream.received_at) >= timeout;
            if is_quiet && !stream.is_silent && stream.is_stalled_with(chapter) {
                stream.is_silent = true;
                stream.late_at = Some(now);
                has_news = true;
            }
        }
        has_news
    }

    /// Asks the quiet nodes for a sign of life. A whole zone may be silent, and a publisher cannot
    /// wait for its nodes one after another.
    fn probe_quiet_nodes(&mut self, now: Moment, chapter: &Chapter) {
        for node in self.available_nodes(now) {
            let Some(stream) = self.streams.get_mut(&node) else { continue };
            let is_quiet = now.since(stream.received_at) >= self.config.replication_timeout / 2;
            if is_quiet && !stream.is_silent && !std::mem::replace(&mut stream.is_probed, true) {
                self.send_status(now, node, chapter, StatusKind::Ask);
            }
        }
    }

    /// Whether a node has yet to give such a sign.
    pub(super) fn is_probed(&self, node: NodeId) -> bool {
        self.streams.get(&node).is_some_and(|stream| stream.is_probed)
    }

    /// Finds other replicas for the publishers that wait for one, after a node has given its sign.
    pub(super) fn choose_spares(&mut self, now: Moment) {
        for chapter in Vec::from_iter(self.awaiting_durability.iter().cloned()) {
            let replica = self.replicas.get(&chapter);
            if replica.is_some_and(|it| it.is_primary() && it.is_short_of_replicas()) {
                self.reconcile_primary(now, &chapter);
            }
        }
    }

    /// Ends the open chapters whose replicas are lost, so that the next publish gets others.
    pub(super) fn review_replicas(&mut self, now: Moment) {
        for chapter in Vec::from_iter(self.open.iter().cloned()) {
            self.acknowledge(now, &chapter);
        }
    }

    /// Whether a node was late with records, and has sent nothing about a topic since.
    pub(super) fn is_silent(&self, node: NodeId, topic: &TopicName) -> bool {
        self.streams.get(&node).is_some_and(|it| it.is_silent || it.silent_topics.contains(topic))
    }

    /// How far the nodes that publishers wait for have a chapter. After a new claim they wait for
    /// the home too: it may not ask the other replicas again, so these count only with it.
    fn progress(&self, now: Moment, replica: &Replica, awaited: &[NodeId]) -> Progress {
        let has = |node: &NodeId| replica.safe_end_at(*node);
        let mut through = awaited.iter().map(has).fold(replica.end().seq, u64::min);
        let count = |through| replica.in_sync().iter().filter(|node| has(node) >= through).count();
        let target = replica.target().filter(|_| !mutant!(AcksWithoutNewHome));
        let Some(Target::Home { node: home, since }) = target else {
            return Progress { through, others: count(through) };
        };
        if !self.is_lost(now, home) && now.since(since) < self.config.replication_timeout {
            through = through.min(has(&home));
        }
        let at_home = usize::from(!replica.in_sync().contains(&home));
        let others = if has(&home) >= through { count(through) + at_home } else { 0 };
        Progress { through, others }
    }

    /// Whether publishers whose replica is lost may get another one soon. Their chapter ends, and
    /// a chapter below its minimum is repaired at once.
    fn may_replace_replica(&self, now: Moment, replica: &Replica) -> bool {
        replica.is_primary()
            && replica.has_waiting_publishers()
            && !matches!(replica.target(), Some(Target::Home { .. }))
            && replica.state_file().is_on_disk()
            && self.available_nodes(now).len() + 1 >= replica.promise().min_replicas()
    }

    /// Decides for which in-sync replicas the publishers of a chapter wait. `is_overdue`: they have
    /// waited in vain for a replacement.
    fn sort_in_sync(&self, now: Moment, chapter: &Chapter, is_overdue: bool) -> InSync {
        let replica = &self.replicas[chapter];
        // The records of a blocked topic have not left this node.
        let is_late = |node| {
            replica.is_late_at(now, node, self.config.replication_timeout)
                && (!self.is_blocked(&chapter.topic) || replica.end_at(node).is_none())
        };
        let (mut passed_over, mut awaited): (Vec<_>, Vec<_>) =
            replica.in_sync().iter().partition(|&&node| {
                is_overdue
                    || self.is_lost(now, node)
                    || is_late(node)
                    || self.is_silent(node, &chapter.topic)
            });
        let lacks_replicas = awaited.len() + 1 < replica.promise().min_replicas();
        if lacks_replicas && !is_overdue && !self.has_punctual_spare(now, replica) {
            // If all disks are slow, another node and a new chapter would only take longer.
            awaited.extend(passed_over.extract_if(.., |it| self.is_only_late(now, replica, *it)));
        }
        InSync { awaited, passed_over }
    }

    /// Whether a node that has not been late recently could take the place of an in-sync replica.
    fn has_punctual_spare(&self, now: Moment, replica: &Replica) -> bool {
        let is_punctual = |node: &NodeId| {
            let late_at = self.streams.get(node).and_then(|stream| stream.late_at);
            late_at.is_none_or(|at| now.since(at) >= LATENESS_REMEMBERED)
        };
        self.available_nodes(now)
            .iter()
            .any(|it| !replica.in_sync().contains(it) && is_punctual(it))
    }

    /// Tells publishers how many replicas there are, without waiting for lost or late in-sync
    /// replicas.
    pub(super) fn acknowledge(&mut self, now: Moment, chapter: &Chapter) {
        let replica = &self.replicas[chapter];
        let file = replica.state_file();
        let is_being_saved = !file.is_on_disk() && !file.is_refused();
        if is_being_saved || !replica.is_open() && !replica.has_waiting_publishers() {
            return;
        }
        let promise = replica.promise();
        let is_overdue = promise.short_since().is_some_and(|at| now.since(at) >= NODES_WAIT_MAX);
        let in_sync = self.sort_in_sync(now, chapter, is_overdue);
        let Progress { through, others } = self.progress(now, replica, &in_sync.awaited);
        let stored = usize::from(file.is_on_disk()) + others;
        let factor = self.full_factor_of(chapter, replica);
        // What is finished needs no replicas, and what all nodes have can get no more.
        let is_complete = replica.is_finished()
            || stored < factor
                && stored >= promise.replicas_possible().min(self.replicas_possible()).max(1)
                && replica.is_original();
        let replicas = if is_complete { factor.max(replica.state().factor.into()) } else { stored };
        if replicas < promise.min_replicas()
            && !is_overdue
            && self.may_replace_replica(now, replica)
        {
            self.replicas[chapter].note_short(now);
        } else if self.replicas[chapter].acknowledge(through) {
            let chapter = chapter.clone();
            self.outputs.push_back(Output::Acknowledge { chapter, through, replicas });
        }
        self.end_if_due(now, chapter, Occasion::Acknowledgement(&in_sync));
    }
}
