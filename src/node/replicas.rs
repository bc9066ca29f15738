//! The replicas of this node: the [`Replicator`], here called the core, and the state of its
//! executor. Topics append to them. The tasks that drive the core are in `replication`.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_config::ReplicasRule;
use grapevine_executor::{Executor, ExecutorState};
use grapevine_gossip::NodeId;

use grapevine_protocol::{Moment, TopicName, is_ephemeral};
use grapevine_replication::{
    AbsentNode, Config, DamageSummary, HomeReport, Input, Metrics, ReplicaTarget, Replicator,
    Report, Setting, Shortage, Subject, Summary, TooFewNodes,
};
use grapevine_storage::Lock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::registry::Registry;
use super::topic::{OutcomeCounters, Topic};
use crate::replication::streams::Streams;

/// `-replicas` and related flags.
#[derive(Clone, Debug)]
pub struct ReplicationOptions {
    /// `-replicas`, in the order given.
    pub replicas: Vec<ReplicasRule>,
    /// Periods and limits of the core.
    pub config: Config,
}

/// The replicator of this node, with its streams and the state of its executor.
pub(crate) struct Replication {
    options: ReplicationOptions,
    pub(crate) me: NodeId,
    epoch: u64,
    pub(crate) state: Mutex<Locked>,
    pub(crate) executor_state: ExecutorState<Topic>,
    /// The topics that may have updates for their replicas, each once.
    pub(crate) topics_with_updates: Mutex<Vec<Arc<Topic>>>,
    /// Wakes the driver.
    pub(crate) has_work: Notify,
    /// Whether there is anything to do: replicas are wanted, or are here, or another node may send
    /// some.
    is_active: AtomicBool,
    /// Held while a request saves the settings, so that an older text never comes last.
    saving: Lock<()>,
    outcomes: OutcomeCounters,
    /// Whether topics get homes. They do once the start has loaded everything.
    pub(crate) has_homes: AtomicBool,
    /// Starts the task that renews the lease.
    pub(crate) needs_lease: Notify,
    /// Wakes the task that exports messages for their homes.
    pub(crate) export_wanted: Notify,
}

/// The core and the streams, under one lock.
pub(crate) struct Locked {
    pub(crate) core: Replicator,
    pub(crate) streams: Streams,
}

/// What has set the replication factor of a topic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FactorSource {
    /// `POST /topic/replicas`.
    Request,
    /// A policy with `replicas`.
    Policy,
    /// `-replicas`, or its default.
    Flag,
}

impl FactorSource {
    /// Its name in answers to operators.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Policy => "policy",
            Self::Flag => "flag",
        }
    }
}

impl Replication {
    pub(crate) fn new(me: NodeId, epoch: u64, options: ReplicationOptions) -> Self {
        let core = Replicator::new(me, epoch, options.config);
        let is_on = ReplicasRule::most_replicas(&options.replicas) > 1;
        Self {
            executor_state: ExecutorState::new(me, options.config),
            options,
            me,
            epoch,
            state: Mutex::new(Locked { core, streams: Streams::default() }),
            topics_with_updates: Mutex::default(),
            has_work: Notify::new(),
            is_active: AtomicBool::new(is_on),
            saving: Lock::new(()),
            outcomes: OutcomeCounters::default(),
            has_homes: AtomicBool::new(false),
            needs_lease: Notify::new(),
            export_wanted: Notify::new(),
        }
    }

