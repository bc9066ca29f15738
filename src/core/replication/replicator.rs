//! The state machine of replication. This file has its fields, dispatches its inputs, and runs a
//! round over the active replicas once a second.
//!
//! The submodules add the rest; the table in the package's documentation lists them.

pub(crate) mod attempts;
pub(crate) mod blocked;
#[cfg(test)]
mod blocked_tests;
pub(crate) mod bundles;
mod capacities;
#[cfg(test)]
mod case_tests;
pub(crate) mod cluster_size;
pub(crate) mod colocate;
pub(crate) mod confirmation;
mod contact;
pub(crate) mod crashes;
pub(crate) mod damage;
#[cfg(test)]
mod disk_tests;
pub(crate) mod diverge;
pub(crate) mod ending;
pub(crate) mod expected;
pub(crate) mod export;
pub(crate) mod failover;
mod forget;
#[cfg(test)]
mod forget_tests;
pub(crate) mod handover;
pub(crate) mod hanging;
pub(crate) mod home;
#[cfg(test)]
mod home_tests;
pub(crate) mod idle;
#[cfg(test)]
mod idle_tests;
pub(crate) mod io_batch;
mod leases;
pub(crate) mod leave;
#[cfg(test)]
mod leave_tests;
mod liveness;
#[cfg(test)]
mod model_tests;
pub(crate) mod output_queue;
mod partners;
mod placement;
pub(crate) mod primaries;
mod primary;
pub(crate) mod publish;
mod rebuilt;
pub(crate) mod receive;
#[cfg(test)]
mod removal_tests;
pub(crate) mod repair;
pub(crate) mod replica;
pub(crate) mod replica_map;
pub(crate) mod replicate;
pub(crate) mod report;
#[cfg(test)]
mod restart_tests;
mod retained;
#[cfg(test)]
mod retained_tests;
#[cfg(test)]
mod safety_tests;
mod saves;
pub(crate) mod send;
pub(crate) mod settings;
pub(crate) mod stream;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_hooks::{mutant, sometimes};
use grapevine_leases::LeaseTable;
use grapevine_protocol::{Moment, TopicName};
use grapevine_storage::{Finished, Position, Ranges, Reader};

use self::blocked::Unwritten;
use self::bundles::Bundles;
use self::contact::Contact;
use self::diverge::Diverged;
use self::hanging::Hanging;
use self::home::Homes;
use self::idle::ActiveSet;
use self::liveness::Liveness;
use self::output_queue::OutputQueue;
use self::partners::Partners;
use self::placement::Placement;
use self::rebuilt::Rebuilds;
use self::replica::{Joined, Replica, Role};
use self::replica_map::ReplicaMap;
use self::replicate::RateLimiter;
use self::report::{Metrics, Unreplicated};
use self::stream::Stream;
use crate::absences::Absences;
use crate::capacity::CapacityAccount;
use crate::chapter::{Chapter, ChapterState};
use crate::cluster_settings::ClusterSettings;
use crate::events::{Config, Input, Leaving, Member, Output};
use crate::frame::StatusKind;
use crate::known_nodes::{KnownNode, KnownNodes};

