//! The replicas of this node: the [`Replicator`], here called the core, and the state of its
//! executor. Topics append to them. The tasks that drive the core are in `replication`.

mod driver_state;
mod streams;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_config::{ReplicasRule, Safety};
use grapevine_executor::ExecutorState;
use grapevine_gossip::NodeId;
use grapevine_leases::Owner;
use grapevine_protocol::{Moment, TopicName};
use grapevine_replication::{
    AbsentNode, Config, DamageSummary, HomeReport, Input, Metrics, ReplicaTarget, Replicator,
    Report, Shortage, ShortageWait, Summary, TooFewNodes,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::driver_state::DriverState;
use self::streams::Streams;
pub(crate) use self::streams::{Ends, GREET_MAX};
use super::topic::{OutcomeCounters, Topic};

/// `-replicas` and related flags.
#[derive(Clone, Debug)]
pub struct ReplicationOptions {
    /// `-replicas`, in the order given.
    pub replicas: Vec<ReplicasRule>,
    /// `-safety`.
    pub safety: Safety,
    /// Periods and limits of the core.
    pub config: Config,
}

/// The replicator of this node, with its streams and the state of its executor.
pub(crate) struct Replication {
    options: ReplicationOptions,
    me: NodeId,
    epoch: u64,
    state: Mutex<Locked>,
    executor_state: ExecutorState<Topic>,
    /// The topics that may have updates for their replicas, each once.
    topics_with_updates: Mutex<Vec<Arc<Topic>>>,
    /// Wakes the driver.
    has_work: Notify,
    /// Wakes the task that starts the threads for bookkeeping.
    has_bookkeeping: Notify,
    /// Whether there is anything to do: replicas are wanted, or are here, or another node may send
    /// some.
    is_active: AtomicBool,
    outcomes: OutcomeCounters,
    /// Starts the task that renews the lease.
    needs_lease: Notify,
    /// Wakes the task that exports messages for their homes.
    export_wanted: Notify,
    /// When a publish has first and last found too few nodes.
    shortage: Mutex<ShortageWait>,
}

/// The core, the streams and the work of the driver, under one lock.
pub(crate) struct Locked {
    pub(crate) core: Replicator,
    pub(crate) streams: Streams,
    pub(crate) driver: DriverState,
}

impl Replication {
    pub(crate) fn new(me: NodeId, epoch: u64, options: ReplicationOptions) -> Self {
        let mut core = Replicator::new(me, epoch, options.config);
        let is_on = ReplicasRule::most_replicas(&options.replicas) > 1;
        if !is_on {
            core.begin_with_few_partners();
        }
        Self {
            executor_state: ExecutorState::new(me, options.config),
            options,
            me,
            epoch,
            state: Mutex::new(Locked {
                core,
                streams: Streams::default(),
                driver: DriverState::default(),
            }),
            topics_with_updates: Mutex::default(),
            has_work: Notify::new(),
            has_bookkeeping: Notify::new(),
            is_active: AtomicBool::new(is_on),
            outcomes: OutcomeCounters::default(),
            needs_lease: Notify::new(),
            export_wanted: Notify::new(),
            shortage: Mutex::default(),
        }
    }

    /// Whether this node has anything to do with replicas.
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Takes part in replication. Returns whether the node did so before.
    pub(crate) fn activate(&self) -> bool {
        self.is_active.swap(true, Ordering::AcqRel)
    }

    /// Takes no more part in replication, if nothing is left to do. Whatever activates the node
    /// first tells the core why, so no such reason is missed.
    pub(crate) fn deactivate_if_dormant(&self) {
        let state = self.state.lock();
        if state.core.is_dormant() && !state.streams.is_opening() {
            self.is_active.store(false, Ordering::Release);
        }
    }

    /// Locks the core and the streams.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Locked> {
        self.state.lock()
    }

    /// Tells the driver that the core may have outputs.
    pub(crate) fn wake_driver(&self) {
        self.has_work.notify_one();
    }

    /// Returns when the core may have outputs.
    pub(crate) async fn has_work(&self) {
        self.has_work.notified().await;
    }

    /// Notes that the executor has queued bookkeeping.
    pub(crate) fn want_bookkeeping(&self) {
        self.has_bookkeeping.notify_one();
    }

    /// Returns when it may have queued some.
    pub(crate) async fn bookkeeping_wanted(&self) {
        self.has_bookkeeping.notified().await;
    }

    /// Starts the renewals of the lease.
    pub(crate) fn need_lease(&self) {
        self.needs_lease.notify_one();
    }

    /// Returns once replicas or homes need the lease.
    pub(crate) async fn lease_needed(&self) {
        self.needs_lease.notified().await;
    }

    /// `-forget-after`.
    pub(crate) const fn forget_after(&self) -> Duration {
        self.options.config.forget_after
    }

    /// For how long the cluster's settings remember a deletion.
    pub(crate) fn deletions_kept_for(&self) -> Duration {
        self.options.config.deletions_kept_for()
    }

    /// The publishes of all topics, by how well they were replicated.
    pub(crate) const fn outcomes(&self) -> &OutcomeCounters {
        &self.outcomes
    }

    /// The wanted and the smallest number of replicas, for a topic with this replication factor.
    pub(crate) fn replica_target(&self, factor: u8) -> ReplicaTarget {
        ReplicaTarget { factor, min: self.options.config.min_replicas.min(factor) }
    }

    /// Whether too few nodes are within reach for `-min-replicas`.
    pub(crate) fn lacks_nodes(&self, now: Moment) -> bool {
        // With the default, the replicator's lock is not needed.
        self.options.config.min_replicas > 1 && self.state.lock().core.lacks_nodes(now)
    }

    /// Whether the nodes that have fallen silent would be enough for `-min-replicas`.
    pub(crate) fn misses_enough_for_replicas(&self) -> bool {
        self.state.lock().core.misses_enough_for_replicas()
    }

    /// See [`ShortageWait::may_wait`].
    pub(crate) fn may_wait_for_nodes(&self, now: Moment) -> bool {
        self.shortage.lock().may_wait(now)
    }

    /// `-safety`.
    pub(crate) const fn safety(&self) -> Safety {
        self.options.safety
    }

    /// The lowest replication factor of a durable topic.
    pub(crate) const fn factor_min(&self) -> u8 {
        if self.options.config.has_safety { self.options.config.min_replicas } else { 1 }
    }

    /// See [`Replicator::cluster_size`].
    pub(crate) fn cluster_size(&self) -> usize {
        self.state.lock().core.cluster_size()
    }

    /// See [`Config::hang_timeout`].
    pub(crate) fn hang_timeout(&self) -> Duration {
        self.options.config.hang_timeout()
    }

    /// See [`Replicator::is_hanging`].
    pub(crate) fn is_hanging(&self, node: NodeId) -> bool {
        self.state.lock().core.is_hanging(node)
    }

    /// Ends all streams. They open again by themselves.
    pub(crate) fn close_streams(&self, now: Moment) {
        let mut state = self.state.lock();
        for node in state.streams.close_all() {
            state.core.handle(now, Input::StreamLost(node));
        }
    }

    /// The number of running jobs with leases whose workers are connected to this node.
    pub(crate) fn owned_leases(&self, now: Moment) -> u64 {
        let (NodeId(id), epoch) = self.identity();
        let state = self.state.lock();
        let table = state.core.leases();
        let channels = table.topics().into_iter().flat_map(|topic| table.of_topic(&topic));
        let running = channels.flat_map(|(_, leases)| leases).filter(|it| it.is_running(now));
        running.filter(|lease| lease.owner() == Owner::Node { id, epoch }).count() as u64
    }

    /// Has it checked soon whether a connection to `node` opens, because one has failed.
    pub(crate) fn doubt_connection(&self, node: NodeId) {
        self.state.lock().streams.check_again(node);
    }

    /// See [`Replicator::takes_no_connections`].
    pub(crate) fn takes_no_connections(&self) -> bool {
        self.state.lock().core.takes_no_connections()
    }

    /// The state of the executor.
    pub(crate) const fn executor_state(&self) -> &ExecutorState<Topic> {
        &self.executor_state
    }

    /// Notes that a topic may have updates for its replicas.
    pub(crate) fn note_updates(&self, topic: &Arc<Topic>) {
        let mut topics = self.topics_with_updates.lock();
        topics.push(Arc::clone(topic));
        // The driver may have stopped looking at an empty list.
        if topics.len() == 1 {
            self.wake_driver();
        }
    }

    /// Whether a topic was noted that the driver has not taken yet.
    pub(crate) fn has_topics_with_updates(&self) -> bool {
        !self.topics_with_updates.lock().is_empty()
    }

    /// The topics that were noted since the last call.
    pub(crate) fn take_topics_with_updates(&self) -> Vec<Arc<Topic>> {
        std::mem::take(&mut *self.topics_with_updates.lock())
    }

    /// Passes an input to the core, and wakes the driver.
    pub(crate) fn submit(&self, now: Moment, input: Input<'_>) {
        self.state.lock().core.handle(now, input);
        self.has_work.notify_one();
    }

    /// See [`Replicator::damage`].
    pub(crate) fn damage(&self) -> DamageSummary {
        self.state.lock().core.damage()
    }

    /// See [`Replicator::too_few_nodes`].
    pub(crate) fn too_few_nodes(&self, now: Moment) -> Option<TooFewNodes> {
        let configured = ReplicasRule::most_replicas(&self.options.replicas);
        self.state.lock().core.too_few_nodes(configured, now)
    }

    /// See [`Replicator::absent_nodes`].
    pub(crate) fn absent_nodes(&self, now: Moment) -> Vec<AbsentNode> {
        if self.is_active() { self.state.lock().core.absent_nodes(now) } else { Vec::new() }
    }

    /// See [`Replicator::forgotten_nodes`].
    pub(crate) fn forgotten_nodes(&self, now: Moment) -> Vec<AbsentNode> {
        self.state.lock().core.forgotten_nodes(now)
    }

    /// See [`Replicator::is_rebuilt`].
    pub(crate) fn is_rebuilt(&self, node: NodeId) -> bool {
        self.state.lock().core.is_rebuilt(node)
    }

    /// See [`Replicator::misses_expected_node`].
    pub(crate) fn misses_expected_node(&self, now: Moment) -> bool {
        self.is_active() && self.state.lock().core.misses_expected_node(now)
    }

    /// See [`Replicator::stale_messages`].
    pub(crate) fn stale_messages(&self) -> u64 {
        self.state.lock().core.stale_messages()
    }

    /// See [`Replicator::messages_without_second_replica`].
    pub(crate) fn messages_without_second_replica(&self) -> u64 {
        self.state.lock().core.messages_without_second_replica()
    }

    /// The number of unfinished messages that are not delivered, because their topic was deleted.
    pub(crate) fn withheld_messages(&self) -> u64 {
        let chapters = self.executor_state.withheld_chapters();
        let core = &self.state.lock().core;
        chapters.iter().map(|chapter| core.unfinished_as_primary(chapter)).sum()
    }

    /// A report on each replica of this node.
    pub(crate) fn report(&self) -> Vec<Report> {
        self.state.lock().core.report()
    }

    /// See [`Replicator::summaries`].
    pub(crate) fn summaries(&self) -> BTreeMap<TopicName, Summary> {
        self.state.lock().core.summaries()
    }

    /// Counters since the start, and the bytes that each other node lacks.
    pub(crate) fn metrics(&self) -> (Metrics, BTreeMap<NodeId, u64>) {
        let core = &self.state.lock().core;
        (core.metrics(), core.behind_bytes())
    }

    /// See [`Replicator::under_replicated_messages`].
    pub(crate) fn under_replicated_messages(&self) -> u64 {
        self.state.lock().core.under_replicated_messages()
    }

    /// See [`Replicator::messages_in_one_zone`].
    pub(crate) fn messages_in_one_zone(&self) -> BTreeMap<TopicName, u64> {
        self.state.lock().core.messages_in_one_zone()
    }

    /// See [`Replicator::why_under_replicated`].
    pub(crate) fn why_under_replicated(&self, now: Moment) -> Option<Shortage> {
        self.state.lock().core.why_under_replicated(now)
    }

    /// See [`Replicator::messages_awaiting_failover_only_here`].
    pub(crate) fn messages_awaiting_failover_only_here(&self) -> u64 {
        self.state.lock().core.messages_awaiting_failover_only_here()
    }

    /// See [`Replicator::messages_only_here`].
    pub(crate) fn messages_only_here(&self) -> u64 {
        self.state.lock().core.messages_only_here()
    }

    /// See [`Replicator::home_reports`].
    pub(crate) fn home_reports(&self) -> Vec<HomeReport> {
        self.state.lock().core.home_reports()
    }

    /// Notes that a topic may have messages to export for its home.
    pub(crate) fn want_export(&self) {
        self.export_wanted.notify_one();
    }

    /// Returns when a topic may have messages to export for its home.
    pub(crate) async fn export_wanted(&self) {
        self.export_wanted.notified().await;
    }

    /// The id and the epoch of this node.
    pub(crate) const fn identity(&self) -> (NodeId, u64) {
        (self.me, self.epoch)
    }
}