    /// Whether this node has anything to do with replicas.
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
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
        let min = usize::from(self.options.config.min_replicas);
        min > 1 && self.state.lock().core.available_nodes(now).len() + 1 < min
    }

    /// The state of the executor.
    pub(crate) const fn executor_state(&self) -> &ExecutorState<Topic> {
        &self.executor_state
    }

    /// Notes that a topic may have updates for its replicas.
    pub(crate) fn note_updates(&self, topic: &Arc<Topic>) {
        self.topics_with_updates.lock().push(Arc::clone(topic));
    }

    /// Passes an input to the core, and wakes the driver.
    pub(crate) fn submit(&self, now: Moment, input: Input<'_>) {
        self.state.lock().core.handle(now, input);
        self.has_work.notify_one();
    }

    /// Whether all members can read the records of dead letters.
    pub(crate) fn all_speak_version_3(&self) -> bool {
        self.state.lock().core.all_speak_version_3()
    }

    /// See [`Replicator::has_older_member`].
    pub(crate) fn has_older_member(&self) -> bool {
        self.state.lock().core.has_older_member()
    }

    /// See [`Replicator::damage`].
    pub(crate) fn damage(&self) -> DamageSummary {
        self.state.lock().core.damage()
    }

    /// See [`Replicator::too_few_nodes`].
    pub(crate) fn too_few_nodes(&self, now: Moment) -> Option<TooFewNodes> {
        self.state.lock().core.too_few_nodes(now)
    }

    /// See [`Replicator::absent_nodes`].
    pub(crate) fn absent_nodes(&self, now: Moment) -> Vec<AbsentNode> {
        if self.is_active() { self.state.lock().core.absent_nodes(now) } else { Vec::new() }
    }

    /// See [`Replicator::stale_messages`].
    pub(crate) fn stale_messages(&self) -> u64 {
        self.state.lock().core.stale_messages()
    }

    /// See [`Replicator::under_replicated_as_primary`].
    pub(crate) fn under_replicated_as_primary(&self) -> u64 {
        self.state.lock().core.under_replicated_as_primary()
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

    /// See [`Replicator::why_under_replicated`].
    pub(crate) fn why_under_replicated(&self, now: Moment) -> Option<Shortage> {
        self.state.lock().core.why_under_replicated(now)
    }

    /// See [`Replicator::messages_only_here`].
    pub(crate) fn messages_only_here(&self) -> u64 {
        self.state.lock().core.messages_only_here()
    }

    /// See [`Replicator::home_reports`].
    pub(crate) fn home_reports(&self) -> Vec<HomeReport> {
        self.state.lock().core.home_reports()
    }

    /// See [`Replicator::members_without_homes`].
    pub(crate) fn members_without_homes(&self) -> Vec<NodeId> {
        self.state.lock().core.members_without_homes()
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

impl Registry {
    /// Works on the replicas of this node.
    pub(crate) const fn executor(&self) -> Executor<'_, Self> {
        Executor::new(self)
    }

    /// Loads all chapters from the disk, at the start.
    ///
    /// # Errors
    ///
    /// When a file cannot be read.
    pub(crate) fn load_chapters(&self) -> io::Result<()> {
        let in_data_path = |error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", self.data_path().dir().display()))
        };
        let has_chapters = self.executor().load_chapters().map_err(in_data_path)?;
        let has_factors = self.replication.state.lock().core.factor_settings().next().is_some();
        if has_chapters || has_factors || self.policies.policies().has_replicas() {
            self.activate_replication();
        }
        Ok(())
    }

    /// Tells all nodes with replicas of a pause, of its end, or of a deletion.
    pub(crate) fn change_setting(&self, subject: &Subject, is_paused: bool) {
        if self.replication.is_active() {
            self.executor().change_setting(subject, is_paused);
        } else if !is_paused {
            self.end_inactive_pauses(subject);
        }
    }

    /// Notes a resume or a deletion while replication is inactive, if it ends a pause from an
    /// earlier drain or from earlier replicas. That pause would come back with the next drain.
    pub(crate) fn end_inactive_pauses(&self, subject: &Subject) {
        if !self.replication.is_active() && self.executor().has_pause_setting(subject) {
            self.executor().change_setting(subject, false);
            self.save_inactive_settings();
        }
    }

    /// Lets a resume of the whole cluster win against older settings, also those that come later.
    pub(crate) fn adopt_resume(&self, queue: &Subject, resume: Setting) {
        let was_paused = self.executor().has_pause_setting(queue);
        self.replication.submit(self.clock.moment(), Input::Setting(queue, resume));
        if was_paused && !self.replication.is_active() {
            self.save_inactive_settings();
        }
    }

    /// The driver saves the settings only while replication is active.
    fn save_inactive_settings(&self) {
        let _saving = self.replication.saving.lock();
        self.executor().save_settings_now();
    }

    /// Sets the replication factor of a topic, at every node; 0: as policies and flags say. Returns
    /// `false` if there are too many such topics.
    pub(crate) fn set_replication_factor(&self, topic: &TopicName, replicas: u8) -> bool {
        self.activate_replication(); // so that other nodes hear of the replication factor
        self.executor().set_factor(topic, replicas)
    }

    /// Takes the replication factors of another node that are newer.
    pub(crate) fn merge_replication_factors(&self, text: &str) {
        if !text.is_empty() {
            self.executor().merge_factors(text);
            self.activate_replication();
        }
    }

    /// Number of nodes that should have the messages of a topic.
    pub(crate) fn replication_factor(&self, topic: &str) -> u8 {
        let (factor, _) = self.replication_factor_with_source(topic);
        factor
    }

    /// The replication factor of a topic, and what has set it.
    pub(crate) fn replication_factor_with_source(&self, topic: &str) -> (u8, FactorSource) {
        let Replication { state, options, .. } = &self.replication;
        let factor_setting = state
            .lock()
            .core
            .factor_setting(topic)
            .filter(|factor_setting| factor_setting.factor > 0);
        match (factor_setting, self.policies.policies().replicas(topic)) {
            _ if is_ephemeral(topic) => (1, FactorSource::Flag),
            (Some(factor_setting), _) => (factor_setting.factor, FactorSource::Request),
            (None, Some(replicas)) => (replicas, FactorSource::Policy),
            (None, None) => {
                (ReplicasRule::replicas_of(&options.replicas, topic), FactorSource::Flag)
            }
        }
    }

    /// Takes part in replication from now on. Tells the core what it has missed.
    pub(crate) fn activate_replication(&self) {
        if self.replication.is_active.swap(true, Ordering::AcqRel) {
            return;
        }
        if self.drain.is_on() {
            self.executor().set_draining(true);
        }
        self.replication.has_work.notify_one();
    }
}