/// Decides which replicas a node stores and sends, and of which chapters it is the primary.
#[derive(Debug)]
pub struct Replicator {
    me: NodeId,
    epoch: u64,
    config: Config,
    liveness: Liveness,
    nodes: KnownNodes,
    absences: Absences,
    rebuilds: Rebuilds,
    /// Until when this node may replace another one, because it has started on an empty disk.
    new_until: Option<Moment>,
    /// The nodes that have had a stream to this one until then. None of them is its predecessor.
    met_while_new: BTreeSet<NodeId>,
    /// The last entry of this node that another one has sent back.
    confirmed_entry: Option<KnownNode>,
    contact: Contact,
    hanging: Hanging,
    repair_limiter: RateLimiter,
    streams: BTreeMap<NodeId, Stream>,
    unwritten: Unwritten,
    replicas: ReplicaMap,
    /// The chapters that this node writes.
    open: BTreeSet<Chapter>,
    /// Chapters whose publishers may wait for their replicas.
    awaiting_durability: BTreeSet<Chapter>,
    /// The replicas that rounds visit.
    active: ActiveSet,
    settings: ClusterSettings,
    /// The topics with `in_order`.
    ordered_topics: BTreeSet<TopicName>,
    /// Those of them whose unreplicated messages a drain has yet to export.
    awaiting_export: BTreeSet<TopicName>,
    /// This node's capacity for the retained messages of others.
    capacity: CapacityAccount,
    /// The messages that topics had stored before their replication factor was raised from 1.
    unreplicated: BTreeMap<TopicName, Unreplicated>,
    /// The topics with a retention that have messages in no chapter.
    unexported_retained: BTreeSet<TopicName>,
    /// Chapters with changes that other nodes may not know yet.
    unsent_updates: BTreeSet<Chapter>,
    /// Replicas that are being given another name. They take part in nothing else.
    diverged: BTreeMap<Chapter, Diverged>,
    homes: Homes,
    leases: LeaseTable,
    leaving: Leaving,
    /// When `leaving` has last changed.
    leaving_since: Moment,
    /// Whether this node drains, and other nodes have all that it had.
    is_drained: bool,
    chapters_begun: u32,
    /// The version of the last [`Output::Save`].
    last_save: u64,
    /// The number of the last [`Payload::SaveRequest`](crate::frame::Payload::SaveRequest).
    last_save_request: u64,
    /// How often another node has taken over a chapter of which this one was the primary.
    depositions: u64,
    outputs: OutputQueue,
    bundles: Bundles,
    metrics: Metrics,
    next_round: Moment,
    partners: Partners,
    placement: Placement,
    /// The chapters whose progress the last round wants saved, the most urgent last.
    unsaved_progress: Vec<Chapter>,
}

/// Time between two rounds over the active replicas.
const ROUND_PERIOD: Duration = Duration::from_secs(1);

/// Time after which changes are sent to other nodes, and late in-sync replicas are noticed.
const UPDATE_PERIOD: Duration = Duration::from_millis(100);

impl Replicator {
    /// Creates the replicator of node `me` in this epoch, without any replica.
    pub fn new(me: NodeId, epoch: u64, config: Config) -> Self {
        let mut nodes = KnownNodes::default();
        nodes.merge(me, KnownNode::started(epoch, Vec::new()));
        Self {
            me,
            epoch,
            config,
            liveness: Liveness::default(),
            nodes,
            absences: Absences::default(),
            rebuilds: Rebuilds::default(),
            new_until: None,
            met_while_new: BTreeSet::new(),
            confirmed_entry: None,
            contact: Contact::default(),
            hanging: Hanging::default(),
            repair_limiter: RateLimiter::new(config.repair_rate),
            streams: BTreeMap::new(),
            unwritten: Unwritten::default(),
            replicas: ReplicaMap::default(),
            open: BTreeSet::new(),
            awaiting_durability: BTreeSet::new(),
            active: ActiveSet::default(),
            settings: ClusterSettings::default(),
            ordered_topics: BTreeSet::new(),
            awaiting_export: BTreeSet::new(),
            capacity: CapacityAccount::new(),
            unreplicated: BTreeMap::new(),
            unexported_retained: BTreeSet::new(),
            unsent_updates: BTreeSet::new(),
            diverged: BTreeMap::new(),
            homes: Homes::default(),
            leases: LeaseTable::default(),
            leaving: Leaving::No,
            leaving_since: Moment::default(),
            is_drained: false,
            chapters_begun: 0,
            last_save: 0,
            last_save_request: 0,
            depositions: 0,
            outputs: OutputQueue::default(),
            bundles: Bundles::default(),
            metrics: Metrics::default(),
            next_round: Moment::default(),
            partners: Partners::default(),
            placement: Placement::default(),
            unsaved_progress: Vec::new(),
        }
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Moment, input: Input<'_>) {
        self.activate_for(&input);
        // A replica may be removed while the caller works on it, or still delivers its log.
        if input.replica().is_none_or(|chapter| self.replicas.contains_key(chapter)) {
            self.dispatch(now, input);
        }
        if self.homes.has_marked() {
            self.review_homes(now);
        }
    }

    fn dispatch(&mut self, now: Moment, input: Input<'_>) {
        match input {
            Input::Members(members) => self.set_members(now, members),
            Input::StreamOpened { node, epoch } => self.stream_opened(now, node, epoch),
            Input::StreamLost(node) => {
                self.hanging.forget(node);
                self.stream_lost(now, node);
            }
            Input::Crashed(node) => self.crashed(now, node),
            Input::Frame { from, bytes } => self.receive(now, from, bytes),
            Input::Found { chapter, state, end, is_stale } => {
                self.found(now, chapter.clone(), state, end);
                self.replicas[&chapter].set_stale(is_stale);
            }
            Input::Failback(chapter) => self.begin_failback(now, chapter),
            Input::NoConsumers(chapter) => {
                sometimes!("failback_for_consumers");
                self.receive_failback_request(now, chapter.writer, chapter);
            }
            Input::LastRecord { chapter, fingerprint } => {
                self.replicas[chapter].note_last_record(fingerprint);
            }
            Input::Damaged { chapter, spans } => self.damaged(now, chapter, spans),
            Input::Fetched { chapter, to, from, records } => {
                self.fetched(now, chapter, to, from, records)
            }
            Input::Repaired { chapter, messages } => self.repaired(now, chapter, messages),
            Input::Verified(chapter) => self.replicas[chapter].damage_mut().note_verified(now),
            Input::Diverged { chapter, from } => self.diverge(now, chapter, Some(from)),
            Input::Suspended(chapter) => self.suspended(now, chapter),
            Input::SetAside { chapter, end } => self.replicas[chapter].note_hole(now, end),
            Input::Assumed { chapter, channels } => {
                self.replicas[chapter].assume_channels(channels);
            }
            Input::Salvaged { chapter, salvaged } => self.salvaged(now, chapter, salvaged),
            Input::Appended { chapter, end } => self.appended(now, chapter, end),
            Input::Ended { chapter, end } => self.ended(now, chapter, end),
            Input::Read { chapter, to, from, records } => {
                self.read(now, chapter, to, from, records);
            }
            Input::Written { chapter, from, end, is_written } => {
                self.written(now, chapter, from, end, is_written);
            }
            Input::Saved { chapter, version, is_saved } => {
                self.end_save(now, chapter, version, is_saved)
            }
            Input::DeliveryFailed(chapter) => self.replicas[chapter].note_failed_delivery(now),
            Input::RetryDelivery(chapter) => self.retry_delivery(now, chapter),
            Input::DeliveryStarted(chapter) => self.delivery_started(chapter),
            Input::Finished { chapter, reader, done } => self.finish(now, chapter, reader, done),
            Input::Attempts { chapter, channel, prior_attempts } => {
                self.add_attempts(chapter, channel, prior_attempts)
            }
            Input::Deleted(topic) => self.deleted(now, topic),
            Input::MustSave(chapter) => self.save(chapter, true),

            Input::Dead(node) => self.fail_over_from(now, node),
            Input::Forget(node) => self.forget_node(now, node),
            Input::Leaving(leaving) => self.set_leaving(now, leaving),
            Input::HomeProgress(topic, progress) => self.homes.note_progress(topic, progress),
            Input::Stalled(stalls) => self.stalled(now, stalls),
            Input::DiskChecked => self.disk_checked(now),
            Input::Wake => self.wake(now),
        }
    }

    fn set_leaving(&mut self, now: Moment, leaving: Leaving) {
        if leaving == Leaving::Drains && self.leaving == Leaving::No {
            // A secondary is not told when another one drops its replica.
            for replica in self.replicas.values_mut().filter(|it| it.role() == Role::Secondary) {
                replica.forget_ends_of_secondaries();
            }
        }
        if leaving == Leaving::Stops {
            self.save_before_stop();
        }

        self.leaving = leaving;
        self.leaving_since = now;
        self.next_round = now;
        // A stop with `-drain-on-stop` may follow a drain that is complete.
        self.set_drained(now, self.is_drained);
        self.announce_leaving();
    }

    fn retry_delivery(&mut self, now: Moment, chapter: &Chapter) {
        self.replicas[chapter].allow_delivery(now);
        self.start_delivery(now, chapter);
    }

    /// When to pass in [`Input::Wake`]; `None`: there is nothing to wait for.
    pub fn next_wake(&self, now: Moment) -> Option<Moment> {
        let has_repairs = self.streams.values().any(|stream| !stream.repairs.is_empty());
        if has_repairs
            || self.homes.is_busy()
            || self.contact.is_asking() && !self.has_stepped_down()
            || !self.unsent_updates.is_empty()
            || !self.unsaved_progress.is_empty()
            // This runs for each message, so only the wake looks for publishers that still wait.
            || !self.awaiting_durability.is_empty()
        {
            return Some((now + UPDATE_PERIOD).min(self.next_round));
        }
        let is_used =
            !self.replicas.is_empty() || !self.diverged.is_empty() || !self.homes.is_empty();
        is_used.then_some(self.next_round)
    }

    /// Whether `node` seems to run in this epoch. A node with an open stream is alive, even if
    /// gossip disagrees.
    fn is_alive(&self, node: NodeId, epoch: u64) -> bool {
        if let Some(stream) = self.streams.get(&node).filter(|stream| stream.epoch >= epoch) {
            return stream.epoch == epoch;
        }
        let member = self.liveness.member(node).or(self.partners.other(node));
        member.is_some_and(|member| member.epoch == epoch)
    }

    fn set_members(&mut self, now: Moment, mut members: Vec<Member>) {
        members.retain(|member| !self.is_hanging(member.node));
        let members = self.choose_partners(now, members);
        let change = self.liveness.set_members(now, members.into_iter());
        self.forget_former_partners();

        // After the horizon it makes no difference that a node was here.
        let Config { repair_after, forget_after, .. } = self.config;
        let horizon = |node| repair_after.max(self.absences.limit_of(node, forget_after));
        let has_stream = |node| self.streams.contains_key(&node);
        self.liveness.prune(now, horizon, has_stream);
        self.unwritten.forget_idle_nodes();
        for node in self.liveness.member_ids() {
            self.nodes.merge(node, KnownNode::default());
        }

        // Homes that begin with this process wait for its restored members within this time.
        if self.liveness.watched_for(now) >= self.config.home_timeout() * 2 {
            self.homes.forget_restored_members();
        }

        if let Some(change) = change {
            self.homes.note_members(now, &self.liveness, &change, has_stream);
            self.active.insert_all();
            // The stream to such a node may still be open. Ask soon, to see whether it answers.
            for &node in &change.departed {
                for replica in self.replicas.values_mut().filter(|it| it.term().primary == node) {
                    replica.ask_soon(now);
                }
            }
        }

        self.replace_predecessors(now);
        self.count_absences(now);
        self.drop_oldest_forgotten(now);
        self.review_rebuilds(now);
        self.review_leases(now);
    }

    fn stream_opened(&mut self, now: Moment, node: NodeId, epoch: u64) {
        if self.has_stepped_down() {
            return;
        }
        self.hanging.forget(node);
        self.stream_lost(now, node);

        let was_forgotten = self.was_given_up(node);
        self.streams.insert(node, Stream { was_forgotten, ..Stream::new(epoch) });
        self.liveness.stream_opened(now, node, epoch);
        self.absences.end(node);
        self.rebuilds.note_running(node);
        self.note_running(node, epoch);

        self.announce_revision(node);
        self.send_all_settings(node);
        let is_concerned = |replica: &Replica| {
            replica.role() == Role::Candidate
                || replica.term().primary == node
                || replica.is_primary() && replica.state().replica_nodes.contains(&node)
        };
        let chapters = self.replicas.iter().filter(|(_, replica)| is_concerned(replica));
        let chapters: Vec<Chapter> = chapters.map(|(chapter, _)| chapter.clone()).collect();
        for chapter in &chapters {
            self.send_status(now, node, chapter, StatusKind::Ask);
        }
        self.ask_after_absence(now, node);
    }

    fn stream_lost(&mut self, now: Moment, node: NodeId) {
        let Some(stream) = self.streams.remove(&node) else { return };
        self.active.insert_all();
        // Frames for this stream must not go to the next one.
        self.outputs.drop_frames(node);
        self.bundles.drop_frames(node);

        self.homes.note_stream_lost(now, &self.liveness, node, stream.has_left);
        if stream.is_leaving {
            self.liveness.crashes_mut().note_clean_stop(node);
        }
        self.liveness.stream_lost(now, node, stream.asked_since);
        if self.liveness.crashes().is_in_loop(now, node) {
            self.next_round = now;
        }

        for replica in self.replicas.values_mut() {
            replica.hang_up(node, now);
        }
        self.acknowledge_all(now);
        self.review_replicas(now);
        self.review_contact(now);
    }

    /// Ends the streams to nodes that gossip reports as gone, and that do not answer or are not
    /// expected.
    fn hang_up_on_silent(&mut self, now: Moment) {
        if !self.liveness.has_list() {
            return;
        }

        let is_silent = |stream: &Stream| {
            stream.asked_since.is_some_and(|since| now.since(since) >= self.config.silence_max)
        };
        // The last list of members may be older than the start of a node.
        let is_down = |node| self.liveness.is_down(node) || mutant!(TakesNewDrainingNodeForGone);
        let has_left = |node| is_down(node) && !self.nodes.status(node).is_expected();
        let unlisted = self.streams.iter().filter(|(node, _)| !self.liveness.is_member(**node));
        let silent = unlisted.filter(|(node, stream)| is_silent(stream) || has_left(**node));
        let silent = silent.map(|(&node, _)| node);
        for node in Vec::from_iter(silent) {
            self.stream_lost(now, node);
            self.outputs.push_back(Output::HangUp(node));
        }
    }

    fn found(&mut self, now: Moment, chapter: Chapter, state: ChapterState, end: Position) {
        let mut replica = Replica::found(now, state, end);
        if chapter.writer == self.me {
            replica.assume_unconfirmed(self.me);
        }
        if mutant!(ReopensChapterOnRestart) && chapter.writer == self.me {
            replica.open(now);
            self.open.insert(chapter.clone());
        }
        self.note_found(&replica);
        self.active.insert(&chapter);
        self.replicas.insert(chapter, replica);
    }

    fn finish(&mut self, now: Moment, chapter: &Chapter, reader: &Reader, done: &Ranges) {
        let replica = &self.replicas[chapter];
        let mut channels = Finished::from([(reader.clone(), done.clone())]);
        if replica.state().lacks_channels() {
            channels.insert(Reader::Assumed, Ranges::all());
        }
        self.apply_finished(now, chapter, channels);
    }

    fn deleted(&mut self, now: Moment, topic: &TopicName) {
        self.set_ordered(topic, false);
        self.unreplicated.remove(topic);
        self.topic_deleted(now, topic);
        let affected = self.chapters_of(topic).filter(|(_, replica)| replica.is_primary());
        for chapter in Vec::from_iter(affected.map(|(chapter, _)| chapter.clone())) {
            self.active.insert(&chapter);
            self.delete_chapter(now, &chapter);
        }
    }

    /// Deletes a chapter whose primary is this node, with all replicas. The deletion covers only
    /// the records that this node has: the writer may have accepted more (rule K4).
    fn delete_chapter(&mut self, now: Moment, chapter: &Chapter) {
        let replica = &mut self.replicas[chapter];
        // The deletion of an earlier chapter may have led to the handover of this one.
        if replica.is_primary() {
            replica.set_delivering(false);
        }
        if (chapter.writer, chapter.epoch) == (self.me, self.epoch) {
            let deleted = ChapterState { is_deleted: true, ..ChapterState::default() };
            self.apply_updates(now, chapter, &deleted, None);
        } else {
            let backlog = replica.state().channels.is_empty().then_some(Reader::Backlog);
            let names = replica.state().channels.keys().cloned().chain(backlog);
            let channels = names.map(|name| (name, Ranges::below(replica.end().seq))).collect();
            self.apply_finished(now, chapter, channels);
        }
        self.reconcile(now, chapter);
    }

    /// What this node knows about the homes of topics.
    pub const fn homes(&self) -> &Homes {
        &self.homes
    }

    /// The homes of topics, for notes that need no further step.
    pub const fn homes_mut(&mut self) -> &mut Homes {
        &mut self.homes
    }

    /// Whether this node stops or drains.
    pub const fn leaving(&self) -> Leaving {
        self.leaving
    }

    /// Whether the caller has outputs to carry out.
    pub fn has_work(&self) -> bool {
        !self.outputs.ready().is_empty() || !self.bundles.is_empty()
    }

    /// Whether the caller has got all outputs, also those of blocked topics.
    pub fn has_no_outputs(&self) -> bool {
        !self.has_work() && self.outputs.blocked_topics() == 0
    }

    /// Joins readers of this node into a chapter's state, each with what it has finished.
    fn apply_finished(&mut self, now: Moment, chapter: &Chapter, channels: Finished) {
        let updates = ChapterState { channels, ..ChapterState::default() };
        self.apply_updates(now, chapter, &updates, None);
    }

    /// Joins `updates` into a chapter's state. Changes are sent to other nodes later.
    fn apply_updates(
        &mut self,
        now: Moment,
        chapter: &Chapter,
        updates: &ChapterState,
        from: Option<NodeId>,
    ) {
        let replica = &mut self.replicas[chapter];
        let Some(Joined { channels, must_sync }) = replica.apply_updates(now, updates, from) else {
            return;
        };
        let is_for_consumers = replica.is_primary() && from.is_some() && !channels.is_empty();
        if must_sync {
            self.save(chapter, true);
        }
        self.unsent_updates.insert(chapter.clone());
        if is_for_consumers {
            self.outputs.push_back(Output::Updated { chapter: chapter.clone(), channels });
        }
        self.sync_if_finished(now, chapter);
    }

    fn wake(&mut self, now: Moment) {
        self.send_pending_updates(now);
        for node in Vec::from_iter(self.streams.keys().copied()) {
            self.send_queued(now, node);
        }
        self.acknowledge_all(now);
        self.homes.mark_unsettled();
        if self.contact.is_asking() || now >= self.next_round {
            self.review_contact(now);
        }
        if self.active.take_change_of_nodes() {
            self.review_replicas(now);
        }
        if now < self.next_round {
            return self.save_some_progress(now);
        }
        self.next_round = now + ROUND_PERIOD;
        self.hang_up_on_silent(now);
        self.rename_diverged(now);
        self.check_own_disk(now);
        self.announce_fitness();
        let chapters = self.active.begin_round(&self.replicas);
        if self.liveness.has_list() {
            for chapter in &chapters {
                if self.open.contains(chapter) {
                    self.acknowledge(now, chapter); // other replicas may be better by now
                }
                self.reconcile(now, chapter);
                self.save_attempts(now, chapter);
            }
            self.save_progress(now);
            self.review_placement(now);
        }
        self.end_round(now, &chapters);
    }
}
